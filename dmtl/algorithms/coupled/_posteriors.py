"""The posterior of a task's model under a normal prior around a centre, where the prior's variances are uncertain.

A model has slopes and a *level*, which is the score of the task's mean row. The rows can move the slopes only within
their span, so one singular value decomposition serves all rounds, and a round is linear in the number of features.

A *vote* is a rank's estimate of two log variances. The first is the variance which the deviation of all slopes adds to
the score of a standardised row, and the second is the variance of the level. The agreed vote is the centre of a prior
on both. The slopes share their variance equally, unless ``estimate_scales`` finds that the tasks differ mainly in a few
of them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from math import log
from typing import NamedTuple, cast

import numpy as np

from dmtl._mixed.alone import CANCELLATION_TOLERANCE
from dmtl._mixed.evidence import normalise_log_weights
from dmtl._mixed.ridge_prior import compute_log_prior
from dmtl.algorithms._alone import RIDGE_CHOICE_GAIN, LocalFit
from dmtl.algorithms.wrappers._personalised.own_rows import compute_median
from dmtl.core._observations import Observations
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.core.types import Block, Mat, Vec
from dmtl.data.sparse import to_dense

__all__ = ["FIRST_VOTE", "OwnPosterior", "count_features", "estimate_scales", "make_posterior"]

FIRST_VOTE = np.array([1.0, 1.0])
"""The initial vote on the log variances of the slopes and of the level."""

_SLOPE_GRID = np.log(np.geomspace(1e-3, 1e5, 17))
_LEVEL_GRID = np.log(np.geomspace(1e-2, 1e8, 11))
_LOWEST_VOTE = np.array([_SLOPE_GRID[0], _LEVEL_GRID[0]])
_HIGHEST_VOTE = np.array([_SLOPE_GRID[-1], _LEVEL_GRID[-1]])
_VOTE_SPREAD = 3 * 1.5**2
"""A log variance has a Student's t prior around the vote, with three degrees of freedom and the scale 1.5."""
_SIGNAL_RATIOS = np.geomspace(1e-3, 1e6, 37)
_MIN_SPREAD = 0.01
"""The smallest prior variance of a slope, as a share of the mean spread of all slopes among the tasks."""
_USUAL_SPREAD = 3.0
"""Up to this multiple of the median, the spread of a slope among a few tasks counts as chance."""
_TINY = 1e-300

_FACTORS = np.array([0.2, 1.0, 5.0])
_LOG_FACTOR_PRIOR = np.log([0.3, 0.4, 0.3])
"""The log prior of ``_FACTORS``.

Classification tries only these multiples of the voted variances, because each needs a mode of its own.
"""
_ALONE_VARIANCES = np.geomspace(0.1, 300, 6)
"""The prior variances among which a classification task chooses its ridge when it learns alone."""
_MIN_LEVEL_VARIANCE = 0.4
_LARGEST_CLASS_VARIANCE = 1000.0
_SHARPENING = 0.5
"""The share of the difference between the local model and a ridge's mode that is added to the mode around a centre."""
_NEWTON_STEPS = 2
_ALONE_SEARCHES = 3
_MAX_ROTATED_AXES = 200
"""With more axes, the Hessian counts as diagonal along them. That changes the evidence, but not the mode."""
_STEP_LENGTHS = np.array([0.0, 1.0, 0.3, 0.05, 0.005])
"""The multiples of a Newton step that the line search tries."""


class Conditioned(NamedTuple):
    """The posterior around one centre."""

    mode: Vec
    """(d,) The posterior mode, averaged over the variances."""
    model: Vec
    """(d,) The estimate of the posterior mean."""
    vote: Vec
    """(2,) The log variances of the slopes and of the level that this rank's rows suggest."""
    log_evidence: float


