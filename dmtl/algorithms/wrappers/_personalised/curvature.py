"""The features' factor of the Hessian of a likelihood, centred and in an eigenbasis.

The Hessian is taken as the Kronecker product of a factor for the features and one for the scores of a row. Newton's
method needs the features' factor at about ten models. In classification with many features, so many decompositions
would cost several times the rest of a run. In that case the axes of the rows are kept, and only the curvature along
each axis is renewed. The gradient stays exact, so this changes the evidence of a prior, but not the mode that the steps
approach.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mat, Vec

__all__ = ["Curvature", "RotatedRows", "decompose_products"]


class Curvature(NamedTuple):
    """The weighted sums of products of a task's standardised rows around their weighted mean."""

    values: Vec
    """(p,) The sums of squares along the axes."""
    axes: Mat
    """(p, p) The axes, as orthonormal columns."""
    mean_row: Vec
    """(p,) The weighted mean row, which is not standardised. It is zero without an intercept."""
    level: float
    """The sum of the weights, or zero without an intercept."""
    is_exact: bool = True
    """Whether the axes are eigenvectors. Otherwise the curvature in other directions may be larger than it seems."""


def decompose_products(products: Mat, scales: Vec) -> tuple[Vec, Mat]:
    """Return the ascending eigenvalues (p,) and the eigenvectors of the features' ``products`` (p, p).

    Each feature is first divided by its entry in ``scales`` (p,). A constant feature is an axis by itself, and stays
    out of the decomposition.
    """
    is_varying = products.diagonal() > 0
    constant_indices = np.flatnonzero(~is_varying)
    eigenvalues = np.zeros(len(products))
    axes = np.zeros(products.shape)
    axes[constant_indices, np.arange(len(constant_indices))] = 1
    scaled_products = products[is_varying][:, is_varying] / np.outer(scales[is_varying], scales[is_varying])
    eigenvalues[len(constant_indices) :], axes[is_varying, len(constant_indices) :] = np.linalg.eigh(scaled_products)
    return np.maximum(eigenvalues, 0), axes


class RotatedRows:
    """The rows ``x`` (m, q) in the basis of fixed ``axes`` (p, p). With an intercept, the last column is 1."""

    def __init__(self, x: Mat, mean_row: Vec, scales: Vec, axes: Mat) -> None:
        self._x = x
        self._mean_row = mean_row
        self._scales = scales
        self._axes = axes
        projection = axes / scales[:, None]
        self._squares = np.square(x[:, : len(axes)] @ projection - mean_row @ projection)

    def compute_curvature(self, weights: Vec) -> Curvature:
        """Return the curvature along the axes, if the rows have these ``weights`` (m,)."""
        values = weights @ self._squares
        if self._x.shape[1] == len(self._axes):
            return Curvature(values, self._axes, self._mean_row, 0.0, is_exact=False)
        total = float(weights.sum())
        mean_row = (self._x.T @ weights)[:-1] / total
        shift = (mean_row - self._mean_row) / self._scales @ self._axes
        return Curvature(np.maximum(values - total * shift**2, 0), self._axes, mean_row, total, is_exact=False)
