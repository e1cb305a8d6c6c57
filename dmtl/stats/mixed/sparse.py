"""A task's sparse model: the average over the subsets of features that forward selection visits.

Under the prior, k features have normal slopes and the others none. The number k has the probability 1 / (k (k + 1)),
and all subsets of one size are equally likely. The evidence counts only the visited subsets, so it is a lower bound.
Every operation works on one task's numbers at a time, so a task gets bitwise equal results in any batch.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights


class SparseModels(NamedTuple):
    """The sparse models of n tasks with p features."""

    slopes: Mat
    """(n, p) The posterior mean."""
    log_evidence: Vec
    """(n,) The log evidence, minus that of a model without slopes."""
    selected: Mask
    """(n, p) The likeliest subset."""


def count_selection_steps(feature_count: int) -> int:
    """Return the largest number of features in a sparse model, or 0 for so few features that a ridge does as well."""
    return min(feature_count // 6, 32)


def compute_log_prior(selected_count: int, feature_count: int) -> float:
    """Return the logarithm of the prior probability of one subset with this number of features."""
    return -math.log(selected_count * (selected_count + 1) * math.comb(feature_count, selected_count))


def select_forward(products: Block, gradients: Mat, totals: Vec, dof: Vec) -> SparseModels:
    """Return the sparse models from the centred sums X'X (n, p, p), X'y (n, p) and y'y (n,).

    The columns are scaled so that a slope has the variance of the noise, which is integrated out. Each step averages
    over all features that could be added, and then eliminates the likeliest one from the sums.
    """
    task_count, feature_count = gradients.shape
    tasks = np.arange(task_count)
    totals = np.where(totals > 0, totals, 1.0)
    curvatures = products + np.eye(feature_count)
    diagonals = np.diagonal(curvatures, axis1=1, axis2=2)
    eliminations: list[tuple[Mat, Mat]] = []
    # Column j is the change of all slopes that goes with a unit of slope j, once the selected ones are fitted again.
    directions = np.tile(np.eye(feature_count), (task_count, 1, 1))
    slopes = np.zeros_like(gradients)
    misfits = np.ones(task_count)
    log_determinants = np.zeros(task_count)
    is_selected = np.zeros(gradients.shape, np.bool_)
    steps = []
    for size in range(1, count_selection_steps(feature_count) + 1):
        pivots = np.maximum(diagonals, 1.0)
        added_slopes = gradients / pivots
        new_misfits = np.maximum(misfits[:, None] - added_slopes * gradients / totals[:, None], 1e-300)
        log_evidence = -(log_determinants[:, None] + np.log(pivots) + dof[:, None] * np.log(new_misfits)) / 2
        shares, total_evidence = normalise_log_weights(np.where(is_selected, -np.inf, log_evidence))
        best_features = shares.argmax(axis=1)
        is_selected[tasks, best_features] = True
        mean_slopes = slopes + np.vecdot(directions, (shares * added_slopes)[:, None, :])
        steps.append(
            SparseModels(mean_slopes, total_evidence + compute_log_prior(size, feature_count), is_selected.copy())
        )

        misfits = new_misfits[tasks, best_features]
        log_determinants = log_determinants + np.log(pivots[tasks, best_features])
        slopes = slopes + directions[tasks, :, best_features] * added_slopes[tasks, best_features, None]
        pivot_rows = curvatures[tasks, best_features]  # No other row needs the earlier eliminations.
        for earlier_rows, multipliers in eliminations:
            pivot_rows -= earlier_rows[tasks, best_features, None] * multipliers
        multipliers = pivot_rows / pivots[tasks, best_features, None]
        gradients = gradients - multipliers * gradients[tasks, best_features, None]
        owners, features = np.nonzero(is_selected)
        directions[owners, features] -= directions[owners, features, best_features[owners], None] * multipliers[owners]
        diagonals = diagonals - pivot_rows * multipliers
        eliminations.append((pivot_rows, multipliers))
    path = SparseModels(*(np.stack(parts, axis=-1) for parts in zip(*steps, strict=True)))
    shares, total_evidence = normalise_log_weights(path.log_evidence)
    likeliest_subsets = path.selected[tasks, :, shares.argmax(axis=1)]
    return SparseModels(np.vecdot(path.slopes, shares[:, None, :]), total_evidence, likeliest_subsets)
