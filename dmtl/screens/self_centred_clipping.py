"""Self-centred clipping."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import number
from dmtl.core.errors import ConfigError
from dmtl.core.types import Bound, Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import (
    average_clipped_rows,
    compute_clip_shares,
    compute_clipping_bound,
    compute_clipping_radius,
    compute_distances,
    drop_farthest,
    sum_neighbour_weights,
    sum_smallest_weights,
)

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class SelfCentredClipping(Budgeted):
    """Self-centred clipping (ClippedGossip): each neighbour pulls at the local vector with a bounded force.

    value = x + sum_j w_j clip(x_j - x, tau),  clip(z, tau) = z min(1, tau / |z|).
    With a constant tau it bounds any number of Byzantine neighbours: |value - x| <= tau sum_j w_j; it is one gradient
    step on the Huber penalties of the differences. Without one, tau adapts in every round:
    tau^2 = (1 / delta) sum_{kept j} w_j |x_j - x|^2, where the farthest neighbours of total weight delta are not kept.
    Assumes then at most b Byzantine neighbours: tau is no larger than the paper's, which knows the honest ones.
    oracle=true is the paper's radius, for comparison and no defence, because it knows which neighbours are Byzantine:
    tau^2 = (1 / delta) sum_{honest j} w_j |x_j - x|^2, delta the weight of the Byzantine neighbours with a message.
    For both, with H the honest neighbours: |value - x - sum_H w_j (x_j - x)|^2 <= 25/16 delta sum_H w_j |x_j - x|^2.
    Differences from the paper: delta is the sum of the b largest neighbours' weights, and the neighbour at the border
    counts with the rest of its weight; the constant 25/16, which the paper does not state. If delta is the weight of
    all neighbours, tau = 0 and the local vector stays; b = 0, or an oracle without Byzantine neighbours, is the
    average. Trust: min(1, tau / |x_j - x|). Weights are used.

    He, Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", arXiv:2202.01545, 2022.
    """

    tau: float | None = None
    """largest distance that counts in full, in the units of the model; left out: adaptive"""
    b: int = 1
    """number of Byzantine neighbours to withstand; used without tau only"""
    oracle: bool = False
    """whether tau follows from the Byzantine ranks, known in experiments only; then neither tau nor b is used"""

    letter = "b"
    factor = 1
    extra = 1
    units = MappingProxyType({"tau": "length"})
    runs_on_device = True

    def __post_init__(self) -> None:
        Budgeted.__post_init__(self)
        if self.tau is not None and not self.tau >= 0:
            raise ConfigError(
                f"'self-centred-clipping' has tau={self.tau}. tau is a distance, at least 0; leave it out to adapt it."
            )
        if self.oracle and self.tau is not None:
            raise ConfigError(
                f"'self-centred-clipping' has oracle=true and tau={self.tau}. The oracle computes tau: give one."
            )

    @property
    def needs_byzantine(self) -> bool:
        """Whether the screen is the oracle, which must be given the Byzantine ranks."""
        return self.oracle

    @property
    def _is_adaptive(self) -> bool:
        return self.tau is None and not self.oracle

    def least_neighbours(self) -> int:
        """Return b + 1 if tau is adaptive and b is positive, or else 0."""
        return Budgeted.least_neighbours(self) if self._is_adaptive else 0

    def capacity(self, neighbours: int) -> int:
        """Return b for an adaptive tau, all neighbours for a finite tau, and all but one for the oracle."""
        if self._is_adaptive:
            return Budgeted.capacity(self, neighbours)
        if self.tau is None:
            return max(neighbours - 1, 0)
        return neighbours if self.tau < np.inf else 0

    def _holds_with(self, rows: int, neighbours: int, suspects: int) -> bool:
        # The oracle knows which of the remaining rows are malicious.
        return self.oracle or Budgeted._holds_with(self, rows, neighbours, suspects)

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Return an absolute bound for a finite tau, or a bound relative to the honest distances without tau."""
        if self.tau is None:
            return Budgeted.bound(self, weights, byzantine, d)
        return Bound(0.0, self.tau * sum_neighbour_weights(weights)) if self.tau < np.inf else None

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        delta = (
            sum_smallest_weights(weights, byzantine)
            if self.oracle
            else float(np.sort(weights[1:])[::-1][: self.b].sum())
        )
        return compute_clipping_bound(weights, byzantine, delta)

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.clipping_at_radius() if self._is_adaptive else None

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        distance = compute_distances(rows)
        if self.tau is not None:
            tau = self.tau
        elif self.oracle:
            tau = _compute_oracle_radius(distance, weights[1:], view)
        else:
            tau = _compute_practical_radius(distance, weights[1:], self.b)
        return average_clipped_rows(rows, weights, compute_clip_shares(distance, tau))


def _compute_practical_radius(distance: NDArray[np.float64], weights: Vec, b: int) -> float:
    """Return sqrt(sum_j w_j d_j^2 / delta) over the neighbours that remain without the farthest of weight delta.

    Here delta is the sum of the b largest of the neighbours' ``weights`` (k,). The radius is infinite if delta is 0.
    """
    delta = number(np.sort(weights.astype(np.float64))[::-1][:b].sum())
    return compute_clipping_radius(distance, weights * drop_farthest(distance, weights, delta), delta)


def _compute_oracle_radius(distance: NDArray[np.float64], weights: Vec, view: View) -> float:
    """Return sqrt(sum_j w_j d_j^2 / delta) over the honest neighbours, where delta is the weight of the others.

    The radius is infinite if delta is 0.
    """
    is_byzantine = np.array([source in view.colluders for source in view.sources], dtype=np.bool_)
    return compute_clipping_radius(
        distance, np.where(is_byzantine, 0.0, weights), float(weights[is_byzantine].sum(dtype=np.float64))
    )
