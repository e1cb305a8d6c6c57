"""GTS: gossip without the farthest neighbours."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import (
    average_clipped_rows,
    compute_budget_weight,
    compute_distances,
    drop_farthest,
    sum_neighbour_weights,
)

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class GTS(Budgeted):
    """GTS: leave out the farthest neighbours and give their weight to the local vector.

    value = x + sum_{kept j} w_j (x_j - x), where the farthest neighbours of total weight B are not kept.
    Assumes Byzantine neighbours of total weight at most B. Then, for all their messages and with H the honest
    neighbours, |value - x - sum_H w_j (x_j - x)|^2 <= 4 B sum_H w_j |x_j - x|^2, and consensus is reached if 8B is less
    than the second smallest eigenvalue of the honest neighbours' weighted Laplacian. A kept malicious vector is no
    farther than an honest one that was dropped instead. Beyond B it does not fail safe: malicious vectors near the
    local one displace all others.
    Differences from the paper: B = b times the largest neighbour's weight; the neighbour at the border is kept with the
    rest of its weight, and neighbours at equal distances share that rest. The rule is a reconstruction from the
    authors' code, without the paper's text. With equal weights, and apart from rounding, that code drops b + 1
    neighbours, and this rule drops b. ``nna`` is the same with the weights of the kept scaled to sum to 1. Trust: the
    share of a neighbour's weight that was kept. Weights are used.

    Gaucher, Dieuleveut and Hendrikx, "Unified breakdown analysis for Byzantine robust gossip", ICML 2025.
    """

    b: int = 1
    """number of Byzantine neighbours to withstand"""

    letter = "b"
    factor = 1
    extra = 1
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return sum_neighbour_weights(weights)

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.dropping_farthest()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        share = drop_farthest(compute_distances(rows), weights[1:], compute_budget_weight(weights[1:], self.b))
        return average_clipped_rows(rows, weights, share)
