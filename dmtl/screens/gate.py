"""A pre-screen that rejects vectors much farther away than the median distance."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from dmtl.core._donation import make_writable
from dmtl.core.errors import ConfigError
from dmtl.core.types import Bound, Mat, PreScreen, Task, Vec, View
from dmtl.screens.common.distances import compute_distances

_ROUNDING_MARGIN = 1 + 1e-9
"""A factor on the limit, which keeps rounding from deciding whether a vector passes."""


@dataclass(frozen=True, slots=True)
class Gate(PreScreen):
    """Gate: replace vectors that are much farther away than most by the local one before a screen combines them.

    y_j = x_j if |x_j - x| is finite and at most factor * m, else y_j = x;  y_0 = x;
    m is the distance of the ceil(k / 2)-th nearest of the k neighbours whose distance is finite: the lower median.
    Assumes that at most half of these k are Byzantine: then m is at most the largest honest distance D, and no y_j is
    farther than factor * D, for all messages. If fewer than half are, at least one honest neighbour passes. Unlike
    ``clip`` it does not pull a far vector near, and a malicious vector just inside passes in full: it removes garbage
    and overflow before a screen that looks closer.
    The weight of a rejected neighbour goes to the local vector, and its trust is 0. Weights are not used here.
    There is no paper on it.
    """

    factor: float = 3.0
    """limit, in median distances"""

    _keeps_range = True
    runs_on_device = True

    def __post_init__(self) -> None:
        if not 1 <= self.factor < np.inf:
            raise ConfigError(f"'gate' has factor={self.factor}. factor is a finite number of medians, at least 1.")

    def capacity(self, neighbours: int) -> int:
        """Return half the number of neighbours, rounded down."""
        return neighbours // 2

    def bound(self, neighbours: int, byzantine: int) -> Bound | None:
        return Bound(self.factor * _ROUNDING_MARGIN) if byzantine <= self.capacity(neighbours) else None

    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        with np.errstate(all="ignore"):  # The gate expects vectors that are not finite or that overflow.
            distance = compute_distances(rows)
        finite_distances = np.sort(distance[np.isfinite(distance)])
        output_rows = make_writable(rows)
        if len(finite_distances):
            max_distance = self.factor * finite_distances[(len(finite_distances) - 1) // 2] * _ROUNDING_MARGIN
            output_rows[1:][~(distance <= max_distance)] = rows[0]
        else:
            output_rows[1:] = rows[0]
        return output_rows
