"""Bulyan, which selects vectors by Krum and then averages the middle values of each coordinate."""

from __future__ import annotations

from dataclasses import dataclass
from functools import reduce
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._donation import get_output_buffer
from dmtl.core.arrays import make_empty
from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import split_columns
from dmtl.screens.common.gram import TIE_TOLERANCE, compute_squared_distances
from dmtl.screens.common.ordering import compute_order_statistics
from dmtl.screens.krum import compute_krum_scores


@dataclass(frozen=True, slots=True)
class Bulyan(Budgeted):
    """Bulyan (BRIDGE-B): choose vectors by Krum, one after the other, and average the middle of each coordinate.

    Krum chooses theta = m - 2f of the m = 1 + k vectors, one at a time, without replacement; then
    value_c = mean of the theta - 2f chosen values closest to their median in coordinate c.
    The local vector is one candidate among the others and may be left out. Few ranks of a sparse graph have so many
    neighbours.
    Assumes at most f Byzantine neighbours among k >= 4f + 2. With r_c the largest |x_jc - x_c| of an honest neighbour
    and l = min(f, theta - 2f), |value_c - x_c| <= r_c (1 + 2 l / (theta - 2f)): the median is an honest value or
    between two, and no kept value is farther from it than some honest one. Weights are not used.
    Differences from the paper: this bound; of vectors with equal scores the local one is chosen first, and then the one
    that is smaller in the first coordinate in which they differ; values that tie at the cut-off are kept in equal
    shares; where the graph gives k < 4f + 2, f shrinks to (k - 2) // 4. Trust: the share of coordinates
    in which a neighbour's value was kept.

    El Mhamdi, Guerraoui and Rouault, "The hidden vulnerability of distributed learning in Byzantium", ICML 2018.
    Fang, Yang and Bajwa, "BRIDGE: Byzantine-resilient decentralized gradient descent", IEEE Transactions on Signal and
    Information Processing over Networks 8, 2022.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    factor = 4
    extra = 2
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        m, f = len(weights), self.feasible(len(weights) - 1)
        return sqrt(d) * (1 + 2 * min(f, m - 4 * f) / (m - 4 * f))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        m = len(rows)
        f = self.feasible(m - 1)
        squared_distances = compute_squared_distances(rows)
        selected_indices = _choose_rows(rows, squared_distances, f)
        value, kept_shares = _average_around_median(rows, selected_indices, m - 4 * f)
        trust, is_selected = np.zeros(m), np.zeros(m, dtype=np.bool_)
        trust[selected_indices], is_selected[selected_indices] = kept_shares, True
        is_duplicate = squared_distances[1:, 1:] == 0  # Equal vectors get equal trust, whichever was selected.
        pooled_trust = np.minimum(is_duplicate @ trust[1:] / is_duplicate.sum(axis=1), 1.0)
        status = np.where(is_duplicate @ is_selected[1:], Status.EXTREME, Status.UNCHOSEN)
        return Mixed(value, pooled_trust, (), np.where(pooled_trust < 1, status, Status.KEPT).astype(np.int8))


def _choose_rows(rows: Mat, squared_distances: NDArray[np.float64], f: int) -> list[int]:
    """Return the indices of the m - 2f rows that Krum selects one after the other."""
    candidates, selected_indices = list(range(len(rows))), []
    for _ in range(len(rows) - 2 * f):
        score = compute_krum_scores(squared_distances[np.ix_(candidates, candidates)], f)
        tied_indices = [candidates[i] for i in np.flatnonzero(score <= score.min() * (1 + TIE_TOLERANCE))]
        selected_indices.append(_break_tie(rows, tied_indices, squared_distances))
        candidates.remove(selected_indices[-1])
    return selected_indices


def _break_tie(rows: Mat, tied_indices: list[int], squared_distances: NDArray[np.float64]) -> int:
    """Return the index of the local row if it is among the tied ones, or else of the lexicographically smallest.

    Choosing by the values makes the result independent of the order of the neighbours.
    """
    winner = tied_indices[0]
    for candidate in tied_indices[1:] if winner else ():
        if squared_distances[winner, candidate] > 0:
            c = np.argmax(rows[winner] != rows[candidate])
            winner = candidate if rows[candidate, c] < rows[winner, c] else winner
    return winner


def _average_around_median(rows: Mat, selected_indices: list[int], kept_count: int) -> tuple[Vec, NDArray[np.float64]]:
    """Return the mean (d,) of the ``kept_count`` values closest to the median in each column of the selected rows.

    The second result (theta,) is the share of columns in which each of the theta selected rows was kept.
    """
    theta, d = len(selected_indices), rows.shape[1]
    buffer, kept_columns = get_output_buffer(rows), np.zeros(theta)
    value = make_empty(d, rows) if buffer is None else buffer
    for tile in split_columns(rows):
        values = rows[selected_indices, tile]
        statistics = compute_order_statistics(values, 0, theta)
        median = (statistics[(theta - 1) // 2] + statistics[theta // 2]) * 0.5
        window_radii = [
            np.maximum(median - low, high - median)
            for low, high in zip(statistics, statistics[kept_count - 1 :], strict=False)
        ]
        cutoff = reduce(np.minimum, window_radii)
        # The tolerance covers the rounding error that a shift of all rows would cause.
        tolerance = 8 * np.finfo(rows.dtype).eps * (np.abs(median) + cutoff)
        values -= median
        distance = np.abs(values)
        is_below_cutoff = distance < cutoff - tolerance
        is_at_cutoff = ~is_below_cutoff & (distance <= cutoff + tolerance)
        share = (
            is_below_cutoff + is_at_cutoff * ((kept_count - is_below_cutoff.sum(axis=0)) / is_at_cutoff.sum(axis=0))
        ).astype(rows.dtype)
        kept_columns += share.sum(axis=1, dtype=np.float64)
        values *= share
        np.add(median, values.sum(axis=0) / kept_count, out=value[tile])
    return value, kept_columns / max(d, 1)
