"""Which tasks do not fit the population, and the likeliest reason."""

from __future__ import annotations

from itertools import combinations

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed import screen
from dmtl._mixed.fit import Fit
from dmtl._mixed.marginal import whiten
from dmtl.core._inference import Flag
from dmtl.core.arrays import Mat

__all__ = ["flag_tasks"]

FALSE_ALARMS = 0.01
"""The probability with which one of the z-scores of a task that fits is called outlying."""
MISFIT = 2.8
"""The normal quantile beyond which the sum of all squared residuals of a task is called outlying."""
SWAP_CANDIDATES = 6
LEAST_COLLUDING_RANK = 10
"""In fewer dimensions honest tasks often point the same way by chance."""
COLLUDING = 0.3
"""The weight of the screen of collusion below which a task is named."""


def flag_tasks(fit: Fit) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return the ``Flag`` (n,) of each task of a fit, and the features (n, 2) that it concerns, or -1."""
    count = len(fit.used)
    flags = np.zeros(count, np.int64)
    columns = np.full((count, 2), -1)
    if fit.used.sum() < screen.FEWEST_TASKS - 1:
        return flags, columns
    residuals = _Residuals(fit)
    colludes = (fit.spread_over_all(fit.estimate.collusion, 1.0) < COLLUDING) & (residuals.mean_squares > 2.5)
    colludes &= fit.tasks.ranks >= LEAST_COLLUDING_RANK
    colludes &= colludes.sum() > 1
    has_other_units = np.concatenate(fit.units, axis=1).any(axis=1)
    # Later reasons are more specific, and replace earlier ones.
    flags[colludes] = Flag.COLLUDING
    outliers = np.flatnonzero(residuals.is_outlying)
    flags[outliers], columns[outliers] = _explain_outliers(fit, residuals, outliers)
    for task in np.flatnonzero(has_other_units).tolist():
        flag, features = _explain_units(fit, task, bool(residuals.is_outlying[task]))
        if flag is not Flag.NONE:
            flags[task] = flag
            columns[task] = [*features, -1, -1][:2]
    return flags, columns


class _Residuals:
    """Each task's scores in standard deviations, under the covariance without axes, which would absorb outliers."""

    def __init__(self, fit: Fit) -> None:
        from scipy.special import stdtrit

        estimate = fit.independent
        tasks = fit.tasks
        noises = np.minimum(fit.spread_over_all(estimate.noises, estimate.noise), 4 * estimate.noise)
        self._rows = whiten(tasks, noises, tasks.x @ estimate.covariance() @ tasks.x.mT)
        x = self._rows.x
        # A task that is part of the mean lies nearer to it, and one that is not lies farther.
        signs = 1 - 2 * fit.spread_over_all(estimate.weights, 0.0)
        hats = x @ estimate.mean.covariance @ x.mT
        variances = np.einsum("nrd,nrd->nd", x, x + signs[:, None, None] * hats @ x)
        informative = variances > 1e-6 * np.einsum("nrd,nrd->nd", x, x) + 1e-12 * variances.max(axis=1, keepdims=True)
        tolerances = screen.find_tolerances(tasks, fit.design)
        self._scales = informative / np.sqrt(np.maximum(variances * tolerances[:, None], screen.TINY))
        residuals = self._rows.y - x @ estimate.mean.value
        self.z_scores = (residuals[:, None, :] @ x)[:, 0] * self._scales
        tests = np.maximum(np.minimum(informative.sum(axis=1), 2 * tasks.ranks), 1)
        self.limits = -stdtrit(20.0 * fit.used.sum(), FALSE_ALARMS / 2 / np.arange(1, tests.max() + 1))[tests - 1]
        covariances = (1 + 1e-9) * np.eye(x.shape[1]) + signs[:, None, None] * hats
        squares = np.vecdot(residuals, np.linalg.solve(covariances, residuals[:, :, None])[:, :, 0])
        self.mean_squares = squares / (tasks.ranks * tolerances)
        # Real tasks differ a little more than their model says, which many parameters would expose.
        chance = np.maximum(screen.chi_squared_quantile(tasks.ranks.astype(np.float64), MISFIT), 2.0)
        self.is_outlying = (np.abs(self.z_scores).max(axis=1) > self.limits) | (self.mean_squares > chance)

    def standardise(self, tasks: NDArray[np.int64], models: Mat) -> Mat:
        """Return the z-scores (m, d) of m ``tasks``, if the population mean were each one's row of ``models``."""
        x = self._rows.x[tasks]
        residuals = self._rows.y[tasks] - np.vecdot(x, models[:, None, :])
        z_scores: Mat = (residuals[:, None, :] @ x)[:, 0] * self._scales[tasks]
        return z_scores


