"""The median, coordinate by coordinate."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from typing import TYPE_CHECKING, Any

from dmtl.core.types import Bound, Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens.common.ordering import average_middle_values

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class Median(Screen):
    """Coordinate-wise median of the local vector and the neighbours' (BRIDGE-M).

    value_c = median{x_c, x_1c, .., x_kc}; of an even number the mean of the two in the middle.
    Assumes that fewer than half of these 1 + k vectors are malicious: then every coordinate stays between honest
    values. It follows the majority: where honest neighbours learn different tasks, it drops the smaller group.
    Weights are not used. Trust, which the paper does not have: the share of coordinates in which a neighbour's value
    was in the middle.

    Fang, Yang and Bajwa, "BRIDGE: Byzantine-resilient decentralized gradient descent", IEEE Transactions on Signal
    and Information Processing over Networks 8, 2022.
    """

    by_coordinate = True
    _keeps_range = True
    runs_on_device = True

    def capacity(self, neighbours: int) -> int:
        """Return half the number of neighbours, rounded down."""
        return neighbours // 2

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        return Bound(sqrt(d)) if byzantine <= self.capacity(len(weights) - 1) else None

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.median()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return average_middle_values(rows, (len(rows) - 1) // 2, len(rows) // 2, trimmed=False)
