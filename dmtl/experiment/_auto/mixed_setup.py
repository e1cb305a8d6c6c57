"""Set up ``mixed-model`` for a run: its design and schedule, and the seals that ranks announce before round 0."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeVar, cast

import numpy as np

from dmtl._inputs.advice import advise
from dmtl._mixed.coding import Coding
from dmtl._mixed.summary import Design
from dmtl.algorithms._alone import AUTO_PARAMETERS
from dmtl.algorithms._mixed_model.byzantine import ByzantineGossip, FitRehearsal, falsify
from dmtl.algorithms._mixed_model.gossip import Gossip
from dmtl.algorithms._mixed_model.method import MixedModel
from dmtl.algorithms._mixed_model.records import Codec
from dmtl.algorithms._mixed_model.session import Session
from dmtl.algorithms._relay.schedule import Schedule, count_passes, plan_schedule
from dmtl.algorithms._relay.selection import Selection, count_affordable, count_former_nearest, make_tie_breaker
from dmtl.attacks.silent import Silent
from dmtl.core._decision import Decision
from dmtl.core._summary import Conduct, Forgery, Summary
from dmtl.core.errors import CompatibilityError, ConfigError, unknown
from dmtl.core.likelihood import Likelihood
from dmtl.data._disclosure import ROWS_PER_PARAMETER
from dmtl.data.sparse import entries
from dmtl.experiment._checked_run import Plan, datasets_of, settings_of, tasks_of, with_settings
from dmtl.experiment._planner.draft import Draft
from dmtl.experiment._planner.rounds import decide_relay_rounds
from dmtl.experiment._row_subsets import add_subsets, fit_pooled_models
from dmtl.experiment._stored_inference import describe_coding
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.stages.data import GivenTasks
from dmtl.formats.table import FIRST_FORMAT_WITH_SAMPLES

__all__ = ["SITE_SECRET", "gather_facts", "plan_mixed_model", "renew_gossip", "try_mixed_model"]

T = TypeVar("T")

SITE_SECRET = "DMTL_SITE_SECRET"
"""The environment variable with a secret of the site, which enters its signing key."""
MOST_PARAMETERS = 1500
PACED_ROUNDS = 60
"""The least rounds with ``--pace``, which is given so that ranks have time to return."""
FEW_RANKS = 32
"""Up to so many, each rank relays for itself. That costs little, and a rank that has died can return within a pass."""
FEW_NUMBERS = 2**17
"""The same holds only while the curvatures of all summaries have no more numbers."""


def plan_mixed_model(method: MixedModel, draft: Draft) -> Plan:
    """Return the plan of a run that asks for the mixed model; raise CompatibilityError if that cannot run."""
    plan = draft.assemble(method)
    _check_settings(plan.config)
    if obstacle := _find_obstacle(plan, method, is_chosen_by_auto=False):
        raise CompatibilityError(f"'mixed-model' cannot run, because {obstacle}. Use 'auto'.")
    return _add_gossip(_drop_disputed_scales(plan, draft), method, draft.config.rounds, draft.has_runner)[0]


def try_mixed_model(method: MixedModel, draft: Draft) -> tuple[Plan, str]:
    """Return the plan for ``auto``, and a clause that says why another method suits better; empty if none does."""
    plan = draft.assemble(method)
    if obstacle := _find_obstacle(plan, method, is_chosen_by_auto=True):
        return plan, obstacle
    plan, needed = _add_gossip(_drop_disputed_scales(plan, draft), method, draft.config.rounds, draft.has_runner)
    if needed > plan.config.rounds:
        return plan, f"summaries need {needed} rounds on this graph and --rounds gives fewer"
    return plan, ""


def renew_gossip(plan: Plan) -> Plan:
    """Return a finished plan with a new session that takes the same rounds. It is collective."""
    method = cast(MixedModel, plan.method)
    if plan.steps_jointly:  # The folds matter only through the size of the messages, which sets the rounds of ranks.
        method = replace(method, flooding="processes", validation_folds=0)
    else:
        method = replace(method, flooding="ranks")
    return _add_gossip(plan, method, plan.config.rounds, has_runner=True)[0]


def _drop_disputed_scales(plan: Plan, draft: Draft) -> Plan:
    """Return the plan in the user's own units where a majority has spoilt a scale that the user has not asked for.

    The mixed model needs the same units on all ranks, but no particular ones: each fit scales its tasks itself.
    """
    if plan.config.features or plan.config.start_from or isinstance(plan.task, GivenTasks):
        return plan
    disputed = [name for name in datasets_of(plan).list_disputed_scales() if getattr(draft.config, name) == "auto"]
    if not disputed:
        return plan
    reason = "the sites dispute the common scale, so the mixed model keeps the units of the data."
    settings = settings_of(plan).record([Decision(name, "none", reason) for name in disputed], revises=True)
    return replace(with_settings(plan, settings))  # This copy shares no scaled rows.


def _may_share(plan: Plan, rank: int, design: Design) -> bool:
    """Return whether a rank of this process has enough rows for a summary."""
    return datasets_of(plan).may_disclose(rank, design.features)


def _check_settings(config: Config) -> None:
    """Raise CompatibilityError for options that concern rounds of models."""
    options = {
        "--compress": config.compressor,
        "--stop": config.stop,
        f"--transport {config.transport}": config.asynchronous,
    }
    for option, is_given in options.items():
        if is_given:
            raise CompatibilityError(
                f"'mixed-model' relays sealed summaries for a fixed number of rounds, which does not go with {option}. "
                f"Leave that out, or use 'auto'."
            )


def _find_obstacle(plan: Plan, method: MixedModel, is_chosen_by_auto: bool) -> str:
    """Return a clause that says why the tasks call for another method; empty if they do not. It is collective."""
    task = tasks_of(plan).get(datasets_of(plan).ranks[0])
    most = AUTO_PARAMETERS if is_chosen_by_auto else MOST_PARAMETERS
    if task.dim > 2 * most:  # Even without the scores of the first class, at least half of them are free.
        return f"a summary of {task.dim:,} parameters is too large (at most {most:,})"
    if not isinstance(task, Likelihood) or task._observations() is None:
        return "the loss is none of least-squares, logistic, softmax, poisson and negative-binomial"
    design = _describe_design(plan, method)
    parameters = design.parameters
    if parameters > most:
        return f"a summary of {parameters:,} parameters is too large (at most {most:,})"
    ranks = plan.topology.size
    withholding = sum(not shares for shares, _ in _ask_for_offers(plan, design))
    if withholding > ranks / 2 if is_chosen_by_auto else withholding == ranks:
        return (
            f"{withholding} of {ranks} sites have too few rows to share a summary of {parameters} parameters (each "
            f"needs {ROWS_PER_PARAMETER * design.features}"
            + advise("data.min_count", 1, "; {} lifts this protection")
            + ")"
        )
    return ""


def _ask_for_offers(plan: Plan, design: Design) -> Sequence[tuple[bool, bool]]:
    """Return whether each rank shares a summary, and whether that has rows with gaps. It is collective."""

    def offer(rank: int) -> tuple[bool, bool]:
        shares = _may_share(plan, rank, design)
        datasets = datasets_of(plan)
        return shares, shares and not datasets.is_complete and bool(np.isnan(entries(datasets.unscaled(rank).x)).any())

    return gather_facts(plan, "shares a summary", offer, tuple[bool, bool])


def _add_gossip(plan: Plan, method: MixedModel, given_rounds: int, has_runner: bool) -> tuple[Plan, int]:
    """Return the plan with the algorithm of honest ranks, and the rounds that this needs on the graph."""
    config = plan.config
    design = _describe_design(plan, method)
    is_joint = _choose_joint_rounds(plan, method, design, has_runner)
    is_former = true_format(config) < FIRST_FORMAT_WITH_SAMPLES
    links = plan.topology.mixing.links
    if is_former:
        selection = Selection(links, min(method.nearest, links.size) or count_former_nearest(links.size, design))
    else:
        count = min(method.nearest, links.size) or count_affordable(links.size, design, has_own_stores=not is_joint)
        tie_breaker = make_tie_breaker(config.seed, links.size) if count < links.size else None
        selection = Selection(links, count, not method.nearest, tie_breaker)
    design = design._replace(
        certify=method.certify or links.size // 5,
        sampled_share=selection.count / links.size if selection.is_sample else 1.0,
        has_filled_gaps=any(has_gaps for _, has_gaps in _ask_for_offers(plan, design)),
        deciding_tasks=_list_deciding_tasks(plan, design),
    )
    # Mapped features have curves in place of effects.
    has_complete = method.complete_rows and design.has_filled_gaps and not config.features
    codec = Codec(design, config.dtype, 1 + has_complete + method.validation_folds)
    if is_joint:
        schedule = Schedule(slots=1, passes=count_passes(design), period=1, delay=0, is_joint=True)
    else:
        changing = plan.changing is not None
        schedule = plan_schedule(
            selection, count_passes(design), codec.record_bytes, plan.conditions, changing, is_former
        )
    schedule = schedule.stretch(given_rounds or (PACED_ROUNDS if config.pace else 0))
    spec = config.algorithm | {"flooding": "processes" if is_joint else "ranks", "complete_rows": has_complete}
    plan = decide_relay_rounds(plan, given_rounds, schedule.rounds)
    settings = settings_of(plan).spell_out(algorithm=spec)
    algorithm = Gossip(Session(codec, schedule, selection))
    setup = partial(_prepare, has_complete=has_complete, folds=method.validation_folds)
    return with_settings(plan, settings, algorithm=algorithm, setup=setup), schedule.rounds


def _choose_joint_rounds(plan: Plan, method: MixedModel, design: Design, has_runner: bool) -> bool:
    """Return whether processes relay for their ranks; raise CompatibilityError if they are asked to and cannot."""
    obstacle = _find_obstacle_to_joint_rounds(plan, method)
    if method.flooding == "processes" and obstacle:
        raise CompatibilityError(f"'mixed-model' has flooding=processes, and {obstacle}. Give flooding=ranks.")
    if method.flooding != "auto":
        return method.flooding == "processes"
    # Where each rank has a process, it holds and checks each record once anyway.
    ranks = plan.topology.size
    shares_processes = ranks > (plan.seat.size if plan.seat else 1)
    if plan.seat and plan.seat.delivers:  # Under MPI, a process for each task must not cost any summary.
        shares_processes |= count_affordable(ranks, design, True) < count_affordable(ranks, design, False)
    is_large = ranks > FEW_RANKS or ranks * design.parameters**2 > FEW_NUMBERS
    return has_runner and shares_processes and is_large and not obstacle


def _find_obstacle_to_joint_rounds(plan: Plan, method: MixedModel) -> str:
    """Return a clause that says why it matters which way a record takes; empty if it does not."""
    conditions = plan.conditions
    conducts = [one.attack._conduct_with_summaries() for one in plan.byzantine.values() if one.attack]
    if method.flooding == "processes" and _is_silence(plan):
        conducts = []
    obstacles = {
        "with nearest each rank keeps other tasks": 0 < method.nearest < plan.topology.size,
        "links lose or delay messages, or change": conditions.unreliable or conditions.timed or plan.changing,
        "ranks join late": conditions.later,
        "an attack alters single messages": any(
            not conduct or conduct.relay in ("equivocate", "select") for conduct in conducts
        ),
    }
    return next((clause for clause, is_present in obstacles.items() if is_present), "")


def _is_silence(plan: Plan) -> bool:
    """Return whether no Byzantine rank sends anything."""
    return all(isinstance(faults.attack, Silent) for faults in plan.byzantine.values())


def _prepare(plan: Plan, has_complete: bool, folds: int) -> Mapping[int, Gossip]:
    """Summarise the rows of the ranks of this process, and announce the seals of all ranks.

    Returns the algorithms of the Byzantine ranks that forge summaries.
    """
    session = cast(Gossip, plan.algorithm).session
    tasks = {rank: tasks_of(plan).get(rank) for rank in datasets_of(plan).ranks}
    site_secret = os.environb.get(SITE_SECRET.encode(), b"")
    session.prepare(tasks, site_secret, true_format(plan.config) < FIRST_FORMAT_WITH_SAMPLES)
    sharing = {rank for rank in tasks if _may_share(plan, rank, session.design)}
    session.subsets = add_subsets(plan, session.subsets[0], has_complete, folds, sharing)
    session.shares_folds = bool(plan.own and (plan.own.has_whole_table or not plan.apart))

    attacks = {rank: byzantine.attack for rank, byzantine in plan.byzantine.items() if byzantine.attack}
    conducts = {rank: conduct for rank, attack in attacks.items() if (conduct := attack._conduct_with_summaries())}
    session.byzantine = frozenset(plan.byzantine)
    session.droppers = frozenset(rank for rank, conduct in conducts.items() if conduct.relay == "drop")
    if plan.steps_jointly and _is_silence(plan):
        session.droppers = session.byzantine
        session.silent = session.byzantine
    senders = sharing & session.selection.senders
    forged = {rank: session.summarise_first(rank) for rank in senders.intersection(conducts)}
    forgeries: dict[int, list[Forgery | None]] = {rank: [] for rank in forged}
    for index in range(len(session.subsets)) if conducts else ():
        of_subset = _forge_first(plan, session, index, conducts, senders)
        for rank, summaries in forged.items():
            forgery, summaries[index] = of_subset.get(rank, (None, summaries[index]))
            forgeries[rank].append(forgery)

    def announce(rank: int) -> bytes:
        return session.announce(rank, forged.get(rank)) if rank in senders else b""

    topic = "seal of the summary"
    if plan.own:  # So a rank has sealed its summaries before it sees the sums for the pooled model.
        plan.own.send_ahead(topic, announce)
    if folds:
        fit_pooled_models(plan, session.subsets[-folds:], sharing)
    session.accept(gather_facts(plan, topic, announce, bytes))
    return {rank: ByzantineGossip(session, conducts[rank], tuple(own)) for rank, own in forgeries.items()}


def _forge_first(
    plan: Plan, session: Session, index: int, conducts: Mapping[int, Conduct], senders: set[int]
) -> dict[int, tuple[Forgery, Summary]]:
    """Return the forgery and the false first summary of one subset, for the forging ``senders`` of this process."""
    subset = session.subsets[index]

    def flatten(rank: int) -> bytes:
        if rank not in senders or not subset.find_shared(rank):
            return b""
        summary = subset.summarise_first(rank)
        return np.concatenate(
            (summary.curvature.ravel(), summary.linear, summary[2:4], summary.dispersion_sums)
        ).tobytes()

    size = session.design.parameters
    summaries = {}
    for rank, data in enumerate(gather_facts(plan, f"summary for a simulated attacker, {index}", flatten, bytes)):
        if len(data) == 8 * (size * size + size + 2 + session.design.dispersion_numbers):
            curvature, linear, (squares, rows), sums = np.split(np.frombuffer(data), np.cumsum([size * size, size, 2]))
            summaries[rank] = Summary(curvature.reshape(size, size), linear, float(squares), int(rows), sums)
    colluders = tuple(sorted(conducts.keys() & summaries.keys()))
    own_colluders = [rank for rank in colluders if rank in senders]
    if not own_colluders:
        return {}
    rehearsal = FitRehearsal(summaries, colluders, session.design)
    distinct = dict.fromkeys(conducts[rank] for rank in own_colluders)
    by_conduct = {conduct: conduct.forge(rehearsal, plan.config.seed) for conduct in distinct}
    forgeries = {rank: by_conduct[conducts[rank]][rank] for rank in own_colluders}
    return {
        rank: (forgery, falsify(subset.summarise_first(rank), forgery, rehearsal.mean, rehearsal.noise, session.design))
        for rank, forgery in forgeries.items()
    }


def gather_facts(plan: Plan, topic: str, fact: Callable[[int], T], kind: type[T]) -> Sequence[T]:
    """Return ``fact(rank)`` of all ranks; it is collective."""
    return plan.own.ask(topic, fact, kind) if plan.own else [fact(rank) for rank in range(plan.topology.size)]


def _describe_design(plan: Plan, method: MixedModel) -> Design:
    task = tasks_of(plan).get(datasets_of(plan).ranks[0])
    rows = task._observations() if isinstance(task, Likelihood) else None
    assert rows is not None
    features = rows.x.shape[1]
    scores = task.dim // features - (rows.family == "categorical")
    has_intercept = bool(task.intercepts)
    random = _find_random_features(plan, method.random.strip(), features - has_intercept)
    has_levels = method.random.strip() != "0"
    dictionary = datasets_of(plan).agree_on_dictionary()
    groups = dictionary.groups if dictionary else ()
    design = Design(rows.family, features, scores, has_intercept, random, method.robust, has_levels, groups)
    if rows.dispersion or rows.groups is not None:
        design = design._replace(dispersion="estimated")
    elif rows.family == "poisson" and true_format(plan.config) >= FIRST_FORMAT_WITH_SAMPLES:
        # A stopped run of an earlier format goes on with the records that it has.
        design = design._replace(dispersion="tested")
    return design._replace(coding=_find_coding(plan, features - has_intercept), trust_majority=method.trust_majority)


def _find_coding(plan: Plan, slopes: int) -> Coding | None:
    """Return how the user's columns have become the features; None unless that is the same linear map on all ranks."""
    config = plan.config
    has_own_scales = config.shift or "own" in (config.standardise, config.targets)
    if config.features or has_own_scales or isinstance(plan.task, GivenTasks):
        return None
    rank = datasets_of(plan).ranks[0]
    scale, _ = datasets_of(plan).scaling(rank)
    level, unit = datasets_of(plan).units(rank)
    coding = describe_coding(plan.pool.schema, scale.mean, scale.deviation, level / unit)
    return coding if len(scale.mean) == slopes else None


