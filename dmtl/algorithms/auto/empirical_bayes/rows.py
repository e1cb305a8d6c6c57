"""A task's rows as a least-squares problem without an intercept, whose matrices have the size of the rows.

A score is a linear predictor, and a record is the estimate of the slopes that a rank sends to others. Classes and
counts enter by their working responses. A task with more rows than features is first reduced to one row for each
feature. Shapes count m rows of the task, n rows of the problem, p features and c free scores of a row.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.auto.empirical_bayes.numbers import ROUNDING
from dmtl.core._observations import Observations
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.sparse import is_sparse, to_csr
from dmtl.stats.linear.classifier import fit_classifiers
from dmtl.stats.linear.posterior import compute_log_evidence_at
from dmtl.stats.linear.spectrum import CentredRows
from dmtl.stats.linear.task_posterior import TaskPosterior, TaskRows, make_task_posterior
from dmtl.stats.mixed.likelihoods import make_class_contrasts

RELATIVE_RIDGE = 0.15
"""A record's ridge, relative to a row's unexplained variance. It is weak, as averaging removes noise but not bias."""
_MIN_NOISE_VARS = {"bernoulli": 0.2, "categorical": 0.2, "poisson": 1.0}
"""Floors for working responses, whose ties would pass for noiseless targets. Those of classes have the variance 1."""
_MIN_DENSE_ROWS = 4
_CHUNK_COLUMNS = 512
"""The number of columns that are made dense at a time."""


class Rows(NamedTuple):
    """The regression problem y = left x w + noise.

    The matrix ``left`` weights and centres the rows, so that a sparse ``x`` stays sparse.
    """

    x: Any
    """(n, p)"""
    left: CentredRows | None
    """The rows whose ``centre`` is that matrix, or None for a dense ``x``, which is already multiplied by it."""
    y: Mat
    """(n, c)"""
    outside: float
    """The sum of squares that no model can explain, which the reduction to fewer rows has removed from ``y``."""
    dof: int
    """The number of rows of the task, minus one if it has an intercept."""
    power: Vec
    """(p,) The mean square of each centred column."""
    is_dense: Mask
    """(p,) Whether a column varies in more than a few rows, so that a single outlying target cannot select it."""
    damping: Vec
    """(p,) The relative prior variances of a ridge, with which no sparse column counts more than a typical dense one.
    """
    mean_x: Vec
    mean_y: Vec
    total_weight: float
    to_scores: Mat
    """(c, scores of the task) The map from the free scores to the task's scores. Its rows are orthonormal."""
    has_intercept: bool
    least_noise_var: float
    repeats: float
    """The rows per independent observation of the target. A feature that only identifies groups fits all their rows."""
    inverted_kernel: list[tuple[Mat, float]]
    """A cache for the result of ``invert_ridge_kernel``, which is empty at first."""

    @property
    def squares(self) -> float:
        """The sum of the squared centred targets."""
        return float(np.vdot(self.y, self.y)) + self.outside

    @property
    def is_informative(self) -> bool:
        """Whether the rows can distinguish between models."""
        return self.dof >= 2 and self.squares > 0 and bool(self.power.any())

    def estimate_noise(self, residual_squares: Mat) -> tuple[Mat, Mat]:
        """Return the noise variances for these sums of squared residuals, and the log likelihoods with them."""
        count = self.dof * self.y.shape[1]
        variances = np.maximum(residual_squares / count, self.least_noise_var)
        return variances, compute_log_evidence_at(0.0, residual_squares, count, variances)

    def predict(self, slopes: Mat, columns: NDArray[np.intp] | None = None) -> Mat:
        """Return the weighted and centred scores (n, r) of ``slopes`` (p, r), or of slopes (k, r) on k ``columns``."""
        return self._weight_and_centre(self.x @ slopes if columns is None else self._select_columns(columns) @ slopes)

    def _weight_and_centre(self, scores: Mat) -> Mat:
        return scores if self.left is None else self.left.centre(scores)

    def _select_columns(self, columns: NDArray[np.intp]) -> Any:
        """Return some columns of ``x``, without a copy if they are all."""
        has_all_columns = len(columns) == len(self.power) and (np.diff(columns) == 1).all()
        return self.x if has_all_columns else self.x[:, columns]

    def _compute_kernel(self, x: Any) -> Mat:
        """Return the Gram matrix (n, n) of the weighted and centred rows of ``x`` (n, k)."""
        kernel: Mat = x @ x.T if self.left is None else (x @ x.T).toarray()
        return self._weight_and_centre(self._weight_and_centre(kernel).T)

    def correlate(self, residuals: Mat) -> Mat:
        """Return the inner products (p, r) of the columns with ``residuals`` (n, r)."""
        if self.left is None:  # For few residuals, vector products take half the time of a matrix product.
            products: Mat = (residuals.T.copy()[:, None] @ self.x)[:, 0].T
        else:
            products = self.x.T @ self.left.centre_transposed(residuals)
        return products

    def take(self, columns: NDArray[np.intp]) -> Mat:
        """Return k weighted and centred ``columns`` as a dense matrix (n, k)."""
        submatrix = self.x[:, columns]
        return self._weight_and_centre(submatrix.toarray() if is_sparse(submatrix) else submatrix)

    def decompose_kernel(self, columns: NDArray[np.intp], variances: Vec) -> tuple[Vec, Mat]:
        """Return eigenvalues (r,) and eigenvectors (n, r) of X diag(variances) X', for these ``columns`` of X."""
        if len(columns) < len(self.y):
            eigenvectors, singular_values, _ = np.linalg.svd(
                self.take(columns) * np.sqrt(variances), full_matrices=False
            )
            return singular_values**2, eigenvectors
        eigenvalues, eigenvectors = np.linalg.eigh(
            self._compute_kernel(self._select_columns(columns) * np.sqrt(variances))
        )
        return np.maximum(eigenvalues, 0), eigenvectors

    def compute_evidence_terms(self, columns: NDArray[np.intp], variances: Vec, spreads: Vec) -> tuple[Vec, Vec]:
        """Return y'(I - M^-1)y and log det M, for M = I + s X diag(variances) X' and each s of the ``spreads``.

        X consists of these ``columns``. A tridiagonal form serves all spreads, in a fifth of the time of
        ``decompose_kernel``.
        """
        if len(columns) < len(self.y):
            x = self.take(columns) * np.sqrt(variances)
            products, log_determinants = _solve_shifted_systems(x.T @ x, x.T @ self.y, spreads)
            return spreads * products, log_determinants
        kernel = self._compute_kernel(self._select_columns(columns) * np.sqrt(variances))
        products, log_determinants = _solve_shifted_systems(kernel, self.y, spreads)
        return np.vdot(self.y, self.y) - products, log_determinants

    def invert_ridge_kernel(self) -> tuple[Mat, float]:
        """Return (X damping X' + ridge)^-1 (n, n), and the share of a random model's variance that it recovers."""
        if not self.inverted_kernel:
            self.inverted_kernel.append(self._compute_ridge_inverse())
        return self.inverted_kernel[0]

    def _compute_ridge_inverse(self) -> tuple[Mat, float]:
        kernel = self._compute_kernel(self.x * np.sqrt(self.damping))
        row_squares = self.power @ self.damping
        ridge = RELATIVE_RIDGE * row_squares
        inverse = np.linalg.inv(kernel + ridge * np.eye(len(kernel)))
        # Generalised cross-validation gives the variance of a new row that the other rows leave unexplained.
        unexplained_var = self.dof / (np.trace(inverse) + (self.dof - len(kernel)) / ridge) - ridge
        rows_per_feature = min(self.dof / len(self.power), 1.0)
        # Where a few common factors make the rows long, a ridge of that size would hide all other directions.
        ridge = RELATIVE_RIDGE * max(unexplained_var, rows_per_feature * row_squares)
        inverse = np.linalg.inv(kernel + ridge * np.eye(len(kernel)))
        return inverse, max(1 - unexplained_var / row_squares, rows_per_feature / 2)

    def estimate_slopes(self, residuals: Mat) -> Vec:
        """Return the slopes (p c,) of a ridge regression on ``residuals`` (n, c), scaled up to undo its shrinkage."""
        inverse, recovered_share = self.invert_ridge_kernel()
        slopes: Mat = self.damping[:, None] * self.correlate(inverse @ residuals) / recovered_share
        return slopes.ravel()

    def compute_z_scores(self, relevance: Vec | float = 1.0) -> Vec:
        """Return the z-scores (p,), the size of each feature's weight over its standard error, up to a common factor.

        Each feature in turn is unpenalised, and the others have a ridge whose prior variances follow their
        ``relevance``. So a feature's own relevance does not raise its z-score.
        """
        prior_variances = self.damping * relevance
        rows = self._replace(damping=prior_variances, inverted_kernel=[]) if np.any(relevance != 1) else self
        inverse = rows.invert_ridge_kernel()[0]
        variances = np.ones(len(self.power))
        varying_columns = np.flatnonzero(self.power)
        variances[varying_columns] = self._compute_quadratic_forms(inverse, varying_columns)
        variances[varying_columns] *= np.maximum(1 - prior_variances * variances, ROUNDING)[varying_columns]
        z: Vec = np.linalg.norm(self.correlate(inverse @ self.y), axis=1) / np.sqrt(variances) * (self.power > 0)
        return z

    def _compute_quadratic_forms(self, matrix: Mat, columns: NDArray[np.intp]) -> Vec:
        """Return z'Az (k,) for each of k weighted and centred ``columns`` z, and a symmetric ``matrix`` A (n, n)."""
        if self.left is not None:
            matrix = np.ascontiguousarray(self.left.centre_transposed(self.left.centre_transposed(matrix).T))
        forms = np.empty(len(columns))
        for start in range(0, len(columns), _CHUNK_COLUMNS):
            chunk = slice(start, start + _CHUNK_COLUMNS)
            x = self.x[:, columns[chunk]].T
            forms[chunk] = np.vecdot(x, x @ matrix) if self.left is None else x.multiply(x @ matrix).sum(axis=1)
        return forms

    def to_model(self, slopes: Mat) -> Vec:
        """Return the task's model (d,) with these ``slopes`` (p, c), and the intercepts that fit the mean row."""
        if self.has_intercept:
            slopes = np.vstack((slopes, self.mean_y - self.mean_x @ slopes))
        return (slopes @ self.to_scores).ravel()

    def measure(self, change: Vec) -> float:
        """Estimate the mean squared change of a new row's scores by a ``change`` (d,) of the model, in units of y."""
        coefficients = change.reshape(-1, self.to_scores.shape[1]) @ self.to_scores.T
        slopes = coefficients[: len(self.power)]
        mean_score_change = self.mean_x @ slopes + coefficients[len(self.power) :].sum(axis=0)
        # Where the rows do not span the features, the columns are taken to be independent.
        unspanned_share = 1 - self.invert_ridge_kernel()[1] if self.power.any() else 0.0
        observed_squares = (
            np.square(self.predict(slopes)).sum() + self.total_weight * mean_score_change @ mean_score_change
        )
        return float(
            observed_squares / (self.dof + self.has_intercept)
            + unspanned_share * self.power @ np.vecdot(slopes, slopes)
        )


