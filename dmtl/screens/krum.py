"""Krum, which selects the vector that is closest to its nearest other vectors."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.gram import average_by_shares, compute_squared_distances, select_smallest


@dataclass(frozen=True, slots=True)
class Krum(Budgeted):
    """Krum (BRIDGE-K): choose the one vector with the smallest distances to its nearest others.

    value = x_i with the smallest score_i, the sum of the m - f - 2 smallest |x_i - x_j|^2 over j != i; m = 1 + k.
    The local vector is one candidate among the others and has no privilege. Nothing is averaged, so noise does not
    shrink, and Byzantine neighbours that copy one honest neighbour can be chosen in every round.
    Assumes at most f Byzantine neighbours among k >= 2f + 2. With r the largest distance of an honest neighbour,
    |value - x| <= r (1 + sqrt((m - f - 2) / (m - 2f - 1))): the score of the local vector is at most (m - f - 2) r^2,
    and of the vectors nearest to a chosen malicious one m - 2f - 1 or more are honest. Weights are not used.
    Differences from the paper: this bound; candidates with equal scores are averaged, so that the order of neighbours
    does not matter; where the graph gives k < 2f + 2, f shrinks to (k - 2) // 2, and at least one distance
    counts. Trust: a neighbour's share of the value.

    Blanchard, El Mhamdi, Guerraoui and Stainer, "Machine learning with adversaries: Byzantine tolerant gradient
    descent", NIPS 2017. Fang, Yang and Bajwa, "BRIDGE: Byzantine-resilient decentralized gradient descent", IEEE
    Transactions on Signal and Information Processing over Networks 8, 2022.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    extra = 2
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return 1 + compute_krum_ratio(len(weights), self.feasible(len(weights) - 1))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return average_by_shares(
            rows, select_smallest(compute_krum_scores(compute_squared_distances(rows), self.feasible(len(rows) - 1)), 1)
        )


def compute_krum_scores(squared_distances: NDArray[np.float64], f: int) -> NDArray[np.float64]:
    """Return Krum's scores (m,), each the sum of a row's squared distances to its m - f - 2 nearest other rows.

    ``squared_distances`` has shape (m, m). At least one distance counts.
    """
    # The smallest distance is that of a row from itself, so it is skipped.
    nearest_squares = np.sort(squared_distances, axis=1)[:, 1 : 1 + max(len(squared_distances) - f - 2, 1)]
    total: NDArray[np.float64] = nearest_squares.sum(axis=1)
    return total


def compute_krum_ratio(m: int, f: int) -> float:
    """Return the term sqrt((m - f - 2) / (m - 2f - 1)) of Krum's bound, with both counts raised to at least 1."""
    return sqrt(max(m - f - 2, 1) / max(m - 2 * f - 1, 1))
