"""The detection of tasks whose features or targets have different units from those of the remaining tasks.

A spread is a standard deviation within a task, and a size a root mean square distance from the typical value.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.summary import Design, Tasks

MIN_UNUSUAL_FACTOR = 1.7
"""Sizes within this factor are never unusual. Inches and centimetres, or pounds and kilograms, are farther apart."""
ABSURD_FACTOR = 1000.0
"""From this factor on a size is unusual even without a gap, which Byzantine tasks of graded sizes could fill."""
RANGE_GAP = 4.0
"""A task is out of range if its values lie outside the range of the other tasks by this multiple of that range."""
EFFECTIVE_ROWS = 0.2
"""The share of rows of classes and counts that informs a size; they enter by their curvature, which a few dominate."""
MIN_VARYING_SHARE = 0.6
"""The share of the tasks at which a column must vary, so that their median size is typical."""
QUARTILE_TO_SD = 0.8
"""The factor from the upper quartile of absolute deviations to a little less than a normal standard deviation."""
REJECTED_FACTOR = 25.0
"""A size that is unusual and this many times the typical one keeps a task out of the fit."""


class Units(NamedTuple):
    """The logarithms of the factors by which sizes differ from the typical ones, or 0 where chance can explain them."""

    feature_spreads: Mat
    """(n, p) For the standard deviation of a feature within a task."""
    feature_sizes: Mat
    """(n, p) For the root mean square distance of a feature from its typical value."""
    target_spreads: Mat
    """(n, 1) For the standard deviation of the targets within a task."""
    target_sizes: Mat
    """(n, 1) For the root mean square of the centred targets."""
    out_of_range: Mask
    """(n, p) Whether a feature lies far outside the range of the other tasks."""

    @property
    def is_unusual_feature(self) -> Mask:
        """(n, p) Whether the spread, the size or the range of a feature is unusual."""
        is_unusual: Mask = (self.feature_spreads != 0) | (self.feature_sizes != 0) | self.out_of_range
        return is_unusual

    @property
    def rejected(self) -> Mask:
        """(n,) Whether a task's units differ too much for it to enter the fit. Fewer than half are ever rejected."""
        is_rejected: Mask = np.abs(np.concatenate(self[:-1], axis=1)).max(axis=1) > np.log(REJECTED_FACTOR)
        is_rejected |= self.out_of_range.any(axis=1)
        return is_rejected if 2 * is_rejected.sum() < len(is_rejected) else np.zeros_like(is_rejected)


def find_other_units(tasks: Tasks, design: Design) -> Units:
    """Return the log factors by which each task's features and targets are unusual in spread or size.

    The result also marks the features that are out of range. Features and targets must be centred already.
    """
    columns = screen.describe_columns(tasks, design)
    variances = columns.variances
    # A column that is constant within tasks has no size at the task whose value is the typical one.
    sizes = (variances + columns.means**2) * (np.median(variances, axis=0) > 0)
    spreads = np.maximum(variances, 1.0) if design.has_rare_outcomes else variances  # Few events show no rare level.
    is_out_of_range = _find_means_above_gap(columns.means, spreads) | _find_means_above_gap(-columns.means, spreads)
    if design.groups:  # A basis function may be next to zero at most tasks.
        is_line = np.array([kind == 0 for kind, _ in design.groups])
        variances = variances * is_line
        sizes = sizes * is_line
        is_out_of_range &= is_line
    squares = np.vecdot(tasks.y, tasks.y) + tasks.residuals
    target_variances = np.zeros(len(squares))
    if design.has_noise and design.has_intercept:
        within_squares = squares - np.vecdot(tasks.x[:, :, -1], tasks.y) ** 2 / columns.information
        target_variances = np.where(within_squares > 1e-12 * squares, within_squares, 0.0) / tasks.rows
    target_sizes = squares / (tasks.rows if design.has_noise else tasks.ranks)
    weighted_rows = tasks.rows if design.has_noise else EFFECTIVE_ROWS * tasks.rows
    if design.has_rare_outcomes:  # The variances then scatter like the numbers of events.
        weighted_rows = np.minimum(weighted_rows, columns.information)
    return Units(
        _find_unusual_log_ratios(variances, weighted_rows),
        np.maximum(_find_unusual_log_ratios(sizes, weighted_rows), 0.0),
        _find_unusual_log_ratios(target_variances[:, None], tasks.rows),
        np.maximum(_find_unusual_log_ratios(target_sizes[:, None], weighted_rows), 0.0),
        is_out_of_range,
    )


