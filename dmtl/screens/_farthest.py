"""Repeated removal of the vector farthest from the mean, which FABA and IOS share."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.screens._gram import TIE_TOLERANCE

__all__ = ["compute_removal_bound", "remove_outliers"]


def remove_outliers(
    squared_distances: NDArray[np.float64], weights: NDArray[np.float64], f: int, first: int = 0
) -> NDArray[np.float64]:
    """Return the fraction (m,), from 0 to 1, of each row that is left after removing the farthest row f times.

    Each removal takes the row farthest from the weighted mean of the remaining rows. ``squared_distances`` has shape
    (m, m), and ``weights`` (m,) must not all be zero. Rows before the index ``first`` are never removed. Rows that tie
    lose equal parts of what is left of them, which add up to at most one row.
    """
    share = np.ones(len(weights))
    removals_left = float(f)
    while removals_left > 0:
        p = weights * share / (weights @ share)
        squares_from_mean = np.where(share > 0, squared_distances @ p - p @ squared_distances @ p / 2, -np.inf)[first:]
        farthest_rows = first + np.flatnonzero(
            squares_from_mean >= squares_from_mean.max() - TIE_TOLERANCE * abs(squares_from_mean.max())
        )
        available_share = share[farthest_rows].sum()
        removed_share = min(removals_left, 1.0, available_share)
        share[farthest_rows] *= 1 - removed_share / available_share
        removals_left = removals_left - removed_share if removed_share < removals_left - TIE_TOLERANCE else 0.0
    return share


def compute_removal_bound(m: int, f: int) -> float:
    """Return 1 + 2 f m / ((m - f)(m - 2f)), the factor of ``Screen.bound`` for f removals from m vectors.

    The proof is in ``faba``.
    """
    return 1 + 2 * f * m / ((m - f) * (m - 2 * f))
