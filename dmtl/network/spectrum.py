"""The Laplacian of a graph and its eigenvalues, with memory in proportion to the links where there are many ranks.

Theory of operation
-------------------
Up to ``DENSE`` ranks LAPACK gets the whole matrix. Beyond, Lanczos' iteration finds both ends of the spectrum from
products with the sparse matrix, among the vectors that sum to 0. It keeps three vectors. It ends in one of three ways:

* It runs out of directions. The graph then has few distinct eigenvalues, as a hypercube or a star has, and all of them
  are known.
* The lowest value converges, after about sqrt(lambda_n / lambda_2) steps: on random graphs and grids.
* It does not. Such a graph has narrow places, as a ring or a tree has, so its factors are sparse. The iteration then
  runs on the inverse, whose largest eigenvalue stands alone.

The obvious ways fail on one kind of graph each: the factors of a random graph are dense, and ARPACK takes minutes on a
long ring. After 200 steps from a random start the largest value is 1 % too low with a probability below 1e-14
(Kuczynski and Wozniakowski, SIAM J. Matrix Analysis and Applications 13, 1992).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from math import ceil, floor, log, sqrt
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mat, Vec

__all__ = ["DENSE", "Laplacian", "Mode"]

DENSE = 2048
"""most ranks for which a matrix (n, n) is made: it takes 34 MB, and its eigenvalues a second"""
_LEAST, _MOST = 200, 3000
"""steps of the iteration between two tests of convergence, and in all"""
_CONVERGED, _EXHAUSTED = 1e-4, 1e-12
"""length of a residual, relative to its eigenvalue; and of a new direction that is none, relative to the largest"""
_MARGIN = 1.01

Product = Callable[[Vec], Vec]


class Mode(NamedTuple):
    """The disagreement that averaging damps most slowly."""

    value: float
    """lambda_2; 0 if the graph is not connected"""
    vector: Vec
    """(n,) its eigenvector, after Fiedler: of length 1, and with the sum 0"""


@dataclass(frozen=True, eq=False)
class Laplacian:
    """The matrix of sum_{edges st} a_st (x_s - x_t)^2, with the eigenvalues 0 = lambda_1 <= lambda_2 .. <= lambda_n."""

    size: int
    edges: NDArray[np.int64]
    """(m, 2) ends of the links; the weights of a link that is there twice add up"""
    weights: Vec
    """(m,) a, at least 0"""

    def dense(self) -> Mat:
        """Return the matrix (n, n)."""
        links = np.zeros((self.size, self.size))
        np.add.at(links, tuple(self.edges.T), self.weights)
        links += links.T
        matrix: Mat = np.diag(links.sum(axis=1)) - links
        return matrix

    @cached_property
    def values(self) -> Vec | None:
        """lambda_2 .. lambda_n. Of a large graph each value once, or None if they are more than a few."""
        if self.size <= DENSE:
            return np.linalg.eigvalsh(self.dense())[1:]
        return self._search.values if self._search.exhausted else None

    @cached_property
    def ends(self) -> tuple[float, float]:
        """lambda_2 and lambda_n, both 0 for one rank. Of a large graph they may have four and two digits only."""
        if self.values is None:
            return self.slowest.value, float(self._search.values[-1])
        return (float(self.values[0]), float(self.values[-1])) if len(self.values) else (0.0, 0.0)

    @property
    def bounds(self) -> tuple[float, float]:
        """Numbers below lambda_2 and above lambda_n by 1 to 2 %: powers of 1.01, and so the same on all machines."""
        second, largest = self.ends
        below = _MARGIN ** (floor(log(second, _MARGIN) - 0.9)) if second > 0 else 0.0
        return below, _MARGIN ** ceil(log(largest, _MARGIN) + 1.1) if largest > 0 else 0.0

    @cached_property
    def slowest(self) -> Mode:
        """lambda_2 and its eigenvector, for two ranks or more. Of several, rounding does not decide which is taken."""
        if self.size <= DENSE:
            return _of_matrix(self.dense())
        from scipy.sparse.csgraph import connected_components

        parts, part = connected_components(self._sparse, directed=False)
        if parts > 1:
            return Mode(0.0, _direction(part == 0))
        if self._search.converged:
            return self._search.lowest()
        value, vector = _search(_negated_inverse(self._sparse), self.size).lowest()
        return Mode(-1 / value, vector)

    @cached_property
    def _sparse(self) -> Any:
        from scipy.sparse import csr_array, diags_array  # here, because most runs need none of it

        links = csr_array((self.weights, tuple(self.edges.T)), (self.size, self.size), np.float64)
        links = links + links.T
        return diags_array(links.sum(axis=1)) - links

    @cached_property
    def _search(self) -> _Search:
        return _search(self._sparse.dot, self.size)


def _of_matrix(matrix: Mat) -> Mode:
    """Return the slowest mode of a Laplacian (n, n)."""
    top = 1.0 + 2.0 * np.trace(matrix)  # above all eigenvalues: it moves the constant vector from first to last
    values, vectors = np.linalg.eigh(matrix + top / len(matrix))
    same = vectors[:, values <= values[0] + 1e-9]
    projector = same @ same.T  # the same for any basis of the eigenspace
    column = projector[:, np.argmax(np.round(projector.diagonal(), 9))]
    return Mode(max(float(values[0]), 0.0), column / np.linalg.norm(column))


def _negated_inverse(matrix: Any) -> Product:
    """Return the product with -L^-1 up to a constant vector; without one rank a connected graph's L has an inverse."""
    from scipy.sparse.linalg import splu

    factors = splu(matrix[1:, 1:].tocsc(), "MMD_AT_PLUS_A", diag_pivot_thresh=0, options={"SymmetricMode": True})
    return lambda x: np.concatenate(([0.0], -factors.solve(x[1:])))