def _find_means_above_gap(means: Mat, variances: Mat) -> Mask:
    """Return a mask of the ``means`` (n, p) that lie above a gap far wider than the range of the tasks below it.

    At most a quarter of the tasks can be above it. The values of a skewed column thin out, but leave no such gap.
    """
    task_count = len(means)
    sorted_means = np.sort(means, axis=0)
    half_ranges = 2 * np.sqrt(variances)  # Half of the range of a task's own values.
    upper_ends = np.maximum.accumulate(
        np.take_along_axis(means + half_ranges, np.argsort(means, axis=0), axis=0), axis=0
    )
    ranges = upper_ends[:-1] + screen.compute_upper_quartile(half_ranges - means)
    is_gap = (sorted_means[1:] - upper_ends[:-1] > RANGE_GAP * (1 + screen.MIN_TASKS / task_count) * ranges) & (
        ranges > 1e-6
    )
    is_gap[: task_count - 1 - task_count // 4] = False
    is_above: Mask = means >= np.where(is_gap, sorted_means[1:], np.inf).min(axis=0, initial=np.inf)
    return is_above


def _find_unusual_log_ratios(variances: Mat, row_counts: Vec) -> Mat:
    """Return the log ratio (n, p) of each standard deviation to its column's median where unusual, and otherwise 0.

    Variances of zero are ignored.
    """
    log_ratios = np.zeros_like(variances)
    min_tasks = max(screen.MIN_TASKS, MIN_VARYING_SHARE * len(variances))
    # Nothing is unusual in a column whose whole range is within the chance of the largest task.
    chance_factor = np.exp(2 * screen.CLEAR_Z_SCORE * np.sqrt(0.5 / max(row_counts.max() - 1, 1.0)))
    has_range = variances.max(axis=0) / chance_factor > variances.min(axis=0, where=variances > 0, initial=np.inf)
    for column in np.flatnonzero(has_range & ((variances > 0).sum(axis=0) >= min_tasks)):
        is_varying = variances[:, column] > 0
        log_deviations = np.log(variances[is_varying, column]) / 2
        centred_logs = log_deviations - np.median(log_deviations)
        distances = np.abs(centred_logs)
        spread = max(screen.MAD_TO_SD * np.median(distances), QUARTILE_TO_SD * screen.compute_upper_quartile(distances))
        # The standard deviation of a few rows can be far too small by chance, and hardly far too large.
        dof = np.maximum(row_counts[is_varying] - 1, 1.0)
        chance_spreads = np.sqrt(0.5 / dof) + np.where(centred_logs < 0, 2 / dof, 0.0)
        is_unusual = distances > np.maximum(
            screen.CLEAR_Z_SCORE * np.maximum(spread, chance_spreads), np.log(MIN_UNUSUAL_FACTOR)
        )
        # Other units leave a gap. Sizes that merely thin out, as those of a skewed column do, are ordinary.
        for signed_logs in (centred_logs, -centred_logs):
            sorted_logs = np.sort(signed_logs)
            has_gap = (np.diff(sorted_logs) > spread) & (sorted_logs[1:] > 0)
            is_unusual &= (signed_logs <= 0) | (
                signed_logs >= sorted_logs[1:][has_gap].min(initial=np.log(ABSURD_FACTOR))
            )
        log_ratios[is_varying, column] = centred_logs * is_unusual
    return log_ratios
