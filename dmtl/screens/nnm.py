"""Nearest-neighbour mixing."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType

import numpy as np

from dmtl.core._batched.values import Indices, apply_over_nodes, each, is_true_on_any_node
from dmtl.core._donation import multiply_rows
from dmtl.core.checks import check_at_least
from dmtl.core.types import Mat, PreScreen, Task, Vec, View
from dmtl.screens.common.gram import compute_squared_distances, is_small, select_smallest


@dataclass(frozen=True, slots=True)
class NNM(PreScreen):
    """Nearest-neighbour mixing: replace each neighbour's vector by the mean of those nearest to it.

    y_j = mean of the k + 1 - f vectors nearest to x_j among all 1 + k, itself and the local one included; y_0 = x.
    Assumes at most f Byzantine neighbours among the 1 + k = m vectors. Honest vectors come closer together, so that the
    next screen errs less where they differ much. With r the largest distance of an honest neighbour from the local
    vector, |y_j - x| <= r (1 + 2 f / (m - f)) for an honest j, since its nearest are all within 2r of it; the bound of
    the next screen grows by that factor. Weights are not used here.
    Differences from the paper: this bound; its rule for a server, applied by each rank to what it received; the local
    vector stays unchanged; vectors that tie at the cut-off count in equal shares, so that the order of neighbours
    does not matter; where the graph gives k < f, each vector stays unchanged.

    Allouah, Farhadkhani, Guerraoui, Gupta, Pinot and Stephan, "Fixing by mixing: a recipe for optimal Byzantine ML
    under heterogeneity", AISTATS 2023.
    """

    f: int
    """number of Byzantine neighbours to withstand"""

    example = MappingProxyType({"f": 1})
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("nnm", "f", self.f, 0, "the number of Byzantine neighbours")

    def least_neighbours(self) -> int:
        """Return 2f, so that more than half of the 1 + k vectors are honest."""
        return 2 * self.f

    def _count_confined(self, neighbours: int) -> int:
        """Return f, the largest number of malicious vectors with which the honest outputs stay bounded."""
        return self.f

    def spread(self, rows: int) -> float:
        """Return 1 + 2 f / (m - f) for m ``rows``, the factor by which honest vectors may move from the local one."""
        return 1 + 2 * self.f / max(rows - self.f, 1)

    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        count = max(len(rows) - self.f, 1)
        mixing = (select_smallest(compute_squared_distances(rows), count) / count).astype(rows.dtype, copy=False)
        mixing[0] = 0.0
        mixing[0, 0] = 1.0
        # BLAS could give rows with the same nearest neighbours different last digits, and the next screen would choose
        # between them by that digit. So small rows do without BLAS, and otherwise the first such mean is copied.
        if is_small(rows):
            return apply_over_nodes(_mix_rows, mixing, rows)
        means = multiply_rows(mixing, rows)
        originals = each(_find_originals, mixing)
        for row in np.flatnonzero(is_true_on_any_node(originals != np.arange(len(rows)))):
            means[row] = means[originals[row]]
        return means


def _find_originals(matrix: Mat) -> Indices:
    """Return for each row the index of the first row that equals it."""
    indices: dict[bytes, int] = {}
    return np.array([indices.setdefault(row.tobytes(), index) for index, row in enumerate(matrix)])


def _mix_rows(mixing: Mat, rows: Mat) -> Mat:
    """Return ``mixing @ rows``, with the same order of additions in every row."""
    product: Mat = np.einsum("...ij,...jd->...id", mixing, rows)
    return product
