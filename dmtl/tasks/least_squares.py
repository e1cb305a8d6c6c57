"""Ridge regression.

In the dual methods, alpha is the dual variable of a row, z its current score, and q the curvature of the quadratic term
of its coordinate step.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, ClassVar, Self

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.ragged import Layout
from dmtl.core._batched.values import number
from dmtl.core._newton import solve_by_conjugate_gradients
from dmtl.core._observations import Observations
from dmtl.core.likelihood import Expansion, Likelihood
from dmtl.core.task import Curved, Proximable, Smooth, Weighted
from dmtl.core.task._extensions import SmoothRows
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.sparse import is_sparse
from dmtl.tasks._evidence import check_ridge, fit_ridge_by_evidence
from dmtl.tasks.linear import SingleScore, compute_second_moment, compute_top_eigenvalue, encode_signs, scale_rows
from dmtl.tasks.rows import (
    Part,
    Rescalable,
    RidgeSettings,
    apply_weights,
    average_rows,
    compute_weighted_sum,
    make_wrong_data_error,
    prepare_parts,
    report_metrics,
    select_rows,
    to_double_precision,
)

SOLVER_TOLERANCE = 1e-13
"""The relative residual at which a linear system counts as solved."""
_MIN_COMPRESSED_NUMBERS = 2**13
"""A pass over fewer numbers than this costs little more than the call itself."""
_MAX_COMPRESSED_COLUMNS = 512
"""With more columns, compressing the rows costs more than the gradients of a short run."""
_BLOCK_ROWS = 2048
"""The number of rows that are compressed at a time, so that they fit into the processor's cache."""


@dataclass(frozen=True, slots=True)
class LeastSquares(RidgeSettings, Rescalable):
    """Ridge regression on numbers, or on two classes as -1 and +1.

    f(w) = 1/(2m) sum_i (x_i' w - y_i)^2 + l2/2 |w|^2, with w (d,), d = p, or p + 1 with the bias last.

    There are no assumptions on the data. The l2 term covers all parameters, the bias too, so that f is l2-strongly
    convex and a bounded pull c of the neighbours moves its minimiser by at most c / l2: the bounded-harm guarantee
    needs that. With l2=auto the bias is free, and that guarantee does not cover it.
    The proximal map is exact, by an eigendecomposition made once, of X'X/m or XX'/m, whichever is smaller;
    for sparse rows and with l2=auto it is solved to rounding by conjugate gradients.
    A weight of a row multiplies its squared error, as for a noise of variance s^2 / weight; metrics are weighted means.
    Metrics: rmse and r2 (1 - SSE / SST, about the mean of those rows; left out where they do not vary) for numbers,
    error and loss (without l2) for classes.

    Reference: A. Hoerl and R. Kennard, Ridge regression, Technometrics, 1970.
    """

    l2: float | str = 1e-3  # type: ignore[assignment]
    """weight of the ridge, at least 0; auto: each rank's own, by the evidence of its rows, and intercepts are free"""
    batch: int = 0
    """rows per mini-batch, drawn without replacement, where gradients are stochastic; 0: all rows even then"""
    bias: bool = True
    """whether a constant 1 is the last feature"""
    takes_sparse: ClassVar[bool] = True
    takes_weights: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_ridge("least-squares", self.l2, self.batch)

    def build(self, data: Dataset) -> LeastSquaresTask:
        """Return the task of a rank with these ``data``."""
        task = self._build_without_groups(data)
        if data.groups is None:
            return task
        groups = np.resize(data.groups, len(data.y))  # Data poisoning may have changed the number of rows.
        return replace(task, groups=groups if data.weights is None else groups[data.weights.train > 0])

    def _build_without_groups(self, data: Dataset) -> LeastSquaresTask:
        """Return the task for these ``data``, still without the groups of its rows.

        It is ``Iterative`` for sparse rows or l2=auto, and otherwise ``Decomposed``.
        """
        if data.classes not in (0, 2):
            raise make_wrong_data_error("least-squares", "numbers or two classes", data.classes)
        parts = prepare_parts(
            "least-squares", data, self.bias, encode_signs if data.classes else lambda y: y, takes_weights=True
        )
        x = scale_rows(parts.train)
        if isinstance(self.l2, str):
            l2, w = fit_ridge_by_evidence(parts.train, self.bias)
            task = Iterative(replace(self, l2=l2), parts, data.classes, compute_top_eigenvalue(x) + l2)
            return replace(task.with_ridge(l2, 0.0), solution=w.astype(x.dtype))
        if is_sparse(x):
            return Iterative(self, parts, data.classes, compute_top_eigenvalue(x) + self.l2)
        if x.shape[1] > len(x):
            eigenvalues, eigenvectors = _decompose_wide(x)
            hessian = None
        else:
            moment = compute_second_moment(x)
            eigenvalues, eigenvectors = np.linalg.eigh(moment)
            hessian = _add_ridge(moment, self.l2)
        projection = eigenvectors.T @ (parts.train.x.T @ apply_weights(parts.train, parts.train.y) / len(x))
        eigenvalues = np.maximum(eigenvalues, 0.0) + self.l2  # Rounding may have made some negative.
        return Decomposed(self, parts, data.classes, eigenvalues, eigenvectors, projection, hessian)


