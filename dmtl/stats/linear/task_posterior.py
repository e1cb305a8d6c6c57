"""The posterior of one task's linear model, which learning alone, the rounds of gossip and the last step share.

A model is a matrix of slopes (p, c), for p features and c scores of a row, and then perhaps c intercepts. Its *level*
is the score of the task's mean row. A prior on the slopes is normal, with standard deviations in proportion to the
features' *scales*. The misfit is the negative log-likelihood, and the rows of a regression have the mean weight 1.

The products of the rows are summed once, and are decomposed once for each set of scales. A prior's mean and its width
then need no decomposition. A *point* (c, r + 1) has the coordinates of a model's slopes on the r axes that the rows
span, and then its level. The rows say nothing of the rest of a model.

Everything here is computed on first use, and depends only on the rows and the scales. So a result has the same bits
whichever stage asks first, and nothing needs to be stored in a checkpoint.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple, Self, cast

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.core.likelihood import Likelihood
from dmtl.stats.linear.spectrum import CentredRows, Spectrum, find_own_scales

if TYPE_CHECKING:
    from dmtl.stats.linear.classifier import ClassRows

MAX_BATCHED_FEATURES = 64
"""Regressions with up to this many features are conditioned in batches. Copying more axes would cost what it saves."""
_MAX_ROTATED_ENTRIES = 2**28
"""The most entries of a classifier's table that is kept on its axes, where it is dense even if the table is sparse."""
_MIN_CURVATURE = 1e-3
"""The curvature that an expansion adds to each row's loss, as a row that is certain at one model is not at others."""


class Derivatives(NamedTuple):
    """The misfit to second order at a point. The Hessian is a Kronecker product over features and scores."""

    misfit: float
    gradient: Mat
    """(c, r + 1)"""
    products: Mat
    """(r, r) The features' factor around ``mean_row``, or only its diagonal (r,)."""
    mean_row: Vec
    """(r,) The coordinates of the mean row, if each row is weighted by its curvature."""
    level: float
    """The sum of these weights, or 0 without an intercept."""
    scores: Mat
    """(c, c) The scores' factor."""


@dataclass(eq=False, repr=False)
class TaskRows:
    """The sums over a task's training rows that do not depend on the scales."""

    task: Likelihood
    observations: Observations
    """The task's rows, which may be sparse."""

    @cached_property
    def has_level(self) -> bool:
        """Whether the model has intercepts."""
        return bool(self.task.intercepts)

    @cached_property
    def table(self) -> Any:
        """(m, p) The features, without the constant."""
        x = self.observations.x
        return x[:, : x.shape[1] - self.has_level]

    @cached_property
    def shape(self) -> tuple[int, int]:
        """The shape (p, c) of the slopes."""
        return self.table.shape[1], self.task.dim // self.observations.x.shape[1]

    @cached_property
    def weights(self) -> Vec:
        """(m,) The weights of the rows. Those of counts are their curvatures at the model 0, with the exposures."""
        rows = self.observations
        if rows.family == "poisson":
            return self.task._expand_by_rows(np.zeros(self.task.dim))[1]
        return rows.weights / rows.weights.mean() if self.task.has_noise else rows.weights

    @cached_property
    def centred(self) -> CentredRows:
        """The weighted rows around their mean."""
        return CentredRows(self.table, self.weights, self.has_level)

    @cached_property
    def mean_row(self) -> Vec:
        """(p,) The weighted mean of the features, or 0 without an intercept."""
        return self.centred.mean

    @cached_property
    def mean_target(self) -> float:
        """The weighted mean of the targets, or 0 without an intercept."""
        return self.has_level * float(self.weights @ self.observations.y / self.weights.sum())

    @cached_property
    def own_scales(self) -> Vec:
        """(p,) The scales that standardise the features by the task's own rows."""
        variances = self.centred.column_squares / self.weights.sum()
        return 1 / find_own_scales(variances[None])[0] if len(variances) else np.ones(0)


