"""The posterior of a task's slopes under a mixture of normal priors, from the quadratic expansion of its misfit.

The expansion is exact for least squares, whose noise variance is integrated out, and gives Laplace's approximation for
classes and counts. Variances are in units of the noise. The level has a flat prior, or for classes and counts a wide
one. Shapes count a prior means, g prior variances, and the r c axes of the expansion.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.core.likelihood import LEVEL_VAR
from dmtl.stats.linear.numerics import CANCELLATION_TOLERANCE, normalise_log_weights
from dmtl.stats.linear.posterior import compute_log_evidence, compute_posteriors
from dmtl.stats.linear.task_posterior import ClassifierPosterior, TaskPosterior

_MAX_EXPANSIONS = 5
_HALVINGS = 3
_MANY_PRODUCTS = 2**17
"""A task with more rows times parameters scores only the variances near the best one."""
_NEGLIGIBLE = 5.0
"""A variance whose log weight is so far below that of the best one ends the search in its direction."""
_EVIDENCE_TOLERANCE = 0.3
"""A change of the log evidence below which counts take no further step."""
_MODE_TOLERANCE = 0.1
"""The tolerance of the search for a classifier's mode. The expansion at its result takes one more step."""
_TINY = 1e-300
_MAX_COMPARED_SLOPES = 2**12
"""The most slopes, over all means, that are compared at once. Each needs memory for all variances."""


class Mixture(NamedTuple):
    """The posterior of a task's model, averaged over several priors of the slopes."""

    model: Vec
    """(d,) The posterior mean."""
    log_evidence: float
    noise_var: float
    """The noise variance of a row of mean weight. It is 1 for classes and counts."""
    variances: Vec
    """(r + 1,) The posterior variance outside the rows' span, and then along each axis, summed over the scores."""


class _Grid(NamedTuple):
    """The posterior under each combination of a prior mean and a prior variance."""

    moves: Block
    """(a, g, r c) The moves from the expansion point to the posterior means, in the eigenbasis."""
    log_weights: Mat
    """(a, g) The log evidence plus the logarithm of the prior probability."""
    noise_vars: Mat
    """(a, g) The estimated noise variances."""


