"""The choice of a method by ``--algorithm auto``, and the note that reports this choice.

An obstacle is a clause that says why a method cannot be used. A sealed record is a signed message that ranks relay, and
that they verify by a commitment (the seal) which its author has announced before round 0.
"""

from __future__ import annotations

from dataclasses import replace
from statistics import median_low

import msgspec

from dmtl.algorithms.auto.adaptive_gossip.method import AdaptiveGossip
from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes
from dmtl.algorithms.auto.mixed_model.method import Auto, MixedModel
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.likelihood import Likelihood
from dmtl.core.schedules import check_schedule
from dmtl.core.task import Task
from dmtl.inputs.advice import advise
from dmtl.inputs.kinds import add_brief, add_reason
from dmtl.planner.checked_run import Plan, apply_decisions, get_datasets, get_decision_log, get_tasks
from dmtl.planner.choices.personalising import can_personalise
from dmtl.planner.choices.strength import find_obstacle_to_learning
from dmtl.planner.draft import Draft
from dmtl.planner.methods.mixed_setup import try_mixed_model
from dmtl.planner.methods.sealed_setup import (
    SHARED_NOISE,
    find_obstacle_to_seals,
    has_sparse_models,
    plan_empirical_bayes,
)
from dmtl.settings.config import Config, is_stated
from dmtl.settings.registry import find_component
from dmtl.settings.specs import Given
from dmtl.tasks.linear import LinearTask
from dmtl.tasks.rows import NetworkTask

_MIXED_SETTINGS = ("random", "robust", "nearest", "certify")
_NEURAL_MODULES = ("dmtl.tasks._cnn", "dmtl.tasks.mlp", "dmtl.tasks.torch")
"""The modules of the built-in neural networks, which a run of linear tasks need not load."""


def plan_auto(auto: Auto, draft: Draft) -> Plan:
    """Return the plan of the mixed model if settings and tasks allow it, and otherwise that of empirical Bayes.

    Neural networks, and user-defined tasks that have no likelihood, get 'median-pull'.
    """
    if draft.config.task and find_component("task", draft.config.task["name"]).__module__ in _NEURAL_MODULES:
        return _plan_median_pull(auto, draft, has_rows=True)
    is_directed = draft.facts.network.topology.directed
    if draft.config.stream:
        if is_directed and auto.step_size is not None:  # The step size asks for 'median-pull'.
            return _plan_directed(auto, draft, "the rows are a stream")
        return _plan_stream(auto, draft)
    obstacle = _find_obstacle_in_settings(auto, draft.config, is_directed)
    if not obstacle:
        mixed_settings = {
            name: getattr(auto, name) for name in (*_MIXED_SETTINGS, "validation_folds", "trust_majority")
        }
        plan, obstacle = try_mixed_model(MixedModel(**mixed_settings, complete_rows=True), draft)
        if not (obstacle or _has_requested_effects(auto, plan)) and has_sparse_models(plan):
            obstacle = "most tasks have fewer rows than features, and rely on a few of these" + advise(
                "algorithm", "mixed-model", " ({} gives effects and intervals)"
            )
    if obstacle and is_directed:
        return _plan_directed(auto, draft, obstacle)
    if obstacle:
        fallback = _make_fallback(auto, obstacle)
        plan = draft.assemble(fallback)
        task = _get_supported_task(plan)
        if not isinstance(task, Likelihood):
            return _plan_median_pull(auto, draft, has_rows=isinstance(task, NetworkTask))
        if plan.compressor and not auto.trust_majority:
            reason = "trust_majority=false needs sealed records, which must arrive exactly."
            return plan_auto(auto, draft._replace(settings=draft.settings.decide("compressor", None, reason)))
        if obstacle_to_seals := find_obstacle_to_seals(plan):
            obstacle += f". It needs an honest majority, because {obstacle_to_seals}"
        else:
            plan = plan_empirical_bayes(replace(fallback, sealed=True), draft)
    if auto.step_size is not None:
        raise ConfigError(
            f"'auto' has step_size={auto.step_size}, which is for neural networks, and this model is linear. "
            f"Leave it out."
        )
    remark = " A linear model needs no related=true, which has no effect." if auto.related else ""
    return _record_choice(plan, _describe_choice(obstacle) + remark)


