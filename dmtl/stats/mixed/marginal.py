"""The likelihood of the population mean, with each task's own deviation integrated out.

A task's pseudo-rows are a few artificial rows with the same quadratic loss as its real ones. Here ``ranks`` are their
numbers, and not MPI ranks.

With pseudo-rows R and z, a noise s^2 and a covariance S between tasks, z ~ N(R mean, s^2 I + R S R'). Multiplied by the
inverse Cholesky factor of that covariance, the rows of all tasks are one ordinary regression.

The rows of all tasks are padded to one length. Where that is large, each task is a batch of its own without its
padding, and is handled by scipy's triangular routines. These have threads of their own, which would compete with
numpy's if the two took turns for each task. So a loop over tasks uses only one of the libraries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Block, Mat, Vec
from dmtl.stats.mixed.summary import ROUNDING, Tasks

MANY_ROWS = 48
"""From this many pseudo-rows on, one call for each task, without its padding, is faster than one call for all."""
MANY_PARAMETERS = 100
_MAX_ROW_SIGNAL = 1e8
"""Rows that narrow a prior variance by more than this factor leave too few digits for Woodbury's identity."""
MANY_TASKS = 100
"""From this many tasks on, forward substitution for all tasks at once is faster than a general inversion."""

Batch = tuple[slice, slice]
"""An index of some tasks, and of those of their rows that are not all padding."""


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
    """(n, r) The residuals of the whitened rows."""
    scores: Mat
    """(n, d) The gradient of each task's marginal log-likelihood."""


def list_batches(ranks: NDArray[np.int64], length: int) -> list[Batch]:
    """Return one batch of all tasks if their padded ``length`` is small, or else one batch for each task.

    ``ranks`` (n,) is the number of pseudo-rows of each task without its padding.
    """
    if length < MANY_ROWS:
        return [(slice(None), slice(None))]
    return [(slice(task, task + 1), slice(rank)) for task, rank in enumerate(ranks.tolist())]


def whiten_rows(tasks: Tasks, noises: Vec, row_covariances: Block) -> Whitened:
    """Return the whitened rows, given the ``noises`` (n,) and the ``row_covariances`` R S R' (n, r, r)."""
    return whiten_in_batches(tasks, noises, lambda batch: row_covariances[batch][:, :, batch[1]].copy())


def whiten_in_batches(tasks: Tasks, noises: Vec, compute_covariances: Callable[[Batch], Block]) -> Whitened:
    """Return the whitened rows, given the ``noises`` (n,) and a function from a batch to a new array of its R S R'."""
    length = tasks.x.shape[1]
    covariances = [compute_covariances(batch) for batch in list_batches(tasks.ranks, length)]
    if length >= MANY_ROWS:
        return _whiten_each_task(tasks, noises, covariances)
    factors = np.linalg.cholesky(_add_noise(covariances[0], noises))
    if len(factors) >= MANY_TASKS:
        solutions = _substitute_forwards(factors, np.concatenate((tasks.x, tasks.y[:, :, None]), axis=2))
        return Whitened(np.ascontiguousarray(solutions[:, :, :-1]), solutions[:, :, -1].copy())
    inverses = np.linalg.inv(factors)
    return Whitened(inverses @ tasks.x, np.vecdot(inverses, tasks.y[:, None, :]))


def _add_noise(row_covariances: Block, noises: Vec) -> Block:
    """Return the ``row_covariances`` (n, r, r), to whose diagonals the ``noises`` (n,) are added in place."""
    # The floor keeps the matrices positive definite for data without noise.
    floors = 1e-12 * np.trace(row_covariances, axis1=1, axis2=2)
    diagonal = np.arange(row_covariances.shape[1])
    row_covariances[:, diagonal, diagonal] += np.maximum(noises, floors)[:, None]
    return row_covariances


def _whiten_each_task(tasks: Tasks, noises: Vec, row_covariances: list[Block]) -> Whitened:
    """Return the whitened rows, given the covariance (1, r, r) of each task's rows without their padding."""
    from scipy.linalg.blas import dtrsm, dtrsv
    from scipy.linalg.lapack import dpotrf

    rows = Whitened(tasks.x.copy(), tasks.y.copy())
    for x, y, noise, covariance in zip(*rows, noises[:, None], row_covariances, strict=True):
        factor, failure = dpotrf(_add_noise(covariance, noise)[0].T, lower=True, clean=False, overwrite_a=True)
        if failure:
            raise np.linalg.LinAlgError("Matrix is not positive definite")
        rank = len(factor)
        x[:rank] = dtrsm(1.0, factor, x[:rank].T, side=1, lower=True, trans_a=True, overwrite_b=True).T
        y[:rank] = dtrsv(factor, y[:rank], lower=True)
    return rows