@dataclass(eq=False, repr=False)
class TaskPosterior:
    """A task's rows along their principal axes, if each feature is multiplied by one of the ``scales`` (p,).

    This class reads the likelihood through the task. Its subclasses have faster ways for numbers and for classes.
    """

    rows: TaskRows
    scales: Vec
    """(p,) The relative prior standard deviations of the slopes."""

    def rescale(self, scales: Vec) -> Self:
        """Return the posterior of the same rows for other ``scales`` (p,)."""
        scales = scales.astype(np.float64)
        return self if scales.tobytes() == self.scales.tobytes() else replace(self, scales=scales)

    @cached_property
    def standardised(self) -> Self:
        """The posterior for the task's own scales, which no other task can influence."""
        return replace(self, scales=self.rows.own_scales)

    @cached_property
    def spectrum(self) -> Spectrum:
        """The least-squares problem of the centred targets, whose ``vectors`` (r, p) are the axes."""
        rows = self.rows
        scales = self.scales * (rows.centred.column_squares > 0)
        spectrum = rows.centred.decompose(rows.observations.y - rows.mean_target, scales)
        axes = np.ascontiguousarray(spectrum.combine(spectrum.vectors))
        return Spectrum(spectrum.values, spectrum.products, spectrum.unexplained, axes)

    def get_slopes(self, models: Mat) -> Block:
        """Return the slopes (..., p, c) of ``models`` (..., d)."""
        features, scores = self.rows.shape
        return models[..., : features * scores].reshape(*models.shape[:-1], features, scores)

    def compute_levels(self, models: Mat) -> Mat:
        """Return the levels (..., c) of ``models`` (..., d), which are 0 without intercepts."""
        intercepts = models[..., -self.rows.shape[1] :] * self.rows.has_level
        levels: Mat = intercepts + self.rows.mean_row @ self.get_slopes(models)
        return levels

    def join(self, slopes: Block, levels: Mat) -> Mat:
        """Return the models (..., d) with these ``slopes`` (..., p, c) and ``levels`` (..., c)."""
        flat_slopes = slopes.reshape(*slopes.shape[:-2], -1)
        if not self.rows.has_level:
            return flat_slopes
        return np.concatenate((flat_slopes, levels - self.rows.mean_row @ slopes), axis=-1)

    def to_coordinates(self, slopes: Block) -> Block:
        """Return the coordinates (..., c, r) of ``slopes`` (..., p, c) on the axes."""
        return _multiply_rows(slopes.mT / self.scales, self.spectrum.vectors.T)

    def to_slopes(self, coordinates: Block) -> Block:
        """Return the slopes (..., p, c) within the span of the rows that have these ``coordinates`` (..., c, r)."""
        return (_multiply_rows(coordinates, self.spectrum.vectors) * self.scales).mT

    def to_points(self, models: Mat) -> Block:
        """Return the points (..., c, r + 1) of ``models`` (..., d)."""
        coordinates = self.to_coordinates(self.get_slopes(models))
        return np.concatenate((coordinates, self.compute_levels(models)[..., None]), axis=-1)

    def to_models(self, points: Block) -> Mat:
        """Return the models (..., d) of ``points`` (..., c, r + 1), with slopes within the span of the rows."""
        return self.join(self.to_slopes(points[..., :-1]), points[..., -1])

    def compute_misfits(self, points: Block) -> Vec:
        """Return the misfits (n,) of ``points`` (n, c, r + 1)."""
        return np.array([self.rows.task.misfit(model) for model in self.to_models(points)])

    def compute_gradients(self, points: Block) -> Block:
        """Return the gradients (n, c, r + 1) of the misfit at ``points`` (n, c, r + 1)."""
        task = self.rows.task
        return np.array([self._convert_gradient(task._expand_by_rows(model)[0]) for model in self.to_models(points)])

    def differentiate(self, point: Mat) -> Derivatives:
        """Return the derivatives of the misfit at a ``point`` (c, r + 1)."""
        rows = self.rows
        model = self.to_models(point)
        gradient, weights, scores = rows.task._expand_by_rows(model)
        weighted_rows = CentredRows(rows.table, weights, rows.has_level)
        basis = self.spectrum.vectors * self.scales
        return Derivatives(
            rows.task.misfit(model),
            self._convert_gradient(gradient),
            weighted_rows.project(basis),
            basis @ (weighted_rows.mean - rows.mean_row),
            rows.has_level * float(weights.sum()),
            scores,
        )

    def _convert_gradient(self, gradient: Vec) -> Mat:
        """Return the gradient (c, r + 1) with respect to a point, given that (d,) with respect to its model."""
        level_gradient = gradient[-self.rows.shape[1] :] * self.rows.has_level
        slope_gradient = self.get_slopes(gradient) - np.outer(self.rows.mean_row, level_gradient)
        return np.column_stack(((slope_gradient.T * self.scales) @ self.spectrum.vectors.T, level_gradient))


