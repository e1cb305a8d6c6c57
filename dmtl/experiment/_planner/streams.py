"""The planner of 'hedged-stream', and the limits that it shares with 'local:best=true' on a stream."""

from __future__ import annotations

from dmtl.algorithms.online._filters import MAX_FEATURES
from dmtl.algorithms.online._hedged_stream import HedgedStream
from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError
from dmtl.experiment._checked_run import Plan
from dmtl.experiment._planner.draft import Draft
from dmtl.tasks.least_squares import LeastSquares, LeastSquaresTask
from dmtl.tasks.logistic import Logistic, LogisticTask
from dmtl.tasks.softmax import Softmax, SoftmaxTask

__all__ = ["SERVED_TASKS", "check_stream_tasks", "plan_hedged_stream"]

SERVED_TASKS = (LeastSquaresTask, LogisticTask, SoftmaxTask)


def plan_hedged_stream(method: HedgedStream, draft: Draft) -> Plan:
    """Return the plan of 'hedged-stream'; raise CompatibilityError without a stream that it can learn."""
    name = draft.config.algorithm["name"]
    if not draft.config.stream:
        raise CompatibilityError(f"{name!r} learns each row once, as it arrives. Add --stream 1, or use 'auto'.")
    return check_stream_tasks(name, draft, "resilient-mtl").assemble(method)


def check_stream_tasks(name: str, draft: Draft, alternative: str) -> Draft:
    """Raise CompatibilityError, in the ``name`` of a method, if the Kalman filters cannot learn the run's tasks.

    The result is the draft, with a warning if most tasks of this process are sorted by their targets.
    """
    facts = draft.facts
    tasks = [task for task in facts.tasks if isinstance(task, SERVED_TASKS) and task.parts.train.weights is None]
    if len(tasks) < len(facts.tasks) or not (tasks or isinstance(facts.data.task, LeastSquares | Logistic | Softmax)):
        loss = "other tasks" if facts.tasks else repr((draft.config.task or {}).get("name"))
        raise CompatibilityError(
            f"{name!r} takes streams of 'least-squares', 'logistic' and 'softmax' without weights, and this run has "
            f"{loss}. Use one of these losses, or {alternative!r}."
        )
    features = max((task.parts.train.x.shape[1] - task.settings.bias for task in tasks), default=facts.features)
    if features > MAX_FEATURES:
        raise CompatibilityError(
            f"{name!r} takes streams of up to {MAX_FEATURES:,} features, and this one has {features:,}. "
            f"Use fewer features, or {alternative!r}."
        )
    targets = [facts.data.pool.y[rows] for rows in facts.data.rows if len(rows) >= 20 and not tasks]
    if 2 * sum((y[1:] > y[:-1]).any() != (y[1:] < y[:-1]).any() for y in targets) <= len(targets):
        return draft
    warning = (
        "most tasks are sorted by their targets, so the online error is too good, and the final model suits only the "
        "last rows. Shuffle the rows, unless they really arrive in this order."
    )
    return draft._replace(settings=draft.settings.decide("stream", draft.config.stream, warning, Notice.WARNING))
