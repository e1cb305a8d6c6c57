"""Repeated removal of the vector farthest from the mean, which FABA and IOS share."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import either, is_true_on_any_node
from dmtl.screens.common.gram import TIE_TOLERANCE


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
    is_removable = np.arange(len(weights)) >= first
    while is_true_on_any_node(removals_left > 0):  # A node of a batch that has finished removes shares of 0.
        p = weights * share / (weights @ share)
        mean_squares = squared_distances @ p
        squares_from_mean = np.where(is_removable & (share > 0), mean_squares - p @ mean_squares / 2, -np.inf)
        max_square = squares_from_mean.max()
        is_farthest = ~(squares_from_mean < max_square - TIE_TOLERANCE * abs(max_square))  # A NaN ends the loop too.
        available_share = (share * is_farthest).sum()
        removed_share = np.minimum(np.minimum(removals_left, 1.0), available_share)
        share = share * (1 - is_farthest * (removed_share / available_share))
        removals_left = either(removed_share < removals_left - TIE_TOLERANCE, removals_left - removed_share, 0.0)
    return share


def compute_removal_bound(m: int, f: int) -> float:
    """Return 1 + 2 f m / ((m - f)(m - 2f)), the factor of ``Screen.bound`` for f removals from m vectors.

    The proof is in ``faba``.
    """
    return 1 + 2 * f * m / ((m - f) * (m - 2 * f))