def compute_hat_blocks(x: Block, covariance: Mat, batches: list[Batch]) -> list[Block]:
    """Return the blocks x C x' (k, r, r) of each batch of the rows ``x`` (n, r, d), for a ``covariance`` C (d, d)."""
    if x.shape[1] >= MANY_ROWS:
        from scipy.linalg.blas import dsyrk, dtrmm
        from scipy.linalg.lapack import dpotrf

        root, failure = dpotrf(covariance)
        if not failure:  # Triangular and symmetric products need half the operations.
            halves = (dsyrk(1.0, dtrmm(1.0, root, x[batch][0].T), trans=True) for batch in batches)
            return [_complete_triangle(half)[None] for half in halves]
    return [x[batch] @ covariance @ x[batch].mT for batch in batches]


def _complete_triangle(triangle: Mat) -> Mat:
    """Return the symmetric matrix that has this ``triangle``, whose other half is zero."""
    matrix = np.add(triangle.T, triangle, order="C")
    np.fill_diagonal(matrix, np.diagonal(triangle))
    return matrix


def eigendecompose_in_batches(
    ranks: NDArray[np.int64], length: int, compute_matrices: Callable[[Batch], Block]
) -> tuple[Mat, Block]:
    """Return the eigenvalues (n, r) and eigenvectors (n, r, r) of the symmetric matrices of ``compute_matrices``.

    The eigenvalues are not sorted. Values and vectors that belong to the padding may be zeros.
    """
    eigenvalues = np.zeros((len(ranks), length))
    eigenvectors = np.zeros((len(ranks), length, length))
    for tasks, rows in list_batches(ranks, length):
        eigenvalues[tasks, rows], eigenvectors[tasks, rows, rows] = np.linalg.eigh(compute_matrices((tasks, rows)))
    return eigenvalues, eigenvectors


def _substitute_forwards(factors: Block, right_sides: Block) -> Block:
    """Solve the lower triangular systems (n, r, r) of all tasks row by row, overwriting the ``right_sides``."""
    for row in range(factors.shape[1]):
        right_sides[:, row] -= np.einsum("ns,nsd->nd", factors[:, row, :row], right_sides[:, :row])
        right_sides[:, row] /= factors[:, row, row, None]
    return right_sides


def estimate_mean(rows: Whitened, weights: Vec, prior_variances: Vec, ranks: NDArray[np.int64] | None = None) -> Mean:
    """Return the posterior of the mean under independent priors around zero; task k counts ``weights[k]`` times.

    The ``ranks`` of the tasks only save the work on their padding.
    """
    roots = np.broadcast_to(np.sqrt(weights)[:, None], rows.y.shape)
    length = rows.y.shape[1]
    is_row = (
        np.ones(rows.y.shape, np.bool_) if ranks is None or length < MANY_ROWS else np.arange(length) < ranks[:, None]
    )
    x = rows.x[is_row]
    x *= roots[is_row][:, None]
    y = (rows.y * roots)[is_row]
    covariance = invert_in_row_space(x, prior_variances)
    if covariance is None:
        covariance = invert_precision(x.T @ x + np.diag(1 / prior_variances))
    mean = covariance @ (y @ x)
    # One step of iterative refinement: with collinear columns, the product above loses about ten digits.
    misfit = y - x @ mean
    mean += covariance @ (misfit @ x - mean / prior_variances)
    residuals = rows.y - rows.x @ mean
    return Mean(mean, covariance, residuals, (residuals[:, None, :] @ rows.x)[:, 0])


def find_determined_bases(x: Block) -> tuple[Mat, Mat]:
    """Return orthonormal bases (d, p) and (d, d - p) of the directions that rows (n, r, d) do and do not determine.

    Columns may add up to the constant, as the levels of a category do. Tasks of all sizes count equally.
    """
    sizes = np.sqrt(np.einsum("nrd,nrd->n", x, x))
    all_rows = (x / np.where(sizes > 0, sizes, 1.0)[:, None, None]).reshape(-1, x.shape[2])
    eigenvalues, eigenvectors = np.linalg.eigh(all_rows.T @ all_rows)
    is_determined = eigenvalues > ROUNDING * eigenvalues[-1]
    return eigenvectors[:, is_determined], eigenvectors[:, ~is_determined]


def invert_in_row_space(x: Mat, variances: Vec) -> Mat | None:
    """Return (X'X + diag(1 / variances))^-1 by Woodbury's identity, or None if that is no faster or is inaccurate."""
    if x.shape[1] <= max(len(x), MANY_PARAMETERS) or not np.square(x).sum(axis=0) @ variances < _MAX_ROW_SIGNAL:
        return None
    from scipy.linalg import solve_triangular

    scaled_x = x * np.sqrt(variances)
    factor = np.linalg.cholesky(scaled_x @ scaled_x.T + np.eye(len(x)))
    gains = solve_triangular(factor, x * variances, lower=True, check_finite=False)
    covariance: Mat = np.diag(variances) - gains.T @ gains
    return covariance


def invert_precision(precision: Mat) -> Mat:
    """Return the inverse of a symmetric matrix that is positive definite but for rounding."""
    scales = np.sqrt(np.diagonal(precision))
    products = np.outer(scales, scales)
    inverse = np.linalg.inv(precision / products + 1e-13 * np.eye(len(scales))) / products
    symmetric_inverse: Mat = (inverse + inverse.T) / 2
    return symmetric_inverse
