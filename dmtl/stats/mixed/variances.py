"""Variance components, learnt by the fixed-point iteration of MacKay and of Fellner and Schall.

A variance is right when the squared scores along its parameters equal their expectation, so it is multiplied by the
ratio of the two. Parameters belong to terms, such as one column, and terms to kinds, such as all slopes. A kind has a
variance, and each term a factor whose prior keeps it near 1 until the data say otherwise.

Wood and Fasiolo, "A generalized Fellner-Schall method for smoothing parameter optimization", Biometrics 73, 2017.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Vec
from dmtl.stats.mixed.screen import CLEAR_Z_SCORE

TERM_DOF = 3.0
"""The degrees of freedom of the inverse gamma prior of a term's factor."""
LARGEST_STEP = 1.5
"""The largest change of the logarithm of a variance in one iteration."""
UNDETERMINED = 1e8
"""A ratio of two variances that stands for infinity, as in the prior of an effect that is not shrunk."""
GAIN_GROWTH = 1.6
LARGEST_GAIN = 6.0
"""A step that keeps its direction grows by the factor ``GAIN_GROWTH`` in each iteration, up to this factor."""


class Variances:
    """The variances of d parameters, and the iteration that learns them."""

    def __init__(
        self, terms: NDArray[np.int64], kinds: NDArray[np.int64], scales: Vec, tails: tuple[float, float]
    ) -> None:
        """Start the variance of each kind at half its entry of ``scales`` (kinds,).

        ``terms`` (d,) has the term of each parameter, and ``kinds`` (terms,) the kind of each term. The prior of a
        kind's variance v is v^a / (v + scale)^(a + b) on the logarithmic axis, where a and b are the exponents of its
        ``tails``. A variance of exactly zero would claim a certainty that few tasks cannot give.
        """
        self._terms = terms
        self._kinds = kinds
        self._scales = scales
        self._tails = tails
        self._logarithms = np.concatenate((np.full(len(scales), np.log(0.5)), np.zeros(len(kinds))))
        self._last_steps = np.zeros_like(self._logarithms)
        self._gains = np.ones_like(self._logarithms)

    @property
    def values(self) -> Vec:
        """(d,) The variance of each parameter."""
        relative_variances, factors = np.split(np.exp(self._logarithms), [len(self._scales)])
        values: Vec = ((relative_variances * self._scales)[self._kinds] * factors)[self._terms]
        return values

    def update(self, observed_squares: Vec, expected_squares: Vec, information: Vec | None = None) -> float:
        """Take a step, given the squared scores (d,) and their expectations (d,), both times the variances.

        With the sums O and E of a kind, its variance v is multiplied by (O + 2a) / (E + 2 (a + b) v / (v + scale)).
        With those of a term, its factor f is multiplied by (O / that ratio + TERM_DOF / f) / (E + TERM_DOF).
        Such steps never leave a variance near zero, to which a few Byzantine tasks can push a kind that honest rows
        hardly distinguish from noise. So with the ``information`` (d,) I, the sum of the squares of the summands of E,
        a term whose O is clearly too large takes a step of Fisher scoring, by the factor 1 + (O - E) / I.

        Returns the largest change of a logarithm, in units of roughly its standard error.
        """
        kind_count = len(self._scales)
        relative_variances, factors = np.split(np.exp(self._logarithms), [kind_count])
        term_observed = np.bincount(self._terms, observed_squares, len(self._kinds))
        term_expected = np.bincount(self._terms, np.maximum(expected_squares, 0.0), len(self._kinds))
        kind_observed = np.bincount(self._kinds, term_observed, kind_count) + 2 * self._tails[0]
        kind_expected = np.bincount(self._kinds, term_expected, kind_count)
        kind_expected += 2 * sum(self._tails) * relative_variances / (relative_variances + 1)
        kind_ratios = kind_observed / kind_expected
        term_ratios = term_observed / kind_ratios[self._kinds] + TERM_DOF / factors
        term_ratios /= term_expected + TERM_DOF
        steps = np.log(np.concatenate((kind_ratios, term_ratios)))
        # Plain steps are tiny where each task has little information. So they grow as long as they keep their
        # direction.
        self._gains = np.where(steps * self._last_steps > 0, np.minimum(GAIN_GROWTH * self._gains, LARGEST_GAIN), 1.0)
        self._last_steps = steps
        moves = np.clip(self._gains * steps, -LARGEST_STEP, LARGEST_STEP)
        if information is not None:
            term_information = np.bincount(self._terms, information, len(self._kinds)) + 1e-300
            excess = term_observed - term_expected * np.maximum(kind_ratios[self._kinds], 1.0)
            is_stuck = (excess > CLEAR_Z_SCORE * np.sqrt(2 * term_information)) & (term_expected < TERM_DOF)
            moves[kind_count:][is_stuck] = np.log1p(excess[is_stuck] / term_information[is_stuck])
        self._logarithms = np.clip(self._logarithms + moves, -np.log(UNDETERMINED), np.log(UNDETERMINED))
        precisions = np.concatenate((kind_expected, term_expected))
        return float(np.max(np.abs(steps) * np.sqrt(precisions)))
