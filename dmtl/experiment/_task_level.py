"""The warning that 'empirical-bayes' leaves the effects of task-level columns in its intercepts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import list_some
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import TaskSettings
from dmtl.core.types import Method, Vec
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Pool
from dmtl.data.sparse import is_sparse
from dmtl.experiment.stages.data import GivenTasks
from dmtl.tasks.linear import LinearTask

__all__ = ["warn_of_task_level_columns"]

_MOST_NAMES = 3


def warn_of_task_level_columns(
    method: Method, task: TaskSettings, pool: Pool, rows: Sequence[NDArray[np.int64]], own: OwnRanks | None
) -> list[str]:
    """Return a warning if columns are constant within every task and the method does not estimate their effects.

    ``own`` is given if the pool has the rows of this process only. All processes then call this function together.
    """
    absorbs_effects = is_instance_of(method, "dmtl.algorithms._empirical_bayes.method:EmpiricalBayes")
    if not absorbs_effects or len(rows) < 2:
        return []
    if isinstance(task, GivenTasks):
        linear = [one for one in task.tasks if isinstance(one, LinearTask)]
        widths = {one.parts.train.x.shape[1] for one in linear}
        columns = _find_columns(one.parts.train.x for one in linear) if len(widths) == 1 else []
    elif own:
        columns = _gather_columns(pool, rows, own)
    else:
        columns = _find_columns(pool.x[own_rows] for own_rows in rows)
    if not columns:
        return []
    names = [repr(pool.features[column]) if pool.features else f"number {column}" for column in columns]
    listed = list_some(names, _MOST_NAMES)
    return [
        f"'empirical-bayes' leaves most of the effect of a column that is constant within each task in the intercepts, "
        f"so the coefficients of these are too small: {listed}. Use --algorithm mixed-model to estimate them."
    ]


def _find_constants(x: Any) -> Vec:
    """Return the value of each column of ``x`` (m, p), and NaN where it varies; missing values do not count."""
    if is_sparse(x):
        lowest = x.nanmin(axis=0).toarray().ravel()
        highest = x.nanmax(axis=0).toarray().ravel()
    else:
        lowest = np.fmin.reduce(x, axis=0)
        highest = np.fmax.reduce(x, axis=0)
    return np.where(lowest == highest, lowest, np.nan)


def _find_columns(tables: Iterable[Any]) -> list[int]:
    """Return the columns that are constant within each table and differ between tables."""
    lowest: Any = np.inf
    highest: Any = -np.inf
    has_several_rows = False
    for x in tables:
        if not x.shape[0]:
            continue
        constants = _find_constants(x)
        lowest = np.minimum(lowest, constants)
        highest = np.maximum(highest, constants)
        if np.isnan(lowest).all():
            return []
        has_several_rows |= x.shape[0] > 1
    return np.flatnonzero(lowest < highest).tolist() if has_several_rows else []


def _gather_columns(pool: Pool, rows: Sequence[NDArray[np.int64]], own: OwnRanks) -> list[int]:
    """Return the columns that are constant on every rank and not 0 on all. No value leaves a rank."""

    def describe(rank: int) -> tuple[bytes, bytes]:
        constants = _find_constants(pool.x[rows[rank]]) if len(rows[rank]) else np.zeros(pool.x.shape[1])
        return np.packbits(~np.isnan(constants)).tobytes(), np.packbits(np.abs(constants) > 0).tobytes()

    width = pool.x.shape[1]
    always_constant = np.ones(width, np.bool_)
    ever_nonzero = np.zeros(width, np.bool_)
    for answer in own.ask("constant columns", describe, tuple[bytes, bytes]):
        # ``count`` cuts or pads an answer of the wrong length.
        is_constant, is_nonzero = (np.unpackbits(np.frombuffer(bits + b"\0", np.uint8), count=width) for bits in answer)
        always_constant &= is_constant > 0
        ever_nonzero |= is_nonzero > 0
    return np.flatnonzero(always_constant & ever_nonzero).tolist()
