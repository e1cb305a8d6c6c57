"""The features of ``--features auto``: lines, smooth curves of one column, and products of two or three.

Theory of operation
-------------------
A standardised value becomes a position in [0, 1], half by its rank and half by its size. Ranks make skewed columns even
and sizes keep the tails apart, and a position is bounded however far a new row lies outside the training range.

The ranks come from a distribution function on which the sites agree. Each site reports the share of its rows below
fixed points of the standardised axis, and the mean of the middle half of the reports counts. So no value of any row is
sent or stored, and a quarter of the sites cannot move the result beyond what honest sites have reported.

Features come in terms, and the mixed model learns a variance for each term, both of the population's function and of a
task's deviation from it. A useless term thus costs next to nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.random import Purpose, stream
from dmtl.core.types import Mat, Vec

__all__ = ["GRID", "Dictionary", "agree_on_marginals", "describe_marginals"]

GRID: Vec = 0.25 * np.sinh(np.linspace(-3.5, 3.5, 64))
"""The standardised values at which distribution functions are given: dense near 0, and up to about 4."""
LINE, SMOOTH, ROUGH, PRODUCT, RAMPS = range(5)
"""The kinds of terms."""
LARGEST_VALUE = 4.0
MARGIN = 0.3
"""Both in standard deviations."""
MOST_DISTINCT = 64
PARAMETERS = 240
"""The size of a model that the dictionary aims at."""
LEAST_NONLINEAR = 30
MOST_WAVES = 24
SMOOTH_WAVES = 3
CURVE_SHARE = 0.45
PRODUCT_SHARE = 0.5


def describe_marginals(x: Mat) -> Mat:
    """Return what a site reports of its standardised rows (m, p), an array (len(GRID) + 1, p).

    These are the shares of the rows below each point of ``GRID``, and last the number of distinct values.
    """
    ordered = np.sort(x, axis=0)
    below = np.array([np.searchsorted(column, GRID) for column in ordered.T]).reshape(-1, len(GRID)).T / len(x)
    distinct = np.minimum(1 + (np.diff(ordered, axis=0) > 0).sum(axis=0), MOST_DISTINCT)
    return np.vstack((below, distinct))


def agree_on_marginals(reports: Sequence[Mat]) -> Mat:
    """Return the marginals of all sites from their reports, of which those that are not finite do not count."""
    valid = [report for report in reports if np.isfinite(report).all()]
    if not valid:
        return np.tile(np.append((1 + np.tanh(0.8 * GRID)) / 2, MOST_DISTINCT)[:, None], reports[0].shape[1])
    ordered = np.sort(valid, axis=0)
    trimmed = len(valid) // 4
    shares = np.clip(ordered[trimmed : len(valid) - trimmed, :-1], 0.0, 1.0).mean(axis=0)
    distinct = np.clip(np.round(ordered[len(valid) - 1 - trimmed, -1]), 1, MOST_DISTINCT)
    # Rounded, so that the last bits of the scale on different processors do not change the dictionary.
    return np.vstack((np.round(np.maximum.accumulate(shares, axis=0), 6), distinct))


class _Ramps(NamedTuple):
    """k products of up to three ramps clip(steepness * (position - threshold), -1, 1)."""

    columns: NDArray[np.int64]
    """(k, 3); the index p stands for the constant 1."""
    thresholds: Mat
    """(k, 3)"""
    steepness: Mat
    """(k, 3)"""


class Dictionary:
    """The map from standardised rows (m, p) to features (m, q); the first p features are the lines."""

    def __init__(self, marginals: Mat, seed: int, scores: int = 1) -> None:
        """``marginals`` are those of ``agree_on_marginals``, and a model has ``scores`` parameters for each feature."""
        self.marginals = marginals
        distinct = marginals[-1].astype(np.int64)
        self.columns = len(distinct)
        self.limits = _find_limits(marginals)
        budget = max(PARAMETERS // scores - self.columns, LEAST_NONLINEAR)
        waves = _count_waves(distinct, int(budget * (CURVE_SHARE if self.columns > 1 else 1)))
        self.wave_columns = np.repeat(np.arange(self.columns), waves)
        self.frequencies = np.concatenate([np.arange(1, count + 1) for count in waves] or [np.zeros(0, np.int64)])
        self.ramps = _draw_ramps(distinct, budget - len(self.frequencies), stream(seed, Purpose.FEATURES))

    def __call__(self, x: Mat) -> Mat:
        """Return the features of rows."""
        x = x.astype(np.float64, copy=False)
        positions = self.locate(x)
        waves = np.cos(np.pi * self.frequencies * positions[:, self.wave_columns]) / self.frequencies
        padded = np.column_stack((positions, np.full(len(x), 2.0)))
        products = np.ones((len(x), len(self.ramps.columns)))
        for columns, thresholds, steepness in zip(*(part.T for part in self.ramps), strict=True):
            products *= np.clip(steepness * (padded[:, columns] - thresholds), -1.0, 1.0)
        return np.hstack((np.clip(x, *self.limits), waves, products))

    def locate(self, x: Mat) -> Mat:
        """Return the positions (m, p) in [0, 1] of standardised rows."""
        positions: Mat = (1 + np.tanh(0.75 * x)) / 4
        for column in range(self.columns):
            positions[:, column] += np.interp(x[:, column], GRID, self.marginals[:-1, column]) / 2
        return positions

    @property
    def groups(self) -> tuple[tuple[int, int], ...]:
        """The kind and the number of the term of each feature."""
        lines = [(LINE, column) for column in range(self.columns)]
        kinds = np.where(self.frequencies <= SMOOTH_WAVES, SMOOTH, ROUGH)
        curves = list(zip(kinds.tolist(), self.wave_columns.tolist(), strict=True))
        is_triple = self.ramps.columns[:, 2] < self.columns
        pairs = self.ramps.columns[:, 0] * self.columns + self.ramps.columns[:, 1]
        numbers = np.where(is_triple, np.arange(len(pairs)), pairs)
        products = list(zip(np.where(is_triple, RAMPS, PRODUCT).tolist(), numbers.tolist(), strict=True))
        return (*lines, *curves, *products)


def _find_limits(marginals: Mat) -> Mat:
    """Return the values (2, p) beyond which the line of each column is constant: a little outside its range.

    Within the range a line and the cosines may cancel each other, so a line says nothing of what lies outside.
    """
    lowest = GRID[np.argmax(marginals[:-1] > 0, axis=0)] - MARGIN
    highest = GRID[np.minimum((marginals[:-1] < 1).sum(axis=0), len(GRID) - 1)] + MARGIN
    limits = np.clip([np.minimum(lowest, -1.5), np.maximum(highest, 1.5)], -LARGEST_VALUE, LARGEST_VALUE)
    return np.where(marginals[-1] > 2, limits, [[-LARGEST_VALUE], [LARGEST_VALUE]])


def _count_waves(distinct: NDArray[np.int64], budget: int) -> NDArray[np.int64]:
    """Return the number of cosines of each column: as many as the budget and its distinct values allow."""
    for most in range(MOST_WAVES, 0, -1):
        waves: NDArray[np.int64] = np.where(distinct > 2, np.minimum(distinct - 1, most), 0)
        if waves.sum() <= budget:
            return waves
    return waves * (np.cumsum(waves) <= budget)


def _draw_ramps(distinct: NDArray[np.int64], budget: int, rng: np.random.Generator) -> _Ramps:
    """Return gentle products of pairs of columns, and then steeper ones of two or three at random thresholds."""
    count = len(distinct)
    varying = np.flatnonzero(distinct > 1).tolist()
    pairs = np.array(list(combinations(varying[:300], 2)), np.int64).reshape(-1, 2)
    if not len(pairs):
        return _Ramps(np.zeros((0, 3), np.int64), np.zeros((0, 3)), np.zeros((0, 3)))
    # Two indicators come last: they may be levels of one column, whose product says nothing new.
    preference = np.where(distinct > 2, 1.0, 0.2)
    pairs = pairs[np.argsort(rng.exponential(size=len(pairs)) / preference[pairs].prod(axis=1) ** 2)]
    gentle = pairs[: int(PRODUCT_SHARE * budget)]
    steep_count = min(budget - len(gentle), 30 * len(pairs))
    orders = np.argsort(rng.exponential(size=(steep_count, len(varying))) / preference[varying], axis=1)
    steep = np.full((steep_count, 3), count)
    steep[:, :2] = np.sort(np.array(varying)[orders[:, :2]], axis=1)
    if len(varying) > 2:
        steep[::3, 2] = np.array(varying)[orders[::3, 2]]
    columns = np.vstack((np.column_stack((gentle, np.full(len(gentle), count))), steep))
    thresholds = np.vstack((np.full((len(gentle), 3), 0.5), rng.uniform(0.15, 0.85, steep.shape)))
    steepness = np.vstack((np.full((len(gentle), 3), 2.0), np.exp(rng.uniform(np.log(3), np.log(15), steep.shape))))
    return _Ramps(columns, thresholds, steepness)