def _solve_shifted_systems(matrix: Mat, vectors: Mat, factors: Vec) -> tuple[Vec, Vec]:
    """Return tr(V'M^-1 V) and log det M for M = I + s ``matrix`` and each s of the ``factors``; V are ``vectors``."""
    from scipy.linalg.lapack import dormqr, dptsv, dsytrd  # Learning alone needs none of SciPy's subpackages.

    if len(matrix) > 1:
        reflectors, diagonal, off_diagonal, scales, _ = dsytrd(matrix.T, lower=True, lwork=32 * len(matrix))
        rotated_vectors = vectors.copy()
        rotated_vectors[1:] = dormqr("L", "T", reflectors[1:, :-1], scales, vectors[1:], lwork=vectors.shape[1])[0]
        # The systems of all factors are solved as the blocks of one tridiagonal system.
        diagonals = 1 + np.outer(factors, diagonal).ravel()
        couplings = np.outer(factors, np.append(off_diagonal, 0.0)).ravel()[:-1]
        pivots, _, solutions, error_code = dptsv(diagonals, couplings, np.tile(rotated_vectors, (len(factors), 1)))
        if not error_code:
            products = solutions.reshape(len(factors), -1) @ rotated_vectors.ravel()
            return products, np.log(pivots).reshape(len(factors), -1).sum(axis=1)
    eigenvalues, eigenvectors = np.linalg.eigh(matrix)
    shifted_eigenvalues = 1 + np.outer(factors, np.maximum(eigenvalues, 0))
    return 1 / shifted_eigenvalues @ np.square(eigenvectors.T @ vectors).sum(axis=1), np.log(shifted_eigenvalues).sum(
        axis=1
    )


