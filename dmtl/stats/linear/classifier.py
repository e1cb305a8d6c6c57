"""The posterior of a linear classifier under normal priors, by Laplace's approximation.

Learning alone, the rounds of both default methods and the last step all read a classifier's rows through ``ClassRows``.
They differ only in their priors. A *point* is a deviation from the prior's mean, whose scores are the *offsets*.

Shapes count m rows, k coordinates of a row, c scores and g priors. Two classes may have a single score, and the first
class then has the score 0. Rows are the last axis, because sums over classes are then several times faster.
"""

from __future__ import annotations

from copy import copy
from functools import cached_property
from typing import Any, NamedTuple, Self, cast

import numpy as np

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.linear.posterior import compute_log_evidence
from dmtl.stats.linear.spectrum import CentredRows

_MAX_STEPS = 100
_TOLERANCE = 0.002
"""The decrease of a negative log posterior in one step below which its mode counts as found."""
_LARGE_COST = 100.0
"""Above this negative log posterior, the tolerance grows in proportion."""
_SUFFICIENT_GAIN = 0.1
"""The share of the decrease that its gradient promises which a step must achieve, as in Armijo's rule."""
_SHORTENINGS = 4
"""The number of times that a step which misses that decrease is cut to a third."""
_LOWEST_LOG_ODDS = -40.0
"""Smaller probabilities change no sum, and would lead to denormal numbers, which are slow."""
_MANY_PRODUCTS = 2**17
"""With more rows times coordinates times scores, rows are read in single precision, which halves the time."""
_MAX_ROTATED_AXES = 200
"""With more coordinates, the Hessian counts as diagonal along them. That changes the evidence, but not the mode."""
_MIN_CLASS_SHARE = 0.8
"""Labels are uneven if their perplexity is a smaller share of the number of classes."""
_TINY = 1e-300


class Fit(NamedTuple):
    """Some scores of the rows, and how well they predict the labels."""

    scores: Block
    """(..., c, m)"""
    probabilities: Block
    """(..., c, m)"""
    misfits: Vec
    """(...,) The negative log-likelihoods."""


class Modes(NamedTuple):
    """The posterior modes under g priors."""

    points: Block
    """(g, c, k)"""
    costs: Vec
    """(g,) The negative log posteriors, up to the normalising constant of the prior."""


class Laplace(NamedTuple):
    """Laplace's approximation of the posteriors under g priors."""

    points: Block
    """(g, c, k) The modes."""
    log_evidence: Vec
    """(g,)"""
    last_variances: Vec
    """(g,) The posterior variance of the last coordinate, as a mean over the classes."""
    fit: Fit
    """The fit of the middle prior's mode."""


class Hessian(NamedTuple):
    """The Hessian of the misfit, as a Kronecker product of a factor for the classes and one for the coordinates.

    It serves the priors whose ``precisions`` (g, 1, k) are multiples of one over the squared ``deviations``.
    """

    deviations: Vec
    """(k,) The units of the coordinates in the second factor."""
    class_axes: Mat
    axes: Mat | None
    """(k, k) The eigenvectors of the second factor, or None if it counts as diagonal."""
    values: Mat
    """(c, k) The eigenvalues of the product."""

    def _to_factors(self, precisions: Block) -> Block:
        factors: Block = precisions[..., -1:] * self.deviations[-1] ** 2
        return factors

    def solve(self, gradients: Block, precisions: Block) -> Block:
        """Return Newton's steps (g, c, k) for the ``gradients`` of the negative log posteriors."""
        steps = self.class_axes.T @ (gradients * self.deviations)
        steps = (steps if self.axes is None else steps @ self.axes) / (self._to_factors(precisions) + self.values)
        steps = self.deviations * (self.class_axes @ (steps if self.axes is None else steps @ self.axes.T))
        return cast(Block, steps)

    def compute_log_determinants(self, precisions: Block) -> Vec:
        """Return the logarithms (g,) of the determinants of the posterior precisions over those of the priors."""
        return cast(Vec, np.log1p(self.values / self._to_factors(precisions)).sum(axis=(1, 2)))

    def compute_last_variances(self, precisions: Block) -> Vec:
        """Return the posterior variance (g,) of the last coordinate, as a mean over the classes."""
        variances = self.deviations[-1] ** 2 * (1 / (self._to_factors(precisions) + self.values)).mean(axis=1)
        return cast(Vec, variances[:, -1] if self.axes is None else variances @ self.axes[-1] ** 2)


def choose_precision(rows: int, coordinates: int, scores: int) -> type[np.floating[Any]]:
    """Return the precision in which a classifier of this size reads its rows."""
    return np.float32 if rows * coordinates * scores > _MANY_PRODUCTS else np.float64


