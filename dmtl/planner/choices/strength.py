"""Decide whether ``adaptive-gossip`` runs in place of ``laplacian``, and whether a strength is left to the data."""

from __future__ import annotations

from collections.abc import Sequence

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core._component import has_declared_value
from dmtl.core._decision import METHOD_PREFIX, Decision, Notice
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError
from dmtl.core.inheritance import list_overrides
from dmtl.core.likelihood import Likelihood
from dmtl.core.strengths import Estimated
from dmtl.core.types import Method, Task
from dmtl.planner.choices.personalising import MAX_FEATURES, PERSONALISABLE_LOSSES
from dmtl.planner.choices.solvers import has_batches
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.common.termination import MIN_FIXED_ROUNDS
from dmtl.planner.screening.auto_screen import is_screen_auto
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config
from dmtl.settings.specs import find_builtin_method, make_from_spec
from dmtl.tasks.linear import LinearTask

ADAPTIVE_LOSSES = ("least-squares", "logistic", "softmax")
"""The losses with which the strength can be learnt. On count data, learning has not beaten a fixed strength."""
_STRENGTH_SETTING = METHOD_PREFIX + "strength"
_DEFAULT_RIDGE = 1e-3
"""The l2 of the linear losses. Built tasks and stored settings have it whether or not the user has stated it."""


def decide_strength(log: DecisionLog, method: Method, facts: RunFacts) -> tuple[DecisionLog, Method]:
    """Let 'adaptive-gossip' run in place of a 'laplacian' whose strength is ``auto``, or is left to it.

    A run that learns its strength drops ``--tune``, and gets a default number of rounds if messages may be late or
    lost. Raises CompatibilityError if the user has named such a method, and the run cannot learn a strength.
    """
    if isinstance(method, Laplacian):
        log, method = _decide_laplacian(log, method, facts)
    if not method._learns_strength:
        return log, method
    if obstacle := find_obstacle_to_learning(log.config, facts):
        raise CompatibilityError(f"'adaptive-gossip' {obstacle}. Use 'laplacian', which has a fixed strength.")

    config = log.config
    if config.tune:
        log = log.decide("tune", "", "'adaptive-gossip' learns both the strength and the ridge.")
    if not (config.rounds or config.stop) and (config.time_varying or facts.network.conditions.incomplete):
        log = log.decide("rounds", MIN_FIXED_ROUNDS, "ranks need more rounds if some messages do not arrive.")
    return log, method


def _decide_laplacian(log: DecisionLog, method: Laplacian, facts: RunFacts) -> tuple[DecisionLog, Method]:
    """Return the log and 'adaptive-gossip' if the settings ask for it and the run allows it, or else a 'laplacian'."""
    if method.strength != "auto":
        if not _is_left_to_auto(log, method, facts):
            return log, method
        reason = "'laplacian' without a strength runs as 'adaptive-gossip'; laplacian:strength=1 keeps it fixed."
    elif obstacle := find_obstacle_to_learning(log.config, facts):
        reason = f"'laplacian' takes strength=1 in place of auto, which {obstacle}."
        return log.change_method(method, [Decision(_STRENGTH_SETTING, 1.0, reason, Notice.WARNING)])
    elif overrides := list_overrides(type(method)) - {"strength"}:
        raise CompatibilityError(
            f"{type(method).__name__} has strength=auto, which runs 'adaptive-gossip' and would ignore its own "
            f"{min(overrides)!r}. Give a number, or inherit from dmtl.algorithms.AdaptiveGossip."
        )
    else:
        reason = "'laplacian' with strength=auto runs as 'adaptive-gossip'."
    spec = {"name": "adaptive-gossip"}
    return log.decide("algorithm", spec, reason, Notice.LOG), make_from_spec("algorithm", spec)


