"""FABA: repeated removal of the vector farthest from the mean."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.farthest import compute_removal_bound, remove_outliers
from dmtl.screens.common.gram import average_by_shares, compute_squared_distances


@dataclass(frozen=True, slots=True)
class FABA(Budgeted):
    """FABA: f times, drop the vector farthest from the mean of the rest; then average.

    U = all 1 + k = m vectors; f times: drop from U its member farthest from the mean of U;  value = mean of U.
    The local vector is a member like the others and may be dropped; ``ios`` keeps it and uses weights.
    Assumes at most f Byzantine neighbours among k >= 2f. With r the largest distance of an honest neighbour,
    |value - x| <= r (1 + 2 f m / ((m - f)(m - 2f))). For if an honest vector is dropped first, every remaining
    malicious one is no farther from the mean than it, and with a share p <= f / m of malicious vectors the mean is
    within r / (1 - 2p) of x: so all remaining malicious vectors are within r (1 + 2 / (1 - 2p)) of x. Weights are not
    used.
    Differences from the paper: this bound; vectors at equal distances lose equal shares of themselves, so that the
    order of neighbours does not matter; where the graph gives k < 2f, f shrinks to k // 2. Trust: the share of
    a neighbour's vector that remains.

    Xia, Tao, Hao and Li, "FABA: an algorithm for fast aggregation against Byzantine attacks in distributed neural
    networks", IJCAI 2019.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return compute_removal_bound(len(weights), self.feasible(len(weights) - 1))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        m = len(rows)
        return average_by_shares(
            rows, remove_outliers(compute_squared_distances(rows), np.ones(m), self.feasible(m - 1)), Status.FAR
        )
