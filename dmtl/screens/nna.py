"""Nearest-neighbour averaging."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import average_kept_rows, compute_budget_weight, compute_distances, drop_farthest

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class NNA(Budgeted):
    """Nearest-neighbour averaging (NNA, the mixing of MoNNA): the mean of the local vector and those nearest to it.

    value = (w_0 x + sum_{kept j} w_j x_j) / (w_0 + sum_{kept j} w_j), where the farthest neighbours of total weight B
    are not kept. With equal weights that is the paper's mean of the local vector and the k - b nearest.
    Assumes at most b Byzantine neighbours. A kept malicious vector is then no farther than an honest one that was
    dropped instead, so |value - x| is at most the largest honest distance. Beyond b it does not fail safe: malicious
    vectors near the local one displace all others. Where honest vectors differ by nature it drops the ones that differ.
    Differences from the paper: mixing weights; B = b times the largest neighbour's weight; the neighbour at the border
    is kept with the rest of its weight, and neighbours at equal distances share that rest. ``gts`` is the same with the
    weight of the dropped given to the local vector. Trust: the share of a neighbour's weight that was kept. Weights are
    used.

    Farhadkhani, Guerraoui, Gupta, Hoang, Pinot and Stephan, "Robust collaborative learning with linear gradient
    overhead", ICML 2023.
    """

    b: int = 1
    """number of Byzantine neighbours to withstand"""

    letter = "b"
    factor = 1
    extra = 1
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return 1.0

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.averaging_nearest()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        share = drop_farthest(compute_distances(rows), weights[1:], compute_budget_weight(weights[1:], self.b))
        return average_kept_rows(rows, weights, share)
