"""A task's rows as a least-squares problem without an intercept, whose matrices have the size of the rows.

Classes and counts enter by their working responses. A task with more rows than features is first reduced to one row
for each feature. Axes: m rows of the task, n rows of the problem, p features, c free scores of a row.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.linalg import helmert
from scipy.linalg.lapack import dormqr, dptsv, dsytrd
from scipy.optimize import minimize
from scipy.special import log_softmax

from dmtl.algorithms._empirical_bayes.numbers import ROUNDING
from dmtl.core._observations import Observations
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.sparse import compressed, gram, is_sparse, moments

__all__ = ["Rows", "fit_classes", "read_rows"]

RIDGE = 0.15
"""ridge of a record, over what is new in a row: weak, because others average the noise away and not the bias"""
_LEAST_NOISE_VARS = {"bernoulli": 0.2, "categorical": 0.2, "poisson": 1.0}
"""Working responses have ties, which would pass for targets without noise. Those of classes have the variance 1."""
_FEW_ROWS = 4
_CHUNK = 512
"""columns that are made dense at a time"""


class Rows(NamedTuple):
    """The problem y = left x w + noise; ``left`` weights and centres the rows, so that a sparse ``x`` stays sparse."""

    x: Any
    """(n, p)"""
    left: Mat | None
    """(n, n); None for a dense ``x``, which has been multiplied by it"""
    y: Mat
    """(n, c)"""
    outside: float
    """sum of the squared targets that no model explains, which the reduction has taken out of ``y``"""
    dof: int
    """rows of the task, less one for an intercept"""
    power: Vec
    """(p,) mean square of each centred column"""
    is_dense: Mask
    """(p,) whether a column varies in more than a few rows, so that a single outlying target cannot select it"""
    damping: Vec
    """(p,) relative prior variances of a ridge, with which no other column counts more than a typical dense one"""
    mean_x: Vec
    mean_y: Vec
    total_weight: float
    to_scores: Mat
    """(c, scores of the task) with orthonormal rows"""
    has_intercept: bool
    least_noise_var: float
    repeats: float
    """rows for each observation of the target; a feature that only tells groups apart fits all their rows"""

    @property
    def squares(self) -> float:
        """The sum of the squared centred targets."""
        return float(np.vdot(self.y, self.y)) + self.outside

    @property
    def is_informative(self) -> bool:
        """Whether the rows can tell one model from another."""
        return self.dof >= 2 and self.squares > 0 and bool(self.power.any())

    def estimate_noise(self, squares: Mat) -> tuple[Mat, Mat]:
        """Return the noise variances for these sums of squared residuals, and the log likelihoods with them."""
        count = self.dof * self.y.shape[1]
        variances = np.maximum(squares / count, self.least_noise_var)
        return variances, -(count * np.log(variances) + squares / variances) / 2

    def predict(self, slopes: Mat, columns: NDArray[np.intp] | None = None) -> Mat:
        """Return the scores (n, r) of ``slopes`` (p, r), or of those (k, r) of some ``columns``."""
        return self._centre(self.x @ slopes if columns is None else self._select(columns) @ slopes)

    def _centre(self, scores: Mat) -> Mat:
        return scores if self.left is None else self.left @ scores

    def _select(self, columns: NDArray[np.intp]) -> Any:
        """Return some columns of ``x``, without a copy if they are all."""
        is_whole = len(columns) == len(self.power) and (np.diff(columns) == 1).all()
        return self.x if is_whole else self.x[:, columns]

    def _compute_kernel(self, x: Any) -> Mat:
        """Return the products (n, n) of the weighted and centred rows of ``x`` (n, k)."""
        kernel: Mat = x @ x.T if self.left is None else self.left @ (x @ x.T).toarray() @ self.left.T
        return kernel

    def correlate(self, residuals: Mat) -> Mat:
        """Return the products (p, r) of the columns with ``residuals`` (n, r)."""
        if self.left is None:  # For so few residuals, products with vectors take half the time of one of matrices.
            products: Mat = (residuals.T.copy()[:, None] @ self.x)[:, 0].T
        else:
            products = self.x.T @ (self.left.T @ residuals)
        return products

    def take(self, columns: NDArray[np.intp]) -> Mat:
        """Return some columns (n, k), dense."""
        part = self.x[:, columns]
        return self._centre(part.toarray() if is_sparse(part) else part)

    def decompose(self, columns: NDArray[np.intp], variances: Vec) -> tuple[Vec, Mat]:
        """Return eigenvalues (r,) and eigenvectors (n, r) of X diag(variances) X', for these ``columns`` of X."""
        if len(columns) < len(self.y):
            vectors, roots, _ = np.linalg.svd(self.take(columns) * np.sqrt(variances), full_matrices=False)
            return roots**2, vectors
        values, vectors = np.linalg.eigh(self._compute_kernel(self._select(columns) * np.sqrt(variances)))
        return np.maximum(values, 0), vectors

    def explain(self, columns: NDArray[np.intp], variances: Vec, spreads: Vec) -> tuple[Vec, Vec]:
        """Return y'(I - M^-1)y and log det M, for M = I + s X diag(variances) X' and each s of the ``spreads``.

        X are these ``columns``. A tridiagonal form serves all spreads, in a fifth of the time of ``decompose``.
        """
        if len(columns) < len(self.y):
            x = self.take(columns) * np.sqrt(variances)
            products, log_determinants = _solve_shifted(x.T @ x, x.T @ self.y, spreads)
            return spreads * products, log_determinants
        kernel = self._compute_kernel(self._select(columns) * np.sqrt(variances))
        products, log_determinants = _solve_shifted(kernel, self.y, spreads)
        return np.vdot(self.y, self.y) - products, log_determinants

    def invert_ridge(self) -> tuple[Mat, float]:
        """Return (X damping X' + ridge)^-1 (n, n), and the share of a random model's variance that it recovers."""
        kernel = self._compute_kernel(self.x * np.sqrt(self.damping))
        row_squares = self.power @ self.damping
        ridge = RIDGE * row_squares
        inverse = np.linalg.inv(kernel + ridge * np.eye(len(kernel)))
        # Generalised cross-validation gives the variance that is left to a new row.
        unexplained = self.dof / (np.trace(inverse) + (self.dof - len(kernel)) / ridge) - ridge
        rows_per_feature = min(self.dof / len(self.power), 1.0)
        # Where a few common factors make the rows long, a ridge of that size would hide all other directions.
        ridge = RIDGE * max(unexplained, rows_per_feature * row_squares)
        inverse = np.linalg.inv(kernel + ridge * np.eye(len(kernel)))
        return inverse, max(1 - unexplained / row_squares, rows_per_feature / 2)

    def estimate_slopes(self, residuals: Mat) -> Vec:
        """Return the slopes (p c,) of that ridge for ``residuals`` (n, c), lengthened to undo its shrinkage."""
        inverse, recovered = self.invert_ridge()
        slopes: Mat = self.damping[:, None] * self.correlate(inverse @ residuals) / recovered
        return slopes.ravel()

    def compute_z_scores(self, relevance: Vec | float = 1.0) -> Vec:
        """Return the size (p,) of each feature's weight over its standard error, up to a factor.

        Each feature in turn is free, and the others have a ridge whose prior variances follow their ``relevance``.
        So a feature's own relevance does not raise its z-score.
        """
        prior = self.damping * relevance
        inverse = self._replace(damping=prior).invert_ridge()[0]
        variances = np.ones(len(self.power))
        seen = np.flatnonzero(self.power)
        for start in range(0, len(seen), _CHUNK):
            columns = self.take(seen[start : start + _CHUNK])
            variances[seen[start : start + _CHUNK]] = np.vecdot(columns.T, columns.T @ inverse)
        variances[seen] *= np.maximum(1 - prior * variances, ROUNDING)[seen]
        z: Vec = np.linalg.norm(self.correlate(inverse @ self.y), axis=1) / np.sqrt(variances) * (self.power > 0)
        return z

    def to_model(self, slopes: Mat) -> Vec:
        """Return the task's model (d,) with these ``slopes`` (p, c), and the intercepts that fit the mean row."""
        if self.has_intercept:
            slopes = np.vstack((slopes, self.mean_y - self.mean_x @ slopes))
        return (slopes @ self.to_scores).ravel()

    def measure(self, change: Vec) -> float:
        """Estimate the mean squared change of a new row's scores by a ``change`` (d,) of the model, in units of y."""
        parts = change.reshape(-1, self.to_scores.shape[1]) @ self.to_scores.T
        slopes = parts[: len(self.power)]
        level = self.mean_x @ slopes + parts[len(self.power) :].sum(axis=0)
        # Where the rows do not span the features, the columns are taken to be independent.
        unspanned = 1 - self.invert_ridge()[1] if self.power.any() else 0.0
        seen = np.square(self.predict(slopes)).sum() + self.total_weight * level @ level
        return float(seen / (self.dof + self.has_intercept) + unspanned * self.power @ np.vecdot(slopes, slopes))


