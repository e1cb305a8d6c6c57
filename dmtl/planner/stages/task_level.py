"""Warn that 'empirical-bayes' absorbs the effects of task-level columns, which are constant within each task."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.lazy import is_instance_of
from dmtl.core.task import TaskSettings
from dmtl.core.types import Method, Vec
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Pool
from dmtl.data.sparse import is_sparse
from dmtl.inputs.kinds import Change, add_remedy
from dmtl.inputs.text import join_first_items
from dmtl.planner.stages.data import GivenTasks
from dmtl.tasks.linear import LinearTask

_MAX_LISTED_NAMES = 3


def warn_of_task_level_columns(
    method: Method, task: TaskSettings, pool: Pool, rows: Sequence[NDArray[np.int64]], own_ranks: OwnRanks | None
) -> list[str]:
    """Return a warning if the method is 'empirical-bayes' and some columns are constant within every task.

    ``own_ranks`` is given if the pool has the rows of this process only. All processes then call this function
    together.
    """
    is_empirical_bayes = is_instance_of(method, "dmtl.algorithms.auto.empirical_bayes.method:EmpiricalBayes")
    if not is_empirical_bayes or len(rows) < 2:
        return []
    if isinstance(task, GivenTasks):
        linear_tasks = [linear_task for linear_task in task.tasks if isinstance(linear_task, LinearTask)]
        widths = {linear_task.parts.train.x.shape[1] for linear_task in linear_tasks}
        columns = (
            _find_task_level_columns(linear_task.parts.train.x for linear_task in linear_tasks)
            if len(widths) == 1
            else []
        )
    elif own_ranks:
        columns = _gather_task_level_columns(pool, rows, own_ranks)
    else:
        columns = _find_task_level_columns(pool.x[rank_rows] for rank_rows in rows)
    if not columns:
        return []
    names = [repr(pool.features[column]) if pool.features else f"number {column}" for column in columns]
    name_list = join_first_items(names, _MAX_LISTED_NAMES)
    finding = f"the coefficients of columns that are constant within each task are too small: {name_list}."
    advice = (
        "Use --algorithm mixed-model to estimate them, since 'empirical-bayes' leaves their effect in the intercepts."
    )
    return [add_remedy(finding, Change.OTHER, advice)]


def _find_constant_values(x: Any) -> Vec:
    """Return the constant value of each column of ``x`` (m, p), or NaN if it varies. Missing values are ignored."""
    if is_sparse(x):
        minima = x.nanmin(axis=0).toarray().ravel()
        maxima = x.nanmax(axis=0).toarray().ravel()
    else:
        minima = np.fmin.reduce(x, axis=0)
        maxima = np.fmax.reduce(x, axis=0)
    return np.where(minima == maxima, minima, np.nan)


def _find_task_level_columns(tables: Iterable[Any]) -> list[int]:
    """Return the columns that are constant within each table and differ between tables."""
    minima: Any = np.inf
    maxima: Any = -np.inf
    has_several_rows = False
    for x in tables:
        if not x.shape[0]:
            continue
        constants = _find_constant_values(x)
        minima = np.minimum(minima, constants)
        maxima = np.maximum(maxima, constants)
        if np.isnan(minima).all():
            return []
        has_several_rows |= x.shape[0] > 1
    return np.flatnonzero(minima < maxima).tolist() if has_several_rows else []


def _gather_task_level_columns(pool: Pool, rows: Sequence[NDArray[np.int64]], own_ranks: OwnRanks) -> list[int]:
    """Return the columns that are constant on every rank and non-zero on at least one. The call is collective.

    Ranks send only these two flags for each column, and no value.
    """

    def pack_column_flags(rank: int) -> tuple[bytes, bytes]:
        constants = _find_constant_values(pool.x[rows[rank]]) if len(rows[rank]) else np.zeros(pool.x.shape[1])
        return np.packbits(~np.isnan(constants)).tobytes(), np.packbits(np.abs(constants) > 0).tobytes()

    width = pool.x.shape[1]
    is_always_constant = np.ones(width, np.bool_)
    is_ever_nonzero = np.zeros(width, np.bool_)
    for packed_flags in own_ranks.ask("constant columns", pack_column_flags, tuple[bytes, bytes]):
        # ``count`` cuts or pads a message of the wrong length.
        is_constant, is_nonzero = (
            np.unpackbits(np.frombuffer(bits + b"\0", np.uint8), count=width) for bits in packed_flags
        )
        is_always_constant &= is_constant > 0
        is_ever_nonzero |= is_nonzero > 0
    return np.flatnonzero(is_always_constant & is_ever_nonzero).tolist()
