"""The slopes' relative prior standard deviations in ``adaptive-gossip`` and ``empirical-bayes``, called scales.

Their mean square is 1, so they only divide the voted variance among the features. Both estimates let a feature stand
out only beyond chance, and leave every feature a share with which the rows can still move its slopes.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mat, Vec
from dmtl.stats.linear.numerics import compute_median

LOG_ODDS_OF_KEEPING = 2.0
"""The log evidence by which other scales must beat the present ones, or at first those of the local models."""
MIN_LEVEL_VARIANCE = 0.4
"""The least variance of a classifier's level if all rows are uncertain. It grows like that of the slopes."""
_USUAL_SPREAD = 3.0
"""Up to this multiple of the median, the spread of a slope among a few tasks counts as chance."""
_MIN_SPREAD = 0.01
"""The smallest prior variance of a slope, as a share of the mean spread of all slopes among the tasks."""
_CHANCE_EXCESS = 4.0
"""About one in eight sums of k squared normal slopes exceeds 1 + 4 / k times their median. Less counts as chance."""
_ADDED_SQUARE = 0.05
"""The share of the centre's mean squared slope that every feature gets in addition to its own."""


def estimate_scales_from_spread(own_slopes: Vec, neighbour_slopes: Mat) -> Vec:
    """Return scales (p,) that are large where the rank's slopes (p,) and those of its neighbours (k, p) differ much.

    A minority of false models can move each spread only within the range of the honest models.
    """
    centre = compute_median(np.vstack((own_slopes, neighbour_slopes)))
    spreads = compute_median(np.square(neighbour_slopes - centre, dtype=np.float64))
    if not 0 < spreads.sum() < np.inf:
        return np.ones(len(spreads))
    return _to_scales(
        np.maximum(spreads, np.fmax(_USUAL_SPREAD * compute_median(spreads), _MIN_SPREAD * spreads.mean()))
    )


def estimate_scales_from_centre(slopes: Mat, is_noisy: bool = True) -> Vec:
    """Return scales (p,) that are large where the ``slopes`` (p, c) of the screened centre are large.

    If ``is_noisy`` is false, no difference between the features counts as chance.
    """
    classes = slopes.shape[1]
    if classes > 1:  # A shift of all classes changes no prediction, so no rows would refute a false one.
        slopes = slopes - slopes.mean(axis=1, keepdims=True)
    squares = np.square(slopes, dtype=np.float64).sum(axis=1)
    if not 0 < squares.sum() < np.inf:
        return np.ones(len(squares))
    squares /= squares.mean()
    usual_square = (1 + _CHANCE_EXCESS / max(classes - 1, 1)) * compute_median(squares) if is_noisy else 0.0
    return _to_scales(np.maximum(squares, usual_square) + _ADDED_SQUARE)


def _to_scales(variances: Vec) -> Vec:
    """Return the square roots of the ``variances`` (p,) over their mean."""
    scales: Vec = np.sqrt(variances / variances.mean())
    return scales
