"""IOS: iterative outlier scissor."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._donation import get_output_buffer
from dmtl.core.mailbox import sum_weighted_rows
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.farthest import compute_removal_bound, remove_outliers
from dmtl.screens.common.gram import compute_squared_distances, compute_weighted_mean


@dataclass(frozen=True, slots=True)
class IOS(Budgeted):
    """IOS, iterative outlier scissor: f times, drop the neighbour farthest from the weighted mean; then average.

    U = all neighbours; f times: drop from U its member farthest from the weighted mean of U and the local vector;
    value = weighted mean of the local vector and U, by w / (w_0 + sum over U of w_j). The local vector is never
    dropped. With f = 0 it is the plain weighted average. The resulting weights are nearly doubly stochastic where few
    neighbours were dropped.
    Assumes at most f Byzantine neighbours among k >= 2f. With r the largest distance of an honest neighbour and
    m = 1 + k, |value - x| <= r (1 + 2 f m / ((m - f)(m - 2f))), by the argument in ``faba``. Consensus of the honest
    ranks takes fewer Byzantine neighbours. With more than f there is no bound.
    Differences from the paper: this bound; with f > 0 no neighbour weighs more than 1 / m, and the local vector has the
    rest, or one heavy Byzantine neighbour could outweigh all others (with 'metropolis' or 'uniform' weights none does);
    neighbours at equal distances lose equal shares of themselves, so that their order does not matter; where the
    graph gives k < 2f, f shrinks to k // 2. Trust: the share of a neighbour's vector that remains. Weights are used.

    Wu, Chen and Ling, "Byzantine-resilient decentralized stochastic optimization with robust aggregation rules", IEEE
    Transactions on Signal Processing 71, 2023.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return compute_removal_bound(len(weights), self.feasible(len(weights) - 1))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        f = self.feasible(len(rows) - 1)
        if f == 0:
            return Mixed(sum_weighted_rows(weights, rows, get_output_buffer(rows)), np.ones(len(rows) - 1))
        capped_weights = _cap_weights(weights)
        share = remove_outliers(compute_squared_distances(rows), capped_weights, f, first=1)
        effective_weights = capped_weights * share
        return Mixed(
            compute_weighted_mean(rows, effective_weights / effective_weights.sum()),
            share[1:],
            (),
            make_status_codes(share[1:], Status.FAR),
        )


def _cap_weights(weights: Vec) -> NDArray[np.float64]:
    """Return the m weights with each neighbour's capped at 1 / m. The local vector gets the remainder."""
    capped_weights = np.minimum(weights, 1 / len(weights), dtype=np.float64)
    capped_weights[0] = 1 - capped_weights[1:].sum()
    return capped_weights
