"""The likelihood of the population mean, with each task's own deviation integrated out.

With pseudo-rows R and z, a noise s^2 and a covariance S between tasks, z ~ N(R mean, s^2 I + R S R'). Multiplied by the
inverse Cholesky factor of that covariance, the rows of all tasks are one ordinary regression.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.summary import ROUNDING, Tasks
from dmtl.core.arrays import Block, Mat, Vec

__all__ = ["Mean", "Whitened", "estimate_mean", "find_determined", "invert", "whiten"]

LARGE = 48
"""Rows from which on a call for each triangular matrix beats one general inversion of all."""
MANY_TASKS = 100
"""Tasks from which on a loop over the rows of all beats a general inversion."""


class Whitened(NamedTuple):
    """Pseudo-rows with independent errors of variance 1."""

    x: Block
    """(n, r, d)"""
    y: Mat
    """(n, r)"""


class Mean(NamedTuple):
    """The posterior of the population mean."""

    value: Vec
    """(d,)"""
    covariance: Mat
    """(d, d)"""
    residuals: Mat
    """(n, r) of the whitened rows."""
    scores: Mat
    """(n, d) Each task's pull: the gradient of its marginal log-likelihood."""


def whiten(tasks: Tasks, noises: Vec, row_covariances: Block) -> Whitened:
    """Return the whitened rows, given the ``noises`` (n,) and the ``row_covariances`` R S R' (n, r, r)."""
    # The floor keeps the matrices positive definite for data without noise.
    floors = 1e-12 * np.trace(row_covariances, axis1=1, axis2=2)
    identity = np.eye(tasks.x.shape[1])
    factors = np.linalg.cholesky(row_covariances + np.maximum(noises, floors)[:, None, None] * identity)
    if len(factors) >= MANY_TASKS and len(identity) < LARGE:
        solved = _substitute_forwards(factors, np.concatenate((tasks.x, tasks.y[:, :, None]), axis=2))
        return Whitened(np.ascontiguousarray(solved[:, :, :-1]), solved[:, :, -1].copy())
    if len(identity) < LARGE:
        inverses = np.linalg.inv(factors)
    else:
        from scipy.linalg.lapack import dtrtri

        inverses = np.array([dtrtri(factor.T)[0].T for factor in factors])
    return Whitened(inverses @ tasks.x, np.vecdot(inverses, tasks.y[:, None, :]))


def _substitute_forwards(factors: Block, right_sides: Block) -> Block:
    """Solve the lower triangular systems (n, r, r) of all tasks row by row, overwriting the ``right_sides``."""
    for row in range(factors.shape[1]):
        right_sides[:, row] -= np.einsum("ns,nsd->nd", factors[:, row, :row], right_sides[:, :row])
        right_sides[:, row] /= factors[:, row, row, None]
    return right_sides


def estimate_mean(rows: Whitened, weights: Vec, prior_variances: Vec) -> Mean:
    """Return the posterior of the mean under independent priors around zero; task k counts ``weights[k]`` times."""
    roots = np.sqrt(weights)
    x = (rows.x * roots[:, None, None]).reshape(-1, rows.x.shape[2])
    covariance = invert(x.T @ x + np.diag(1 / prior_variances))
    value = covariance @ ((rows.y * roots[:, None]).ravel() @ x)
    # One step of iterative refinement: with collinear columns, the product above loses about ten digits.
    misfit = (rows.y * roots[:, None]).ravel() - x @ value
    value += covariance @ (misfit @ x - value / prior_variances)
    residuals = rows.y - rows.x @ value
    return Mean(value, covariance, residuals, (residuals[:, None, :] @ rows.x)[:, 0])


def find_determined(x: Block) -> tuple[Mat, Mat]:
    """Return orthonormal bases (d, p) and (d, d - p) of what the rows (n, r, d) do and do not determine.

    Columns may add up to the constant, as the levels of a category do. Tasks of all sizes count equally.
    """
    sizes = np.sqrt(np.einsum("nrd,nrd->n", x, x))
    stacked = (x / np.where(sizes > 0, sizes, 1.0)[:, None, None]).reshape(-1, x.shape[2])
    values, vectors = np.linalg.eigh(stacked.T @ stacked)
    is_determined = values > ROUNDING * values[-1]
    return vectors[:, is_determined], vectors[:, ~is_determined]


def invert(precision: Mat) -> Mat:
    """Return the inverse of a symmetric matrix that is positive definite but for rounding."""
    scales = np.sqrt(np.diagonal(precision))
    products = np.outer(scales, scales)
    inverse = np.linalg.inv(precision / products + 1e-13 * np.eye(len(scales))) / products
    symmetric: Mat = (inverse + inverse.T) / 2
    return symmetric