def _add_ridge(moment: Mat, l2: float) -> Mat:
    """Return the Hessian ``moment`` + l2 I, (d, d), as a read-only array."""
    hessian: Mat = moment + l2 * np.eye(len(moment))
    hessian.flags.writeable = False
    return hessian


def _decompose_wide(x: Mat) -> tuple[Vec, Mat]:
    """Return the positive eigenvalues of X'X/m, ascending, and their eigenvectors (d, r), for fewer rows than columns.

    The eigenvalues equal those of the smaller matrix XX'/m, so the cost is of the order m^3 + m^2 d.
    """
    x64 = x.astype(np.float64, copy=False)
    eigenvalues, left_vectors = np.linalg.eigh(x64 @ x64.T / len(x))
    is_nonzero = eigenvalues > eigenvalues[-1] * len(x) * np.finfo(np.float64).eps
    eigenvectors: Mat = x64.T @ (left_vectors.T[is_nonzero].T / np.sqrt(len(x) * eigenvalues[is_nonzero]))
    return eigenvalues[is_nonzero], eigenvectors


def _compress_rows(part: Part) -> Part:
    """Return d + 1 rows on which every model has the same mean squared error as on the dense rows of ``part``.

    They are the triangular factor of [X y], found by orthogonal transformations. Unlike X'X, it does not square the
    condition number, and it leaves the loss a sum of squares, in which no digits cancel.
    """
    triangle = np.empty((0, part.x.shape[1] + 1))
    for first in range(0, len(part.y), _BLOCK_ROWS):
        block = to_double_precision(select_rows(part, slice(first, first + _BLOCK_ROWS)))
        table = scale_rows(block._replace(x=np.column_stack((block.x, block.y))))
        triangle = np.asarray(np.linalg.qr(np.concatenate((triangle, table)), mode="r"))
    triangle = (triangle * np.sqrt(len(triangle) / len(part.y))).astype(part.x.dtype)
    weights: dict[str, Any] = {} if part.weights is None else {"weights": np.ones_like(triangle[:, -1])}
    return part._replace(x=triangle[:, :-1].copy(), y=triangle[:, -1].copy(), **weights)