def _solve_shifted(matrix: Mat, vectors: Mat, factors: Vec) -> tuple[Vec, Vec]:
    """Return tr(V'M^-1 V) and log det M for M = I + s ``matrix`` and each s of the ``factors``; V are ``vectors``."""
    if len(matrix) > 1:
        reflectors, diagonal, beside, scales, _ = dsytrd(matrix.T, lower=True, lwork=32 * len(matrix))
        rotated = vectors.copy()
        rotated[1:] = dormqr("L", "T", reflectors[1:, :-1], scales, vectors[1:], lwork=vectors.shape[1])[0]
        # The systems of all factors are the blocks of one.
        diagonals = 1 + np.outer(factors, diagonal).ravel()
        couplings = np.outer(factors, np.append(beside, 0.0)).ravel()[:-1]
        pivots, _, solved, failure = dptsv(diagonals, couplings, np.tile(rotated, (len(factors), 1)))
        if not failure:
            products = solved.reshape(len(factors), -1) @ rotated.ravel()
            return products, np.log(pivots).reshape(len(factors), -1).sum(axis=1)
    values, axes = np.linalg.eigh(matrix)
    stretches = 1 + np.outer(factors, np.maximum(values, 0))
    return 1 / stretches @ np.square(axes.T @ vectors).sum(axis=1), np.log(stretches).sum(axis=1)


