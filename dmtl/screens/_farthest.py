"""Repeated removal of the vector farthest from the mean: shared by FABA and IOS."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.screens._gram import SLACK

__all__ = ["removal_reach", "without_outliers"]


def without_outliers(
    distances: NDArray[np.float64], weights: NDArray[np.float64], f: int, first: int = 0
) -> NDArray[np.float64]:
    """Return the shares (m,) that remain after f removals of the row farthest from the weighted mean of the rest.

    Takes squared distances (m, m) and ``weights`` (m,), not all zero. Rows before ``first`` are never removed. Rows at
    the same distance lose equal shares of themselves, together one row.
    """
    share = np.ones(len(weights))
    remaining = float(f)
    while remaining > 0:
        p = weights * share / (weights @ share)
        far = np.where(share > 0, distances @ p - p @ distances @ p / 2, -np.inf)[first:]
        farthest = first + np.flatnonzero(far >= far.max() - SLACK * abs(far.max()))
        there = share[farthest].sum()
        gone = min(remaining, 1.0, there)
        share[farthest] *= 1 - gone / there
        remaining = remaining - gone if gone < remaining - SLACK else 0.0
    return share


def removal_reach(m: int, f: int) -> float:
    """Return 1 + 2 f m / ((m - f)(m - 2f)), the factor of ``Screen.bound`` for m vectors; the proof is in ``faba``."""
    return 1 + 2 * f * m / ((m - f) * (m - 2 * f))
