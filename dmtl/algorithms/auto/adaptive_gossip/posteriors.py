"""The posterior of a task's model under a normal prior around a centre, where the prior's variances are uncertain.

A model has slopes and a *level*, which is the score of the task's mean row. The rows can move the slopes only within
their span, so only new scales need a new decomposition, and a round is linear in the number of features.

A *vote* is a rank's estimate of two log variances. The first is the variance which the deviation of all slopes adds to
the score of a standardised row, and the second is the variance of the level. The agreed vote is the centre of a prior
on both. The features share the slopes' variance by their *scales*; see ``auto.feature_scales``.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from copy import copy
from functools import cached_property
from math import log
from typing import NamedTuple, Self, cast

import numpy as np

from dmtl.algorithms._alone import MAX_MIXED_PARAMETERS, RIDGE_CHOICE_GAIN, LocalFit
from dmtl.algorithms.auto.feature_scales import MIN_LEVEL_VARIANCE
from dmtl.core._batched.values import number
from dmtl.core._observations import Observations
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.core.types import Mat, Vec
from dmtl.stats.linear.numerics import CANCELLATION_TOLERANCE, normalise_log_weights
from dmtl.stats.linear.posterior import PosteriorGrid, compute_log_evidence, compute_posteriors
from dmtl.stats.linear.ridge_prior import compute_log_prior
from dmtl.stats.linear.task_posterior import ClassifierPosterior, TaskPosterior, make_task_posterior

FIRST_VOTE = np.array([1.0, 1.0])
"""The initial vote on the log variances of the slopes and of the level."""
SHARING_TASKS = 10
"""The assumed number of tasks that share the centre. Each rank applies one share of its zero-mean normal prior."""

_SLOPE_GRID = np.log(np.geomspace(1e-3, 1e5, 17))
_LEVEL_GRID = np.log(np.geomspace(1e-2, 1e8, 11))
_LOWEST_VOTE = np.array([_SLOPE_GRID[0], _LEVEL_GRID[0]])
_HIGHEST_VOTE = np.array([_SLOPE_GRID[-1], _LEVEL_GRID[-1]])
_VOTE_SPREAD = 3 * 1.5**2
"""A log variance has a Student's t prior around the vote, with three degrees of freedom and the scale 1.5."""
_SIGNAL_RATIOS = np.geomspace(1e-3, 1e6, 37)
_TINY = 1e-300

_FACTORS = np.array([0.2, 1.0, 5.0])
_LOG_FACTOR_PRIOR = np.log([0.3, 0.4, 0.3])
"""The log prior of ``_FACTORS``.

Classification tries only these multiples of the voted variances, because each needs a mode of its own.
"""
_ALONE_VARIANCES = np.geomspace(0.1, 300, 6)
"""The prior variances among which a classification task chooses its ridge when it learns alone."""
_MAX_EVIDENCE_DROP = 6.0
"""No larger one is tried once the log evidence has fallen this far below its maximum."""
_LARGEST_CLASS_VARIANCE = 1000.0
_STRETCH_VARIANCE = 0.03
"""The prior variance of the factor, near 1, by which a classification task multiplies the centre's slopes."""
_MAX_STRETCH = 0.5
_SCORE_VARIANCE = 100.0
"""The prior variance of the centre's scores, without which rows that it separates would stretch it for ever."""
_ABSORBED_MARGIN = 2.5
"""The amount by which a row with the leverage 1 on the centre raises the score of its own class."""
_SETTLED_SCORES = 0.005
"""The root mean square change of the rows' scores, from one mode to the next, below which the mode has settled."""
_COST_TOLERANCE = 0.1
"""The decrease of a negative log posterior below which a search takes no further step."""
_MAX_STEPS = 5
"""The most steps of a round's search. The next round goes on from its result."""


class Conditioned(NamedTuple):
    """The posterior around one centre."""

    mode: Vec
    """(d,) The posterior mode, averaged over the variances."""
    vote: Vec
    """(2,) The log variances of the slopes and of the level that this rank's rows suggest."""
    log_evidence: float