def read_rows(task: Likelihood, local_model: Vec, counts_repeats: bool = True) -> Rows:
    """Return the problem of a task; counts are linearised at its ``local_model`` (d,)."""
    observations = task._observations(keeps_sparse=True)
    assert observations is not None
    has_intercept = bool(task.intercepts)
    x = observations.x[:, :-1] if has_intercept else observations.x
    y, weights, to_scores = _linearise(observations, local_model)
    shares = has_intercept * weights / weights.sum()
    mean_x = x.T @ shares
    mean_y = shares @ y
    roots = np.sqrt(weights)[:, None]
    y = (y - mean_y) * roots * (np.ptp(y) > 0 or not has_intercept)
    dof = len(y) - has_intercept
    varies = moments(x)[1] > 0 if has_intercept else True
    offset = mean_x * is_sparse(x)
    x = compressed(x).tocsc().astype(np.float64, copy=False) if is_sparse(x) else x - mean_x
    entry_squares = x * x
    squares = entry_squares.T @ weights
    effective_rows = squares**2 / np.maximum((entry_squares * entry_squares).T @ weights**2, 1e-300)
    squares = np.maximum(squares - weights.sum() * offset**2, 0) * varies
    is_dense = (squares > 0) & (effective_rows >= min(_FEW_ROWS, len(y) / 6))
    least_noise = _LEAST_NOISE_VARS.get(observations.family, ROUNDING * float(np.vdot(y, y)) / max(dof, 1))
    means = mean_x, mean_y, float(weights.sum())
    damping = _compute_damping(squares, is_dense)
    repeats = observations.repeats if counts_repeats else 1.0
    common = (dof, squares / max(dof, 1), is_dense, damping, *means, to_scores, has_intercept, least_noise, repeats)
    if len(y) <= len(squares):
        if not is_sparse(x):
            return Rows(np.asfortranarray(roots * x), None, y, 0.0, *common)
        return Rows(x, roots * (np.eye(len(y)) - shares), y, 0.0, *common)
    lengths = np.sqrt(squares)
    to_unit = np.divide(1, lengths, out=np.zeros(len(lengths)), where=lengths > 0)
    products = gram(x, weights) - weights.sum() * np.outer(offset, offset)
    values, vectors = np.linalg.eigh(products * np.outer(to_unit, to_unit))
    is_kept = values > ROUNDING * len(values)
    axes = vectors.T[is_kept]
    deviations = np.sqrt(values[is_kept])[:, None]
    reduced_y = axes * to_unit @ (x.T @ (roots * y)) / deviations
    outside = max(np.vdot(y, y) - np.vdot(reduced_y, reduced_y), ROUNDING * np.vdot(y, y))
    return Rows(deviations * axes * lengths, None, reduced_y, float(outside), *common)


