"""CS_He: clipping at He, Karimireddy and Jaggi's practical radius."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import (
    average_clipped_rows,
    compute_budget_weight,
    compute_clip_shares,
    compute_clipping_bound,
    compute_clipping_radius,
    compute_distances,
    drop_farthest,
)

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class CSHe(Budgeted):
    """CS_He: clip all differences at a radius that follows from the nearest neighbours.

    value = x + sum_j w_j clip(x_j - x, tau),  clip(z, tau) = z min(1, tau / |z|);
    tau^2 = (1 / B) sum_{kept j} w_j |x_j - x|^2, where the farthest neighbours of total weight B are not kept.
    Assumes Byzantine neighbours of total weight at most B. Then, for all their messages and with H the honest
    neighbours, |value - x - sum_H w_j (x_j - x)|^2 <= 25/16 B sum_H w_j |x_j - x|^2, as with an oracle's radius, and
    consensus is reached if 25/8 B is less than the second smallest eigenvalue of the honest neighbours' weighted
    Laplacian. Beyond that it does not fail safe: the radius grows with the disagreement, and with it the influence of
    Byzantine neighbours. If they all pull in one direction, they move the mean of all ranks from the first round on:
    consensus alone does not show this drift.
    Differences from the paper: B = b times the largest neighbour's weight; the neighbour at the border counts with the
    rest of its weight; the proof of the constant. The rule is a reconstruction from the authors' code, without the
    paper's text. With equal weights, and apart from rounding, that code leaves b + 1 neighbours out of the radius, and
    this rule leaves out b. With equal weights this rule is ``self-centred-clipping``, whose B is the sum of the b
    largest weights. Trust: min(1, tau / |x_j - x|). Weights are used.

    Gaucher, Dieuleveut and Hendrikx, "Unified breakdown analysis for Byzantine robust gossip", ICML 2025, after He,
    Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", arXiv:2202.01545, 2022.
    """

    b: int = 1
    """number of Byzantine neighbours to withstand"""

    letter = "b"
    factor = 1
    extra = 1
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return compute_clipping_bound(weights, byzantine, compute_budget_weight(weights[1:], self.b))

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.clipping_at_radius()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        # Proof of 25/16, with x = sqrt(B) tau and S = sum_H w z^2 = (1 + e) x^2, e >= 0: malicious messages add at most
        # B tau, and clipping removes sum_H w (z - tau)_+ <= S / (4 tau) of the honest differences, together
        # sqrt(B) (5/4 + e/4) x, which is within the bound up to e = 15. For larger e, the neighbours that were not kept
        # weigh at most B, and sqrt(B) (x/4 + sqrt(S)) is less.
        distance, dropped_weight = compute_distances(rows), compute_budget_weight(weights[1:], self.b)
        tau = compute_clipping_radius(
            distance, weights[1:] * drop_farthest(distance, weights[1:], dropped_weight), dropped_weight
        )
        return average_clipped_rows(rows, weights, compute_clip_shares(distance, tau))
