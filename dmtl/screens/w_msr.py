"""W-MSR: weighted mean-subsequence-reduced."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.arrays import make_empty
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import sum_neighbour_weights
from dmtl.screens.common.ordering import Tally, compute_tile_width, iterate_order_statistics

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@dataclass(frozen=True, slots=True)
class WMSR(Budgeted):
    """W-MSR: in each coordinate drop the values farthest above and below the local one, at most f on each side.

    value_c = x_c + sum of w_j (x_jc - x_c) over the kept j; of the neighbours' values above x_c the f largest are
    dropped, or all if there are fewer, and likewise of those below it.
    Assumes at most f Byzantine neighbours. Then every kept value lies between honest ones, the local one among them,
    for any number of neighbours; consensus of the honest ranks needs a (2f + 1)-robust graph. Where the local value is
    in the middle it drops the same values as the trimmed mean, and fewer elsewhere.
    Weights are used: those of kept values stay, and the local value gets the weight of the dropped ones.
    Differences from the paper: this choice among the weights that it allows, which sum to one and are never too small;
    a value equal to a kept one is kept too, so that the order of neighbours does not matter. Trust: the share of
    coordinates in which a neighbour's value was kept.

    LeBlanc, Zhang, Koutsoukos and Sundaram, "Resilient asymptotic consensus in robust networks", IEEE Journal on
    Selected Areas in Communications 31(4), 2013.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    extra = 1
    by_coordinate = True
    _keeps_range = True
    runs_on_device = True

    def capacity(self, neighbours: int) -> int:
        """Return f, or the number of neighbours if that is smaller. With too few neighbours the local value stays."""
        return min(self.f, neighbours)

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return sqrt(d) * sum_neighbour_weights(weights)

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.trimming()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        k, d = len(rows) - 1, rows.shape[1]
        if k <= self.f:
            return _keep_local_vector(rows)
        value, tally = make_empty(d, rows), Tally(rows)
        scratch = make_empty((3, compute_tile_width(rows)), rows)
        for tile, (low, high) in iterate_order_statistics(rows, (self.f, k - 1 - self.f), first=1):
            local_tile, total = rows[0, tile], value[tile]
            lowest, highest, difference = scratch[:, : len(local_tile)]
            np.minimum(low, local_tile, out=lowest)
            np.maximum(high, local_tile, out=highest)
            total[...] = local_tile
            neighbour_tile = rows[1:, tile]
            for values, is_kept, weight in zip(
                neighbour_tile, tally.count_between(neighbour_tile, lowest, highest), weights[1:], strict=True
            ):
                np.multiply(np.subtract(values, local_tile, out=difference), is_kept, out=difference)
                np.add(total, np.multiply(difference, weight, out=difference), out=total)
        return tally.build_output(value, Status.EXTREME)


def _keep_local_vector(rows: Mat) -> Mixed:
    """Return the output for at most f neighbours, where every value that differs from the local one is dropped.

    The value is the local vector, and a neighbour's trust is the share of coordinates in which it equals that vector.
    """
    trust = np.count_nonzero(rows[1:] == rows[0], axis=1) / max(rows.shape[1], 1)
    return Mixed(rows[0].copy(), trust, (), make_status_codes(trust, Status.EXTREME))