def _explain_units(fit: Fit, task: int, is_outlying: bool) -> tuple[Flag, list[int]]:
    units = fit.units
    spreads = units.feature_spreads[task]
    factors = np.maximum(np.abs(spreads), units.feature_sizes[task])
    suspects = np.argsort(-factors)[:2].tolist()
    has_two = len(suspects) == 2 and factors[suspects[1]] > 0
    # Each of two swapped columns has the size of the other.
    if has_two and np.count_nonzero(factors) == 2 and spreads[suspects].prod() <= 0 and factors.max() > np.log(3):
        return Flag.SWAPPED_COLUMNS, sorted(suspects)
    if factors.any():
        # A column that is nearly constant at one site is common, so a small spread alone says little.
        is_displaced = units.feature_sizes[task, suspects[0]] > 0 and spreads[suspects[0]] != 0
        if is_outlying or is_displaced or not fit.used[task] or units.feature_sizes[task].max() > np.log(5):
            return Flag.FEATURE_UNITS, suspects[:1]
    target_factor = abs(units.target_spreads[task, 0])
    if target_factor > np.log(2 if is_outlying else 5):
        return Flag.TARGET_UNITS, []
    return (Flag.NONE if fit.used[task] or is_outlying else Flag.TARGET_UNITS), []


def _explain_outliers(
    fit: Fit, residuals: _Residuals, tasks: NDArray[np.int64]
) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return the flags (m,) of outlying ``tasks``, and the features (m, 2) that these concern."""
    design = fit.design
    slopes = design.features - design.has_intercept
    misfits = np.abs(residuals.z_scores[tasks]).reshape(len(tasks), design.features, design.scores).max(axis=2)
    worst = misfits.argmax(axis=1)
    varies = np.zeros(misfits.shape, np.bool_)
    varies[:, :slopes] = (fit.columns.variances[tasks] > 0) | fit.scales.varying[:: design.scores][:slopes]
    is_slope = varies[np.arange(len(tasks)), worst]
    flags = np.where(is_slope, Flag.OUTLYING_SLOPE, Flag.OUTLYING_LEVEL)
    columns = np.column_stack((np.where(is_slope, worst, -1), np.full(len(tasks), -1)))
    if design.groups:
        return flags, columns

    # Would a task fit if two of the slopes that it contradicts most changed places?
    suspects = np.sort(np.argsort(-misfits[:, :slopes])[:, :SWAP_CANDIDATES])
    least_misfits = np.minimum(residuals.limits[tasks], 0.6 * misfits.max(axis=1))
    mean = fit.independent.mean.value.reshape(design.features, design.scores)
    for positions in combinations(range(suspects.shape[1]), 2):
        pairs = suspects[:, positions]
        order = np.tile(np.arange(design.features), (len(tasks), 1))
        np.put_along_axis(order, pairs, pairs[:, ::-1], axis=1)
        swapped = mean[order].reshape(len(tasks), design.parameters)
        swapped_misfits = np.abs(residuals.standardise(tasks, swapped)).max(axis=1)
        fits_better = swapped_misfits < least_misfits
        flags[fits_better] = Flag.SWAPPED_COLUMNS
        columns[fits_better] = pairs[fits_better]
        least_misfits = np.minimum(least_misfits, swapped_misfits)
    return flags, columns
