"""RTC: remove, then clip."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import (
    average_clipped_rows,
    compute_budget_weight,
    compute_clip_shares,
    compute_clipping_radius,
    compute_distances,
    drop_farthest,
    sum_neighbour_weights,
)

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class RTC(Budgeted):
    """Remove-then-clip (RTC): leave out the farthest neighbours and clip the others.

    value = x + sum_{kept j} w_j clip(x_j - x, tau),  clip(z, tau) = z min(1, tau / |z|);
    tau^2 = (1 / B) sum_{kept j} w_j |x_j - x|^2, where the farthest neighbours of total weight B are not kept.
    Assumes Byzantine neighbours of total weight at most B. Then, for all their messages and with H the honest
    neighbours, |value - x - sum_H w_j (x_j - x)|^2 <= 4 B sum_H w_j |x_j - x|^2, and consensus is reached if 8B is less
    than the second smallest eigenvalue of the honest neighbours' weighted Laplacian.
    Differences from the paper: B = b times the largest neighbour's weight; the neighbour at the border is kept with the
    rest of its weight, and neighbours at equal distances share that rest; the local vector is that of this round, where
    the paper measures from the model before the gradient step; the constant 4. Trust: the share of a neighbour's
    difference that was used. Weights are used.

    Yang and Ghaderi, "Byzantine-robust decentralized learning via remove-then-clip aggregation", AAAI 2024.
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
        distance, dropped_weight = compute_distances(rows), compute_budget_weight(weights[1:], self.b)
        share = drop_farthest(distance, weights[1:], dropped_weight)
        tau = compute_clipping_radius(distance, weights[1:] * share, dropped_weight)
        return average_clipped_rows(rows, weights, share * compute_clip_shares(distance, tau))
