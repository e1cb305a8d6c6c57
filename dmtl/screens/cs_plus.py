"""CS+: clipping at a quantile of the distances."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import either, number
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import (
    average_clipped_rows,
    compute_budget_weight,
    compute_clip_shares,
    compute_distances,
    sum_neighbour_weights,
)

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class CSPlus(Budgeted):
    """CS+: clip all differences at the distance that neighbours of twice the Byzantine weight reach.

    value = x + sum_j w_j clip(x_j - x, tau),  clip(z, tau) = z min(1, tau / |z|);
    tau is the largest distance such that neighbours of total weight 2B or more are at least that far.
    Assumes Byzantine neighbours of total weight at most B. Then, for all their messages and with H the honest
    neighbours, |value - x - sum_H w_j (x_j - x)|^2 <= 2 B sum_H w_j |x_j - x|^2, and consensus is reached if 4B is less
    than the second smallest eigenvalue of the honest neighbours' weighted Laplacian.
    It fails safe: if all neighbours together weigh no more than 2B, tau = 0 and the local vector stays.
    Differences from the paper: B = b times the largest neighbour's weight. The rule is a reconstruction from the
    authors' code, without the paper's text. With equal weights, and apart from rounding, that code clips at the
    distance of the (2b + 1)-th farthest neighbour, and this rule at that of the 2b-th. Trust: min(1, tau / |x_j - x|).
    Weights are used.

    Gaucher, Dieuleveut and Hendrikx, "Unified breakdown analysis for Byzantine robust gossip", ICML 2025.
    """

    b: int = 1
    """number of Byzantine neighbours to withstand"""

    letter = "b"
    extra = 1
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return sum_neighbour_weights(weights)

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.clipping_at_quantile()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        distance = compute_distances(rows)
        return average_clipped_rows(
            rows, weights, compute_clip_shares(distance, _compute_quantile_radius(distance, weights[1:], self.b))
        )


def _compute_quantile_radius(distance: NDArray[np.float64], weights: Vec, b: int) -> float:
    """Return the clipping radius, the largest distance that neighbours of total weight 2B or more reach.

    B is b times the largest of the neighbours' ``weights`` (k,). The radius is infinite for b = 0, and 0 if all
    neighbours together weigh at most 2B.
    """
    if b == 0:
        return np.inf
    order = np.argsort(-distance, kind="stable")
    cumulative_weights = np.cumsum(weights[order], dtype=np.float64)
    threshold = 2 * compute_budget_weight(weights, b)
    if not len(cumulative_weights):
        return 0.0
    # Sums that differ from 2B by rounding count as equal, or the output would depend on the last bit of a weight.
    quantile = number(distance[order][np.argmax(cumulative_weights >= threshold * (1 - 1e-9))])
    return either(cumulative_weights[-1] <= threshold * (1 + 1e-9), 0.0, quantile)