class OwnPosterior(ABC):
    """A task's ``TaskPosterior`` under the priors of gossip."""

    leverage = 0.0
    """The leverage of a row on the centre, from 0 to 1. Only classification estimates it."""

    def __init__(self, task: Likelihood, local: LocalFit) -> None:
        self.task = task  # A cache uses the task's id as a key, and this reference keeps the id unique.
        self.local = local._replace(posterior=None)
        self.shared: TaskPosterior = local.posterior or make_task_posterior(task)
        self._unscaled = self.shared if task.has_noise else None  # Only a regression tries equal scales again.
        self._weights = self.shared.rows.weights
        self._features = self.shared.rows.shape[0]
        self._prepare()

    def rescale(self, scales: Vec) -> Self:
        """Return the posterior of the same rows, for slopes with these relative prior standard deviations (p,)."""
        if scales.astype(np.float64, copy=False).tobytes() == self.shared.scales.tobytes():  # np.array_equal is slower.
            return self
        posterior = copy(self)
        posterior.shared = (self._unscaled or self.shared).rescale(scales)
        posterior._prepare()
        return posterior

    @cached_property
    def alone_evidence(self) -> float:
        """The log evidence of the model learnt alone, on the scale of ``Conditioned.log_evidence``."""
        ridge_evidence = self.rescale(np.ones(self._features))._compute_ridge_evidence()
        if not self.task.has_noise and self.task.dim > MAX_MIXED_PARAMETERS:
            return ridge_evidence  # The gain of such a classifier is that of a regression, and on another scale.
        return ridge_evidence + max(self.local.log_gain + RIDGE_CHOICE_GAIN, 0.0)

    @abstractmethod
    def _compute_ridge_evidence(self) -> float:
        """Return the log evidence of a ridge around zero whose strength is unknown."""

    @abstractmethod
    def _prepare(self) -> None:
        """Precompute the quantities that all rounds with the present scales need."""

    @abstractmethod
    def _condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        """Return the posterior around the ``centre`` (d,), given the agreed ``vote`` (2,)."""

    def condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        """Return the posterior around the ``centre`` (d,), given any finite ``vote`` (2,) and the last round's mode."""
        plausible_vote = np.minimum(np.maximum(vote, _LOWEST_VOTE), _HIGHEST_VOTE)
        return self._condition(centre.astype(np.float64, copy=False), plausible_vote, last_mode)

    def stretch(self, centre: Vec) -> Vec:
        """Return the ``centre`` (d,) with its slopes at the length that the rows suggest. Regression keeps it."""
        return centre

    def has_settled(self, mode: Vec, last_mode: Vec) -> bool:
        """Return whether the mode has moved so little that the next rounds need not search for it again.

        Regression needs no search, and never settles.
        """
        return False

    def multiply_slopes(self, model: Vec, factors: Vec | float) -> Vec:
        """Return the ``model`` (d,) at the same level, with each feature's slopes times one of the ``factors`` (p,)."""
        changes = self.shared.get_slopes(model) * (np.reshape(factors, (-1, 1)) - 1)
        return model + self.shared.join(changes, np.zeros(1))


class _OfNumbers(OwnPosterior):
    """The exact posterior of least squares on a grid of variances, which are multiples of the unknown noise."""

    def _prepare(self) -> None:
        spectrum = self.shared.spectrum
        self._count = len(self._weights)
        self._level = self.shared.rows.mean_target
        rounding = CANCELLATION_TOLERANCE * self._weights @ self.shared.rows.observations.y**2
        self._unexplained = spectrum.unexplained + rounding + _TINY
        variances = np.exp(_SLOPE_GRID) / max(self._features, 1)
        self._grid = compute_posteriors(spectrum.values, spectrum.products, variances)
        self._level_variances = np.exp(_LEVEL_GRID) + 1 / self._count

    def _compute_log_evidence(self, grid: PosteriorGrid, level_residual: float) -> Mat:
        """Return the log evidence (g, l) for the variances of the slopes and of the level."""
        squares = grid.squares[:, None] + (self._unexplained + level_residual**2 / self._level_variances)
        log_determinants = grid.log_determinants[:, None] + np.log(self._level_variances)
        return compute_log_evidence(log_determinants, squares, self._count)

    def _compute_ridge_evidence(self) -> float:
        """Return the log evidence of a ridge around zero, with the prior of ``l2=auto`` on its strength."""
        (values,), (products,), *_ = self._grid
        grid = compute_posteriors(values, products, _SIGNAL_RATIOS * self._count / (values.sum() or 1.0))
        log_evidence = self._compute_log_evidence(grid, self._level)
        log_evidence += compute_log_prior(_SIGNAL_RATIOS)[:, None] - log(len(_LEVEL_GRID))
        return float(normalise_log_weights(log_evidence.reshape(1, -1))[1][0])

    def _condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        shared = self.shared
        coordinates = shared.to_coordinates(shared.get_slopes(centre))
        (level,) = shared.compute_levels(centre)
        grid = self._grid._replace(prior_means=coordinates)
        level_residual = self._level - level
        log_evidence = self._compute_log_evidence(grid, level_residual)
        max_log_evidence = log_evidence.max()
        weights = np.exp(log_evidence - max_log_evidence) * _compute_grid_prior(_LEVEL_GRID, vote[1])
        weights *= _compute_grid_prior(_SLOPE_GRID, vote[0])[:, None]
        total = weights.sum()
        slope_weights = weights.sum(axis=1) / total
        level_weights = weights.sum(axis=0) / total
        move = slope_weights @ grid.means - coordinates
        level_move = level_residual * (1 - level_weights @ (1 / self._level_variances) / self._count)
        model = centre + shared.join(shared.to_slopes(move), level_move)
        own_vote = np.array([slope_weights @ _SLOPE_GRID, level_weights @ _LEVEL_GRID], like=weights)
        return Conditioned(model, own_vote, number(max_log_evidence + np.log(total)))


