"""The trimmed mean, coordinate by coordinate."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.ordering import average_middle_values

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class TrimmedMean(Budgeted):
    """Coordinate-wise trimmed mean (BRIDGE-T): drop the neighbours' extremes and never the local value.

    value_c = (x_c + sum of x_jc over the kept j) / (k - 2b + 1); of the k neighbours' values the b largest and the
    b smallest are dropped in each coordinate c, as in the paper.
    Assumes at most b Byzantine neighbours among k >= 2b + 1: then every coordinate stays between honest values.
    Weights are not used, so its fixed point is not the average of the honest vectors.
    Differences from the paper: where the graph gives k < 2b + 1, b shrinks to
    k // 2, which keeps the middle value or none. Trust: the share of coordinates in which a neighbour's value lay
    between the smallest and the largest kept.

    Fang, Yang and Bajwa, "BRIDGE: Byzantine-resilient decentralized gradient descent", IEEE Transactions on Signal
    and Information Processing over Networks 8, 2022.
    """

    b: int
    """number of Byzantine neighbours to withstand"""

    letter = "b"
    extra = 1
    example = MappingProxyType({"b": 1})
    by_coordinate = True
    _keeps_range = True
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return sqrt(d)

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.trimming()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        k = len(rows) - 1
        b = min(self.b, k // 2)
        if k == 2 * b:
            return Mixed(rows[0].copy(), np.zeros(k), (), np.full(k, Status.EXTREME, np.int8))
        return average_middle_values(rows, b, k - b - 1, trimmed=True)