def _list_deciding_tasks(plan: Plan, design: Design) -> tuple[int, ...]:
    """Return the pool's ``deciding_tasks`` of the features that have an effect, which the first levels have not."""
    if not design.coding:
        return ()
    references = {1 + levels[0] for levels in design.coding.levels}
    return tuple(count for index, count in enumerate(plan.pool.deciding_tasks) if index not in references)


def _find_random_features(plan: Plan, text: str, count: int) -> tuple[int, ...] | None:
    """Return the features that the setting ``random`` names; a categorical column stands for all its levels."""
    if not text:
        return None
    if text in ("0", "1"):
        return ()
    if text == "formula" and (schema := plan.pool.schema) and schema.formula:
        return schema.formula.random_features
    if plan.config.features:
        raise ConfigError(f"random={text} names columns, and --features replaces them. Leave out one of the two.")
    numbered = [f"x{feature}" for feature in range(count)]
    names = plan.pool.features or numbered
    columns = [name.partition("=")[0] for name in names]
    # The features of the data that come with dmtl also go by their numbers.
    spellings = list(zip(names, columns, names if plan.pool.schema else numbered, strict=True))
    features: set[int] = set()
    for name in [text] if text in names else map(str.strip, text.replace(",", "+").split("+")):
        matches = {feature for feature in range(count) if name in spellings[feature]}
        if not matches and name != "1":
            raise unknown("column in random:", name, dict.fromkeys(columns))
        features |= matches
    return tuple(sorted(features))
