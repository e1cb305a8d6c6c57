"""The certified interval: a confidence interval for an effect that is valid whatever k Byzantine tasks have sent.

An effect is a linear combination of the population's mean parameters, and its direction is that combination in the
basis of the regression. A reach is the distance from the estimate from all tasks to one end of a subset's interval.

Theory of operation
-------------------
Without the Byzantine tasks, the cluster-robust interval of the others covers the effect in 95 % of all studies. It is
not known which tasks are Byzantine. But they are at most k, so the union of the intervals over all ways to leave out up
to k tasks contains that interval, and covers the effect at least as often. That union is the certified interval.

Like the ordinary interval, it estimates the mean effect in the population of the honest tasks. It makes the ordinary
assumptions for these tasks only: they are independent, and their means are linear in the columns. Byzantine tasks
influence the fitted variances, but these only set the weights, and a cluster-robust interval is valid with any weights.
Their influence on the flags and, for classes and counts, on the points at which honest tasks expand their likelihoods
is not covered by this argument; benchmarks/effects/certified.py measures it. Flagged tasks are left out in addition to
the k. So no false summary widens the interval without bound, unless the screen is off.

Where the subsets are few, all are fitted. Elsewhere each end is found by a local search. A step refits a subset
exactly, and then leaves out the k tasks whose absence would move the end most. A group of Byzantine tasks with high
leverage has small residuals, so the search has five starts: without the k tasks that move the end most, that move the
estimate most, that have the most information about the effect, that have the highest leverage, and that the screen
trusts least. It is not proven to find the farthest subset, and the printed summary says so. The same search finds the
number of Byzantine tasks, also beyond k, up to which the interval excludes zero.

Broderick, Giordano and Meager, "An automatic finite-sample robustness metric", arXiv:2011.14999, take one such step.
"""

from __future__ import annotations

from itertools import accumulate
from itertools import combinations as choose
from math import comb
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.effects import Regression, combine_dof
from dmtl.stats.mixed.variances import UNDETERMINED

UPPER_QUANTILE = 0.985
"""The upper quantile of each subset's interval. Its coverage of 97 % is a margin for gaps in search and argument."""
START_COUNT = 5
MAX_SEARCH_STEPS = 5
MIN_REACH_SHARE = 0.8
"""The search from a start continues while its interval reaches at least this share as far as the farthest one."""
MAX_VARIANCE_RATIO = 1e5
"""A subset does not determine an effect if its variance is this many times that from all tasks."""
BISECTION_TOLERANCE = 0.02
"""The share by which ``sign_survives`` may be understated, which saves steps of the bisection with many tasks."""
MAX_ARRAY_SIZE = 2**21
"""The most numbers in one array (16 MB). All subsets are fitted if subsets x tasks x effects x parameters is no more.
"""
QUANTILE_POINTS = 256

Counts = NDArray[np.int64]


class Certificates(NamedTuple):
    """The certified intervals of m effects; the arrays are (m,)."""

    low: Vec
    high: Vec
    """Both ends are infinite if some k tasks hold all information about the effect."""
    sign_survives: Counts
    """The most Byzantine tasks for which the interval excludes zero, or -1 if it includes zero even without any."""
    is_enumerated: bool
    """Whether all subsets were fitted."""


