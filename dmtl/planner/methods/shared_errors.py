"""Estimate how strongly the errors of tasks that measure the same people are correlated.

Every process holds all rows of such tasks, so nothing is sent.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.arrays import Mat
from dmtl.data.pool import Dataset
from dmtl.data.sparse import to_dense
from dmtl.planner.checked_run import Plan
from dmtl.planner.methods.summed_rows import align_to_rows
from dmtl.stats.mixed.summary import Design

_MIN_RESIDUAL_DOF = 3
"""With fewer degrees of freedom in a task's residuals, its centred targets stand in for them."""
_ROUNDING = 1e-6
"""Residuals below this share of the targets are rounding, as where the features tell all groups apart."""
_DECIMALS = 4
"""The estimate is rounded, so that processors which round differently still fit the same model."""


def estimate_error_correlation(plan: Plan, design: Design) -> float:
    """Return the mean correlation of a group's residuals in two tasks, or 0 if that is negative.

    The variance of a mean over the tasks depends on their correlations only through this mean. A group that one of two
    tasks lacks counts as uncorrelated, so the result also allows for how far the tasks overlap.
    """
    labels = np.unique(plan.pool.group)
    total = np.zeros((len(labels), max(plan.pool.classes, 1)))
    task_count = 0
    for rank in range(len(plan.rows)):
        data = plan.dataset(rank)
        assert data.split_groups is not None
        groups, group_of_row = np.unique(align_to_rows(plan, rank, data.split_groups, len(data.y)), return_inverse=True)
        sums = np.zeros((len(groups), total.shape[1]))
        np.add.at(sums, group_of_row, _compute_residuals(data, design))
        if (length := np.linalg.norm(sums)) > _ROUNDING * np.linalg.norm(data.y):
            total[np.searchsorted(labels, groups)] += sums / length
            task_count += 1
    correlation = (np.square(total).sum() - task_count) / max(task_count * (task_count - 1), 1)
    return round(max(float(correlation), 0.0), _DECIMALS)


def _compute_residuals(data: Dataset, design: Design) -> Mat:
    """Return the weighted residuals (m, c) of least squares on a task's targets, rates, or indicators of classes."""
    y = data.y.astype(np.float64)[:, None]
    weights = data.weights.train if data.weights else np.ones(len(y))
    if data.classes:
        y = 1.0 * (y == np.arange(data.classes))
    elif data.exposure:
        y = y / data.exposure.train[:, None]
        weights = weights * data.exposure.train
    roots = np.sqrt(weights)[:, None]
    x = np.column_stack((np.ones(len(y)), to_dense(data.x, "a mixed model"))) * roots
    if len(y) < design.features + _MIN_RESIDUAL_DOF:
        x = x[:, :1]
    residuals: Mat = (y * roots - x @ np.linalg.lstsq(x, y * roots)[0]) * roots
    return residuals