class OwnPosterior(ABC):
    """The posterior of one task's model, computed along the principal axes of the task's training rows."""

    alone_evidence: float
    """The log evidence of the model learnt alone, on the scale of ``Conditioned.log_evidence``, if all scales are 1."""

    def __init__(self, task: Likelihood, local: LocalFit, scales: Vec) -> None:
        rows = cast(Observations, task._get_observations(keeps_sparse=True))
        self.task = task  # A cache uses the task's id as a key, and this reference keeps the id unique.
        self.local = local
        self._rows = rows
        self._weights = rows.weights / rows.weights.mean() if task.has_noise else rows.weights
        self._has_level = bool(task.intercepts)
        self._features = len(scales)
        table = to_dense(rows.x, "strength=auto")[:, : self._features]
        self._mean_row = self._has_level * np.average(table, axis=0, weights=self._weights)
        self._scales = scales[:, None]
        centred_rows = (table - self._mean_row) * scales
        _, singular_values, axes = np.linalg.svd(centred_rows * np.sqrt(self._weights)[:, None], full_matrices=False)
        self._axes = axes[
            singular_values**2 > CANCELLATION_TOLERANCE * self._weights @ np.square(table * scales).sum(axis=1)
        ]
        self._prepare(centred_rows @ self._axes.T)

    @abstractmethod
    def _prepare(self, coordinates: Mat) -> None:
        """Precompute the quantities of all rounds from the ``coordinates`` (m, r) of the centred rows on the axes."""

    @abstractmethod
    def _condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        """Return the posterior around the ``centre`` (d,), given the agreed ``vote`` (2,)."""

    def condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        """Return the posterior around the ``centre`` (d,), given any finite ``vote`` (2,) and the last round's mode."""
        plausible_vote = np.minimum(np.maximum(vote, _LOWEST_VOTE), _HIGHEST_VOTE)
        return self._condition(centre.astype(np.float64, copy=False), plausible_vote, last_mode)

    def _to_model(self, coordinates: Mat, level: Vec) -> Vec:
        """Return the model (d,) with these coordinates (r, c) of the slopes, and this ``level`` (c,)."""
        slopes = self._scales * (self._axes.T @ coordinates)
        return np.concatenate((slopes.ravel(), level - self._mean_row @ slopes)) if self._has_level else slopes.ravel()

    def _to_coordinates(self, model: Vec) -> tuple[Mat, Vec]:
        """Return the coordinates (r, c) of the slopes of a ``model`` (d,), and its level (c,)."""
        matrix = model.reshape(self._rows.x.shape[1], -1)
        slopes = matrix[: self._features]
        return self._axes @ (slopes / self._scales), self._has_level * matrix[-1] + self._mean_row @ slopes


