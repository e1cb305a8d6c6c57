"""The flags of tasks that do not fit the population, each of which names a reason.

Each task is given by its summary, a few pseudo-rows with the same quadratic loss as its real rows.

A flagged task is left out of the effects, so a false flag would bias them. The limits are therefore set for all tasks
together, and allow for skewed targets. A reason that names a repair, such as swapping two columns, is given only if the
task fits after that repair.
"""

from __future__ import annotations

from itertools import combinations
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core._inference import Flag
from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.coding import Coding
from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.marginal import estimate_mean, whiten_rows
from dmtl.stats.mixed.population import FLAT_PRIOR_VARIANCE
from dmtl.stats.mixed.summary import Tasks
from dmtl.stats.mixed.units import MIN_UNUSUAL_FACTOR

FALSE_ALARM_RATE = 0.02
"""The probability of any alarm of one kind, such as an outlying task, if all tasks follow the model."""
SIGNIFICANCE = 0.05
"""The level of a test that raises no alarm, such as whether a task fits after a repair."""
SCALE_DOF = 1.5
"""The degrees of freedom per task of the variance by which tasks are compared. Several columns and a prior inform it.
"""
SWAP_CANDIDATES = 6
MIN_CLUSTER_COSINE = 0.5
"""Outliers whose z-scores have a larger cosine may form a cluster. Half of their squares is then a common deviation."""
MIN_TRUSTED_WEIGHT = 0.5
"""The least weight of the screen with which a task enters the first estimate of the scale."""
MIN_SCALE = 0.5
"""The least scale, in fitted standard deviations. Tasks that happen to be equal must not make outliers of the others.
"""
MIN_INLIER_P_VALUE = 0.005
"""The p-value above which a task enters the estimate of the scale. Suspect tasks would widen it and hide in it."""
MIN_COLLUDING_RANK = 10
"""The least number of pseudo-rows of a colluding task.

In fewer dimensions honest tasks often point the same way by chance.
"""
COLLUSION_THRESHOLD = 0.3
"""A task is flagged as colluding below this weight of the collusion screen, if its mean squared residual is also large.
"""
CERTAIN_FACTOR = 5.0
"""A size that is unusual and this many times the typical one is flagged even if the task's model fits."""

Indices = NDArray[np.int64]


def flag_tasks(fit: Fit) -> tuple[Indices, Indices]:
    """Return the ``Flag`` (n,) of each task of a fit, or 0, and the features (n, 2) that it concerns, or -1.

    No task is flagged if fewer than three have entered the fit.
    """
    task_count = len(fit.used)
    flags = np.zeros(task_count, np.int64)
    columns = np.full((task_count, 2), -1)
    if fit.used.sum() < screen.MIN_TASKS - 1:
        return flags, columns
    judge = _Judge(fit)
    misfit = judge.misfit
    is_outlying = _select_outliers(misfit.p_values)
    # Tasks that were rejected for their units are no evidence of a group among the others.
    is_outlying[fit.used] = _select_outliers(misfit.p_values[fit.used])

    def set_flag(is_flagged: Mask, flag: Flag, features: Indices | None = None) -> None:
        flags[is_flagged] = flag
        columns[is_flagged, 0] = -1 if features is None else features[is_flagged]

    # Later reasons are more specific, and replace earlier ones.
    is_colluding = (fit.expand_to_all_tasks(fit.estimate.collusion, 1.0) < COLLUSION_THRESHOLD) & (
        misfit.mean_squares > screen.MIN_MISFIT
    )
    is_colluding &= fit.tasks.ranks >= MIN_COLLUDING_RANK
    set_flag(is_colluding & (is_colluding.sum() > 1), Flag.COLLUDING)
    set_flag(is_outlying, Flag.OUTLYING_LEVEL)
    units = fit.units
    slope_count = units.feature_sizes.shape[1]
    feature_z_scores = np.abs(misfit.z_scores).reshape(task_count, fit.design.features, -1).max(axis=2)
    worst_features = feature_z_scores.argmax(axis=1)
    is_varying = np.zeros(feature_z_scores.shape, np.bool_)
    is_varying[:, :slope_count] = fit.columns.variances > 0
    set_flag(is_outlying & is_varying[np.arange(task_count), worst_features], Flag.OUTLYING_SLOPE, worst_features)
    target_limits = np.log(np.where(is_outlying, MIN_UNUSUAL_FACTOR, CERTAIN_FACTOR))
    set_flag((np.abs(units.target_spreads[:, 0]) > target_limits) | (~fit.used & ~is_outlying), Flag.TARGET_UNITS)
    if not slope_count:
        return flags, columns

    set_flag(np.count_nonzero(units.out_of_range, axis=1) > 0, Flag.OUT_OF_RANGE, units.out_of_range.argmax(axis=1))
    factors = np.maximum(np.abs(units.feature_spreads), units.feature_sizes)
    # A column that is nearly constant at one site is common, so a small spread alone says little.
    is_displaced = ((units.feature_sizes > 0) & (units.feature_spreads != 0)).any(axis=1)
    is_displaced |= units.feature_sizes.max(axis=1) > np.log(CERTAIN_FACTOR)
    set_flag(factors.any(axis=1) & (is_outlying | is_displaced | ~fit.used), Flag.FEATURE_UNITS, factors.argmax(axis=1))
    if (flags > 0).any() and not fit.design.groups:
        flagged_indices = np.flatnonzero(flags)
        # Columns of an unusual size are more suspect than those with an unusual slope.
        suspicion = np.where(
            factors > 0, factors + feature_z_scores.max(axis=1, keepdims=True), feature_z_scores[:, :slope_count]
        )
        pairs = _find_swaps(fit, judge, flagged_indices, suspicion[flagged_indices])
        flags[flagged_indices[pairs[:, 0] >= 0]] = Flag.SWAPPED_COLUMNS
        columns[flagged_indices] = np.where(pairs[:, :1] >= 0, pairs, columns[flagged_indices])
    return flags, columns


