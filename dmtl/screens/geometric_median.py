"""The smoothed geometric median."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import number
from dmtl.core._donation import take_row
from dmtl.core.checks import check_at_least
from dmtl.core.errors import ConfigError
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Bound, Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens.common.gram import compute_gram, compute_weighted_mean


@dataclass(frozen=True, slots=True)
class GeometricMedian(Screen):
    """Geometric median (RFA) of the local vector and the neighbours', by smoothed Weiszfeld steps from the local one.

    z <- sum_i x_i / max(nu', |z - x_i|) / sum_i 1 / max(nu', |z - x_i|), i = 0 .. k, z = x at first;
    nu' = nu times the median of the distances |x_j - x|, the lower one of an even number.
    Each step lowers g(z) = sum_i h(|z - x_i|), h(t) = t beyond nu' and (t^2 / nu' + nu') / 2 below. Hence, with b
    Byzantine neighbours, b < (k + 1) / 2, r the largest distance of an honest one and m = 1 + k, after any number of
    steps |value - x| <= r (2 (k - b) + (m - b) nu / 2) / (m - 2b): in g(z) <= g(x) a malicious vector contributes at
    most |z - x|, since h changes no faster than its argument. Weights are not used: a rank whose own weight is more
    than one half, such as a leaf, would never move.
    Differences from the paper: this bound; the start at the local vector and the relative nu, by which shifts and units
    do not matter; steps on inner products, which cost almost nothing after the one product that gives these. Where half
    of the neighbours send the local vector, it is the median and stays. Trust: a neighbour's last weight times m, at
    most 1.

    Pillutla, Kakade and Harchaoui, "Robust aggregation for federated learning", IEEE Transactions on Signal Processing
    70, 2022.
    """

    nu: float = 1e-3
    """distance below which it is smooth, over the median distance of the neighbours"""
    steps: int = 32
    """Weiszfeld steps"""

    runs_on_device = True

    def __post_init__(self) -> None:
        if not 0 < self.nu < np.inf:
            raise ConfigError(f"'geometric-median' has nu={self.nu}. nu is a share of a distance, above 0: say 1e-3.")
        check_at_least("geometric-median", "steps", self.steps, 1, "a number of steps")

    def capacity(self, neighbours: int) -> int:
        """Return half the number of neighbours, rounded down."""
        return neighbours // 2

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        m, b = len(weights), byzantine
        return Bound((2 * (m - 1 - b) + (m - b) * self.nu / 2) / (m - 2 * b)) if b <= self.capacity(m - 1) else None

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        gram_matrix = compute_gram(rows)
        lengths = np.sqrt(np.diagonal(gram_matrix)[1:])
        nu = self.nu * number(np.sort(lengths)[(len(lengths) - 1) // 2]) if len(lengths) else 0.0
        if nu == 0:
            trust = (lengths == 0).astype(np.float64)
            return Mixed(take_row(rows), trust, (), make_status_codes(trust, Status.FAR))
        factors = _run_weiszfeld(gram_matrix, nu, self.steps)
        trust = np.minimum(factors[1:] * len(rows), 1.0)
        return Mixed(compute_weighted_mean(rows, factors), trust, (), make_status_codes(trust, Status.FAR))


def _run_weiszfeld(gram_matrix: NDArray[np.float64], nu: float, steps: int) -> NDArray[np.float64]:
    """Return the weights (m,) that express the geometric median as a combination of the rows.

    ``gram_matrix`` (m, m) holds the inner products of the rows' differences from the first row.
    """
    identity = np.eye(len(gram_matrix))
    factors: NDArray[np.float64] = identity[0]
    for _ in range(steps):
        offsets = factors - identity  # Row i is z - x_i. Expanding the square would lose digits near x_i.
        lengths = np.sqrt(np.maximum(np.vecdot(offsets @ gram_matrix, offsets), 0.0))
        factors = 1 / np.maximum(nu, lengths)
        factors /= factors.sum()
    return factors
