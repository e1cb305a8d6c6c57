"""The planner of 'hedged-stream', and the limits that it shares with 'local:best=true' on a stream."""

from __future__ import annotations

from collections import Counter

from dmtl.algorithms.online._filters import CHECKED_ROWS, MAX_FEATURES, describe_raw_columns, find_raw_columns
from dmtl.algorithms.online._hedged_stream import HedgedStream
from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError
from dmtl.data.sparse import to_dense
from dmtl.disclosure.exposure import count_all_units
from dmtl.inputs.advice import advise
from dmtl.planner.checked_run import Plan
from dmtl.planner.checks.data_warnings import get_column_name
from dmtl.planner.draft import Draft
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config
from dmtl.tasks.least_squares import LeastSquares, LeastSquaresTask
from dmtl.tasks.logistic import Logistic, LogisticTask
from dmtl.tasks.softmax import Softmax, SoftmaxTask

_SERVED_TASKS = (LeastSquaresTask, LogisticTask, SoftmaxTask)


def plan_hedged_stream(method: HedgedStream, draft: Draft) -> Plan:
    """Return the plan of 'hedged-stream'; raise CompatibilityError without a stream that it can learn."""
    name = draft.config.algorithm["name"]
    if not draft.config.stream:
        remedy = advise("stream", 1, "Add {}, or use 'auto'.") or "Use 'auto'."
        raise CompatibilityError(f"{name!r} learns each row once, as it arrives. " + remedy)
    return check_stream_tasks(name, draft, "resilient-mtl").assemble(method)


def find_obstacle_to_filters(config: Config, facts: RunFacts) -> str:
    """Return the streams that the Kalman filters take and a remedy, or an empty string if they can learn this one."""
    tasks = [task for task in facts.tasks if isinstance(task, _SERVED_TASKS) and task.parts.train.weights is None]
    if len(tasks) < len(facts.tasks) or not (tasks or isinstance(facts.data.task, LeastSquares | Logistic | Softmax)):
        loss = "other tasks" if facts.tasks else repr((config.task or {}).get("name"))
        return (
            f"streams of 'least-squares', 'logistic' and 'softmax' without weights, and this run has {loss}. "
            f"Use one of these losses"
        )
    features = max((task.parts.train.x.shape[1] - task.settings.bias for task in tasks), default=facts.features)
    if features > MAX_FEATURES:
        return f"streams of up to {MAX_FEATURES:,} features, and this one has {features:,}. Use fewer features"
    return ""


def check_stream_tasks(name: str, draft: Draft, alternative: str) -> Draft:
    """Raise CompatibilityError, in the ``name`` of a method, if the Kalman filters cannot learn the run's tasks.

    The result is the draft, with a warning of features that stay far from the scale 1. The call is collective.
    """
    if obstacle := find_obstacle_to_filters(draft.config, draft.facts):
        raise CompatibilityError(f"{name!r} takes {obstacle}, or {alternative!r}.")
    data = draft.facts.data
    if draft.config.standardise != "none" or draft.config.features or not data.pool.x.shape[1]:
        return draft

    def find_columns(rank: int) -> list[int]:
        rows = data.rows[rank][: max(CHECKED_ROWS, data.pool.min_count)]
        if count_all_units(data.pool.get_stated_groups(rows), len(rows)) < data.pool.min_count:
            return []
        return find_raw_columns(to_dense(data.pool.x[rows], "a stream"))

    own = data.own if data.local_rows_only else None
    ranks = range(len(data.rows))
    columns_by_rank = own.ask("raw columns", find_columns, list[int]) if own else map(find_columns, ranks)
    counts = Counter(column for columns in columns_by_rank for column in set(columns))
    columns = [column for column in range(data.pool.x.shape[1]) if 2 * counts[column] >= len(data.rows)]
    if not columns:
        return draft
    warning = describe_raw_columns([get_column_name(data.pool, column) for column in columns])
    return draft._replace(settings=draft.settings.decide("stream", draft.config.stream, warning, Notice.WARNING))