class RegressionPosterior(TaskPosterior):
    """The posterior of least squares. The spectrum holds all that the rows say, so they are not read again."""

    @cached_property
    def spectrum(self) -> Spectrum:
        """The spectrum. With few features it gets axes of zeros, so that all tasks have the same shapes in a batch."""
        spectrum = super().spectrum
        features = self.rows.shape[0]
        return spectrum.add_null_axes(features) if features <= MAX_BATCHED_FEATURES else spectrum

    def compute_misfits(self, points: Block) -> Vec:
        """Return the misfits (n,) of ``points`` (n, 1, r + 1)."""
        curvatures = np.append(self.spectrum.values, len(self.rows.weights))
        squares = np.square(self.compute_gradients(points)[:, 0]) @ (1 / np.where(curvatures, curvatures, np.inf))
        return cast(Vec, (self.spectrum.unexplained + squares) / 2)

    def compute_gradients(self, points: Block) -> Block:
        """Return the gradients (n, 1, r + 1) of the misfit at ``points`` (n, 1, r + 1)."""
        level = self.rows.has_level * len(self.rows.weights)
        products = np.append(self.spectrum.products, level * self.rows.mean_target)
        gradients: Block = np.append(self.spectrum.values, level) * points - products
        return gradients

    def differentiate(self, point: Mat) -> Derivatives:
        """Return the derivatives of the misfit at a ``point`` (1, r + 1)."""
        values = self.spectrum.values
        (misfit,) = self.compute_misfits(point[None])
        (gradient,) = self.compute_gradients(point[None])
        level = self.rows.has_level * len(self.rows.weights)
        return Derivatives(misfit, gradient, values, np.zeros_like(values), level, np.eye(1))


class ClassifierPosterior(TaskPosterior):
    """The posterior of a classifier, whose rows are rotated to the axes once."""

    @cached_property
    def class_rows(self) -> ClassRows:
        """The likelihood of points."""
        from dmtl.stats.linear.classifier import ClassRows, choose_precision

        rows = self.rows
        y = rows.observations.y
        scores = rows.shape[1]
        basis = self.spectrum.vectors * self.scales
        dtype = choose_precision(len(y), len(basis), scores)
        coordinates = np.full((len(basis) + 1, len(y)), rows.has_level, dtype)
        coordinates[:-1] = rows.centred.rotate(basis, dtype)
        return ClassRows(coordinates, y[None] if scores == 1 else np.equal.outer(np.arange(scores), y), rows.weights)

    def compute_misfits(self, points: Block) -> Vec:
        """Return the misfits (n,) of ``points`` (n, c, r + 1)."""
        return self.class_rows.assess(self.class_rows.score(points)).misfits

    def compute_gradients(self, points: Block) -> Block:
        """Return the gradients (n, c, r + 1) of the misfit at ``points`` (n, c, r + 1)."""
        rows = self.class_rows
        return rows.compute_gradients(rows.assess(rows.score(points)).probabilities)

    def differentiate(self, point: Mat) -> Derivatives:
        """Return the derivatives of the misfit at a ``point`` (c, r + 1). Many axes get a diagonal Hessian."""
        rows = self.class_rows
        fit = rows.assess(rows.score(point))
        traces, scores = rows.factorise_hessian(fit.probabilities)
        weights = traces + _MIN_CURVATURE * rows.weights
        total_weight = float(weights.sum())
        mean_row = self.rows.has_level * rows.correlate(weights.astype(rows.labels.dtype))[:-1] / total_weight
        if (products := rows.sum_products(weights)) is None:
            products = rows.sum_squares(weights)[:-1] - total_weight * mean_row**2
        else:
            products = products[:-1, :-1] - total_weight * np.outer(mean_row, mean_row)
        gradient = rows.compute_gradients(fit.probabilities)
        return Derivatives(float(fit.misfits), gradient, products, mean_row, self.rows.has_level * total_weight, scores)


def _multiply_rows(rows: Block, matrix: Mat) -> Block:
    """Return ``rows @ matrix`` by a single product, which reads the matrix once."""
    count = int(np.prod(rows.shape[:-1]))
    products: Block = (rows.reshape(count, rows.shape[-1]) @ matrix).reshape(*rows.shape[:-1], matrix.shape[1])
    return products


def make_task_posterior(task: Likelihood) -> TaskPosterior:
    """Return the posterior of a task that has ``Observations``, with equal scales for all features."""
    observations = cast(Observations, task._get_observations(keeps_sparse=True))
    x: Any = observations.x
    row_count, columns = x.shape
    fits_array = isinstance(x, np.ndarray) or row_count * min(row_count, columns) <= _MAX_ROTATED_ENTRIES
    kind = TaskPosterior
    if task.has_noise:
        kind = RegressionPosterior
    elif observations.family != "poisson" and fits_array:
        kind = ClassifierPosterior
    return kind(TaskRows(task, observations), np.ones(columns - bool(task.intercepts)))
