"""Ridge regression."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import number
from dmtl.core._newton import conjugate_gradients
from dmtl.core._observations import Observations
from dmtl.core.likelihood import Expansion, Likelihood
from dmtl.core.task import Curved, Proximable, Smooth, Weighted
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.sparse import is_sparse
from dmtl.tasks._evidence import check_ridge, for_numbers
from dmtl.tasks.linear import SingleScore, scale_rows, second_moment, signs, top_eigenvalue
from dmtl.tasks.rows import (
    Part,
    Rescalable,
    RidgeSettings,
    apply_weights,
    average_rows,
    misfit,
    prepare,
    report,
    weighted_sum,
)

__all__ = ["LeastSquares", "LeastSquaresTask"]

EXACT = 1e-13
"""relative residual of a linear system that counts as solved"""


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
        task = self._build(data)
        if data.groups is None:
            return task
        groups = np.resize(data.groups, len(data.y))  # A poison may have changed the number of rows.
        return replace(task, groups=groups if data.weights is None else groups[data.weights.train > 0])

    def _build(self, data: Dataset) -> LeastSquaresTask:
        if data.classes not in (0, 2):
            raise misfit("least-squares", "numbers or two classes", data.classes)
        parts = prepare("least-squares", data, self.bias, signs if data.classes else lambda y: y, takes_weights=True)
        x = scale_rows(parts.train)
        if isinstance(self.l2, str):
            l2, w = for_numbers(parts.train, self.bias)
            task = Iterative(replace(self, l2=l2), parts, data.classes, top_eigenvalue(x) + l2)
            return replace(task.with_ridge(l2, 0.0), solution=w.astype(x.dtype))
        if is_sparse(x):
            return Iterative(self, parts, data.classes, top_eigenvalue(x) + self.l2)
        if x.shape[1] > len(x):
            values, vectors = _thin(x)
            hessian = None
        else:
            moment = second_moment(x)
            values, vectors = np.linalg.eigh(moment)
            hessian = _with_ridge(moment, self.l2)
        projection = vectors.T @ (parts.train.x.T @ apply_weights(parts.train, parts.train.y) / len(x))
        values = np.maximum(values, 0.0) + self.l2  # rounding may have made an eigenvalue negative
        return Decomposed(self, parts, data.classes, values, vectors, projection, hessian)


def _with_ridge(moment: Mat, l2: float) -> Mat:
    """Return the Hessian (d, d), which methods must not change."""
    hessian: Mat = moment + l2 * np.eye(len(moment))
    hessian.flags.writeable = False
    return hessian


def _thin(x: Mat) -> tuple[Vec, Mat]:
    """Return the positive eigenvalues of X'X/m, ascending, and their eigenvectors (d, r), for fewer rows than columns.

    They are those of XX'/m, so the cost is that of m^3 and m^2 d.
    """
    wide = x.astype(np.float64, copy=False)
    values, left = np.linalg.eigh(wide @ wide.T / len(x))
    kept = values > values[-1] * len(x) * np.finfo(np.float64).eps
    vectors: Mat = wide.T @ (left.T[kept].T / np.sqrt(len(x) * values[kept]))
    return values[kept], vectors


@dataclass(frozen=True, slots=True, eq=False)
class LeastSquaresTask(SingleScore, Smooth, Proximable, Curved, Weighted, Likelihood):
    """Ridge regression bound to data; see ``LeastSquares``."""

    classes: int
    groups: NDArray[np.int64] | None = field(default=None, kw_only=True)
    """(m,) the groups of the training rows, to which only the mixed model gives intercepts"""
    has_noise: ClassVar[bool] = True

    def misfit(self, w: Vec) -> float:
        """Return half the sum of the squared residuals."""
        return self._mean_loss(self.parts.train, w) * self.training_rows

    def expansion(self, w: Vec) -> Expansion:
        """Return X'(Xw - y) and X'X."""
        train = self.parts.train
        hessian = second_moment(scale_rows(train)) * train.x.shape[0]
        return Expansion(train.x.T @ self._slopes(train, w), hessian, np.ones((1, 1)))

    def _expand_by_rows(self, w: Vec) -> tuple[Vec, Vec, Mat]:
        train = self.parts.train
        return train.x.T @ self._slopes(train, w), apply_weights(train, np.ones(len(train.y))), np.ones((1, 1))

    def alone(self) -> tuple[Vec, float]:
        """Return the model of l2=auto, and the variance of its prior."""
        l2, w = for_numbers(self.parts.train, self.settings.bias)
        return w, 1 / (l2 * self.training_rows)

    def _observations(self, keeps_sparse: bool = False) -> Observations:
        return self._training_observations("gaussian", keeps_sparse, self.parts.train.y)._replace(groups=self.groups)

    def curvature(self, w: Vec) -> Mat:
        """Return X'X/m + l2 I, (d, d)."""
        return second_moment(scale_rows(self.parts.train)) + self._l2 * np.eye(self.dim)

    def curvature_on(self, w: Vec, basis: Mat) -> Mat:
        """Return B'HB (r, r), by the scores of the columns of B."""
        return second_moment(scale_rows(self.parts.train) @ basis) + self._ridge_on(basis)

    def conjugate(self, alpha: Vec) -> float:
        """Return mean(alpha^2 / (2v) - y alpha), v the weights; every ``alpha`` (m,) is feasible."""
        train = self.parts.train
        residual = alpha if train.weights is None else alpha / train.weights
        return float(np.mean(alpha * (residual / 2 - train.y)))

    def dual_step(self, row: int, alpha: float, z: float, q: float) -> float:
        """Return alpha + (v (y - z) - alpha) / (1 + v q), v the weight of the row."""
        train = self.parts.train
        weight = 1.0 if train.weights is None else float(train.weights[row])
        return alpha + (weight * (float(train.y[row]) - z) - alpha) / (1 + weight * q)

    def dual_steps(self, alpha: Vec, z: Vec, q: float) -> Vec:
        """Return ``dual_step`` for all rows, (m,)."""
        train = self.parts.train
        curvature = q if train.weights is None else q * train.weights
        moved: Vec = alpha + (apply_weights(train, train.y - z) - alpha) / (1 + curvature)
        return moved

    def surprise(self, w: Vec) -> tuple[float, float]:
        """Return half the squared error, and the squared error or the error rate; means over the training rows."""
        if self.classes:
            return SingleScore.surprise(self, w)
        loss = self._reported_loss(self.parts.train, w)
        return loss, 2 * loss * self.parts.unit**2

    def blend(self, models: Mat, shares: Vec) -> dict[str, float]:
        """Return the metrics of the mean prediction of ``models`` (m, d): those of their mean, with ``shares`` (m,)."""
        mean = weighted_sum(shares, list(models))
        return report(self.parts, self._mean_loss(self.parts.train, mean), lambda part: self._metrics(part, mean))

    def _predicted(self, part: Part, w: Vec) -> Mat:
        return SingleScore._predicted(self, part, w) if self.classes else part.x @ w

    def _slopes(self, part: Part, w: Vec) -> Mat:
        return apply_weights(part, part.x.dot(w) - part.y)

    def _row_losses(self, part: Part, w: Vec) -> Vec:
        residual: Vec = part.x @ w - part.y
        return apply_weights(part, residual * residual / 2)

    def _mean_loss(self, part: Part, w: Vec) -> float:
        residual = part.x.dot(w) - part.y
        return number(residual.dot(apply_weights(part, residual))) / (2 * len(residual))

    def _metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        if self.classes:
            return SingleScore._metrics(self, part, w)
        loss = self._reported_loss(part, w)
        if part.weights is None:
            centred = part.y - np.add.reduce(part.y) / len(part.y)  # the bits of ``mean`` in a third of its time
            variance = number(centred.dot(centred)) / len(centred)
        else:
            shifted = part.y - part.y[np.argmax(part.weights)]  # equal targets then have a variance of exactly 0
            variance = average_rows(part, (shifted - average_rows(part, shifted)) ** 2)
        return {"rmse": (2 * loss) ** 0.5, **({"r2": 1 - 2 * loss / variance} if variance > 0 else {})}