class _Misfit(NamedTuple):
    """The distances of m tasks from the population."""

    z_scores: Mat
    """(m, d) The gradient of each task's log-likelihood, in standard deviations."""
    mean_squares: Vec
    """(m,) The mean square of each task's whitened residuals."""
    p_values: Vec
    """(m,) The smaller of the p-values of the largest z-score and of the mean square."""


class _Judge:
    """The outlier test of tasks. It uses the diagonal covariance, because principal axes would absorb outliers."""

    def __init__(self, fit: Fit) -> None:
        """Estimate a robust centre and scale of the tasks' z-scores, and set the ``misfit`` of all tasks."""
        estimate = fit.independent
        self._fit = fit
        # A noisy task may deviate more, unless its noise is so large that it suggests other units.
        self._noises = np.minimum(
            fit.expand_to_all_tasks(estimate.noises, estimate.noise), CERTAIN_FACTOR**2 * estimate.noise
        )
        self._widths = np.maximum(self._noises / estimate.noise, 1.0) ** estimate.coupling
        self._tolerances = screen.find_tolerances(fit.tasks, fit.design)
        self._weights = fit.expand_to_all_tasks(estimate.weights, 0.0)
        self._usual_mean_squares = np.ones(len(fit.used))
        # Shrinking the effect of a column that is constant within tasks would make outliers of the few that have it.
        prior_variances = np.where(
            fit.scales.varying, estimate.mean_variances, FLAT_PRIOR_VARIANCE * fit.scales.target_variance
        )
        self._mean = estimate_mean(estimate.rows, estimate.weights, prior_variances)
        # A group of outliers inflates the fitted variances and hides in them. So centre and scale are taken anew, first
        # from the tasks that the screen trusts, and then from all that fit these, since the screen also distrusts
        # honest tasks in the tails.
        all_tasks_mask = np.ones(len(fit.used), np.bool_)
        z_scores, mean_squares = self._compute_z_scores(fit.tasks, all_tasks_mask)
        is_inlier = self._weights >= min(MIN_TRUSTED_WEIGHT, float(np.median(self._weights)))
        for _ in range(screen.REWEIGHTINGS):
            self._centres, self._scales = _compute_leave_one_out_moments(z_scores * is_inlier[:, None])
            self.misfit = self._test_misfit(z_scores, mean_squares, all_tasks_mask)
            is_inlier = (self.misfit.p_values > MIN_INLIER_P_VALUE) | (is_inlier & fit.used)
        if not fit.has_majority:
            # The mean then lies between the camps, and the far edge of a camp that fits would pass for outliers.
            for camp in fit.camps:
                if 1 < (usual_mean_square := np.median(self.misfit.mean_squares[camp])) <= screen.MIN_MISFIT:
                    self._usual_mean_squares[camp] = usual_mean_square
            self.misfit = self._test_misfit(z_scores, mean_squares, all_tasks_mask)

    def measure(self, tasks: Tasks, chosen: Mask) -> _Misfit:
        """Return the misfit of the tasks that the mask ``chosen`` (n,) selects, if their summaries were ``tasks``."""
        return self._test_misfit(*self._compute_z_scores(tasks, chosen), chosen)

    def _compute_z_scores(self, tasks: Tasks, is_selected: Mask) -> tuple[Mat, Vec]:
        """Return the z-scores (m, d), 0 where the rows have no information, and the mean squared residuals (m,)."""
        between_covariances = tasks.x @ self._fit.independent.covariance() @ tasks.x.mT
        x, y = whiten_rows(
            tasks, self._noises[is_selected], self._widths[is_selected, None, None] * between_covariances
        )
        residuals = y - x @ self._mean.value
        # A task that is part of the mean lies nearer to it, and one that is not lies farther.
        signs = 1 - 2 * self._weights[is_selected, None, None]
        covariances = (1 + 1e-9) * np.eye(x.shape[1]) + signs * (x @ self._mean.covariance @ x.mT)
        variances = np.einsum("nrd,nrd->nd", x, covariances @ x)
        is_informative = variances > 1e-6 * np.einsum("nrd,nrd->nd", x, x) + 1e-12 * variances.max(
            axis=1, keepdims=True
        )
        tolerances = self._tolerances[is_selected]
        deviations = np.sqrt(np.maximum(variances * tolerances, screen.TINY))
        squares = np.vecdot(residuals, np.linalg.solve(covariances, residuals[:, :, None])[:, :, 0])
        z_scores = is_informative * np.einsum("nr,nrd->nd", residuals, x) / deviations
        return z_scores, squares / (tasks.ranks * tolerances.mean(axis=1))

    def _test_misfit(self, z_scores: Mat, mean_squares: Vec, is_selected: Mask) -> _Misfit:
        """Return the misfit of the selected tasks, relative to the centre and the scale of the other tasks."""
        from scipy.special import stdtr

        ranks = self._fit.tasks.ranks[is_selected]
        scales = self._scales[is_selected]
        min_scale = 1.0 if self._fit.design.has_rare_outcomes else MIN_SCALE  # Hidden events scatter too little.
        test_counts = np.clip(np.count_nonzero(z_scores, axis=1), 1, 2 * ranks)
        z_scores = (z_scores - self._centres[is_selected]) * (z_scores != 0) / np.maximum(scales, min_scale)
        mean_squares = mean_squares / np.maximum(np.mean(scales**2, axis=1), 1.0)
        mean_squares /= self._usual_mean_squares[is_selected]
        dof = SCALE_DOF * len(self._weights)
        # The cube root of a mean square is nearly normal (Wilson and Hilferty).
        chance_variances = 2 / (9 * ranks)
        joint_z_scores = np.where(
            mean_squares > screen.MIN_MISFIT,
            (np.cbrt(mean_squares) - 1 + chance_variances) / np.sqrt(chance_variances),
            0.0,
        )
        p_values = np.minimum(2 * test_counts * stdtr(dof, -np.abs(z_scores).max(axis=1)), stdtr(dof, -joint_z_scores))
        return _Misfit(z_scores, mean_squares, p_values)