class _OfNumbers(OwnPosterior):
    """The exact posterior of least squares on a grid of variances, which are multiples of the unknown noise."""

    def _prepare(self, coordinates: Mat) -> None:
        weights = self._weights
        self._count = len(weights)
        self._level = self._has_level * float(weights @ self._rows.y) / self._count
        targets = self._rows.y - self._level
        self._squares = weights @ coordinates**2
        self._fitted = (weights * targets) @ coordinates / self._squares
        residual_squares = weights @ (targets - coordinates @ self._fitted) ** 2
        self._unexplained = residual_squares + CANCELLATION_TOLERANCE * weights @ self._rows.y**2 + _TINY
        self._residual_shares = self._compute_residual_shares(np.exp(_SLOPE_GRID) / max(self._features, 1))
        self._level_variances = np.exp(_LEVEL_GRID) + 1 / self._count
        self._log_volumes = self._compute_log_determinants(self._residual_shares)
        self.alone_evidence = self._compute_ridge_evidence() + max(self.local.log_gain + RIDGE_CHOICE_GAIN, 0.0)

    def _compute_residual_shares(self, variances: Vec) -> Mat:
        """Return the unfitted share (g, r) of a residual on each axis, for each of the ``variances`` (g,)."""
        shares: Mat = 1 / (1 + variances[:, None] * self._squares)
        return shares

    def _compute_log_determinants(self, residual_shares: Mat) -> Mat:
        """Return the log determinants (g, l) of the targets' covariance, for the variances of slopes and of level."""
        log_determinants: Mat = np.log(self._level_variances) - np.log(residual_shares).sum(axis=1)[:, None]
        return log_determinants

    def _compute_log_evidence(self, residual_shares: Mat, log_determinants: Mat, residuals: Vec, level: float) -> Mat:
        """Return the log evidence (g, l) on the grid of variances.

        The least-squares fit differs from the prior mean by ``residuals`` (r,) in the slopes, and by ``level`` in the
        level.
        """
        squares = self._unexplained + residual_shares @ (self._squares * residuals**2)
        misfits = self._count * np.log(squares[:, None] + level**2 / self._level_variances)
        log_evidence: Mat = -(misfits + log_determinants) / 2
        return log_evidence

    def _compute_ridge_evidence(self) -> float:
        """Return the log evidence of a ridge around zero, with the prior of ``l2=auto`` on its strength."""
        shares = self._compute_residual_shares(_SIGNAL_RATIOS * self._count / (self._squares.sum() or 1.0))
        log_evidence = self._compute_log_evidence(
            shares, self._compute_log_determinants(shares), self._fitted, self._level
        )
        log_evidence += compute_log_prior(_SIGNAL_RATIOS)[:, None] - log(len(_LEVEL_GRID))
        return float(normalise_log_weights(log_evidence.reshape(1, -1))[1][0])

    def _condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        coordinates, (level,) = self._to_coordinates(centre)
        residuals = self._fitted - coordinates[:, 0]
        level_residual = self._level - level
        log_evidence = self._compute_log_evidence(self._residual_shares, self._log_volumes, residuals, level_residual)
        max_log_evidence = log_evidence.max()
        weights = np.exp(log_evidence - max_log_evidence) * _compute_grid_prior(_LEVEL_GRID, vote[1])
        weights *= _compute_grid_prior(_SLOPE_GRID, vote[0])[:, None]
        total = weights.sum()
        slope_weights = weights.sum(axis=1) / total
        level_weights = weights.sum(axis=0) / total
        move = residuals * (1 - slope_weights @ self._residual_shares)
        level_move = level_residual * (1 - level_weights @ (1 / self._level_variances) / self._count)
        model = centre + self._to_model(move[:, None], level_move)
        own_vote = np.array([slope_weights @ _SLOPE_GRID, level_weights @ _LEVEL_GRID])
        return Conditioned(model, model, own_vote, float(max_log_evidence + np.log(total)))


def _compute_grid_prior(grid: Vec, vote: float) -> Vec:
    """Return the prior probabilities of a ``grid`` of log variances, which are centred on the ``vote``."""
    densities: Vec = (_VOTE_SPREAD + (grid - vote) ** 2) ** -2
    probabilities: Vec = densities / densities.sum()
    return probabilities


class _Modes(NamedTuple):
    """The posterior modes under g priors."""

    deviations: Block
    """(g, r + 1, c) The deviations of the modes from the centre, along the axes and then along the level."""
    log_evidence: Vec
    """(g,) The log evidence of each prior."""
    level_variances: Vec
    """(g,) The posterior variance of the level of a class."""


