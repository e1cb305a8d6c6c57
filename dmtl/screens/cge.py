"""Comparative gradient elimination."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import (
    average_kept_rows,
    compute_budget_weight,
    compute_distances_from,
    drop_farthest,
)

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class CGE(Budgeted):
    """Comparative gradient elimination (CGE): leave out the neighbours with the longest vectors.

    value = (w_0 x + sum_{kept j} w_j x_j) / (w_0 + sum_{kept j} w_j), where the longest vectors of total weight B
    are not kept. Assumes at most b Byzantine neighbours among k >= 2b: then a kept malicious vector is no longer than
    an honest one that was dropped instead, and so |value| is at most the longest honest length.
    It is made for gradients, which are short where all ranks agree: for methods that send gradients or their sums. For
    models it is no defence, because no model is near 0: an honest model far from 0 is dropped, and the opposite one of
    a Byzantine neighbour is kept. It is here for comparison.
    Differences from the paper: the local vector is never dropped; mixing weights, and B = b times the largest
    neighbour's; the vector at the border is kept with the rest of its weight, and vectors of equal length share that
    rest. Trust: the share of a neighbour's weight that was kept. Weights are used.

    Gupta, Liu and Vaidya, "Byzantine fault-tolerant distributed machine learning using stochastic gradient descent
    (SGD) and norm-based comparative gradient elimination (CGE)", arXiv:2008.04699, 2020.
    """

    b: int = 1
    """number of Byzantine neighbours to withstand"""

    letter = "b"
    measures_from_zero = True
    runs_on_device = True

    def agreement(self, graph: HonestGraph) -> Finding | None:
        """Return None, because vectors are dropped for their norm and not for differing from the others."""
        return None

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        length = compute_distances_from(rows[1:], np.broadcast_to(rows.dtype.type(0), rows[0].shape))
        return average_kept_rows(
            rows, weights, drop_farthest(length, weights[1:], compute_budget_weight(weights[1:], self.b))
        )
