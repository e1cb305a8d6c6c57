"""The plain weighted average."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core._donation import get_output_buffer
from dmtl.core.mailbox import sum_weighted_rows
from dmtl.core.types import Bound, Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens.common.distances import sum_neighbour_weights

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


@cache
def _make_full_trust(k: int) -> Vec:
    """Return a read-only vector of ``k`` ones, which is cached because the average is taken in every round."""
    ones = np.ones(k)
    ones.flags.writeable = False
    return ones


@dataclass(frozen=True, slots=True)
class Average(Screen):
    """The plain weighted average: no defence, and the reference for all other screens.

    value = w_0 x + sum_j w_j x_j.
    It assumes nothing and bounds nothing: one Byzantine neighbour moves the result without limit.
    Trust: 1 for every neighbour. Weights are used.

    DeGroot, "Reaching a consensus", Journal of the American Statistical Association 69(345), 1974.
    """

    linear = True
    by_coordinate = True
    runs_on_device = True

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        return None if byzantine else Bound(sum_neighbour_weights(weights))

    def agreement(self, graph: HonestGraph) -> Finding | None:
        return graph.averaging()

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return Mixed(sum_weighted_rows(weights, rows, get_output_buffer(rows)), _make_full_trust(len(rows) - 1))