class _Search(NamedTuple):
    """What Lanczos' iteration has found of a symmetric matrix."""

    product: Product
    size: int
    values: Vec
    """(k,) estimates of eigenvalues, ascending, one for each step"""
    shares: Vec
    """(k,) of the direction of each step in the lowest eigenvector"""
    converged: bool
    """whether the lowest value is an eigenvalue"""
    exhausted: bool
    """whether all are, and there are no others"""

    def lowest(self) -> Mode:
        """Return the lowest eigenvalue with its vector; the directions are made again, because they were not kept."""
        vector = np.zeros(self.size)
        for share, (direction, _, _) in zip(self.shares, _steps(self.product, self.size), strict=False):
            vector += share * direction
        return Mode(float(self.values[0]), _direction(vector))


def _search(product: Product, size: int) -> _Search:
    """Iterate until the lowest eigenvalue is known, or ``_MOST`` steps are taken."""
    from scipy.linalg import eigh_tridiagonal, eigvalsh_tridiagonal

    steps, diagonal, beside = _steps(product, size), list[float](), list[float]()
    while True:
        known = len(diagonal)
        for _, alpha, beta in islice(steps, _LEAST):
            diagonal.append(alpha)
            beside.append(beta)
        exhausted = len(diagonal) < known + _LEAST
        (value,), shares = eigh_tridiagonal(diagonal, beside[:-1], select="i", select_range=(0, 0))
        converged = exhausted or beside[-1] * abs(shares[-1, 0]) <= _CONVERGED * abs(value)
        if converged or len(diagonal) >= _MOST:
            values = eigvalsh_tridiagonal(diagonal, beside[:-1])
            return _Search(product, size, values, shares[:, 0], converged, exhausted)


def _steps(product: Product, size: int) -> Iterator[tuple[Vec, float, float]]:
    """Yield Lanczos' directions (n,) while there are any, each with the entries of its column in the tridiagonal."""
    direction = _direction(np.random.default_rng(0).standard_normal(size))
    before, beta, largest = direction, 0.0, 0.0
    while True:
        rest = product(direction) - beta * before
        alpha = float((rest * direction).sum())  # not by BLAS, whose last bits depend on the processor
        rest -= alpha * direction
        rest -= rest.mean()
        beta, largest = sqrt((rest * rest).sum()), max(largest, abs(alpha))
        yield direction, alpha, beta
        if beta <= _EXHAUSTED * largest:
            return
        before, direction = direction, rest / beta


def _direction(vector: NDArray[Any]) -> Vec:
    """Return a vector (n,) with the sum 0 and the length 1."""
    centred: Vec = vector - vector.mean()
    return centred / sqrt((centred * centred).sum())