def build_least_squares_rows(task: Likelihood, local_model: Vec, posterior: TaskPosterior | None = None) -> Rows:
    """Build the least-squares problem of a task from its ``posterior``.

    Counts are linearised at the ``local_model`` (d,), which gives their rows other weights than the posterior has.
    """
    posterior = posterior or make_task_posterior(task)
    observations = posterior.rows.observations
    y, weights, to_scores = _compute_working_responses(observations, local_model)
    if observations.family == "poisson":
        posterior = replace(posterior, rows=TaskRows(task, observations._replace(family="gaussian", weights=weights)))
    sums = posterior.rows
    has_intercept = sums.has_level
    weight_factor = weights.sum() / sums.weights.sum()
    mean_y = has_intercept * weights / weights.sum() @ y
    weight_roots = np.sqrt(weights)[:, None]
    y = (y - mean_y) * weight_roots * (np.ptp(y) > 0 or not has_intercept)
    dof = len(y) - has_intercept
    x = to_csr(sums.table).tocsc() if is_sparse(sums.table) else sums.table - sums.mean_row
    entry_squares = x * x
    fourth_powers = (entry_squares * entry_squares).T @ weights**2
    effective_rows = (entry_squares.T @ weights) ** 2 / np.maximum(fourth_powers, 1e-300)
    squares = weight_factor * sums.centred.column_squares
    is_dense = (squares > 0) & (effective_rows >= min(_MIN_DENSE_ROWS, len(y) / 6))
    min_noise_var = _MIN_NOISE_VARS.get(observations.family, ROUNDING * float(np.vdot(y, y)) / max(dof, 1))
    means = sums.mean_row, mean_y, float(weights.sum())
    damping = _compute_damping(squares, is_dense)
    common_fields = (
        dof,
        squares / max(dof, 1),
        is_dense,
        damping,
        *means,
        to_scores,
        has_intercept,
        min_noise_var,
        observations.repeats,
        list[tuple[Mat, float]](),
    )
    if len(y) <= len(squares):
        if not is_sparse(x):
            return Rows(np.asfortranarray(weight_roots * x), None, y, 0.0, *common_fields)
        return Rows(x, CentredRows(x, weights, has_intercept), y, 0.0, *common_fields)
    scales = posterior.standardised.scales
    spectrum = posterior.standardised.spectrum.drop_null_axes()
    deviations = np.sqrt(weight_factor * spectrum.values)[:, None]
    reduced_y = spectrum.vectors * scales @ (x.T @ (weight_roots * y)) / deviations
    removed_squares = max(np.vdot(y, y) - np.vdot(reduced_y, reduced_y), ROUNDING * np.vdot(y, y))
    return Rows(deviations * spectrum.vectors / scales, None, reduced_y, float(removed_squares), *common_fields)