@dataclass(frozen=True, slots=True, eq=False)
class Decomposed(LeastSquaresTask):
    """A task with the spectrum of its Hessian H = X'X/m + l2 I."""

    values: Vec
    """(r,) eigenvalues of H, ascending; the other d - r are l2"""
    vectors: Mat
    """(d, r) their eigenvectors, one per column"""
    projection: Vec
    """(r,) X'y/m in the eigenvectors' coordinates"""
    hessian: Mat | None
    """(d, d) H in double precision; None where there are more columns than rows"""
    direct_prox: ClassVar[bool] = True

    @property
    def smoothness(self) -> float:
        """Lipschitz constant of the full-batch gradient: sigma_max^2 / m + l2."""
        return float(self.values[-1]) if len(self.values) else self.ridge

    @property
    def strong_convexity(self) -> float:
        """Modulus of the full-batch loss: sigma_min^2 / m + l2."""
        return float(self.values[0]) if len(self.values) == self.dim else self.ridge

    def curvature(self, w: Vec) -> Mat:
        """Return H."""
        return LeastSquaresTask.curvature(self, w) if self.hessian is None else self.hessian

    def _with_curvature(self, added: float) -> dict[str, Any]:
        hessian = None if self.hessian is None else _with_ridge(self.hessian, added)
        return {"values": self.values + added, "hessian": hessian}

    def prox(self, v: Vec, rho: float) -> Vec:
        """Return v - (H + rho I)^-1 grad f(v), (d,): one Newton step is exact for a quadratic; rho > 0."""
        along = v @ self.vectors
        step = (self.values * along - self.projection) / (self.values + rho)
        minimiser: Vec = v - self.vectors @ step
        if len(self.values) < self.dim:  # outside the span of the rows the loss is the ridge alone
            minimiser -= self.ridge / (self.ridge + rho) * (v - self.vectors @ along)
        return minimiser.astype(v.dtype, copy=False)


@dataclass(frozen=True, slots=True, eq=False)
class Iterative(LeastSquaresTask):
    """A task with sparse rows or a free intercept, whose Hessian is known by its products alone."""

    smoothness: float
    """Lipschitz constant of the full-batch gradient: sigma_max^2 / m + l2"""

    def prox(self, v: Vec, rho: float) -> Vec:
        """Return v - (H + rho I)^-1 grad f(v), (d,), by conjugate gradients; rho > 0."""
        train = self.parts.train
        x = train.x.astype(np.float64, copy=False)
        wide, rows = v.astype(np.float64), x.shape[0]

        def product(s: Vec) -> Vec:
            hessian_product: Vec = x.T @ apply_weights(train, x @ s) / rows + (self._l2 + rho) * s
            return hessian_product

        slope = x.T @ apply_weights(train, x @ wide - train.y) / rows + self._l2 * wide
        return (wide - conjugate_gradients(product, slope, EXACT)).astype(v.dtype)
