"""Projection of the neighbours' vectors onto a ball around the local vector."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType

import numpy as np

from dmtl.core.checks import check_at_least
from dmtl.core.types import Bound, Mat, PreScreen, Task, Vec, View
from dmtl.screens.common.distances import clip_rows, compute_distances


@dataclass(frozen=True, slots=True)
class Clip(PreScreen):
    """Clip: pull the neighbours' vectors into a ball around the local one before a screen combines them.

    y_j = x + (x_j - x) min(1, tau / |x_j - x|);  y_0 = x.
    It assumes nothing. A vector inside the ball stays unchanged. Weights are not used here.
    Differences from the paper: it can precede any screen; before the average it is self-centred clipping.

    He, Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", arXiv:2202.01545, 2022.
    """

    tau: float
    """radius of the ball, in the units of the model"""

    units = MappingProxyType({"tau": "length"})
    example = MappingProxyType({"tau": 0.7})

    _keeps_range = True
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("clip", "tau", self.tau, 0, "a distance")

    def capacity(self, neighbours: int) -> int:
        """Return the number of neighbours if tau is finite, or else 0."""
        return neighbours if self.tau < np.inf else 0

    def bound(self, neighbours: int, byzantine: int) -> Bound | None:
        return Bound(0.0, self.tau) if self.tau < np.inf else None

    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        return clip_rows(rows, compute_distances(rows), self.tau)