def _compute_leave_one_out_moments(z_scores: Mat) -> tuple[Mat, Mat]:
    """Return for each task the centres and the scales (n, d) of the other tasks' ``z_scores``; zeros do not count.

    Among few tasks an outlier would widen its own scale so much that it could never stand out. The fitted variances
    enter as a prior with the weight of ``screen.MIN_TASKS`` tasks.
    """
    counts = np.maximum(np.count_nonzero(z_scores, axis=0) - (z_scores != 0), 1)
    sums = z_scores.sum(axis=0) - z_scores
    centres = sums / (counts + screen.MIN_TASKS)
    squares = np.square(z_scores).sum(axis=0) - z_scores**2 - centres * (2 * sums - counts * centres)
    return centres, np.sqrt((np.maximum(squares, 0.0) + screen.MIN_TASKS) / (counts - 1 + screen.MIN_TASKS))


def _select_outliers(p_values: Vec) -> Mask:
    """Return a mask of the outliers by Benjamini and Hochberg's rule.

    Under this rule a group of outliers needs less evidence than a single one.
    """
    sorted_p_values = np.sort(p_values)
    is_significant = sorted_p_values <= FALSE_ALARM_RATE * np.arange(1, len(sorted_p_values) + 1) / len(sorted_p_values)
    is_outlying: Mask = p_values <= sorted_p_values[is_significant].max(initial=-1.0)
    return is_outlying