def _plan_stream(auto: Auto, draft: Draft) -> Plan:
    """Return the plan of 'hedged-stream', with the median unless a screen is stated."""
    from dmtl.algorithms.online._hedged_stream import HedgedStream  # Other runs need not load these.
    from dmtl.planner.methods.streams import plan_hedged_stream

    if replace(auto, summaries=True, validation_folds=0, trust_majority=True) != Auto():
        raise CompatibilityError(
            "'auto' has settings of its other methods, and needs none on a stream. Leave them out."
        )
    if not is_stated(draft.settings.request, "screen"):
        reason = "'auto' takes the median of the neighbours' models; 'hedged-stream' by itself takes their average."
        draft = draft._replace(settings=draft.settings.decide("screen", [{"name": "median"}], reason))
    planning = msgspec.structs.replace(draft.config.planning, restarts_stream=bool(draft.config.start_from))
    draft = draft._replace(settings=draft.settings.set_without_record(planning=planning))
    plan = plan_hedged_stream(HedgedStream(), draft)
    return _record_choice(plan, add_brief("'auto' chose 'hedged-stream', its method for streams.", ""))


def _plan_directed(auto: Auto, draft: Draft, obstacle: str) -> Plan:
    """Return the plan for a directed graph: screened gossip where the tasks allow it, and otherwise 'median-pull'."""
    from dmtl.algorithms.auto.median_pull.method import MedianPull

    if plan := _plan_directed_gossip(auto, draft):
        name = repr(plan.config.algorithm["name"])
        defence = "a screen and personalising" if plan.config.personalise else "a screen"
        return _record_choice(
            plan, add_reason(f"'auto' chose {name} with {defence}", f"the graph is directed and {obstacle}")
        )
    task = _get_supported_task(draft.assemble(MedianPull(step_size=1.0)))  # This plan only shows the kind of task.
    return _plan_median_pull(
        auto, draft, isinstance(task, NetworkTask), "its method for such tasks on a directed graph"
    )


def _get_supported_task(plan: Plan) -> Task:
    """Return the first task of this process; raise CompatibilityError if it is linear and has no likelihood."""
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    if isinstance(task, LinearTask) and not isinstance(task, Likelihood):
        raise CompatibilityError("'auto' needs a likelihood, which this linear loss lacks. Use the loss 'logistic'.")
    return task


def _record_choice(plan: Plan, reason: str) -> Plan:
    """Return the plan with a decision that records its method as the choice of ``auto``."""
    return apply_decisions(plan, get_decision_log(plan).decide("algorithm", plan.config.algorithm, reason, Notice.NOTE))


def _has_requested_effects(auto: Auto, plan: Plan) -> bool:
    """Return whether the user has given a formula, a map of the features or a setting of the mixed model."""
    return bool(_has_mixed_settings(auto) or plan.config.features or (plan.pool.schema and plan.pool.schema.formula))


def _has_mixed_settings(auto: Auto) -> bool:
    return any(getattr(auto, name) != getattr(MixedModel(), name) for name in _MIXED_SETTINGS)


def _plan_median_pull(auto: Auto, draft: Draft, has_rows: bool, role: str = "its method for neural networks") -> Plan:
    """Return the plan of 'median-pull'. ``has_rows`` says whether the tasks are neural networks whose rows dmtl holds.

    With ``has_rows``, the ranks may also get their own scales, and vote on a step size that the user has left unset.

    Raises ConfigError if ``auto`` has settings that belong to the methods for linear models.
    """
    from dmtl.algorithms.auto.median_pull.method import MedianPull  # Runs of linear tasks need not load these.
    from dmtl.planner.methods.step_size import plan_neural_training

    if replace(auto, summaries=True, validation_folds=0, trust_majority=True, step_size=None, related=False) != Auto():
        raise ConfigError("'auto' has settings for linear models, and this task has no likelihood. Leave them out.")
    check_schedule(auto.step_size, "'auto' step_size")
    caveat = ""
    method = MedianPull(strength=1.0, checks=True, hold_out=0.2) if has_rows else MedianPull(checks=True)
    method = replace(method, related=auto.related)
    if auto.trust_majority and has_rows:
        has_clusters = not draft.config.stream  # The test of a cluster would train on rows that have not arrived.
        method = replace(method, hold_out=0.0, trust_majority=True, clusters=has_clusters)
        caveat = " It trusts a majority of neighbours" + advise(
            "algorithm", "auto:trust_majority=false", " ({} does not)."
        )
    elif not auto.trust_majority:
        method = replace(method, trust_majority=False)
    if auto.step_size is None and draft.config.stream and not method.hold_out:
        raise CompatibilityError(
            "'auto' chooses its step size by trials on all rows, and --stream shows it a few at a time. "
            "Give it one, auto:step_size=0.01."
        )
    method = replace(method, step_size=auto.step_size)
    if has_rows:
        plan = plan_neural_training(method, draft, auto.step_size is None, auto.trust_majority)
    else:
        plan = draft.assemble(method)
    choice = "'auto' chose 'median-pull'"
    note = add_brief(f"{choice}, {role}.{caveat}", caveat and f"{choice}.{caveat}")
    return _record_choice(plan, note)


