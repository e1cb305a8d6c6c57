"""Choose the method of a run that names none, or only a kind of update: ``gossip`` or ``primal-dual``.

``method_table`` has the rules. The choice follows the reading of the rows, because it depends on them. It replaces the
method and the screen in the request, so that every later stage, and the stored run, sees an ordinary method.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from dmtl.algorithms._alone import LARGE_WORK, MAX_FEATURES, MAX_MIXED_PARAMETERS
from dmtl.core.likelihood import Likelihood
from dmtl.core.task import Smooth, Task
from dmtl.data.sparse import is_sparse
from dmtl.planner.checked_run import get_datasets, get_tasks
from dmtl.planner.choices.personalising import PERSONALISABLE_LOSSES
from dmtl.planner.choices.strength import find_obstacle_to_learning
from dmtl.planner.common.decisions import has_auto_screen
from dmtl.planner.common.termination import is_gap_criterion
from dmtl.planner.draft import Draft
from dmtl.planner.methods.method_table import Situation, choose_row
from dmtl.settings.config import NEURAL_LOSSES, is_stated
from dmtl.settings.registry import UNSTATED
from dmtl.settings.settings import read_spec
from dmtl.settings.specs import Spec, make_from_spec
from dmtl.tasks.linear import LinearTask
from dmtl.tasks.rows import NetworkTask

_AUTO = {"name": "auto", "summaries": False}
_SELF_DEFENDED_METHODS = ("auto", "empirical-bayes", "resilient-mtl")
_DUAL_LOSSES = ("least-squares", "logistic", "hinge")
_FALLING_STEP = "0.1/sqrt(t)"
"""The step size where no curvature of the loss is known."""
_STREAM_STEP = 0.003
"""The step size of a neural network on a stream, which has no rows for trials."""
_STREAM_FEATURES = 100
"""Plain gradient steps of that size on single squared errors were stable with 3, 12 and this many features."""


def settle_method(draft: Draft, has_small_budget: bool) -> tuple[Draft, str]:
    """Return the draft with the chosen method and its screen as the request, and the reason. It is collective."""
    spec, reason = choose_method(draft, has_small_budget)
    log = draft.settings
    changes: dict[str, Any] = {"algorithm": spec}
    needs_screen = spec["name"] not in _SELF_DEFENDED_METHODS and not is_gap_criterion(log.config.stop)
    if needs_screen and not is_stated(log.request, "screen"):
        changes["screen"] = [{"name": "auto"}]
    if "screen" in changes:
        log = log.decide("screen", changes["screen"], "dmtl defends a method that it chooses.")
    log = log._replace(request=replace(log.request, **changes)).set_without_record(algorithm=spec)
    facts = draft.facts._replace(
        requested_method=make_from_spec("algorithm", spec), hides_attackers=has_auto_screen(log.request)
    )
    return draft._replace(settings=log, facts=facts), reason


def choose_method(draft: Draft, has_small_budget: bool) -> tuple[Spec, str]:
    """Return the method of a run that leaves it to dmtl, and a clause with the reason. The call is collective."""
    config = draft.config
    loss = (config.task or {}).get("name")
    task = None if loss in (*NEURAL_LOSSES, *PERSONALISABLE_LOSSES) else _build_first_task(draft)
    situation = describe_situation(draft, task, has_small_budget)
    row = choose_row(situation)
    stated = config.algorithm
    is_neural_regression = loss in NEURAL_LOSSES and not draft.facts.data.pool.classes
    if row.method == "diffusion" and situation.is_stream and is_neural_regression and "" not in stated:
        # The gradient of a squared error has no bound, so the long first steps of the falling schedule diverge.
        stated = {"step_size": _STREAM_STEP * min(1, _STREAM_FEATURES / draft.facts.features), **stated}
    return _add_settings(row.method, situation, stated, task), row.reason


def _add_settings(name: str, situation: Situation, stated: Spec, task: Task | None) -> Spec:
    """Return the spec of a chosen method, with the ``stated`` settings and those without which it could not run."""
    if name == "empirical-bayes" and situation.is_wide:
        return dict(_AUTO)  # It seals the records.
    if name == "auto":
        return _AUTO | ({"step_size": _STREAM_STEP} if situation.is_stream and situation.is_nonlinear else {})
    has_curvature = not situation.is_stream and (task is None or isinstance(task, Smooth))
    needs_step = name in ("diffusion", "laplacian") and not has_curvature and "" not in stated
    return {**({"step_size": _FALLING_STEP} if needs_step else {}), **stated, "name": name}


def describe_situation(draft: Draft, task: Task | None, has_small_budget: bool) -> Situation:
    """Return the facts that choose the method. ``task`` is the first task, unless the name of the loss says enough."""
    config = draft.config
    facts = draft.facts
    word = config.algorithm["name"]
    loss = (config.task or {}).get("name")
    has_likelihood = loss in PERSONALISABLE_LOSSES or (
        task is not None and all(isinstance(other, Likelihood) for other in facts.tasks or [task])
    )
    features = task.dim // max(task.intercepts, 1) - 1 if isinstance(task, Likelihood) else facts.features
    outputs = facts.data.pool.classes if loss == "softmax" else 1
    parameters = (features + 1) * outputs if task is None else task.dim
    is_dealt_evenly = not facts.tasks_differ and facts.network.topology.size > 1
    allows_seals = not (config.compressor or "@any" in config.join)
    can_seal = allows_seals and facts.data.longest <= MAX_FEATURES
    has_own_grid = config.tune not in ("", "auto")  # A run that learns its strength would leave it untried.
    # 'median-pull' takes short steps of a fixed length. They suit standardised rows, but not every task object.
    is_nonlinear_on_rows = not (has_likelihood or facts.tasks or isinstance(task, LinearTask))
    has_layers = isinstance(task, NetworkTask) or (task is not None and len(task.layers) > 1)
    return Situation(
        word=word,
        has_settings=len(config.algorithm) > 1,
        needs_gap=is_gap_criterion(config.stop) and word != "gossip",
        asks_for_gossip=bool(word == "gossip" or is_stated(config, "screen") or config.tune or config.personalise),
        needs_models=bool(config.tune or config.personalise or config.start_from),
        continues=bool(config.start_from),
        has_private_layers=bool(config.private),
        has_small_budget=has_small_budget,
        is_common=config.test_set == "common" or (is_dealt_evenly and not config.stream),
        has_common_test_set=config.test_set == "common",
        has_same_rows=bool(config.shared_rows),
        is_stream=bool(config.stream),
        is_directed=facts.network.topology.directed,
        has_late_messages=bool(config.asynchronous or facts.network.conditions.link.age),
        has_likelihood=has_likelihood,
        has_dual=loss in _DUAL_LOSSES and not is_sparse(facts.data.pool.x),
        is_hinge=loss == "hinge",
        is_classifier=loss in ("logistic", "softmax"),
        is_nonlinear=is_nonlinear_on_rows or has_layers,
        is_large=parameters > MAX_MIXED_PARAMETERS,
        has_many_rows=facts.data.longest * parameters > LARGE_WORK,
        is_wide=features > MAX_FEATURES,
        allows_seals=allows_seals,
        fits_bayes=has_likelihood and (features <= MAX_FEATURES or can_seal),
        can_learn_strength=not (config.start_from or has_own_grid or find_obstacle_to_learning(config, facts)),
        can_filter=_can_filter(draft),
    )


def _can_filter(draft: Draft) -> bool:
    """Return whether the run has a stream that 'hedged-stream' takes."""
    if not draft.config.stream or draft.config.start_from:
        return False
    from dmtl.planner.methods.streams import find_obstacle_to_filters  # Other runs need not load it.

    return not find_obstacle_to_filters(draft.config, draft.facts)


def _build_first_task(draft: Draft) -> Task:
    """Return a task of this process, which shows what a loss can do. The call is collective."""
    if draft.facts.tasks:
        return draft.facts.tasks[0]
    log = draft.settings.set_without_record(screen=[{"name": "average"}], personalise=None, stop="", tune="")
    method = make_from_spec("algorithm", {"name": "diffusion", "step_size": 1.0})
    plan = draft.plan_method(log._replace(request=log.config), method)
    return get_tasks(plan).get(get_datasets(plan).ranks[0])


def choose_study_method(settings: Mapping[str, Any], varied_keys: Collection[str]) -> dict[str, Any]:
    """Return 'diffusion' as the setting of a cell if its study tests a screen and names no method, or else nothing.

    A method that can stop borrowing from its neighbours would hide a failing screen.
    """
    varies_attackers = any(key in varied_keys for key in ("byzantine", "attack", "poison"))
    spec = read_spec(settings, "algorithm")
    if spec["name"] != UNSTATED or not ("screen" in varied_keys or (varies_attackers and "screen" in settings)):
        return {}
    step = {"step_size": _FALLING_STEP} if int(settings.get("stream") or 0) else {}
    return {"algorithm": {**step, **spec, "name": "diffusion"}}
