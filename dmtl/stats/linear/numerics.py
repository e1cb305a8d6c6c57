"""Small numerical tools that the users of a posterior share."""

from __future__ import annotations

import numpy as np

from dmtl.core.arrays import Mat, Vec

CANCELLATION_TOLERANCE = 1e-13
"""A centred sum of squares below this share of the uncentred one is rounding error."""


def normalise_log_weights(log_weights: Mat) -> tuple[Mat, Vec]:
    """Return the softmax of each row of ``log_weights``, and the log-sum-exp of each row."""
    maxima = log_weights.max(axis=1)
    weights = np.exp(log_weights - maxima[:, None])
    totals = weights.sum(axis=1)
    return weights / totals[:, None], maxima + np.log(totals)


def compute_median(values: Mat) -> Vec:
    """Return the median of ``values`` (k, ...) along axis 0. For small k, ``np.median`` takes several times as long."""
    sorted_values = np.sort(values, axis=0)
    median: Vec = (sorted_values[(len(values) - 1) // 2] + sorted_values[len(values) // 2]) / 2
    return median
