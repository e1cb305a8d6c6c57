"""The features' factor of the Hessian of a likelihood, centred and in an eigenbasis.

Newton's method needs it at about ten models. For classes with many features those decompositions would cost several
times the rest of a run. There the axes of the rows are kept, and only the curvature along each axis is renewed. The
gradient stays exact, so this changes the evidence of a prior, but not the mode that the steps approach.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.alone import CANCELLATION
from dmtl.core.types import Mat, Vec

__all__ = ["Curvature", "RotatedRows", "centre_moments", "decompose"]


class Curvature(NamedTuple):
    """The weighted sums of products of a task's standardised rows around their weighted mean."""

    values: Vec
    """(p,) The sums of squares along the axes."""
    axes: Mat
    """(p, p) Orthonormal columns."""
    mean_row: Vec
    """(p,) Not standardised, and zero without an intercept."""
    level: float
    """The sum of the weights, or zero without an intercept."""
    is_exact: bool = True
    """Whether the axes are eigenvectors. Otherwise the curvature in other directions may be larger than it seems."""


def centre_moments(moments: Mat, has_intercept: bool) -> tuple[Mat, Vec]:
    """Return the sums of products (p, p) around the mean row, and that row (p,), given those around the origin."""
    if not has_intercept:
        return moments, np.zeros(len(moments))
    mean_row = moments[-1, :-1] / moments[-1, -1]
    centred = moments[:-1, :-1] - np.outer(mean_row, moments[-1, :-1])
    varies = centred.diagonal() > CANCELLATION * moments.diagonal()[:-1]
    return centred * np.outer(varies, varies), mean_row


def decompose(products: Mat, scales: Vec) -> tuple[Vec, Mat]:
    """Return the ascending eigenvalues (p,) and the eigenvectors of ``products`` (p, p) of features over ``scales``.

    A constant feature is an axis by itself, and stays out of the decomposition.
    """
    varies = products.diagonal() > 0
    constant = np.flatnonzero(~varies)
    values = np.zeros(len(products))
    axes = np.zeros(products.shape)
    axes[constant, np.arange(len(constant))] = 1
    standardised = products[varies][:, varies] / np.outer(scales[varies], scales[varies])
    values[len(constant) :], axes[varies, len(constant) :] = np.linalg.eigh(standardised)
    return np.maximum(values, 0), axes


class RotatedRows:
    """The rows ``x`` (m, q), with the constant 1 last if there is an intercept, along fixed ``axes`` (p, p)."""

    def __init__(self, x: Mat, mean_row: Vec, scales: Vec, axes: Mat) -> None:
        self._x = x
        self._mean_row = mean_row
        self._scales = scales
        self._axes = axes
        to_axes = axes / scales[:, None]
        self._squares = np.square(x[:, : len(axes)] @ to_axes - mean_row @ to_axes)

    def weigh(self, weights: Vec) -> Curvature:
        """Return the curvature along the axes, if the rows have these ``weights`` (m,)."""
        values = weights @ self._squares
        if self._x.shape[1] == len(self._axes):
            return Curvature(values, self._axes, self._mean_row, 0.0, is_exact=False)
        total = float(weights.sum())
        mean_row = (self._x.T @ weights)[:-1] / total
        shift = (mean_row - self._mean_row) / self._scales @ self._axes
        return Curvature(np.maximum(values - total * shift**2, 0), self._axes, mean_row, total, is_exact=False)