class Quadratic:
    """The misfit to second order around a ``point`` (c, r + 1), in a basis where slopes and level are independent."""

    def __init__(self, posterior: TaskPosterior, point: Mat) -> None:
        self._misfit, gradient, products, self._mean_row, level, scores = posterior.differentiate(point)
        self._posterior = posterior
        self._point = point
        self._task = posterior.rows.task
        self._dof = self._task.training_rows - posterior.rows.has_level
        feature_values = products
        self._feature_axes: Mat | None = None
        if products.ndim > 1:
            feature_values, self._feature_axes = np.linalg.eigh(products)
        score_values, self._score_axes = np.linalg.eigh(scores)
        score_values = np.maximum(score_values, 0)
        self._values = np.outer(score_values, np.maximum(feature_values, 0)).ravel()
        self._gradient = self._rotate_gradients(gradient)
        self._level_gradient = gradient[:, -1] @ self._score_axes
        self.level_values: Vec = level * score_values
        """(c,) The eigenvalues of the curvature along the level."""

    def _rotate(self, coordinates: Block) -> Mat:
        """Return the ``coordinates`` (..., c, r) of slopes in the eigenbasis, (..., r c)."""
        coordinates = self._score_axes.T @ coordinates
        if self._feature_axes is not None:
            coordinates = coordinates @ self._feature_axes
        rotated: Mat = coordinates.reshape(*coordinates.shape[:-2], self._values.size)
        return rotated

    def _rotate_back(self, moves: Mat) -> Block:
        """Return the coordinates (..., c, r) of the slopes that change by ``moves`` (..., r c) in the eigenbasis."""
        coordinates: Block = self._score_axes @ moves.reshape(*moves.shape[:-1], *self._point[:, :-1].shape)
        return coordinates if self._feature_axes is None else coordinates @ self._feature_axes.T

    def _rotate_gradients(self, gradients: Block) -> Mat:
        """Return the ``gradients`` (..., c, r + 1) with respect to the slopes in the eigenbasis, (..., r c)."""
        return self._rotate(gradients[..., :-1] - gradients[..., -1:] * self._mean_row)

    def _apply_moves(self, moves: Mat) -> Block:
        """Return the points (..., c, r + 1) after ``moves`` (..., r c) of the slopes and a damped step of the level."""
        changes = self._rotate_back(moves)
        level_changes = -self._score_axes @ (self._level_gradient / (self.level_values + 1)) - changes @ self._mean_row
        points: Block = self._point + np.concatenate((changes, level_changes[..., None]), axis=-1)
        return points

    def fit_residuals(self, models: Mat) -> Block:
        """Return the slopes (k, p, c) of moderate ridge regressions on the residuals of ``models`` (k, d)."""
        posterior = self._posterior
        if not self._values.any():
            return np.zeros((len(models), *posterior.rows.shape))
        gradients = self._rotate_gradients(posterior.compute_gradients(posterior.to_points(models)))
        ridge = self._values.sum() / np.prod(posterior.rows.shape) / 2
        return posterior.to_slopes(self._rotate_back(-gradients / (self._values + ridge)))

    def average(self, means: Block, variances: Vec, prior: Mat) -> Mixture:
        """Return the posterior under a mixture of normal priors around the slopes ``means`` (a, p, c).

        ``prior`` (a, g) is the probability of each mean with each of the ``variances`` (g,). Counts renew the expansion
        at the posterior mean. Such Newton steps diverge where classes are separable, so a classifier renews it at the
        mode under the likeliest prior, until that prior stays the same.
        """
        posterior = self._posterior
        coordinates = posterior.to_coordinates(means)
        expansion = self
        grid = self._solve_grid(coordinates, variances, prior)
        tried_priors = set()
        for _ in range(0 if self._task.has_noise else _MAX_EXPANSIONS - 1):
            (weights,), (log_evidence,) = normalise_log_weights(grid.log_weights.reshape(1, -1))
            if isinstance(posterior, ClassifierPosterior):
                mean, variance = np.unravel_index(weights.argmax(), prior.shape)
                if (mean, variance) in tried_priors:
                    break
                tried_priors.add((mean, variance))
                start = expansion._apply_moves(grid.moves[mean, variance])
                point = _find_mode(posterior, coordinates[mean], float(variances[variance]), start)
            else:
                point = expansion._apply_moves(weights @ grid.moves.reshape(len(weights), -1))
                if not np.isfinite(posterior.compute_misfits(point[None])).all():
                    break
            if not np.isfinite(point).all():
                break
            expansion = Quadratic(posterior, point)
            grid = expansion._solve_grid(coordinates, variances, prior)
            if abs(np.logaddexp.reduce(grid.log_weights.ravel()) - log_evidence) < _EVIDENCE_TOLERANCE:
                break
        return expansion._mix(grid, means, coordinates, variances)

    def compare(self, means: Block, variances: Vec, prior: Mat) -> Vec:
        """Return the log evidence (a,) of each of the ``means`` (a, p, c) by itself, from this expansion alone."""
        coordinates = self._posterior.to_coordinates(means)
        count = max(_MAX_COMPARED_SLOPES // max(len(self._values), 1), 1)
        chunks = [slice(start, start + count) for start in range(0, len(means), count)]
        log_weights = [self._solve_grid(coordinates[chunk], variances, prior[chunk]).log_weights for chunk in chunks]
        return normalise_log_weights(np.concatenate(log_weights))[1]

    def _mix(self, grid: _Grid, means: Block, coordinates: Block, variances: Vec) -> Mixture:
        """Return the average of the ``grid``. Outside the span of the rows, the slopes are those of the ``means``."""
        (flat_weights,), (log_evidence,) = normalise_log_weights(grid.log_weights.reshape(1, -1))
        weights = flat_weights.reshape(grid.log_weights.shape)
        mean_weights = weights.sum(axis=1)
        point = self._apply_moves(np.tensordot(weights, grid.moves, 2))
        move = self._posterior.to_slopes(point[:, :-1] - np.tensordot(mean_weights, coordinates, 1))
        model = self._posterior.join(np.tensordot(mean_weights, means, 1) + move, point[:, -1])
        values = np.pad(self._values.reshape(self._point[:, :-1].shape), ((0, 0), (1, 0)))
        shares = (1 / (1 + variances[:, None, None] * values)).sum(axis=1)
        weighted_noise = (weights * grid.noise_vars).sum(axis=0)
        return Mixture(model, log_evidence, weighted_noise.sum(), (weighted_noise * variances) @ shares)

    def _solve_grid(self, coordinates: Block, variances: Vec, prior: Mat) -> _Grid:
        """Return the posteriors for the prior means with these ``coordinates`` (a, c, r), and all ``variances``."""
        offsets = self._rotate(coordinates - self._point[:, :-1])
        grid = compute_posteriors(self._values, -self._gradient, variances, offsets[:, None])
        moves = grid.means
        penalties = grid.penalties
        if self._task.has_noise:
            squares = np.maximum(2 * self._predict_misfits(moves), CANCELLATION_TOLERANCE * self._misfit)
            squares = squares + penalties + _TINY
            log_evidence = compute_log_evidence(grid.log_determinants, squares, self._dof)
            return _Grid(moves, np.log(prior) + log_evidence, squares / max(self._dof, 1))
        # The expansion is poor far from its point, so the true misfit of each posterior mean is used.
        log_determinants = grid.log_determinants + np.log1p(LEVEL_VAR * self.level_values).sum()
        misfits = self._climb_grid(moves, penalties, offsets, variances, np.log(prior) - log_determinants / 2)
        log_evidence = compute_log_evidence(log_determinants, 2 * np.fmin(misfits, 1 / _TINY) + penalties)
        return _Grid(moves, np.log(prior) + log_evidence, np.ones_like(misfits))

    def _predict_misfits(self, moves: Block) -> Mat:
        """Return the misfits (...) that the expansion predicts after the ``moves`` (..., r c)."""
        misfits: Mat = self._misfit + np.vecdot(self._gradient + self._values * moves / 2, moves)
        return misfits

    def _compute_misfits(self, moves: Mat) -> Vec:
        """Return the true misfits (n,) after the ``moves`` (n, r c)."""
        return self._posterior.compute_misfits(self._apply_moves(moves))

    def _climb_grid(self, moves: Block, penalties: Mat, offsets: Mat, variances: Vec, log_factors: Mat) -> Mat:
        """Return the misfits (a, g) of the ``moves``. A large task scores only those near a mean's best variance.

        A prior's log weight is its entry in ``log_factors`` (a, g), minus its misfit and half of its penalty.
        """
        misfits = np.full(penalties.shape, np.inf)
        is_scored = np.zeros(penalties.shape, bool)
        is_due = ~is_scored
        if self._task.training_rows * self._task.dim > _MANY_PRODUCTS:
            guesses = log_factors - self._predict_misfits(moves) - penalties / 2
            is_due = np.arange(moves.shape[1]) == guesses.argmax(axis=1, keepdims=True)
        while is_due.any():
            misfits[is_due] = self._compute_misfits(moves[is_due])
            if isinstance(self._posterior, ClassifierPosterior):
                self._backtrack(moves, misfits, penalties, offsets, variances, is_due)
            is_scored |= is_due
            log_weights = log_factors - np.fmin(misfits, np.inf) - penalties / 2
            has_weight = np.pad(log_weights >= log_weights.max(axis=1, keepdims=True) - _NEGLIGIBLE, ((0, 0), (1, 1)))
            is_due = (has_weight[:, :-2] | has_weight[:, 2:]) & ~is_scored
        return misfits

    def _backtrack(
        self, moves: Block, misfits: Mat, penalties: Mat, offsets: Mat, variances: Vec, is_due: Mask
    ) -> None:
        """Halve in place, up to ``_HALVINGS`` times, the due ``moves`` (a, g, r c) that lower their posterior density.

        Their ``misfits`` and ``penalties`` (a, g) are updated in place too.
        """
        costs_at_start = 2 * self._misfit + np.vecdot(offsets, offsets)[:, None] / variances
        for _ in range(_HALVINGS):
            mean_indices, variance_indices = np.nonzero(is_due & ~(2 * misfits + penalties <= costs_at_start))
            if not len(mean_indices):
                return
            halved_moves = moves[mean_indices, variance_indices] / 2
            moves[mean_indices, variance_indices] = halved_moves
            misfits[mean_indices, variance_indices] = self._compute_misfits(halved_moves)
            penalties[mean_indices, variance_indices] = (
                np.square(halved_moves - offsets[mean_indices]).sum(axis=1) / variances[variance_indices]
            )

    def condition_level(self, offsets: Mat, variances: Vec, noise_var: float) -> tuple[Mat, Vec]:
        """Return the posterior means (g, c) of the level's change and the log evidence (g,), at fixed slopes.

        The priors of that change have the means ``offsets`` (g, c) and the ``variances`` (g,).
        """
        axes = self._score_axes
        grid = compute_posteriors(self.level_values, -self._level_gradient, variances, offsets @ axes)
        moves = grid.means
        if self._task.has_noise:
            changes = np.vecdot(2 * self._level_gradient + self.level_values * moves, moves) + grid.penalties
            dof = max(self._dof, 1)
            squares = dof * noise_var + np.maximum(changes, 0)
            log_evidence = compute_log_evidence(grid.log_determinants, squares, dof + 1)
        else:
            points = np.tile(self._point, (len(moves), 1, 1))
            points[..., -1] += moves @ axes.T
            misfits = np.fmin(self._posterior.compute_misfits(points), 1 / _TINY)
            log_evidence = compute_log_evidence(grid.log_determinants, 2 * misfits + grid.penalties)
        return moves @ axes.T, log_evidence


def _find_mode(posterior: ClassifierPosterior, coordinates: Mat, variance: float, start: Mat) -> Mat:
    """Return the mode (c, r + 1) under a prior around the slopes' ``coordinates`` (c, r), from a point ``start``."""
    rows = posterior.class_rows
    mean = np.pad(coordinates, ((0, 0), (0, 1)))
    deviations = np.sqrt(np.append(np.full(coordinates.shape[1], variance), LEVEL_VAR))
    fit = rows.assess(rows.score(start))
    hessian = rows.decompose_hessian(fit.probabilities, deviations)
    modes = rows.find_modes(start - mean, fit, deviations[None, None] ** -2, tolerance=_MODE_TOLERANCE, hessian=hessian)
    mode: Mat = mean + modes.points[0]
    return mode