def has_even_classes(labels: Vec, scores: int) -> bool:
    """Return whether a classifier with so many ``scores`` has about equally many ``labels`` (m,) of each class."""
    counts = np.unique(labels, return_counts=True)[1]
    entropy = (counts @ np.log(len(labels) / counts) + (len(counts) - 1) / 2) / len(labels)  # By Miller and Madow.
    return bool(np.exp(entropy) >= _MIN_CLASS_SHARE * max(scores, 2))


class ClassRows:
    """The likelihood of rows with the ``coordinates`` (k, m), one-hot ``labels`` (c, m) and ``weights`` (m,).

    Searches are fastest if the coordinates lie on the rows' principal axes. Scores have the coordinates' precision.
    For ``find_modes`` without a Hessian, each of the g priors may have ``weights`` (g, m) of its own, as folds do.
    """

    def __init__(self, coordinates: Any, labels: Mask | Mat, weights: Vec) -> None:
        self.coordinates = coordinates
        self.weights = weights
        self._row_weights = weights.astype(coordinates.dtype)
        self.labels = np.ascontiguousarray(labels, coordinates.dtype)

    @cached_property
    def mean_squares(self) -> Vec:
        """(k,) The weighted mean of each coordinate's squares."""
        return self.sum_squares(np.atleast_2d(self.weights).sum(axis=0) / self.weights.sum())

    def _select_priors(self, is_kept: Mask) -> Self:
        """Return the rows with the weights of only some priors."""
        if self.weights.ndim == 1:
            return self
        rows = copy(self)
        rows.weights = self.weights[is_kept]
        rows._row_weights = self._row_weights[is_kept]
        return rows

    def sum_squares(self, weights: Vec) -> Vec:
        """Return the sum (k,) of each coordinate's squares, if the rows have these ``weights`` (m,)."""
        squares: Vec = np.einsum("km,km,m->k", self.coordinates, self.coordinates, weights.astype(self.labels.dtype))
        return squares.astype(np.float64)

    def sum_products(self, weights: Vec) -> Mat | None:
        """Return the products (k, k) of the coordinates for these row ``weights`` (m,), or None if k is large."""
        if self.coordinates.shape[0] > _MAX_ROTATED_AXES:
            return None
        weighted_rows = self.coordinates * np.sqrt(weights)
        products: Mat = weighted_rows @ weighted_rows.T
        return products

    def score(self, points: Block) -> Block:
        """Return the scores (..., c, m) of ``points`` (..., c, k). One product reads the rows once for all points."""
        flat_points = points.astype(self.labels.dtype, copy=False).reshape(-1, points.shape[-1])
        scores: Block = (flat_points @ self.coordinates).reshape(*points.shape[:-1], -1)
        return scores

    def correlate(self, residuals: Block) -> Block:
        """Return the inner products (..., c, k) of the coordinates with ``residuals`` (..., c, m)."""
        products: Block = residuals.reshape(-1, residuals.shape[-1]) @ self.coordinates.T
        return products.reshape(*residuals.shape[:-1], -1).astype(np.float64, copy=False)

    def assess(self, scores: Block) -> Fit:
        """Return the probabilities and the misfits of ``scores`` (..., c, m), which take one pass together."""
        is_binary = len(self.labels) == 1
        top_scores = np.maximum(scores, 0) if is_binary else scores.max(axis=-2, keepdims=True)
        odds = scores - top_scores
        losses = -np.einsum("...cm,cm->...m", odds, self.labels)
        np.exp(np.maximum(odds, _LOWEST_LOG_ODDS, out=odds), out=odds)
        totals = odds.sum(axis=-2, keepdims=True)
        if is_binary:
            totals += np.exp(-top_scores)
            losses += (top_scores * (1 - self.labels))[..., 0, :]
        odds /= totals
        return Fit(scores, odds, np.vecdot(losses + np.log(totals[..., 0, :]), self.weights))

    def compute_gradients(self, probabilities: Block) -> Block:
        """Return the gradients (..., c, k) of the misfit where the rows have these ``probabilities`` (..., c, m)."""
        return self.correlate((probabilities - self.labels) * self._row_weights[..., None, :])

    def compute_curvatures(self, probabilities: Block, changes: Block) -> Vec:
        """Return the second derivatives (...,) of the misfit along ``changes`` (..., c, m) of the scores."""
        products = probabilities * changes
        curvatures = np.einsum("...cm,...cm->...m", products, changes) - products.sum(axis=-2) ** 2
        return cast(Vec, np.maximum(np.vecdot(curvatures, self.weights), 0))

    def factorise_hessian(self, probabilities: Mat) -> tuple[Vec, Mat]:
        """Return the trace (m,) of each row's Hessian in its scores, and their sum (c, c) scaled to the trace 1."""
        probabilities = np.fmin(probabilities, 1, dtype=np.float64)  # A decomposition must not get NaN.
        weighted_probabilities = self.weights * probabilities
        traces = (weighted_probabilities * (1 - probabilities)).sum(axis=0)
        total = np.diag(weighted_probabilities.sum(axis=1)) - weighted_probabilities @ probabilities.T
        return traces, total / (traces.sum() + _TINY)

    def decompose_hessian(self, probabilities: Mat, deviations: Vec) -> Hessian:
        """Return the Hessian at these ``probabilities`` (c, m), for coordinates in units of the ``deviations`` (k,)."""
        traces, class_factor = self.factorise_hessian(probabilities)
        products = self.sum_products(traces)
        if products is None:
            values, axes = self.sum_squares(traces) * deviations**2, None
        else:
            values, axes = np.linalg.eigh(products * np.outer(deviations, deviations))
        class_values, class_axes = np.linalg.eigh(class_factor)
        return Hessian(deviations, class_axes, axes, np.outer(class_values.clip(0, 1), np.maximum(values, 0)))

    def condition(
        self, start: Mat, fit: Fit, deviations: Vec, factors: Vec, tolerance: float, steps: int = _MAX_STEPS
    ) -> Laplace:
        """Return the posteriors under g priors, whose variances are ascending ``factors`` times ``deviations`` squared.

        The other arguments are those of ``find_modes``. The priors share the Hessian at the middle one's mode. That at
        the ``start`` would not do: a more confident model has far less curvature, and would make any prior seem likely.
        """
        precisions = 1 / (factors[:, None, None] * deviations**2)
        hessian = self.decompose_hessian(fit.probabilities, deviations)
        points, costs = self.find_modes(start, fit, precisions, steps, tolerance, hessian)
        fit = self.assess(fit.scores + self.score(points[len(points) // 2] - start))
        hessian = self.decompose_hessian(fit.probabilities, deviations)
        log_evidence = compute_log_evidence(hessian.compute_log_determinants(precisions), 2 * costs)
        return Laplace(points, log_evidence, hessian.compute_last_variances(precisions), fit)

    def find_modes(
        self,
        start: Mat,
        fit: Fit,
        precisions: Block,
        steps: int = _MAX_STEPS,
        tolerance: float | None = None,
        hessian: Hessian | None = None,
    ) -> Modes:
        """Search for the modes under priors around 0 with the ``precisions`` (g, 1, k), by conjugate gradients.

        All searches begin at the point ``start`` (c, k), whose scores with the offsets have this ``fit``. A search ends
        after ``steps`` steps, or when one gains less than the ``tolerance``. The steps are preconditioned by the
        ``hessian``, or else by the mean curvature of each class.
        """
        tolerance = _TOLERANCE if tolerance is None else tolerance
        costs = fit.misfits + _multiply(precisions * start, start) / 2
        modes = Modes(np.empty((len(costs), *start.shape)), costs.copy())
        indices = np.arange(len(costs))
        points, scores, probabilities = start[None], fit.scores[None], fit.probabilities[None]
        directions = last_gradients = np.zeros_like(modes.points)
        last_squares = np.full(len(costs), np.inf)
        rows = self
        for _ in range(steps):
            gradients = rows.compute_gradients(probabilities) + precisions * points
            newton_steps = (
                hessian.solve(gradients, precisions) if hessian else rows._solve(gradients, precisions, probabilities)
            )
            # By Polak and Ribière, whose rule restarts a search that has stalled.
            momenta = np.maximum(_multiply(newton_steps, gradients - last_gradients) / last_squares, 0)
            directions = newton_steps + momenta[:, None, None] * directions
            last_gradients, last_squares = gradients, _multiply(newton_steps, gradients) + _TINY
            changes = rows.score(directions)
            curvatures = rows.compute_curvatures(probabilities, changes) + _multiply(
                precisions * directions, directions
            )
            slopes = _multiply(gradients, directions)
            lengths = slopes / (curvatures + _TINY)
            tolerances = tolerance * np.maximum(costs / _LARGE_COST, 1)
            for shortenings in range(_SHORTENINGS + 2):
                new_points = points - lengths[:, None, None] * directions
                fit = rows.assess(scores - lengths.astype(changes.dtype)[:, None, None] * changes)
                new_costs = fit.misfits + _multiply(precisions * new_points, new_points) / 2
                is_too_long = new_costs > costs - _SUFFICIENT_GAIN * lengths * slopes + tolerances / 2
                if not is_too_long.any():
                    break
                lengths[is_too_long] *= 1 / 3 if shortenings < _SHORTENINGS else 0.0
            is_open = np.maximum(costs - new_costs, lengths * slopes / 2) > tolerances
            points, (scores, probabilities, _), costs = new_points, fit, new_costs
            modes.points[indices] = points
            modes.costs[indices] = costs
            if not is_open.any():
                break
            if not is_open.all():
                arrays: tuple[Any, ...] = indices, points, scores, probabilities, costs, precisions
                indices, points, scores, probabilities, costs, precisions = (array[is_open] for array in arrays)
                directions, last_gradients, last_squares = (a[is_open] for a in (directions, gradients, last_squares))
                rows = rows._select_priors(is_open)
        return modes

    def _solve(self, gradients: Block, precisions: Block, probabilities: Block) -> Block:
        """Return Newton's steps if all rows had the mean curvature of each class. They sum to 0 over the classes."""
        curvatures = ((probabilities - probabilities * probabilities) @ self._row_weights[..., None])[..., 0]
        variances = 1 / (precisions + curvatures[..., None] * self.mean_squares)
        steps: Block = variances * gradients
        if len(self.labels) > 1:
            steps -= variances * (steps.sum(axis=1, keepdims=True) / variances.sum(axis=1, keepdims=True))
        return steps


def _multiply(first: Block, second: Block) -> Vec:
    """Return the inner products (g,) of two stacks of points (g, c, k)."""
    products: Vec = np.einsum("...ck,...ck->...", first, second)
    return products


class _SparseClassRows(ClassRows):
    """Rows whose coordinates are the sparse ``coordinates`` (k, m) minus a ``centre`` (k,)."""

    def __init__(self, coordinates: Any, centre: Vec, labels: Mask | Mat, weights: Vec) -> None:
        super().__init__(coordinates, labels, weights)
        self._centre = centre

    def sum_squares(self, weights: Vec) -> Vec:
        shifts = self._centre * (self._centre * weights.sum() - 2 * (self.coordinates @ weights))
        return cast(Vec, np.maximum((self.coordinates * self.coordinates) @ weights + shifts, 0))

    def score(self, points: Block) -> Block:
        return cast(Block, np.ascontiguousarray(super().score(points)) - (points @ self._centre)[..., None])

    def correlate(self, residuals: Block) -> Block:
        return cast(Block, super().correlate(residuals) - residuals.sum(axis=-1, keepdims=True) * self._centre)


def fit_classifiers(
    x: Any,
    labels: Mat,
    scales: Vec,
    variances: Vec,
    level_variance: float = 0.0,
    offsets: Mat | None = None,
    tolerance: float | None = None,
    centred: CentredRows | None = None,
    is_fitted: Mask | None = None,
) -> Block:
    """Return the modes (g, p + 1, c) of the classifier of dense or sparse rows ``x`` (m, p), under g priors around 0.

    ``labels`` (m, classes) are one-hot rows times their weights. A slope's prior variance is one of the ``variances``
    (g,) times the square of its entry in ``scales`` (p,). The score of the mean row has the ``level_variance``, and
    without one the intercept, which comes last, is 0. ``offsets`` (m, c) are added to the scores. If they have a single
    column, so have the modes, which then give the log odds of the second class. The ``tolerance`` is that of
    ``find_modes``. A caller that has the ``centred`` rows already spares the sums of their products.
    With a mask ``is_fitted`` (g, m), each prior gets only some rows, but all share one decomposition and one mean row.
    """
    scores = np.zeros(labels.shape) if offsets is None else offsets
    weights = labels.sum(axis=1)
    is_label = labels.T[-scores.shape[1] :] > 0
    centred = centred or CentredRows(x, weights, level_variance > 0)
    centre = centred.mean
    level = np.full((1, len(weights)), np.sqrt(level_variance))
    if is_fitted is not None:
        weights = weights * is_fitted
    if isinstance(x, np.ndarray):
        dtype = choose_precision(len(x), min(x.shape), scores.shape[1])
        coordinates, spectrum = centred.rotate_to_axes(scales, dtype)
        rows = ClassRows(np.vstack((coordinates, level), dtype=dtype), is_label, weights)
    else:
        from scipy.sparse import csr_array, vstack

        coordinates = vstack((csr_array((x * scales).T), csr_array(level)), format="csr", dtype=np.float64)
        rows = _SparseClassRows(coordinates, np.append(centre * scales, 0), is_label, weights)
    start = np.zeros((scores.shape[1], rows.coordinates.shape[0]))
    precisions = np.ones((len(variances), 1, start.shape[1]))
    precisions[..., :-1] = 1 / variances[:, None, None]
    points = rows.find_modes(
        start, rows.assess(np.ascontiguousarray(scores.T, rows.labels.dtype)), precisions, tolerance=tolerance
    ).points
    slopes = scales * (spectrum.to_slopes(points[..., :-1]) if isinstance(x, np.ndarray) else points[..., :-1])
    return cast(Block, np.concatenate((slopes, level[0, 0] * points[..., -1:] - slopes @ centre[:, None]), axis=-1).mT)