def _has_similar_row(z_scores: Mat) -> Mask:
    """Return whether each row of ``z_scores`` (m, d) points in about the same direction as another one."""
    lengths = np.linalg.norm(z_scores, axis=1)
    is_similar = z_scores @ z_scores.T > MIN_CLUSTER_COSINE * np.outer(lengths, lengths)
    np.fill_diagonal(is_similar, False)
    return np.asarray(is_similar.any(axis=1))


def _find_swaps(fit: Fit, judge: _Judge, flagged_indices: Indices, suspicion: Mat) -> Indices:
    """Return for each of m flagged tasks the two numeric columns (m, 2) whose exchange repairs it, or -1.

    Pairs are tried among the features with the highest ``suspicion`` (m, p). After the exchange the task must fit well,
    and the two columns must have the size that they have elsewhere.
    """
    design = fit.design
    slope_count = suspicion.shape[1]
    coding = design.coding or Coding((0.0,) * slope_count, (1.0,) * slope_count, tuple(range(slope_count)))
    numeric_columns = np.array(coding.numbers, np.int64)
    suspects = np.sort(numeric_columns[np.argsort(-suspicion[:, numeric_columns])[:, :SWAP_CANDIDATES]])
    # Rows times ``to_raw`` are the user's values, with the constant last.
    to_raw = np.diag([*coding.deviations, 1.0][: design.features])
    if design.has_intercept:
        to_raw[-1, :-1] = coding.means
    to_raw = np.linalg.solve(fit.to_model, np.kron(to_raw, np.eye(design.scores)))
    from_raw = np.linalg.inv(to_raw)
    is_selected = np.isin(np.arange(len(fit.used)), flagged_indices)
    tasks = fit.tasks.select(is_selected)
    raw_x = (tasks.x @ to_raw).reshape(*tasks.y.shape, design.features, design.scores)
    is_oversized = ((fit.units.feature_sizes > 0) | fit.units.out_of_range)[flagged_indices]
    usual_sizes = screen.compute_upper_quartile(fit.columns.variances + fit.columns.means**2)
    # If the columns had usual sizes before, only the task's model can show that they were swapped. A model that other
    # tasks share is more likely that of a cluster.
    is_lone_outlier = judge.misfit.p_values[flagged_indices] < FALSE_ALARM_RATE
    is_lone_outlier &= ~_has_similar_row(judge.misfit.z_scores[flagged_indices])

    best_pairs = np.full((len(flagged_indices), 2), -1)
    best_p_values = np.full(len(flagged_indices), SIGNIFICANCE)
    for positions in combinations(range(suspects.shape[1]), 2):
        pairs = suspects[:, positions]
        order = np.tile(np.arange(design.features), (len(flagged_indices), 1))
        np.put_along_axis(order, pairs, pairs[:, ::-1], axis=1)
        x = np.take_along_axis(raw_x, order[:, None, :, None], axis=2).reshape(tasks.x.shape) @ from_raw
        repaired_tasks = tasks._replace(x=x)
        repaired_columns = screen.describe_columns(repaired_tasks, design)
        is_ordinary = repaired_columns.variances + repaired_columns.means**2 <= MIN_UNUSUAL_FACTOR**2 * usual_sizes
        is_ordinary &= (repaired_columns.variances > 0) <= fit.columns.variances.any(axis=0)
        is_ordinary &= MIN_UNUSUAL_FACTOR**4 * repaired_columns.variances >= np.median(fit.columns.variances, axis=0)
        is_ordinary &= is_lone_outlier[:, None] | fit.units.is_unusual_feature[flagged_indices]
        is_ordinary = np.take_along_axis(is_ordinary, pairs, axis=1).sum(axis=1) == 2
        # Nothing else may be wrong with the task's columns.
        is_ordinary &= np.take_along_axis(is_oversized, pairs, axis=1).sum(axis=1) == is_oversized.sum(axis=1)
        if is_ordinary.any():
            p_values = judge.measure(repaired_tasks, is_selected).p_values
            is_better = is_ordinary & (p_values > best_p_values)
            best_pairs[is_better] = pairs[is_better]
            best_p_values[is_better] = p_values[is_better]
    return best_pairs