@dataclass(frozen=True, eq=False)
class LeastSquaresTask(SingleScore, Smooth, Proximable, Curved, Weighted, Likelihood):
    """Ridge regression bound to data; see ``LeastSquares``."""

    classes: int
    groups: NDArray[np.int64] | None = field(default=None, kw_only=True)
    """(m,) The group of each training row. Only the mixed model uses the groups, and gives each an intercept."""
    has_noise: ClassVar[bool] = True

    @cached_property
    def _compressed_rows(self) -> Part | None:
        """The result of ``_compress_rows`` for the training rows, or None if it would save no time."""
        x = self.parts.train.x
        if is_sparse(x) or x.size < _MIN_COMPRESSED_NUMBERS or x.shape[1] > min(len(x) / 3, _MAX_COMPRESSED_COLUMNS):
            return None
        return _compress_rows(self.parts.train)

    def _get_loss_rows(self) -> Part:
        return self._compressed_rows or self.parts.train

    def window(self, first: int, last: int) -> Self:
        """Return the task with only the training rows ``first`` to ``last - 1``."""
        task = SingleScore.window(self, first, last)
        vars(task)["_compressed_rows"] = None  # A stream reads each window too rarely to gain from them.
        return task

    def misfit(self, w: Vec) -> float:
        """Return half the sum of the squared residuals."""
        return self._compute_mean_loss(self._get_loss_rows(), w) * self.training_rows

    def expansion(self, w: Vec) -> Expansion:
        """Return the gradient X'(Xw - y) and the Hessian X'X of half the sum of squared residuals."""
        train = self.parts.train
        hessian = compute_second_moment(scale_rows(self._get_loss_rows())) * train.x.shape[0]
        return Expansion(train.x.T @ self._differentiate_loss(train, w), hessian, np.ones((1, 1)))

    def _expand_by_rows(self, w: Vec) -> tuple[Vec, Vec, Mat]:
        """Return the gradient of ``misfit``, the rows' weights (m,) as their curvatures, and the matrix [[1]]."""
        train = self.parts.train
        return (
            train.x.T @ self._differentiate_loss(train, w),
            apply_weights(train, np.ones(len(train.y))),
            np.ones((1, 1)),
        )

    def alone(self) -> tuple[Vec, float]:
        """Return the local model that ``l2=auto`` gives, and its prior variance relative to the noise variance."""
        l2, w = fit_ridge_by_evidence(self.parts.train, self.settings.bias)
        return w, 1 / (l2 * self.training_rows)

    def _get_observations(self, keeps_sparse: bool = False) -> Observations:
        return self._make_observations("gaussian", keeps_sparse, self.parts.train.y)._replace(groups=self.groups)

    def curvature(self, w: Vec) -> Mat:
        """Return the Hessian X'X/m + l2 I, (d, d)."""
        return compute_second_moment(scale_rows(self._get_loss_rows())) + self._l2 * np.eye(self.dim)

    def curvature_on(self, w: Vec, basis: Mat) -> Mat:
        """Return the projected Hessian B'HB (r, r) for the ``basis`` B (d, r), without forming H."""
        return compute_second_moment(scale_rows(self._get_loss_rows()) @ basis) + self._project_ridge(basis)

    def conjugate(self, alpha: Vec) -> float:
        """Return mean(alpha^2 / (2v) - y alpha), where v are the row weights. Every ``alpha`` (m,) is feasible."""
        train = self.parts.train
        residual = alpha if train.weights is None else alpha / train.weights
        return float(np.mean(alpha * (residual / 2 - train.y)))

    def dual_step(self, row: int, alpha: float, z: float, q: float) -> float:
        """Return the new dual of one row, alpha + (v (y - z) - alpha) / (1 + v q), where v is the row's weight."""
        train = self.parts.train
        weight = 1.0 if train.weights is None else float(train.weights[row])
        return alpha + (weight * (float(train.y[row]) - z) - alpha) / (1 + weight * q)

    def _step_duals(self, part: Part, alpha: Vec, z: Vec, q: float | Vec) -> Vec:
        curvature = q if part.weights is None else q * part.weights
        new_alpha: Vec = alpha + (apply_weights(part, part.y - z) - alpha) / (1 + curvature)
        return new_alpha

    def _get_smooth_rows(self) -> SmoothRows | None:
        if type(self).dual_step is not LeastSquaresTask.dual_step:
            return None
        train = self.parts.train
        return SmoothRows(lambda y, z: (z - y, 1.0), train.y, train.weights, is_quadratic=True)

    def surprise(self, w: Vec) -> tuple[float, float]:
        """Return the mean loss on the training rows, and their mean squared error or, for classes, their error rate."""
        if self.classes:
            return SingleScore.surprise(self, w)
        loss = self._compute_reported_loss(self.parts.train, w)
        return loss, 2 * loss * self.parts.unit**2

    def blend(self, models: Mat, shares: Vec) -> dict[str, float]:
        """Return the metrics of the average of ``models`` (m, d) with the weights ``shares`` (m,).

        For a linear model, that equals averaging the predictions.
        """
        mean_model = compute_weighted_sum(shares, list(models))
        return report_metrics(
            self.parts,
            self._compute_mean_loss(self.parts.train, mean_model),
            lambda part: self._compute_metrics(part, mean_model),
        )

    def _predict(self, part: Part, w: Vec) -> Mat:
        return SingleScore._predict(self, part, w) if self.classes else part.x @ w

    def _differentiate_loss(self, part: Part, w: Vec) -> Mat:
        return apply_weights(part, part.x.dot(w) - part.y)

    def _compute_row_losses(self, part: Part, w: Vec) -> Vec:
        residual: Vec = part.x @ w - part.y
        return apply_weights(part, residual * residual / 2)

    def _compute_mean_loss(self, part: Part, w: Vec) -> float:
        residual = part.x.dot(w) - part.y
        return number(residual.dot(apply_weights(part, residual))) / (2 * len(residual))

    def _sum_losses_by_task(self, part: Part, models: Mat, layout: Layout) -> Vec:
        residual = part.x.dot(models) - part.y
        residuals = layout.split(residual)
        weighted_residuals = residuals if part.weights is None else layout.split(apply_weights(part, residual))
        sums: Vec = np.array(list(map(np.ndarray.dot, residuals, weighted_residuals))) / 2
        return sums

    def _compute_metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        """Return the error rate and the loss for classes, or else the RMSE and, if the targets vary, R^2."""
        if self.classes:
            return SingleScore._compute_metrics(self, part, w)
        loss = self._compute_reported_loss(part, w)
        if part.weights is None:
            deviations = part.y - np.add.reduce(part.y) / len(part.y)  # This equals ``mean`` bitwise, 3 times faster.
            variance = number(deviations.dot(deviations)) / len(deviations)
        else:
            # After this shift, equal targets have a variance of exactly 0.
            shifted_y = part.y - part.y[np.argmax(part.weights)]
            variance = average_rows(part, (shifted_y - average_rows(part, shifted_y)) ** 2)
        return {"rmse": (2 * loss) ** 0.5, **({"r2": 1 - 2 * loss / variance} if variance > 0 else {})}


