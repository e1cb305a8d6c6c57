"""Minimum-diameter averaging."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import comb
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.gram import TIE_TOLERANCE, average_by_shares, compute_squared_distances

MAX_BUDGET = 12
"""The largest allowed f. Each increase by one may double the time of the search."""


@dataclass(frozen=True, slots=True)
class MDA(Budgeted):
    """Minimum-diameter averaging: the mean of the m - f vectors among which the largest distance is smallest.

    value = mean of S, |S| = m - f, that minimises max |x_i - x_j| over i, j in S; m = 1 + k.
    The local vector is one candidate among the others and may be left out.
    Assumes at most f Byzantine neighbours among k >= 2f. With r the largest distance of an honest neighbour,
    |value - x| <= r (1 + 2 f / (m - f)): the honest vectors have a diameter of at most 2r, hence S too, and S has an
    honest member. Weights are not used.
    Differences from the paper: this bound; the search. A diameter is feasible if at most f vectors cover all larger
    distances (a vertex cover), which takes at most 2^f steps for any k; so f is at most 12. More than one set can have
    the smallest diameter, not only by chance. The value is the mean over all of them, which are counted in the search,
    so the order of neighbours does not matter. Where the graph gives k < 2f, f shrinks to k // 2. Trust: the
    share of these sets that contain a neighbour.

    El Mhamdi, Guerraoui, Guirguis, Hoang and Rouault, "Genuinely distributed Byzantine machine learning", PODC 2020.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand, at most 12"""

    runs_on_device = True

    def __post_init__(self) -> None:
        Budgeted.__post_init__(self)
        if self.f > MAX_BUDGET:
            raise ConfigError(
                f"'mda' has f={self.f}. f is the number of Byzantine neighbours, 0 to {MAX_BUDGET}, because each may "
                f"double the time of the search. 'multi-krum' takes any f."
            )

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        m, f = len(weights), self.feasible(len(weights) - 1)
        return 1 + 2 * f / (m - f)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return average_by_shares(
            rows, select_by_diameter(compute_squared_distances(rows), self.feasible(len(rows) - 1))
        )


def select_by_diameter(squared_distances: NDArray[np.float64], f: int) -> NDArray[np.float64]:
    """Return, for each row, the fraction (m,) of the minimum-diameter subsets of m - f rows that contain it.

    ``squared_distances`` has shape (m, m).
    """
    all_rows = (1 << len(squared_distances)) - 1
    diameters = np.unique(squared_distances)
    low, high = 0, len(diameters) - 1
    while low < high:
        middle = (low + high) // 2
        if next(_enumerate_covers(_find_far_rows(squared_distances, diameters[middle]), all_rows, f), None) is None:
            low = middle + 1
        else:
            high = middle
    return _compute_kept_shares(
        _enumerate_covers(_find_far_rows(squared_distances, diameters[low] * (1 + TIE_TOLERANCE)), all_rows, f),
        len(squared_distances),
    )


def _find_far_rows(squared_distances: NDArray[np.float64], limit: float) -> list[int]:
    """Return for each row a bit mask of the rows whose squared distance from it exceeds ``limit``."""
    bit_rows = np.packbits(squared_distances > limit, axis=1, bitorder="little")
    return [int.from_bytes(bit_row.tobytes(), "little") for bit_row in bit_rows]


def _enumerate_covers(
    far_rows: list[int], free_rows: int, drops: int, kept_rows: int = 0
) -> Iterator[tuple[int, int, int]]:
    """Yield all ways to drop ``drops`` of the rows in ``free_rows`` so that no two remaining rows are far apart.

    Sets of rows are bit masks, and ``far_rows`` has the set of far rows for each row. The ways come in families (kept,
    free, drops), in which the kept rows stay and any ``drops`` of the free rows may be dropped.
    """
    degrees = {row: (far_rows[row] & free_rows).bit_count() for row in _iterate_members(free_rows)}
    pivot = max(degrees, key=degrees.__getitem__, default=0)
    max_degree = degrees.get(pivot, 0)
    if sum(degrees.values()) > 2 * drops * max_degree:
        return  # One drop removes at most ``max_degree`` far pairs.
    if max_degree == 0:
        if drops <= len(degrees):
            yield kept_rows, free_rows, drops
        return
    rows_without_pivot = free_rows & ~(1 << pivot)
    yield from _enumerate_covers(far_rows, rows_without_pivot, drops - 1, kept_rows)
    if max_degree <= drops:  # Keeping the pivot means dropping all rows that are far from it.
        yield from _enumerate_covers(
            far_rows, rows_without_pivot & ~far_rows[pivot], drops - max_degree, kept_rows | 1 << pivot
        )


def _iterate_members(rows: int) -> Iterator[int]:
    """Return an iterator over the row indices in the bit mask ``rows``."""
    return (row for row in range(rows.bit_length()) if rows >> row & 1)


def _compute_kept_shares(families: Iterator[tuple[int, int, int]], m: int) -> NDArray[np.float64]:
    """Return, for each row, the fraction (m,) of the subsets from ``_enumerate_covers`` that keep it."""
    total, kept_counts = 0, [0] * m
    for kept_rows, free_rows, drops in families:
        size = free_rows.bit_count()
        subset_count = comb(size, drops)
        total += subset_count
        for row in _iterate_members(kept_rows):
            kept_counts[row] += subset_count
        for row in _iterate_members(free_rows):
            kept_counts[row] += subset_count * (size - drops) // size
    return np.array([subset_count / total for subset_count in kept_counts])
