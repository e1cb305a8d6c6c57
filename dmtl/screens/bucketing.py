"""Random buckets of neighbours, drawn anew in each round."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from dmtl.core._donation import multiply_rows
from dmtl.core.checks import check_at_least
from dmtl.core.random import Purpose
from dmtl.core.types import Mat, PreScreen, Task, Vec, View


@dataclass(frozen=True, slots=True)
class Bucketing(PreScreen):
    """Bucketing: divide the neighbours into random buckets of s, and give the screen the mean of each bucket.

    y_B = sum over j in B of w_j x_j / sum over j in B of w_j for ceil(k / s) random disjoint buckets B; y_0 = x.
    Means of s honest vectors differ less than the vectors, so a screen that assumes them to be alike errs less. A
    Byzantine neighbour spoils one bucket in each round, and the honest neighbours in that bucket change. So b Byzantine
    neighbours spoil at most b of ceil(k / s) rows, and the next screen must withstand b among that many.
    Differences from the paper: each rank draws from its own stream of seed and round, by index, so the order of
    neighbours decides who shares a bucket; the local vector stays unchanged; means are weighted and a bucket has the
    total weight of its members, so that before the average nothing changes; members have the trust of their bucket.
    Weights are used.

    Karimireddy, He and Jaggi, "Byzantine-robust learning on heterogeneous datasets via bucketing", ICLR 2022.
    """

    s: int = 2
    """neighbours per bucket; the last one may have fewer"""

    merges = True

    _keeps_range = True
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("bucketing", "s", self.s, 1, "the number of neighbours per bucket")

    def left(self, neighbours: int) -> int:
        """Return the number of buckets, ceil(neighbours / s)."""
        return -(-neighbours // self.s)

    def groups(self, neighbours: int, view: View) -> NDArray[np.intp]:
        """Return the bucket of each neighbour, which is drawn from the seed and the round."""
        return view.rng(Purpose.SCREEN).permutation(neighbours).argsort() // self.s

    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        k = len(rows) - 1
        # A weight of 0 could leave the mean of its bucket undefined.
        bucket, positive_weights = self.groups(k, view), np.maximum(weights[1:], np.finfo(np.float64).tiny)
        bucket_weights = np.bincount(bucket, positive_weights, self.left(k))
        mixing = np.zeros((1 + self.left(k), 1 + k), like=rows)
        mixing[0, 0] = 1.0
        mixing[1 + bucket, np.arange(1, 1 + k)] = positive_weights / bucket_weights[bucket]
        return multiply_rows(mixing.astype(rows.dtype), rows)