def _compute_damping(squares: Vec, is_dense: Mask) -> Vec:
    """Return the factors (p,) that cap the sums of ``squares`` of the sparse columns at the median of the dense ones.

    The features are on the scale of a typical task. On that scale, a feature that is rarely large, such as a pixel at
    the edge, can be a thousand in one row, and a ridge would explain that row by this feature alone.
    """
    if not is_dense.any():
        return np.ones(len(squares))
    median_squares = np.median(squares[is_dense])
    return np.where(is_dense, 1.0, median_squares / np.maximum(squares, median_squares))


def _compute_working_responses(observations: Observations, local_model: Vec) -> tuple[Mat, Vec, Mat]:
    """Return working responses (m, c), their weights (m,), and the map from these c scores to those of the task.

    Classes are linearised at their frequencies, because a model of a wide task separates its rows, which would then
    carry no information.
    """
    y = observations.y
    if observations.family == "gaussian":
        return y[:, None], observations.weights, np.eye(1)
    if observations.family == "poisson":
        scores = observations.x @ local_model
        expected_counts = np.maximum(np.exp(scores + observations.offsets), ROUNDING)
        weights = observations.weights * expected_counts / (1 + observations.dispersion * expected_counts)
        return (scores + y / expected_counts - 1)[:, None], weights, np.eye(1)
    is_binary = observations.family == "bernoulli"
    class_count = 2 if is_binary else len(local_model) // observations.x.shape[1]
    indicators = np.eye(class_count)[y.astype(np.intp)]
    frequencies = (observations.weights @ indicators + 1 / class_count) / (observations.weights.sum() + 1)
    curvature = (1 - frequencies @ frequencies) / (2 if is_binary else class_count - 1)
    responses = (indicators - frequencies) / curvature
    if is_binary:
        return responses[:, 1:], curvature * observations.weights, np.eye(1)
    contrasts = np.ascontiguousarray(make_class_contrasts(class_count).T)
    return responses @ contrasts.T, curvature * observations.weights, contrasts