@dataclass(frozen=True, slots=True, eq=False)
class Decomposed(LeastSquaresTask):
    """A least-squares task that stores the eigendecomposition of its Hessian H = X'X/m + l2 I."""

    values: Vec
    """(r,) Eigenvalues of H, in ascending order. The other d - r eigenvalues equal l2."""
    vectors: Mat
    """(d, r) The eigenvectors that belong to ``values``, one per column."""
    projection: Vec
    """(r,) X'y/m in the basis of the eigenvectors."""
    hessian: Mat | None
    """(d, d) H in double precision, or None if there are more columns than rows."""
    step_factor: float = 1.0
    """The factor by which a trial of ``--tune`` lengthens the steps that follow from ``smoothness``."""
    direct_prox: ClassVar[bool] = True

    @property
    def smoothness(self) -> float:
        """The Lipschitz constant of the full-batch gradient, sigma_max^2 / m + l2."""
        return (float(self.values[-1]) if len(self.values) else self.ridge) / self.step_factor

    def with_longer_steps(self, factor: float) -> Decomposed:
        """Return the task with its Lipschitz constant divided by ``factor``."""
        return replace(self, step_factor=factor)

    @property
    def strong_convexity(self) -> float:
        """The strong convexity constant of the full-batch loss, sigma_min^2 / m + l2."""
        return float(self.values[0]) if len(self.values) == self.dim else self.ridge

    def curvature(self, w: Vec) -> Mat:
        """Return the Hessian H, (d, d)."""
        return LeastSquaresTask.curvature(self, w) if self.hessian is None else self.hessian

    def _shift_spectrum(self, shift: float) -> dict[str, Any]:
        hessian = None if self.hessian is None else _add_ridge(self.hessian, shift)
        return {"values": self.values + shift, "hessian": hessian}

    def prox(self, v: Vec, rho: float) -> Vec:
        """Return v - (H + rho I)^-1 grad f(v), (d,): one Newton step is exact for a quadratic; rho > 0."""
        coordinates = v @ self.vectors
        step = (self.values * coordinates - self.projection) / (self.values + rho)
        minimiser: Vec = v - self.vectors @ step
        if len(self.values) < self.dim:  # Outside the span of the rows, only the ridge acts.
            minimiser -= self.ridge / (self.ridge + rho) * (v - self.vectors @ coordinates)
        return minimiser.astype(v.dtype, copy=False)


@dataclass(frozen=True, slots=True, eq=False)
class Iterative(LeastSquaresTask):
    """A least-squares task that uses its Hessian only through products with vectors.

    It serves for sparse rows and for an unpenalised intercept.
    """

    smoothness: float
    """The Lipschitz constant of the full-batch gradient, sigma_max^2 / m + l2."""

    def prox(self, v: Vec, rho: float) -> Vec:
        """Return v - (H + rho I)^-1 grad f(v), (d,), by conjugate gradients; rho > 0."""
        return self._approach_prox(v, rho, v, 0.0)

    def _approach_prox(self, v: Vec, rho: float, start: Vec, tolerance: float) -> Vec:
        train = self._get_loss_rows()
        x = train.x.astype(np.float64, copy=False)
        w, rows = start.astype(np.float64), x.shape[0]

        def multiply_hessian(s: Vec) -> Vec:
            hessian_product: Vec = x.T @ apply_weights(train, x @ s) / rows + (self._l2 + rho) * s
            return hessian_product

        gradient = x.T @ apply_weights(train, x @ w - train.y) / rows + self._l2 * w + rho * (w - v)
        step = solve_by_conjugate_gradients(multiply_hessian, gradient, max(tolerance, SOLVER_TOLERANCE))
        return (w - step).astype(v.dtype)
