"""Choose the method of a run that names none, or only a kind of update: ``gossip`` or ``primal-dual``.

The choice follows the reading of the rows, because it depends on them. It replaces the method and the screen in the
request, so that every later stage, and the stored run, sees an ordinary method.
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
from dmtl.settings.config import NEURAL_LOSSES, is_stated
from dmtl.settings.registry import UNSTATED
from dmtl.settings.settings import read_spec
from dmtl.settings.specs import Spec, make_from_spec
from dmtl.tasks.linear import LinearTask
from dmtl.tasks.rows import NetworkTask

_AUTO = {"name": "auto", "summaries": False}
_SELF_DEFENDED_METHODS = ("auto", "empirical-bayes", "resilient-mtl")
_DUAL_LOSSES = ("least-squares", "logistic", "hinge")
_SAME_ROWS = "the tasks have the same rows"
_FALLING_STEP = "0.1/sqrt(t)"
"""The step size where no curvature of the loss is known."""
_STREAM_STEP = 0.003
"""The step size of a neural network on a stream, which has no rows for trials."""


def settle_method(draft: Draft) -> tuple[Draft, str]:
    """Return the draft with the chosen method and its screen as the request, and the reason. It is collective."""
    spec, reason = choose_method(draft)
    log = draft.settings
    changes: dict[str, Any] = {"algorithm": spec}
    needs_screen = spec["name"] not in _SELF_DEFENDED_METHODS and not is_gap_criterion(log.config.stop)
    if needs_screen and not is_stated(log.request, "screen"):
        changes["screen"] = [{"name": "auto"}]
    log = log._replace(request=replace(log.request, **changes)).set_without_record(**changes)
    facts = draft.facts._replace(
        requested_method=make_from_spec("algorithm", spec), hides_attackers=has_auto_screen(log.request)
    )
    return draft._replace(settings=log, facts=facts), reason


def choose_method(draft: Draft) -> tuple[Spec, str]:
    """Return the method of a run that leaves it to dmtl, and a clause with the reason."""
    config = draft.config
    facts = draft.facts
    word = config.algorithm["name"]
    loss = (config.task or {}).get("name")
    task = None if loss in (*NEURAL_LOSSES, *PERSONALISABLE_LOSSES) else _build_first_task(draft)
    has_likelihood = loss in PERSONALISABLE_LOSSES or (
        task is not None and all(isinstance(other, Likelihood) for other in facts.tasks or [task])
    )
    needs_step = config.stream or (task is not None and not isinstance(task, Smooth))
    step = {"step_size": _FALLING_STEP} if needs_step and "" not in config.algorithm else {}
    common_method = {**step, **config.algorithm, "name": "diffusion"}
    features = task.dim // max(task.intercepts, 1) - 1 if isinstance(task, Likelihood) else facts.features
    parameters = (
        task.dim if task is not None else (features + 1) * (facts.data.pool.classes if loss == "softmax" else 1)
    )
    is_dealt_evenly = not facts.tasks_differ and facts.network.topology.size > 1
    is_common = config.test_set == "common" or (is_dealt_evenly and not config.stream)
    allows_seals = not (config.compressor or "@any" in config.join)
    can_seal = allows_seals and facts.data.longest <= MAX_FEATURES
    is_directed = facts.network.topology.directed
    has_own_grid = config.tune not in ("", "auto")  # A run that learns its strength would leave it untried.
    can_learn_strength = not (config.start_from or has_own_grid or find_obstacle_to_learning(config, facts))
    is_classifier = loss in ("logistic", "softmax")

    if len(config.algorithm) > 1:
        method = {**config.algorithm, "name": "pdmm"} if word == "primal-dual" else common_method
        return method, "the given settings are its own"
    if is_gap_criterion(config.stop) and word != "gossip":
        is_dual = loss in _DUAL_LOSSES and not is_sparse(facts.data.pool.x)
        return {"name": "mocha" if is_dual else "joint-sparse"}, "--stop gap needs an undefended certificate"
    if word == "primal-dual":
        if loss == "hinge":
            return {"name": "mocha"}, "it works on the dual of this loss"
        needs_models = config.tune or config.personalise or config.start_from
        if needs_models or not (has_likelihood and (features <= MAX_FEATURES or can_seal)):
            return {"name": "pdmm"}, "'empirical-bayes' does not take these tasks or options"
        if is_common and not (config.asynchronous or facts.network.conditions.link.age):
            return {"name": "pdmm"}, "one common model is the aim"
        reason = "'pdmm' takes no late messages" if is_common else "the tasks may differ"
        return _AUTO if features > MAX_FEATURES else {"name": "empirical-bayes"}, reason
    is_large = is_classifier and parameters > MAX_MIXED_PARAMETERS and facts.data.longest * parameters > LARGE_WORK
    if is_common and is_large and can_learn_strength and not (config.test_set == "common" or is_directed):
        return {"name": "adaptive-gossip"}, "on so many rows, gradient steps lose to learning alone"
    if is_common or config.private:
        return common_method, "one common model is the aim" if is_common else "only some layers are shared"
    # 'median-pull' takes short steps of a fixed length. They suit standardised rows, but not every task object.
    is_nonlinear_on_rows = not (has_likelihood or facts.tasks or isinstance(task, LinearTask))
    if is_nonlinear_on_rows or isinstance(task, NetworkTask) or (task is not None and len(task.layers) > 1):
        return _AUTO | ({"step_size": _STREAM_STEP} if config.stream else {}), "the loss has no likelihood"
    if config.stream:
        from dmtl.planner.methods.streams import find_obstacle_to_filters  # Other runs need not load it.

        can_filter = not (config.start_from or find_obstacle_to_filters(config, facts))
        return _AUTO if can_filter else {"name": "resilient-mtl"}, "the rows are a stream"
    if is_directed and has_likelihood and not config.start_from:
        return _AUTO, "the graph is directed"
    reasons_to_gossip = {
        "the tasks may differ": word == "gossip",
        "a screen, --tune or --personalise was given": is_stated(config, "screen") or config.tune or config.personalise,
        "it continues the models of --start-from": config.start_from,
        "the loss has no likelihood": not has_likelihood,
        _SAME_ROWS: config.shared_rows,
    }
    reason = next((clause for clause, is_present in reasons_to_gossip.items() if is_present), "")
    if reason == _SAME_ROWS and is_classifier and allows_seals and features <= MAX_FEATURES:
        return {"name": "empirical-bayes"}, reason  # It seals its records, whereas gossip learns the common noise.
    if can_learn_strength and (reason or parameters > MAX_MIXED_PARAMETERS):
        return {"name": "adaptive-gossip"}, reason or "the models are large"
    if not reason and features <= MAX_FEATURES:
        return {"name": "empirical-bayes"}, "the tasks may differ"
    if not reason and can_seal:
        return _AUTO, "the tasks have too many features to gossip"
    return common_method if is_directed else {"name": "laplacian", **step}, reason or "the models are large"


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