def _estimate_intercepts(scores: Mat, weighted_indicators: Mat) -> Vec:
    """Return the intercepts of discriminant analysis for centred ``scores`` and weighted indicators (m, classes)."""
    class_sizes = weighted_indicators.sum(axis=0) + 1 / weighted_indicators.shape[1]
    discriminants = scores - scores @ class_sizes[:, None] / class_sizes.sum()
    intercepts: Vec = np.log(class_sizes) - (weighted_indicators * discriminants).sum(axis=0) / class_sizes / 2
    return intercepts


def fit_classifier(
    observations: Observations, centred: CentredRows | None, rows: Rows, mean: Mat, variances: Vec, sharpening: float
) -> Vec:
    """Return the most probable classifier (d,), for slopes with this prior ``mean`` (p, c) and these ``variances``.

    The whole prior is stretched by ``sharpening``. Separable rows leave the intercept to its prior, which must not be
    centred at 0: with steep slopes and a rare class, the average row lies far from the boundary.
    """
    to_classes = np.array([[0.0, 1.0]]) if observations.family == "bernoulli" else rows.to_scores
    indicators = np.eye(to_classes.shape[1])[observations.y.astype(np.intp)]
    labels = observations.weights[:, None] * indicators
    x = observations.x[:, :-1] if rows.has_intercept else observations.x
    slopes = sharpening * mean
    scores = x @ slopes - rows.mean_x @ slopes
    level = np.zeros(slopes.shape[1])
    if rows.has_intercept:
        intercepts = _estimate_intercepts(scores @ to_classes, labels)
        level = np.diff(intercepts) if observations.family == "bernoulli" else to_classes @ intercepts
    level_variance = rows.has_intercept * sharpening**2 * LEVEL_VAR
    scales = sharpening * np.sqrt(variances)
    offsets = (scores + level) @ rows.to_scores
    (move,) = fit_classifiers(x, labels, scales, np.ones(1), level_variance, offsets, centred=centred)
    model: Mat = np.vstack((slopes, level - rows.mean_x @ slopes)) @ rows.to_scores + move
    return model[: len(slopes) + rows.has_intercept].ravel()
