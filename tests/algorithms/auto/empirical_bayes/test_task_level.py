"""The warning about columns that are constant within each task."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy import sparse

from dmtl.algorithms import Diffusion, EmpiricalBayes
from dmtl.data.collective import Collective, OwnRanks
from dmtl.data.pool import Dataset, Pool
from dmtl.planner.stages.data import GivenTasks
from dmtl.planner.stages.task_level import warn_of_task_level_columns
from dmtl.tasks import LeastSquares

ROWS = list(np.arange(12).reshape(4, 3))


class OneProcess(Collective):
    def exchange(self, topic, fact):
        return [fact]


def make_pool():
    """Return four clinics: one column varies, one is a treatment of clinics, one is empty, and one varies rarely."""
    task = np.arange(12) // 3
    x = np.column_stack((np.arange(12), task >= 2, np.zeros(12), np.arange(12) == 10))
    return Pool(x, np.arange(12.0), task, np.arange(12), features=("age", "treated", "empty", "rare"))


@pytest.mark.parametrize("layout", [np.asarray, sparse.csr_array])
@pytest.mark.parametrize("apart", [False, True])
def test_only_a_column_that_differs_between_tasks_alone_is_named(layout, apart):
    pool = make_pool()
    pool.x[7, 1] = np.nan
    own = OwnRanks(OneProcess(0, 1), np.zeros(4, np.int64)) if apart else None
    (warning,) = warn_of_task_level_columns(
        EmpiricalBayes(), LeastSquares(), replace(pool, x=layout(pool.x)), ROWS, own
    )
    assert "too small: 'treated'. Use --algorithm mixed-model" in warning


def test_built_tasks_are_warned_of_too_but_not_other_methods_or_tasks_of_one_row():
    pool = make_pool()
    empty = pool.x[:0], pool.y[:0]
    tasks = GivenTasks([LeastSquares().build(Dataset(pool.x[rows], pool.y[rows], *empty, *empty)) for rows in ROWS])
    (warning,) = warn_of_task_level_columns(EmpiricalBayes(), tasks, replace(pool, features=()), ROWS, None)
    assert "too small: number 1." in warning
    assert not warn_of_task_level_columns(Diffusion(), LeastSquares(), pool, ROWS, None)
    assert not warn_of_task_level_columns(EmpiricalBayes(), LeastSquares(), pool, list(np.arange(12)[:, None]), None)
