"""Clipping at a radius that adapts to the distances of each round."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from dmtl.core._batched.values import number
from dmtl.core.checks import check_at_least
from dmtl.core.types import Bound, Mat, PreScreen, Task, Vec, View
from dmtl.screens.common.distances import clip_rows, compute_distances


@dataclass(frozen=True, slots=True)
class ARC(PreScreen):
    """Adaptive robust clipping (ARC): clip the c farthest vectors to the distance of the next one.

    y_j = x + (x_j - x) min(1, tau / |x_j - x|);  y_0 = x;  tau is the (c + 1)-th largest of the distances |x_l - x| of
    all 1 + k = m vectors, the local one included, and c = floor(2 f (m - f) / m).
    Assumes at most f Byzantine neighbours. As c >= f, one of the c + 1 farthest is honest or the local vector, so no
    y_j is farther than the farthest honest neighbour, for all messages: this bounds every screen that follows, the
    average too. No length has to be chosen. Before the average, with equal weights and m >= 2 f^2, it is ``cs-plus``.
    Weights are not used here.
    Differences from the paper: it clips gradients on a server, around 0, and each rank clips what it received around
    its own vector, because models are not near 0; this bound; where the graph gives m < 2f, c = f, so that the
    bound still holds. With k <= f the local vector stays.

    Allouah, Guerraoui, Gupta, Jellouli, Rizk and Stephan, "Adaptive gradient clipping for robust federated learning",
    ICLR 2025.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    _keeps_range = True
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("arc", "f", self.f, 0, "the number of Byzantine neighbours")

    def least_neighbours(self) -> int:
        """Return f + 1, or 0 for f = 0. With fewer neighbours all vectors are clipped to the local one."""
        return self.f + 1 if self.f else 0

    def capacity(self, neighbours: int) -> int:
        """Return f, or the number of neighbours if that is smaller."""
        return min(self.f, neighbours)

    def bound(self, neighbours: int, byzantine: int) -> Bound | None:
        return Bound(1.0) if byzantine <= self.f else None

    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        m, distance = len(rows), compute_distances(rows)
        clipped_count = min(max(2 * self.f * (m - self.f) // m, self.f), m - 1)
        tau = np.sort(np.append(distance, 0.0))[m - 1 - clipped_count]
        return clip_rows(rows, distance, number(tau))