def _compute_damping(squares: Vec, is_dense: Mask) -> Vec:
    """Return the factors (p,) that cut the ``squares`` of the columns that are not dense at the median of the dense.

    The agreed scale is that of a typical task. On it, a feature that is rarely large, such as a pixel at the edge, can
    be a thousand in one row, and a ridge would explain that row by this feature alone.
    """
    if not is_dense.any():
        return np.ones(len(squares))
    typical = np.median(squares[is_dense])
    return np.where(is_dense, 1.0, typical / np.maximum(squares, typical))


def _linearise(observations: Observations, local_model: Vec) -> tuple[Mat, Vec, Mat]:
    """Return working responses (m, c), their weights (m,), and the map from these c scores to those of the task.

    Classes are linearised at their frequencies: a model of a wide task separates its rows, which then say nothing.
    """
    y = observations.y
    if observations.family == "gaussian":
        return y[:, None], observations.weights, np.eye(1)
    if observations.family == "poisson":
        scores = observations.x @ local_model
        expected = np.maximum(np.exp(scores + observations.offsets), ROUNDING)
        weights = observations.weights * expected / (1 + observations.dispersion * expected)
        return (scores + y / expected - 1)[:, None], weights, np.eye(1)
    is_binary = observations.family == "bernoulli"
    classes = 2 if is_binary else len(local_model) // observations.x.shape[1]
    indicators = np.eye(classes)[y.astype(np.intp)]
    shares = (observations.weights @ indicators + 1 / classes) / (observations.weights.sum() + 1)
    curvature = (1 - shares @ shares) / (2 if is_binary else classes - 1)
    responses = (indicators - shares) / curvature
    if is_binary:
        return responses[:, 1:], curvature * observations.weights, np.eye(1)
    return responses @ helmert(classes).T, curvature * observations.weights, helmert(classes)


def _estimate_levels(scores: Mat, members: Mat) -> Vec:
    """Return the intercepts of discriminant analysis for centred ``scores`` and weighted indicators (m, classes)."""
    sizes = members.sum(axis=0) + 1 / members.shape[1]
    discriminants = scores - scores @ sizes[:, None] / sizes.sum()
    levels: Vec = np.log(sizes) - (members * discriminants).sum(axis=0) / sizes / 2
    return levels


def fit_classes(observations: Observations, rows: Rows, mean: Mat, variances: Vec, sharpening: float) -> Vec:
    """Return the most probable model (d,) of classes, for slopes with this prior ``mean`` (p, c) and ``variances``.

    The whole prior is stretched by ``sharpening``. Separable rows leave the intercept to its prior, which must not be
    centred at 0: with steep slopes and a rare class, the average row lies far from the boundary.
    """
    to_classes = np.array([[0.0, 1.0]]) if observations.family == "bernoulli" else rows.to_scores
    indicators = np.eye(to_classes.shape[1])[observations.y.astype(np.intp)]
    weights = observations.weights[:, None]
    centres = np.append(rows.mean_x, np.zeros(int(rows.has_intercept)))
    deviations = sharpening * np.sqrt(np.append(variances, np.full(int(rows.has_intercept), LEVEL_VAR)))[:, None]
    start = np.vstack((sharpening * mean, np.zeros((int(rows.has_intercept), mean.shape[1]))))
    if rows.has_intercept:
        levels = _estimate_levels((observations.x @ start - centres @ start) @ to_classes, weights * indicators)
        start[-1] = np.diff(levels) if observations.family == "bernoulli" else to_classes @ levels

    def to_parameters(standardised: Vec) -> Mat:
        parameters: Mat = start + deviations * standardised.reshape(start.shape)
        parameters[-1] -= centres @ parameters
        return parameters

    def evaluate(standardised: Vec) -> tuple[float, Vec]:
        logs = log_softmax(observations.x @ to_parameters(standardised) @ to_classes, axis=1)
        residuals = weights * (np.exp(logs) - indicators) @ to_classes.T
        gradient = deviations * (observations.x.T @ residuals - np.outer(centres, residuals.sum(axis=0)))
        return standardised @ standardised / 2 - np.vdot(weights * indicators, logs), standardised + gradient.ravel()

    best = minimize(evaluate, np.zeros(start.size), jac=True, method="L-BFGS-B", options={"ftol": 1e-7, "maxiter": 500})
    return (to_parameters(best.x) @ rows.to_scores).ravel()
