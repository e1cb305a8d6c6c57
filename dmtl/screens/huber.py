"""One step on Huber's penalty of the differences."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import numpy as np

from dmtl.core.checks import check_at_least
from dmtl.core.types import Bound, Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens.common.distances import (
    average_clipped_rows,
    compute_clip_shares,
    compute_distances,
    sum_neighbour_weights,
)


@dataclass(frozen=True, slots=True)
class Huber(Screen):
    """Huber coupling: each neighbour pulls like a spring up to a distance, and with a constant force beyond it.

    value = x - grad sum_j w_j r(x - x_j) at x = x + sum_j w_j clip(x_j - x, tau);
    r(z) = |z|^2 / 2 up to |z| = tau and tau |z| - tau^2 / 2 beyond.
    It assumes nothing, and all neighbours may be Byzantine: |value - x| <= tau sum_j w_j. If a method adds such a force
    to a mu-strongly convex loss, its limit is at most the sum of the forces over mu away from the local baseline.
    With symmetric weights the pulls of two neighbours cancel, and the mean of all ranks stays.
    It is ``self-centred-clipping:tau`` under the name by which the penalty is known, and the Euclidean ``tv`` smoothed
    around 0. Trust: min(1, tau / |x_j - x|). Weights are used.

    Huber, "Robust estimation of a location parameter", Annals of Mathematical Statistics 35(1), 1964; the step:
    He, Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", arXiv:2202.01545, 2022.
    """

    tau: float
    """distance up to which the force grows, in the units of the model"""

    units = MappingProxyType({"tau": "length"})
    example = MappingProxyType({"tau": 0.7})
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("huber", "tau", self.tau, 0, "a distance")

    def capacity(self, neighbours: int) -> int:
        """Return the number of neighbours if tau is finite, or else 0."""
        return neighbours if self.tau < np.inf else 0

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        return Bound(0.0, self.tau * sum_neighbour_weights(weights)) if self.tau < np.inf else None

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return average_clipped_rows(rows, weights, compute_clip_shares(compute_distances(rows), self.tau))