def _make_fallback(auto: Auto, obstacle: str) -> EmpiricalBayes:
    """Return 'empirical-bayes'; raise ConfigError if a setting asks for the mixed model despite the obstacle."""
    for name in _MIXED_SETTINGS:
        if getattr(auto, name) != getattr(MixedModel(), name):
            raise ConfigError(
                f"'auto' has {name}={getattr(auto, name)}, which needs 'mixed-model', but {obstacle}. "
                f"Leave out one of the two, or name 'mixed-model' yourself."
            )
    return EmpiricalBayes(auto.directions, auto.folds, trust_majority=auto.trust_majority)


def _find_obstacle_in_settings(auto: Auto, config: Config, is_directed: bool) -> str:
    """Return a clause that says why the settings of a run rule out the mixed model, or an empty string."""
    default_method = EmpiricalBayes()
    has_bayes_settings = (auto.directions, auto.folds) != (default_method.directions, default_method.folds)
    if not isinstance(config.algorithm, Given):
        has_bayes_settings = bool(config.algorithm.keys() & {"", "directions", "folds"})
    is_plain_network = not (is_directed or config.time_varying or config.asynchronous)
    needs_gossip = config.tune or config.private or config.personalise or config.start_from
    has_valid_folds = auto.validation_folds in (0, *range(2, 101))
    needs_effects = config.planning.needs_effects or auto.validation_folds or _has_mixed_settings(auto)
    obstacles = {
        "summaries=false keeps summaries at their sites": not auto.summaries,
        "directions and folds are settings of 'empirical-bayes'": has_bayes_settings,
        "a screen of messages was given": config.screen not in ([{"name": "average"}], [{"name": "auto"}]),
        "sealed summaries cannot be compressed": config.compressor,
        "--stop watches models round by round": config.stop,
        "the mixed model takes no --tune, --personalise or --start-from": is_directed and needs_gossip,
        "the mixed model takes 2 to 100 validation_folds": not (is_plain_network or has_valid_folds),
        "ranks may join at any time": "@any" in config.join,
        SHARED_NOISE: config.shared_rows == "together" and not needs_effects,
    }
    return next((clause for clause, is_present in obstacles.items() if is_present), "")


def _describe_choice(obstacle: str) -> str:
    """Return the note on the chosen method. ``obstacle`` is the reason against the mixed model, or an empty string."""
    if obstacle:
        return f"'auto' chose 'empirical-bayes', because {obstacle}."
    advice = advise("algorithm", "auto:summaries=false", " ({} keeps them back).")
    return "'auto' chose 'mixed-model': sites share summaries of their rows" + advice


def _plan_directed_gossip(auto: Auto, draft: Draft) -> Plan | None:
    """Return the plan of screened gossip, or None if the tasks can neither learn a strength nor be personalised.

    It serves linear models on a directed graph, if something rules out the mixed model. Raises CompatibilityError if
    ``auto`` has settings of its other methods.
    """
    log = draft.settings
    has_fixed_strength = bool(find_obstacle_to_learning(log.config, draft.facts))
    method = Diffusion() if has_fixed_strength else AdaptiveGossip()
    if log.config.personalise is not False and can_personalise(log.config, method, draft.facts):
        log = log.decide("personalise", True, "on a directed graph 'auto' personalises, which bounds an attack.")
    elif has_fixed_strength:
        return None
    if replace(auto, summaries=True, validation_folds=0, trust_majority=True) != Auto():
        raise CompatibilityError(
            f"'auto' gossips on the directed graph {log.config.topology['name']!r}, so it takes no random effects and "
            f"no settings of its other methods. Leave them out, or make the links go both ways."
        )
    if not auto.trust_majority:
        reason = "on a directed graph 'auto' gossips, which follows the majority of a rank's neighbours."
        log = log.decide("algorithm.trust_majority", True, reason, Notice.WARNING)
    if not is_stated(log.request, "screen"):
        # --screen auto can cost the whole gain: it ignores a sole neighbour, and without personalising holds out rows.
        topology = draft.facts.network.topology
        has_several_sources = median_low(len(topology.sources(rank)) for rank in range(topology.size)) > 1
        screen = [{"name": "auto" if log.config.personalise and has_several_sources else "median"}]
        log = log.decide("screen", screen, "on a directed graph 'auto' gossips behind a screen.")
        log = log._replace(request=msgspec.structs.replace(log.request, screen=screen))
    return draft.plan_method(log, method)
