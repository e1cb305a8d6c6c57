"""Multinomial logistic regression."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import ClassVar

import numpy as np

from dmtl.core._batched.values import each
from dmtl.core._newton import STEP_TOLERANCE, solve_by_conjugate_gradients
from dmtl.core._observations import Observations
from dmtl.core.task import Curved, Weighted
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.sparse import compute_weighted_gram, is_sparse
from dmtl.tasks._classes import compute_cross_entropies, compute_probabilities, one_hot, report_class_metrics
from dmtl.tasks._evidence import ClassTask, check_ridge
from dmtl.tasks.linear import compute_top_eigenvalue, scale_rows
from dmtl.tasks.rows import (
    Part,
    RidgeSettings,
    apply_weights,
    average_rows,
    compute_weighted_sum,
    draw_batch,
    make_wrong_data_error,
    prepare_parts,
)


@dataclass(frozen=True, slots=True)
class Softmax(RidgeSettings):
    """Multinomial logistic regression on two or more classes, y_i the one-hot row of a label.

    f(W) = 1/m sum_i [log sum_c exp(x_i' W_c) - x_i' W y_i] + l2/2 |W|^2, with W (q, classes), q = p, or p + 1 with the
    bias last; the parameter vector w (d,) is W row by row (C order), d = q classes.

    All ranks have the same number of classes, whether or not they have rows of each. The l2 term covers all parameters,
    the biases too, so that f is l2-strongly convex (without it, a constant added to all columns changes nothing) and a
    bounded pull c of the neighbours moves its minimiser by at most c / l2: the bounded-harm guarantee needs that.
    With l2=auto the biases are nearly free: a ridge of at most 0.1 / m keeps that of a class without rows finite.
    The proximal map is solved to rounding by damped Newton steps, found by conjugate gradients.
    A weight of a row multiplies its loss, as if the row were repeated; metrics are weighted means.
    Metrics: error (of equal scores the lowest label is predicted) and loss (without l2).

    Reference: D. Böhning, Multinomial logistic regression algorithm, Ann. Inst. Statistical Mathematics, 1992.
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
        check_ridge("softmax", self.l2, self.batch)

    def build(self, data: Dataset) -> SoftmaxTask:
        """Return the task of a rank with these ``data``."""
        if data.classes < 2:
            raise make_wrong_data_error("softmax", "two or more classes", data.classes)
        if isinstance(self.l2, str):
            return replace(self, l2=0.0).build(data).by_evidence()
        parts = prepare_parts("softmax", data, self.bias, lambda y: each(one_hot, y, data.classes), takes_weights=True)
        return SoftmaxTask(self, parts, compute_top_eigenvalue(scale_rows(parts.train)) / 2 + self.l2)


@dataclass(frozen=True, slots=True, eq=False)
class SoftmaxTask(ClassTask, Curved, Weighted):
    """Multinomial logistic regression bound to data; see ``Softmax``. Its smoothness is sigma_max^2 / (2m) + l2."""

    _has_bounded_gradient: ClassVar[bool] = True

    @property
    def dim(self) -> int:
        """The length d of the parameter vector."""
        train = self.parts.train
        return int(train.x.shape[1] * train.y.shape[1])

    def losses(self, models: Mat, rng: np.random.Generator | None = None) -> Vec:
        """Return the losses (m,) of ``models`` (m, d), all on the same rows."""
        if is_sparse(self.parts.train.x):  # SciPy has no product with a stack of matrices.
            return ClassTask.losses(self, models, rng)
        part = draw_batch(self.parts.train, self.settings.batch, rng)
        z = np.matmul(part.x, models.reshape(len(models), part.x.shape[1], -1))
        z -= z.max(axis=2, keepdims=True)
        row_losses = np.log(np.exp(z).sum(axis=2)) - (z * part.y).sum(axis=2)
        if part.weights is not None:
            row_losses = row_losses * part.weights
        if self.ridges is None:
            losses: Vec = row_losses.mean(axis=1) + self.settings.l2 / 2 * np.vecdot(models, models)
        else:
            losses = row_losses.mean(axis=1) + np.vecdot(models, self.ridges * models) / 2
        return losses

    def curvature(self, w: Vec) -> Mat:
        """Return the Hessian (d, d), with the blocks X'diag(P_a ([a = b] - P_b))X/m for the classes a and b."""
        x = self.parts.train.x
        class_probabilities = compute_probabilities(_compute_scores(x.astype(np.float64, copy=False), w))
        (rows, q), classes = x.shape, class_probabilities.shape[1]
        blocks = np.empty((q, classes, q, classes))
        for a in range(classes):
            for b in range(classes):
                blocks[:, a, :, b] = compute_weighted_gram(
                    x,
                    apply_weights(
                        self.parts.train, class_probabilities[:, a] * ((a == b) - class_probabilities[:, b]) / rows
                    ),
                )
        return blocks.reshape(self.dim, self.dim) + self._l2 * np.eye(self.dim)

    def _compute_hessian(self, w: Vec) -> Mat:
        """Return the exact Hessian (d, d) of the sum of the rows' losses, without the ridge."""
        return self.training_rows * (self.curvature(w) - self._l2 * np.eye(self.dim))

    def curvature_on(self, w: Vec, basis: Mat) -> Mat:
        """Return the projected Hessian B'HB (r, r) for the ``basis`` B, without forming H, which may need gigabytes."""
        multiply_hessian = self._make_hessian_product(w)
        projected_hessian: Mat = basis.T @ np.stack([multiply_hessian(column) for column in basis.T], axis=1)
        return projected_hessian + self._project_ridge(basis)

    def _make_newton_solver(self, rho: float, tolerance: float = STEP_TOLERANCE) -> Callable[[Vec, Vec], Vec]:
        ridge = self._l2 + rho

        def solve(model: Vec, gradient: Vec) -> Vec:
            multiply_hessian = self._make_hessian_product(model)
            return solve_by_conjugate_gradients(lambda s: multiply_hessian(s) + ridge * s, gradient, tolerance)

        return solve

    def _get_observations(self, keeps_sparse: bool = False) -> Observations:
        return self._make_observations("categorical", keeps_sparse, self.parts.train.y.argmax(axis=1))

    def _compute_curvatures(self, w: Vec) -> tuple[Vec, Mat]:
        """Return the trace (m,) of each row's Hessian with respect to its scores, and the sum of these Hessians."""
        class_probabilities = compute_probabilities(_compute_scores(self.parts.train.x, w))
        weighted_probabilities = apply_weights(self.parts.train, class_probabilities)
        return (weighted_probabilities * (1 - class_probabilities)).sum(axis=1), np.diag(
            weighted_probabilities.sum(axis=0)
        ) - weighted_probabilities.T @ class_probabilities

    def blend(self, models: Mat, shares: Vec) -> dict[str, float]:
        """Return the metrics of the probabilities of ``models`` (m, d), averaged with the weights ``shares`` (m,)."""

        def average_probabilities(part: Part) -> Mat:
            return compute_weighted_sum(shares, [compute_probabilities(_compute_scores(part.x, w)) for w in models])

        return report_class_metrics(self.parts, average_probabilities)

    def _make_hessian_product(self, w: Vec) -> Callable[[Vec], Vec]:
        """Return a function that multiplies a vector (d,) by the Hessian at ``w``, without the ridge."""
        train = self.parts.train
        x = train.x
        class_probabilities = compute_probabilities(_compute_scores(x, w))

        def multiply_hessian(s: Vec) -> Vec:
            probability_changes = class_probabilities * _compute_scores(x, s)
            probability_changes -= class_probabilities * probability_changes.sum(axis=1, keepdims=True)
            hessian_product: Vec = (x.T @ apply_weights(train, probability_changes)).ravel() / len(class_probabilities)
            return hessian_product

        return multiply_hessian

    def _predict(self, part: Part, w: Vec) -> Mat:
        return compute_probabilities(_compute_scores(part.x, w))

    def _differentiate_loss(self, part: Part, w: Vec) -> Mat:
        return apply_weights(part, compute_probabilities(_compute_scores(part.x, w)) - part.y)

    def _compute_row_losses(self, part: Part, w: Vec) -> Vec:
        return apply_weights(part, compute_cross_entropies(_compute_scores(part.x, w), part.y))

    def _compute_metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        is_misclassified = _compute_scores(part.x, w).argmax(axis=1) != part.y.argmax(axis=1)
        return {"error": average_rows(part, is_misclassified), "loss": self._compute_reported_loss(part, w)}


def _compute_scores(x: Mat, w: Vec) -> Mat:
    """Return the scores X W (m, classes) in column-major order, which makes sums over classes several times faster."""
    scores: Mat = (w.reshape(x.shape[1], -1).T @ x.T).T
    return scores