def warn_of_ignored_ridge(method: Method, config: Config, tasks: Sequence[Task]) -> list[str]:
    """Return a warning if a setting makes the method learn its ridge, and the loss or a given task states another."""
    if method._learns_strength:
        learner = "adaptive-gossip"
        alternative = "laplacian:strength=1"
    elif find_builtin_method(method) == "local" and getattr(method, "best", False):
        learner = "local:best=true"
        alternative = "local"
    elif find_builtin_method(method) == "hedged-stream":
        learner = "hedged-stream"
        alternative = "resilient-mtl"
    else:
        return []
    ridge = _find_own_ridge(config, tasks)
    if ridge is None:
        return []
    return [f"{learner!r} learns its own ridge, so l2={ridge} has no effect on its models. {alternative!r} uses it."]


def _find_own_ridge(config: Config, tasks: Sequence[Task]) -> float | None:
    """Return a ridge of the loss or of a given task that is a number other than the default, or None."""
    ridges = [config.task.get("l2")] if config.task and config.task["name"] in PERSONALISABLE_LOSSES else []
    # A task with a solution has chosen its ridge itself, by l2=auto.
    ridges += [task.settings.l2 for task in tasks if isinstance(task, LinearTask) and task.solution is None]
    return next((ridge for ridge in ridges if ridge not in (None, "auto", _DEFAULT_RIDGE)), None)


def is_unstated(log: DecisionLog, method: Method, setting: str) -> bool:
    """Return whether a method has this setting, and the user has given it no value, not even the default one."""
    is_declared = hasattr(method, setting) and has_declared_value(method, setting)
    return is_declared and log.find_stated_value(METHOD_PREFIX + setting) is None


def is_left_to_estimate(log: DecisionLog, method: Method) -> bool:
    """Return whether the strengths of a planned method are to be estimated: none is stated, learnt or tuned."""
    config = log.config
    if not isinstance(method, Estimated) or method._sharing is Sharing.SIGNED_MODELS:
        return False
    tuned_settings = {part.partition("=")[0].strip() for part in config.tune.split(",")}
    if config.stream or tuned_settings & {"auto", "strength", "delta", *method.strengths}:
        return False
    return all(is_unstated(log, method, setting) for setting in method.strengths)


def _is_left_to_auto(log: DecisionLog, method: Laplacian, facts: RunFacts) -> bool:
    """Return whether the run can learn the strength, and has no setting that belongs to a fixed objective.

    Such settings are those of 'laplacian' itself, ``--tune``, ``--start-from``, a ridge and mini-batches. A
    subclass that changes anything keeps its own steps.
    """
    config = log.config
    if list_overrides(type(method)) or method.step_size is not None or method.solver != "auto":
        return False
    if not is_unstated(log, method, "strength") or config.tune or config.start_from:
        return False
    if log.find_stated_for_component("task", "l2") not in (None, "auto") or _find_own_ridge(config, facts.tasks):
        return False
    topology = facts.network.topology
    is_defended = is_screen_auto(config) or config.personalise
    if is_defended and all(len(topology.sources(rank)) <= 2 for rank in range(topology.size)):
        return False  # The median of only three models is a poor centre, and a fixed strength does better on a ring.
    return not (has_batches(config, facts.tasks) or find_obstacle_to_learning(config, facts))


def find_obstacle_to_learning(config: Config, facts: RunFacts) -> str:
    """Return a clause that says why a run cannot learn its strength, or an empty string."""
    is_loss_supported = (config.task or {}).get("name") in ADAPTIVE_LOSSES
    feature_count = facts.features
    if facts.tasks:
        tasks = facts.tasks
        rows = [task._get_observations(keeps_sparse=True) if isinstance(task, Likelihood) else None for task in tasks]
        is_loss_supported = all(table is not None and table.family != "poisson" for table in rows)
        feature_count = rows[0].x.shape[1] if rows[0] else 0
    obstacles = {
        f"needs one of the losses {', '.join(ADAPTIVE_LOSSES)}": not is_loss_supported,
        "needs all rows at once, whereas --stream shows only the newest": config.stream,
        "needs whole models, whereas --private withholds layers": config.private,
        f"takes at most {MAX_FEATURES:,} features": feature_count > MAX_FEATURES,
    }
    return next((text for text, is_present in obstacles.items() if is_present), "")
