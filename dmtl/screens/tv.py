"""One step on the total variation of the models over the edges."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from types import MappingProxyType
from typing import Any

import numpy as np

from dmtl.core.checks import check_non_negative
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Bound, Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens.common.distances import split_columns, sum_neighbour_weights


@dataclass(frozen=True, slots=True)
class TV(Screen):
    """Total-variation coupling (DRSA): in each coordinate each neighbour pulls with a force of at most lam.

    value_c = x_c + sum_j 2 w_j clip((x_jc - x_c) / 2, lam),  clip(z, lam) = min(max(z, -lam), lam).
    The clipped half of a difference is the proximal step of both ends of an edge on lam |x - x_j|_1: two ranks with
    weights 1/2 that start at the minimisers a_1 and a_2 of |x - a_i|^2 / 2 have x_1 = a_1 + clip((a_2 - a_1) / 2, lam)
    after one step, which minimises both losses and the penalty.
    It assumes nothing, and all neighbours may be Byzantine: |value_c - x_c| <= 2 lam sum_j w_j in every coordinate c.
    With symmetric weights the pulls of two neighbours cancel, and the mean of all ranks stays.
    Differences from the papers: they use the sign of the difference, which oscillates around consensus by the step
    size; the proximal step does not, and is the same beyond 2 lam. The edges take their steps at once, averaged by the
    weights. In ``diffusion`` with step size eta it stands for a penalty of 2 w_j lam / eta on the edge to j. The
    Euclidean version, one force of length lam for all coordinates, is ``huber:tau`` with tau = 2 lam.
    Trust: the share of a neighbour's difference, summed over coordinates, that was used. Weights are used.

    Peng, Li and Ling, "Byzantine-robust decentralized stochastic optimization over static and time-varying networks",
    arXiv:2005.06276, 2020, after Li, Xu, Chen, Giannakis and Ling, "RSA: Byzantine-robust stochastic aggregation
    methods for distributed learning from heterogeneous datasets", AAAI 2019.
    """

    lam: float
    """largest force in a coordinate, in the units of the model"""

    units = MappingProxyType({"lam": "coordinate"})
    example = MappingProxyType({"lam": 0.35})
    by_coordinate = True
    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("tv", "lam", self.lam, "a force")

    def capacity(self, neighbours: int) -> int:
        """Return the number of neighbours, because all of them may be Byzantine."""
        return neighbours

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        return Bound(0.0, 2 * self.lam * sqrt(d) * sum_neighbour_weights(weights))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        max_difference, value = rows.dtype.type(2 * self.lam), rows[0].copy()
        full_norms, clipped_norms = np.zeros(len(rows) - 1), np.zeros(len(rows) - 1)
        for tile in split_columns(rows):
            differences = rows[1:, tile] - rows[0, tile]
            full_norms += np.abs(differences).sum(axis=1, dtype=np.float64)
            np.clip(differences, -max_difference, max_difference, out=differences)
            clipped_norms += np.abs(differences).sum(axis=1, dtype=np.float64)
            value[tile] += np.dot(weights[1:], differences)
        is_clipped, share = clipped_norms < full_norms, np.ones(len(full_norms))
        share[is_clipped] = clipped_norms[is_clipped] / full_norms[is_clipped]
        return Mixed(value, share, (), make_status_codes(share, Status.FAR))