class _OfClasses(OwnPosterior):
    """Laplace's approximation for classification, with a Hessian that is a Kronecker product over rows and classes.

    Where the rows can be separated, that approximation fails in three ways, and each has its correction.

    * A centre to which the rows have contributed fits them too well, so the votes would fall towards one model for
      all. The variance of a slope is therefore at least one over the number of rows, as with ``strength=1``.
    * The mode is much less confident than the posterior mean. A part of the difference between the local model and the
      mode of its ridge is therefore added.
    * The evidence is far too low, and cannot be compared with that of the local model. Learning alone therefore
      counts with the evidence of its ridge, in the same approximation.
    """

    def _prepare(self, coordinates: Mat) -> None:
        """Build the design, and choose by its evidence the ridge with which the task learns alone."""
        rows = self._rows
        classes = self.task.dim // rows.x.shape[1]
        self._labels = rows.y[:, None] if classes == 1 else np.eye(classes)[rows.y.astype(np.int64)]
        self._design = np.column_stack((coordinates, np.full(len(coordinates), float(self._has_level))))
        self._least_variance = max(self._features, 1) / self._weights.sum()
        zero_scores = np.zeros(self._labels.shape)
        deviation = np.zeros((self._design.shape[1], classes))
        ridges = []
        for variance in _ALONE_VARIANCES:
            for _ in range(_ALONE_SEARCHES):
                ridge = self._find_modes(zero_scores, np.array([variance, LEVEL_VAR]), np.ones(1), deviation)
                (deviation,) = ridge.deviations
            ridges.append((float(ridge.log_evidence[0]), deviation))
        self.alone_evidence, deviation = max(ridges, key=lambda ridge: ridge[0])
        self._sharpening = _SHARPENING * (self.local.model - self._to_model(deviation[:-1], deviation[-1]))

    def _condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        scores = self._rows.x @ centre.reshape(self._rows.x.shape[1], -1)
        min_variances = np.array([self._least_variance, _MIN_LEVEL_VARIANCE])
        variances = np.maximum(np.minimum(np.exp(vote), _LARGEST_CLASS_VARIANCE), min_variances)
        factors = np.maximum(_FACTORS, min_variances[0] / variances[0])
        modes = self._find_modes(scores, variances, factors, np.vstack(self._to_coordinates(last_mode - centre)))
        (weights,), (log_evidence,) = normalise_log_weights((modes.log_evidence + _LOG_FACTOR_PRIOR)[None])
        deviation = np.tensordot(weights, modes.deviations, 1)
        mode = centre + self._to_model(deviation[:-1], deviation[-1])
        level_variance = weights @ (np.square(modes.deviations[:, -1]).mean(axis=1) + modes.level_variances)
        own_vote = np.array([weights @ np.log(factors * variances[0]), np.log(level_variance)])
        return Conditioned(mode, mode + self._sharpening, own_vote, float(log_evidence))

    def _find_modes(self, scores: Mat, variances: Vec, factors: Vec, start: Mat) -> _Modes:
        """Approximate the modes around a centre with these ``scores`` (m, c), for ``factors`` times ``variances``.

        All searches begin at the deviation ``start`` (r + 1, c), or at the centre if that is likelier, and share the
        Hessian there. A few steps suffice, because the next round goes on from their result.
        """
        scales = np.sqrt(np.append(np.full(len(start) - 1, variances[0] / max(self._features, 1)), variances[1]))
        design = self._design * scales
        precisions = 1 / factors[:, None, None]
        lengths = _STEP_LENGTHS[:, None, None, None]
        starts = np.array([0 * start, start / scales[:, None]])
        point = starts[self._compute_costs(starts, scores + design @ starts, 1.0).argmin()]
        row_axes, class_axes, curvatures = self._decompose_hessian(design, scores + design @ point)
        points = np.array([point] * len(factors))
        for _ in range(_NEWTON_STEPS):
            point_scores = scores + design @ points
            errors = self._weights[:, None] * (self._predict_probabilities(point_scores) - self._labels)
            gradients = row_axes.T @ (design.T @ errors + precisions * points) @ class_axes
            steps = row_axes @ (gradients / (precisions + curvatures)) @ class_axes.T
            trials = points - lengths * steps
            costs = self._compute_costs(trials, point_scores - lengths * (design @ steps), precisions)
            points = trials[costs.argmin(axis=0), np.arange(len(factors))]
        log_evidence = -costs.min(axis=0) - np.log1p(curvatures / precisions).sum(axis=(1, 2)) / 2
        level_variances = variances[1] * (row_axes[-1] ** 2 @ (1 / (precisions + curvatures))).mean(axis=1)
        return _Modes(points * scales[:, None], log_evidence, level_variances)

    def _decompose_hessian(self, design: Mat, scores: Mat) -> tuple[Mat, Mat, Mat]:
        """Return the eigenvectors of the Hessian's row factor and class factor, and its eigenvalues (r + 1, c)."""
        probabilities = np.nan_to_num(self._predict_probabilities(scores))  # A decomposition must get finite numbers.
        weighted_probabilities = self._weights[:, None] * probabilities
        row_curvatures = (weighted_probabilities * (1 - probabilities)).sum(axis=1)
        class_factor = (np.diag(weighted_probabilities.sum(axis=0)) - weighted_probabilities.T @ probabilities) / (
            row_curvatures.sum() + _TINY
        )
        if design.shape[1] > _MAX_ROTATED_AXES:
            row_values = row_curvatures @ design**2
            row_axes = np.eye(design.shape[1])
        else:
            row_values, row_axes = np.linalg.eigh((design.T * row_curvatures) @ design)
        class_values, class_axes = np.linalg.eigh(class_factor)
        return row_axes, class_axes, np.outer(np.maximum(row_values, 0), class_values.clip(0, 1))

    def _predict_probabilities(self, scores: Block) -> Block:
        """Return the class probabilities (..., m, c). With two classes, only the second one's is returned."""
        probabilities: Block = np.exp(scores - _compute_log_normalisers(scores)[..., None])
        return probabilities

    def _compute_costs(self, points: Block, scores: Block, precisions: Block | float) -> Vec:
        """Return the negative log posteriors (...,) of ``points`` (..., r + 1, c) with these ``scores`` (..., m, c)."""
        misfits = (_compute_log_normalisers(scores) - np.vecdot(scores, self._labels)) @ self._weights
        costs: Vec = misfits + (precisions * points**2).sum(axis=(-2, -1)) / 2
        return costs