def certify_effects(
    regression: Regression, combinations: Mat, offsets: Vec, byzantine: int, distrust: Vec
) -> Certificates:
    """Return the certified intervals of ``combinations`` (m, d) of parameters plus ``offsets`` (m,).

    At most ``byzantine`` tasks are assumed to be Byzantine. ``distrust`` (n,) is 1 minus the weight that the screen has
    given to each task.
    """
    search = _Search(regression, distrust)
    directions = combinations @ regression.basis
    estimates = directions @ regression.coefficients + offsets
    model_dof = regression.measure(combinations).model_dof
    task_count = len(regression.x)
    subset_counts = (comb(task_count, count) for count in range(byzantine + 1))
    is_enumerated = all(total * task_count * directions.size <= MAX_ARRAY_SIZE for total in accumulate(subset_counts))
    if is_enumerated:
        lower_reaches, upper_reaches = search.enumerate_reaches(directions, model_dof, byzantine)
    else:
        counts = np.full(len(estimates), byzantine)
        lower_reaches, upper_reaches = (
            search.find_reach(sign * directions, model_dof, counts)[None] for sign in (1, -1)
        )
    low = estimates - lower_reaches[-1]
    high = estimates + upper_reaches[-1]

    # Bisect between a number of Byzantine tasks for which the interval excludes zero and one for which it does not. The
    # result stays below half of the tasks.
    excludes_zero = (low > 0) | (high < 0)
    safe_counts = np.where(excludes_zero, byzantine, -1)
    unsafe_counts = np.where(excludes_zero, (task_count + 1) // 2, min(byzantine, (task_count + 1) // 2))
    if is_enumerated:
        safe_counts = np.count_nonzero((lower_reaches < estimates) | (upper_reaches < -estimates), axis=0) - 1
        unsafe_counts = np.where(excludes_zero, unsafe_counts, safe_counts + 1)
    signed_directions = directions * np.sign(estimates)[:, None]
    while len(
        open_effects := np.flatnonzero(unsafe_counts - safe_counts > np.maximum(1, BISECTION_TOLERANCE * safe_counts))
    ):
        middle_counts = np.where(safe_counts < 0, 0, (safe_counts + unsafe_counts) // 2)[open_effects]
        excludes_zero = search.find_reach(
            signed_directions[open_effects], model_dof[open_effects], middle_counts
        ) < np.abs(estimates[open_effects])
        safe_counts[open_effects[excludes_zero]] = middle_counts[excludes_zero]
        unsafe_counts[open_effects[~excludes_zero]] = middle_counts[~excludes_zero]
    is_unbounded = np.isinf(high - low)
    return Certificates(
        np.where(is_unbounded, -np.inf, low), np.where(is_unbounded, np.inf, high), safe_counts, is_enumerated
    )


class _Intervals(NamedTuple):
    """The intervals of m effects in s subsets of the n tasks."""

    shifts: Mat
    """(s, m) The estimate from the subset minus that from all tasks."""
    errors: Mat
    quantiles: Mat
    """(s, m) Student's quantiles, which are infinite where the subset does not determine the effect."""
    influence: Block
    information: Block
    hidden: Block
    """(s, m, n) Each task's part of the estimate, its part of the variance, and the variance that its residuals hide.
    """


class _Subsets(NamedTuple):
    """The result of fitting each of m effects to its own subset of the tasks."""

    reach: Vec
    """(m,) How far the lower end of the subset's interval lies below the estimate from all tasks."""
    gains: Mat
    """(m, n) By how much the absence of each task lowers that end."""
    influence: Mat
    """(m, n) Each task's part of the estimate."""
    information: Mat
    """(m, n) Each task's part of the variance."""


class _Search:
    """The search for the subsets of the tasks whose intervals reach lowest."""

    def __init__(self, regression: Regression, distrust: Vec) -> None:
        self._grams = regression.x.mT @ regression.x
        self._scores = regression.scores
        self._shared_root = regression.shared_root
        self._weights = regression.weights
        self._suspicions = np.trace(self._grams, axis1=1, axis2=2) / self._weights, distrust

    def enumerate_reaches(self, directions: Mat, model_dof: Vec, max_omitted: int) -> tuple[Mat, Mat]:
        """Return the largest distances from the estimates to the lower and to the upper ends, over all subsets.

        Both arrays are (max_omitted + 1, m), and row j is for the subsets that leave out at most j tasks.
        """
        task_count = len(self._scores)
        lower_reaches, upper_reaches = np.full((2, max_omitted + 1, len(directions)), np.inf)
        for count in range(min(max_omitted + 1, task_count)):
            is_included = np.ones((comb(task_count, count), task_count), np.bool_)
            np.put_along_axis(is_included, np.array([*choose(range(task_count), count)], np.int64), False, axis=1)
            intervals = self._compute_intervals(directions[None], model_dof[None], is_included)
            half_widths = intervals.quantiles * intervals.errors
            lower_reaches[count] = (half_widths - intervals.shifts).max(axis=0)
            upper_reaches[count] = (half_widths + intervals.shifts).max(axis=0)
        return np.maximum.accumulate(lower_reaches), np.maximum.accumulate(upper_reaches)

    def find_reach(self, directions: Mat, model_dof: Vec, counts: Counts) -> Vec:
        """Search for the largest distance (m,) of each lower end from its estimate, without up to ``counts`` tasks."""
        if len(directions) > 1 and START_COUNT * len(directions) * self._scores.size > MAX_ARRAY_SIZE:
            halves = zip(*(np.array_split(array, 2) for array in (directions, model_dof, counts)), strict=True)
            return np.concatenate([self.find_reach(*half) for half in halves])
        full_fit = self._refit(directions, model_dof, np.ones((len(directions), len(self._scores)), np.bool_))
        suspicions = (np.broadcast_to(values, full_fit.gains.shape) for values in self._suspicions)
        starts = np.concatenate((full_fit.gains, full_fit.influence, full_fit.information, *suspicions))
        effects = np.tile(np.arange(len(directions)), START_COUNT)
        is_included = _leave_out_largest(starts, counts[effects])
        reach = full_fit.reach
        for _ in range(MAX_SEARCH_STEPS):
            subsets = self._refit(directions[effects], model_dof[effects], is_included)
            np.maximum.at(reach, effects, subsets.reach)
            next_included = _leave_out_largest(subsets.gains, counts[effects])
            is_moving = (next_included != is_included).any(axis=1) & np.isfinite(reach[effects])
            is_moving &= subsets.reach >= MIN_REACH_SHARE * reach[effects]
            if not is_moving.any():
                break
            effects = effects[is_moving]
            is_included = next_included[is_moving]
        return reach

    def _compute_intervals(self, directions: Block, model_dof: Mat, is_included: Mask) -> _Intervals:
        """Return the cluster-robust intervals of the ``directions`` (s, m, p) in s subsets of the tasks.

        Each row of ``is_included`` (s, n) marks one subset. The module ``effects`` gives the formula of the variance.
        """
        task_count, size = self._scores.shape
        shares = is_included.astype(np.float64)
        inverses = np.linalg.inv(np.tensordot(shares, self._grams, 1) + np.eye(size) / UNDETERMINED)
        shifts = inverses @ (shares @ self._scores)[:, :, None]
        solved_directions = directions @ inverses
        shape = (*solved_directions.shape[:2], task_count)
        loads = (solved_directions.reshape(-1, size) @ self._grams.reshape(-1, size).T).reshape(
            len(is_included), -1, size
        )
        # For task k, with u = B^-1 c: the influence is u'(s_k - G_k shift), and the information is u'G_k u. The task's
        # residuals hide the part u'G_k B^-1 G_k u of this information.
        influence = np.tensordot(solved_directions, self._scores.T, 1) - (loads @ shifts).reshape(shape)
        information = np.maximum(np.einsum("smnp,smp->smn", loads.reshape(*shape, size), solved_directions), 0.0)
        hidden_parts = np.maximum(np.einsum("snp,snp->sn", loads @ inverses, loads), 0.0).reshape(shape)
        weights = (shares * self._weights)[:, None, :]
        parts = weights * information
        model_variances = parts.sum(axis=2) + screen.TINY
        hidden_variances = np.vecdot(weights, hidden_parts)
        shared_variances = np.square(directions @ self._shared_root).sum(axis=2)  # No choice of tasks lowers them.
        observed_variances = np.vecdot(shares[:, None, :], influence**2)
        errors = np.sqrt(observed_variances + hidden_variances + shared_variances + screen.TINY)
        task_shares = parts / model_variances[:, :, None]
        remaining_dof = np.maximum(model_dof * shares.mean(axis=1, keepdims=True), 1.0)
        quantiles = _find_quantiles(combine_dof(task_shares, hidden_variances / model_variances, remaining_dof))
        quantiles[np.vecdot(solved_directions, directions) > MAX_VARIANCE_RATIO * np.vecdot(directions, directions)] = (
            np.inf
        )
        return _Intervals((directions @ shifts)[:, :, 0], errors, quantiles, influence, information, hidden_parts)

    def _refit(self, directions: Mat, model_dof: Vec, is_included: Mask) -> _Subsets:
        """Fit each of m effects to its own subset of the tasks, which is one row of ``is_included`` (m, n)."""
        intervals = self._compute_intervals(directions[:, None], model_dof[:, None], is_included)
        shifts, errors, quantiles, influence, information, hidden_parts = (array[:, 0] for array in intervals)
        reach = quantiles * errors - shifts

        # Leaving out a task removes its influence from the estimate, and its scatter and information from the variance.
        # A task with the leverage h moves an estimate 1 / (1 - h) times as far by leaving, 1 / (1 + h) by joining.
        leverages = hidden_parts / (information + screen.TINY)
        variance_growth = (
            2 * information * (errors**2 / (np.vecdot(is_included, information) + screen.TINY))[:, None] - influence**2
        )
        gains = influence + (np.nan_to_num(quantiles, posinf=0.0) / (2 * errors))[:, None] * variance_growth
        # An exchange of two tasks of the same leverage needs no such factor, so it is taken relative to the mean.
        mean_leverages = np.minimum(leverages, 0.5).mean(axis=1, keepdims=True)
        factors = np.where(
            is_included,
            (1 - mean_leverages) / np.maximum(1 - leverages, 1 / UNDETERMINED),
            (1 + mean_leverages) / (1 + leverages),
        )
        return _Subsets(reach, gains * factors, influence, information)


def _find_quantiles(dof: Mat) -> Mat:
    """Return Student's upper quantile for each of the ``dof``.

    Large arrays are interpolated, which overstates a quantile by less than a thousandth.
    """
    from scipy.special import stdtrit

    grid = np.linspace(0.0, 1.0, QUANTILE_POINTS)[1:]
    if dof.size < len(grid):
        return np.asarray(stdtrit(dof, UPPER_QUANTILE))
    return np.asarray(np.interp(1 / dof, [0.0, *grid], stdtrit([np.inf, *1 / grid], UPPER_QUANTILE)))


def _leave_out_largest(values: Mat, counts: Counts) -> Mask:
    """Return a mask (m, n) that is False at the ``counts`` largest values of each row, as far as these are positive."""
    is_included = np.empty(values.shape, np.bool_)
    np.put_along_axis(is_included, np.argsort(-values, axis=1), np.arange(values.shape[1]) >= counts[:, None], axis=1)
    return is_included | (values <= 0)
