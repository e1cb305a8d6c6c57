"""Which tasks do not fit the population, and the likeliest reason."""

from __future__ import annotations

from itertools import combinations

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed import screen
from dmtl._mixed.fit import Fit
from dmtl._mixed.marginal import whiten
from dmtl.core._inference import Flag
from dmtl.core.arrays import Mat, Vec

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
    for task in range(count):
        flag, features = _find_reason(fit, residuals, task)
        if flag is Flag.NONE and colludes[task] and colludes.sum() > 1:
            flag = Flag.COLLUDING
        flags[task] = flag
        columns[task, : len(features)] = features
    return flags, columns


class _Residuals:
    """Each task's scores in standard deviations, under the covariance without axes, which would absorb outliers."""

    def __init__(self, fit: Fit) -> None:
        from scipy.special import stdtrit

        estimate = fit.independent
        self._fit = fit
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
        self.z_scores = np.array([self.standardise(task, estimate.mean.value) for task in range(len(x))])
        tests = np.maximum(np.minimum(informative.sum(axis=1), 2 * tasks.ranks), 1)
        self.limits = -stdtrit(20.0 * fit.used.sum(), FALSE_ALARMS / 2 / tests)
        residuals = self._rows.y - x @ estimate.mean.value
        covariances = (1 + 1e-9) * np.eye(x.shape[1]) + signs[:, None, None] * hats
        squares = np.vecdot(residuals, np.linalg.solve(covariances, residuals[:, :, None])[:, :, 0])
        self.mean_squares = squares / (tasks.ranks * tolerances)
        # Real tasks differ a little more than their model says, which many parameters would expose.
        chance = np.maximum(screen.chi_squared_quantile(tasks.ranks.astype(np.float64), MISFIT), 2.0)
        self.is_outlying = (np.abs(self.z_scores).max(axis=1) > self.limits) | (self.mean_squares > chance)

    def standardise(self, task: int, model: Vec) -> Vec:
        """Return the z-scores (d,) of a task, if the population mean were ``model``."""
        x = self._rows.x[task]
        z_scores: Vec = (self._rows.y[task] - x @ model) @ x * self._scales[task]
        return z_scores

    def by_feature(self, task: int) -> Vec:
        """Return the largest absolute z-score (q,) of each feature."""
        largest: Vec = np.abs(self.z_scores[task]).reshape(self._fit.design.features, -1).max(axis=1)
        return largest


def _find_reason(fit: Fit, residuals: _Residuals, task: int) -> tuple[Flag, list[int]]:
    units = fit.units
    spreads = units.feature_spreads[task]
    factors = np.maximum(np.abs(spreads), units.feature_sizes[task])
    is_outlying = bool(residuals.is_outlying[task])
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
    if not is_outlying:
        return (Flag.NONE if fit.used[task] else Flag.TARGET_UNITS), []
    if pair := _find_swap(fit, residuals, task):
        return Flag.SWAPPED_COLUMNS, pair
    feature = int(residuals.by_feature(task).argmax())
    varies = fit.scales.varying[feature * fit.design.scores] or fit.columns.variances[task, feature:][:1].any()
    if not varies or (fit.design.has_intercept and feature == fit.design.features - 1):
        return Flag.OUTLYING_LEVEL, []
    return Flag.OUTLYING_SLOPE, [feature]


def _find_swap(fit: Fit, residuals: _Residuals, task: int) -> list[int]:
    """Return two features with whose slopes exchanged the task would fit; empty if there are none."""
    design = fit.design
    slopes = design.features - design.has_intercept
    suspects = sorted(np.argsort(-residuals.by_feature(task)[:slopes])[:SWAP_CANDIDATES].tolist())
    best_pair: list[int] = []
    best_misfit = min(residuals.limits[task], 0.6 * np.abs(residuals.z_scores[task]).max())
    for first, second in () if design.groups else combinations(suspects, 2):
        swapped: Mat = fit.independent.mean.value.reshape(design.features, -1).copy()
        swapped[[first, second]] = swapped[[second, first]]
        misfit = np.abs(residuals.standardise(task, swapped.ravel())).max()
        if misfit < best_misfit:
            best_pair = [first, second]
            best_misfit = misfit
    return best_pair