def _compute_log_normalisers(scores: Block) -> Mat:
    """Return log sum exp of the ``scores`` (..., m, c) of each row. Of two classes, the first has the score zero."""
    if scores.shape[-1] == 1:
        return np.logaddexp(0.0, scores[..., 0])
    max_scores = scores.max(axis=-1)
    log_normalisers: Mat = max_scores + np.log(np.exp(scores - max_scores[..., None]).sum(axis=-1))
    return log_normalisers


def count_features(task: Likelihood) -> int:
    """Return the number p of a task's features, without the constant."""
    return int(cast(Observations, task._get_observations(keeps_sparse=True)).x.shape[1]) - bool(task.intercepts)


def estimate_scales(own_slopes: Vec, neighbour_slopes: Mat) -> Vec:
    """Return the relative prior standard deviations (p,) of the slopes, from their spread among the local models.

    ``own_slopes`` is (p,), and the neighbours' slopes are (k, p). The mean square of the result is 1. A minority of
    false models can move each spread only within the range of the honest models.
    """
    centre = compute_median(np.vstack((own_slopes, neighbour_slopes)))
    spreads = compute_median(np.square(neighbour_slopes - centre, dtype=np.float64))
    if not 0 < spreads.sum() < np.inf:
        return np.ones(len(spreads))
    variances = np.maximum(spreads, np.fmax(_USUAL_SPREAD * compute_median(spreads), _MIN_SPREAD * spreads.mean()))
    scales: Vec = np.sqrt(variances / variances.mean())
    return scales


def make_posterior(task: Likelihood, local: LocalFit, scales: Vec) -> OwnPosterior:
    """Return the posterior of a linear regression or classification task, for slopes with these ``scales`` (p,)."""
    return _OfNumbers(task, local, scales) if task.has_noise else _OfClasses(task, local, scales)