def _compute_grid_prior(grid: Vec, vote: float) -> Vec:
    """Return the prior probabilities of a ``grid`` of log variances, which are centred on the ``vote``."""
    densities: Vec = (_VOTE_SPREAD + (grid - vote) ** 2) ** -2
    probabilities: Vec = densities / densities.sum()
    return probabilities


class _OfClasses(OwnPosterior):
    """Laplace's approximation for classification, with a Hessian that is a Kronecker product over rows and classes.

    Where the rows can be separated, four corrections are needed.

    * A rank moves the centre by its variance times its gradient, and rows that the centre fits well have small
      gradients. Similar tasks vote for a small variance, so the centre would stop long before it is confident. The
      variance of a slope is therefore at least one over the number of *uncertain* rows, which scales the move as in
      Newton's method. On noisy rows that is about one over the number of all rows, as with ``strength=1``.
    * The centre begins much too short, because local models are shrunk and a screen shrinks them further. Each rank
      therefore stretches it by a factor that its rows suggest. All ranks agree on that move, so it passes a median.
    * With many independent features, the centre fits the rank's rows merely because it has absorbed them. Both rules
      therefore use approximate leave-one-out scores, or they would make a centre of pure noise confident.
    * The evidence is far too low, and cannot be compared with that of the local model. Learning alone therefore
      counts with the evidence of its ridge, in the same approximation.
    """

    def _prepare(self) -> None:
        self._class_rows = cast(ClassifierPosterior, self.shared).class_rows
        self._axis_count = len(self.shared.spectrum.values)
        labels = self._class_rows.labels
        centred_labels = labels - np.average(labels, axis=1, weights=self._weights, keepdims=True)
        self.leverage = self._estimate_leverage(self.shared.spectrum.values)
        margin = _ABSORBED_MARGIN * self.leverage * (2 if len(labels) == 1 else 1)
        self._absorbed_scores = (margin * centred_labels).astype(labels.dtype)

    def _estimate_leverage(self, squares: Vec) -> float:
        """Return a row's leverage on the centre, from the effective number of features and the rows of all tasks.

        That number is tr(S)^2 / tr(S^2) for the features' covariance S, without the bias of few rows. S has the
        eigenvalues ``squares``, up to a factor.
        """
        count = self._weights.sum()
        concentration = np.square(squares / (squares.sum() + _TINY)).sum() - 1 / max(count - 1, 1)
        return float(1 / (1 + SHARING_TASKS * count * max(concentration, 1 / max(self._features, 1))))

    def _list_deviations(self, slope_variance: float, level_variance: float) -> Vec:
        """Return the prior standard deviations (r + 1,) of the coordinates and of the level."""
        slope_variances = np.full(self._axis_count, slope_variance / max(self._features, 1))
        return cast(Vec, np.sqrt(np.append(slope_variances, level_variance)))

    def _compute_ridge_evidence(self) -> float:
        rows = self._class_rows
        point = np.zeros((len(rows.labels), self._axis_count + 1))
        fit = rows.assess(np.zeros_like(rows.labels))
        log_evidence = np.full(len(_ALONE_VARIANCES), -np.inf)
        for index, variance in enumerate(_ALONE_VARIANCES):
            deviations = self._list_deviations(variance, LEVEL_VAR)
            (point,), (log_evidence[index],), _, fit = rows.condition(
                point, fit, deviations, np.ones(1), _COST_TOLERANCE
            )
            if log_evidence[index] < log_evidence.max() - _MAX_EVIDENCE_DROP:
                break
        return float(np.logaddexp.reduce(log_evidence)) - log(len(log_evidence))

    def stretch(self, centre: Vec) -> Vec:
        """Return the ``centre`` (d,) after one Newton step on a common factor of its slopes."""
        rows = self._class_rows
        weights = self._weights
        scores = rows.score(self.shared.to_points(centre.astype(np.float64, copy=False))) - self._absorbed_scores
        probabilities = rows.assess(scores).probabilities
        levels = self.shared.rows.has_level * (scores @ weights) / weights.sum()
        changes = scores - levels.astype(scores.dtype)[:, None]
        if len(changes) > 1:
            changes -= changes.mean(axis=0)
        errors = probabilities - rows.labels + changes / float(weights.sum() * _SCORE_VARIANCE)
        gradient = (errors * changes).sum(axis=0) @ weights
        step = float(gradient / (rows.compute_curvatures(probabilities, changes) + 1 / _STRETCH_VARIANCE))
        return self.multiply_slopes(centre, 1 - min(max(step, -_MAX_STRETCH), _MAX_STRETCH))

    def has_settled(self, mode: Vec, last_mode: Vec) -> bool:
        squares = np.square(self.shared.to_points(mode - last_mode)).mean(axis=0) @ self._class_rows.mean_squares
        return bool(squares < _SETTLED_SCORES**2)

    def _count_uncertain_rows(self, scores: Mat) -> float:
        """Return the number of rows with equally probable classes that have the curvature of these ``scores``."""
        probabilities = self._class_rows.assess(scores).probabilities
        max_curvature = 1 / 4 if len(scores) == 1 else 1 - 1 / len(scores)
        return float((probabilities * (1 - probabilities)).sum(axis=0) @ self._weights / max_curvature)

    def _condition(self, centre: Vec, vote: Vec, last_mode: Vec) -> Conditioned:
        """Search from the last mode, or from the centre if that is likelier. The next search goes on from there."""
        rows = self._class_rows
        starts = self.shared.to_points(np.array([centre, last_mode - centre]))
        scores = rows.score(starts)
        scores[1] += scores[0]
        starts[0] = 0
        uncertain_rows = 1 + self._count_uncertain_rows(scores[0] - self._absorbed_scores)
        min_variances = np.array([max(self._features, 1), MIN_LEVEL_VARIANCE * self._weights.sum()]) / uncertain_rows
        min_variances = np.fmin(min_variances, _LARGEST_CLASS_VARIANCE)
        variances = np.maximum(np.minimum(np.exp(vote), _LARGEST_CLASS_VARIANCE), min_variances)
        factors = np.maximum(_FACTORS, min_variances[0] / variances[0])
        deviations = self._list_deviations(*variances)
        fits = rows.assess(scores)
        best = (fits.misfits + np.square(starts / deviations).sum(axis=(1, 2)) / 2).argmin()
        fit = type(fits)(*(field[best] for field in fits))
        laplace = rows.condition(starts[best], fit, deviations, factors, _COST_TOLERANCE, _MAX_STEPS)
        points = laplace.points
        (weights,), (log_evidence,) = normalise_log_weights((laplace.log_evidence + _LOG_FACTOR_PRIOR)[None])
        mode = centre + self.shared.to_models(np.tensordot(weights, points, 1))
        level_variances = np.square(points[..., -1]).mean(axis=1) + laplace.last_variances
        own_vote = np.array([weights @ np.log(factors * variances[0]), np.log(weights @ level_variances)])
        return Conditioned(mode, own_vote, float(log_evidence))


def count_features(task: Likelihood) -> int:
    """Return the number p of a task's features, without the constant."""
    return int(cast(Observations, task._get_observations(keeps_sparse=True)).x.shape[1]) - bool(task.intercepts)


def make_posterior(task: Likelihood, local: LocalFit) -> OwnPosterior:
    """Return the posterior of a linear regression or classification task, with equal scales for all features."""
    return _OfNumbers(task, local) if task.has_noise else _OfClasses(task, local)
