"""Smallest maximum eigenvalue averaging."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from itertools import chain, combinations
from math import comb, sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.gram import TIE_TOLERANCE, average_by_shares, compute_squared_distances
from dmtl.screens.mda import select_by_diameter

MAX_WORK = 2_500_000
"""The limit on the number of subsets times their squared size. At this limit a round takes 0.1 to 0.2 seconds."""
_SUBSETS_PER_CALL = 256
"""The number of subsets whose eigenvalues are computed in one call."""


@dataclass(frozen=True, slots=True)
class SMEA(Budgeted):
    """Smallest maximum eigenvalue averaging: the mean of the m - f vectors that spread least in their widest direction.

    value = mean of S, |S| = m - f, that minimises the largest eigenvalue of sum_{i in S} (x_i - mean)(x_i - mean)^T,
    its spread; m = 1 + k. The local vector is one candidate among the others and may be left out.
    Assumes at most f Byzantine neighbours among k >= 2f. With r the largest distance of an honest neighbour,
    |value - x| <= r (1 + sqrt(f (m - f - 1) / ((m - f)(m - 2f)))): m - f honest vectors spread at most (m - f - 1) r^2,
    and h honest and l malicious members of S with means D apart spread at least D^2 h l / (h + l). Weights are not
    used.
    Differences from the paper: this bound; exact eigenvalues from the distances, in m - f dimensions instead of d, of
    all sets that a lower bound does not exclude; the value is the mean over all sets that are equally good. There are m
    choose f sets, so f = 1, 2, 3, 4, 5, 6 take at most 135, 47, 28, 21, 18, 16 neighbours and f = 7, 8 also 16; among
    more (--force) the set is that of ``mda``. Where the graph gives k < 2f, f shrinks to k // 2. Trust: the
    share of the best sets that contain a neighbour.

    Allouah, Guerraoui, Gupta, Pinot and Stephan, "On the privacy-robustness-utility trilemma in distributed learning",
    ICML 2023.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand, at most 8"""

    runs_on_device = True

    def __post_init__(self) -> None:
        Budgeted.__post_init__(self)
        if _estimate_work(2 * self.f + 1, self.f) > MAX_WORK:
            raise ConfigError(
                f"'smea' has f={self.f}. f is the number of Byzantine neighbours, 0 to 8, because all sets without f "
                f"vectors are compared. 'mda' takes up to 12 and 'multi-krum' any f."
            )

    def most_neighbours(self) -> int:
        """Return the largest number of neighbours for which the search over all subsets stays within ``MAX_WORK``."""
        k = 2 * self.f
        while _estimate_work(k + 2, self.f) <= MAX_WORK:
            k += 1
        return k

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        m, f = len(weights), self.feasible(len(weights) - 1)
        return 1 + sqrt(f * (m - f - 1) / ((m - f) * (m - 2 * f)))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        f = self.feasible(len(rows) - 1)
        search = _select_by_eigenvalue if _estimate_work(len(rows), f) <= MAX_WORK else select_by_diameter
        return average_by_shares(rows, search(compute_squared_distances(rows), f))


def _estimate_work(m: int, f: int) -> int:
    """Return the number of subsets of m - f rows times their squared size, or ``MAX_WORK`` + 1 if far larger."""
    if min(f, m - f) > MAX_WORK.bit_length():  # Then comb(m, f) >= 2^min(f, m - f) is too large, and slow to compute.
        return MAX_WORK + 1
    return comb(m, f) * (m - f) ** 2


def _select_by_eigenvalue(squared_distances: NDArray[np.float64], f: int) -> NDArray[np.float64]:
    """Return, for each of m rows, the fraction (m,) of the best subsets of m - f rows that contain it.

    A subset is best if it minimises the largest eigenvalue of its scatter matrix.
    """
    m = len(squared_distances)
    subsets = _list_subsets(m, m - f)
    membership = np.zeros((len(subsets), m))
    np.put_along_axis(membership, subsets, 1.0, axis=1)
    traces = _sum_over_pairs(membership, squared_distances)
    eigenvalue_bound = np.linalg.eigvalsh(_compute_centred_grams(squared_distances, subsets[[np.argmin(traces)]]))[
        0, -1
    ]
    # Two members at distance D give an eigenvalue of at least D^2 / 2. Excluding such subsets prevents overflow.
    candidates = np.flatnonzero(
        _sum_over_pairs(membership, squared_distances > 2 * eigenvalue_bound * (1 + TIE_TOLERANCE)) == 0
    )
    if eigenvalue_bound > 0:
        candidates = candidates[np.argsort(traces[candidates])]
        candidates = candidates[
            _compute_eigenvalue_ratios(
                np.minimum(squared_distances, 3 * eigenvalue_bound) / eigenvalue_bound, subsets[candidates]
            )
            <= 1 + TIE_TOLERANCE
        ]
    share: NDArray[np.float64] = membership[candidates].mean(axis=0)
    return share


@lru_cache(maxsize=4)
def _list_subsets(m: int, n: int) -> NDArray[np.intp]:
    """Return all subsets of n of the indices below m, as the rows of a read-only array."""
    indices = chain.from_iterable(combinations(range(m), n))
    subsets = np.fromiter(indices, np.intp, comb(m, n) * n).reshape(-1, n)
    subsets.flags.writeable = False
    return subsets


def _sum_over_pairs(membership: NDArray[np.float64], pair_values: NDArray[Any]) -> NDArray[np.float64]:
    """Return the sum of ``pair_values`` (m, m) over all ordered pairs of members of each subset.

    ``membership`` (c, m) is the indicator matrix of the c subsets.
    """
    sums: NDArray[np.float64] = np.vecdot(membership @ pair_values, membership)
    return sums


def _compute_centred_grams(squared_distances: NDArray[np.float64], subsets: NDArray[np.intp]) -> NDArray[np.float64]:
    """Return the Gram matrices (c, n, n) of c subsets of n rows, each centred on the mean of its subset."""
    block = squared_distances[subsets[:, :, None], subsets[:, None, :]]
    block = block - block.mean(axis=1, keepdims=True)
    products: NDArray[np.float64] = -0.5 * (block - block.mean(axis=2, keepdims=True))
    return products


def _compute_eigenvalue_ratios(
    squared_distances: NDArray[np.float64], subsets: NDArray[np.intp]
) -> NDArray[np.float64]:
    """Return the largest eigenvalue of each subset, divided by the smallest such value among all subsets.

    The ratio is infinite for subsets that a lower bound excludes.
    """
    top_eigenvalues, min_eigenvalue = np.full(len(subsets), np.inf), np.inf
    for start in range(0, len(subsets), _SUBSETS_PER_CALL):
        grams = _compute_centred_grams(squared_distances, subsets[start : start + _SUBSETS_PER_CALL])
        # The largest eigenvalue is at least the sum of the squared eigenvalues over the sum of the eigenvalues.
        lower_bounds = np.sum(grams**2, axis=(1, 2)) / np.trace(grams, axis1=1, axis2=2)
        candidates = np.flatnonzero(lower_bounds <= min_eigenvalue * (1 + TIE_TOLERANCE))
        if len(candidates):
            top_eigenvalues[start + candidates] = np.linalg.eigvalsh(grams[candidates])[:, -1]
            min_eigenvalue = min(min_eigenvalue, top_eigenvalues[start + candidates].min())
    ratios: NDArray[np.float64] = top_eigenvalues / min_eigenvalue
    return ratios
