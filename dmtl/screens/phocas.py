"""Phocas: the mean around the trimmed mean, coordinate by coordinate."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from typing import Any

from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.nearest import average_nearest_values


@dataclass(frozen=True, slots=True)
class Phocas(Budgeted):
    """Phocas: in each coordinate the mean of the 1 + k - f values nearest to the trimmed mean.

    value_c = mean of the 1 + k - f values nearest to z_c among x_c, x_1c, .., x_kc, the local one counted like any
    other; z_c is the mean of these 1 + k without the f largest and the f smallest.
    Assumes at most f Byzantine neighbours and more than 2f vectors. Then every kept value is as near to z_c as some
    honest one, and z_c lies between honest ones; so |value_c - x_c| <= 3 max |x_jc - x_c| over the honest j.
    Where honest neighbours learn different tasks the f farthest are lost. Weights are not used.
    Differences from the paper: its rule for a server, applied by each rank to what it received; of two values at equal
    distances of which one has to be left out, each counts by half; where the graph gives k < 2f, f shrinks to
    k // 2. Trust: the share of coordinates in which a neighbour's value was no farther than the farthest kept.

    Xie, Koyejo and Gupta, "Phocas: dimensional Byzantine-resilient stochastic gradient descent", arXiv:1805.09682,
    2018.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    by_coordinate = True
    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        return 3 * sqrt(d)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return average_nearest_values(rows, self.feasible(len(rows) - 1), around_median=False)
