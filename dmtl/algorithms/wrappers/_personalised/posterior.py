"""Posterior means and evidence for normal priors on a task's slopes and on its level.

The likelihood enters by its quadratic expansion, in the eigenbasis of 'empirical-bayes'. That is exact for numbers,
whose noise is integrated out, and Laplace's approximation for classes and counts. Variances are in units of the noise.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.alone import CANCELLATION
from dmtl._mixed.evidence import normalise
from dmtl.algorithms._auto.wide._posterior import Spectrum
from dmtl.algorithms.wrappers._personalised.geometry import Geometry, centre_moments
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.core.types import Block, Mat, Vec

__all__ = ["RATIOS", "Posterior", "Quadratic"]

RATIOS = np.geomspace(1e-2, 1e8, 16)
"""The variances that a task's deviation from the mean of its prior may add to a score."""
_RATIOS_WITHOUT_NOISE = 8
"""Classes and counts try only the first ratios, because the others stand for scores in the hundreds."""
_LEVEL_VARIANCES = np.array([0.04, 0.13, 0.4, 1.3, 4.0, 100.0])
_LEVEL_PRIOR = np.array([0.125, 0.175, 0.125, 0.05, 0.025, 0.5])
"""With even odds a task's level is its own, for which the last variance stands."""
_NEWTON_STEPS = 5
_SETTLED = 0.3
"""A change of the log evidence below which no further step is taken."""
_TINY = 1e-300


class Posterior(NamedTuple):
    """The average over several priors of the slopes."""

    model: Vec
    """(d,)"""
    log_evidence: float
    noise_var: float
    """That of a row of mean weight; 1 for classes and counts."""
    uncertainty: float
    """The posterior variance of a new row's scores."""


class Quadratic:
    """The negative log-likelihood to second order around a model, in which slopes and level are independent."""

    def __init__(self, task: Likelihood, geometry: Geometry, model: Vec) -> None:
        gradient, moments, scores = task.expansion(model)
        self._task = task
        self._geometry = geometry
        self._model = model
        self._unit = task._mean_weight() if task.has_noise else 1.0
        self._dof = task.training_rows - geometry.has_intercept
        centred, self._mean_row = centre_moments(moments / self._unit, geometry.has_intercept)
        feature_values, feature_axes = np.linalg.eigh(centred / np.outer(geometry.scales, geometry.scales))
        score_values, score_axes = np.linalg.eigh(scores)
        score_values = np.maximum(score_values, 0)
        level_gradient = gradient[-len(scores) :] * geometry.has_intercept / self._unit
        slope_gradient = geometry.get_slopes(gradient) / self._unit - np.outer(self._mean_row, level_gradient)
        values = np.outer(np.maximum(feature_values, 0), score_values).ravel()
        deviations = np.repeat(1 / geometry.scales, len(scores))
        rotated_gradient = (feature_axes.T / geometry.scales @ slope_gradient @ score_axes).ravel()
        misfit = task.misfit(model) / self._unit
        self._spectrum = Spectrum(
            model[: len(values)], misfit, rotated_gradient, values, deviations, feature_axes, score_axes
        )
        self._level_gradient = level_gradient @ score_axes
        self.level_values: Vec = moments[-1, -1] / self._unit * score_values * geometry.has_intercept
        """(c,) The eigenvalues of the curvature along the level."""

    def fit_residuals(self, model: Vec) -> Mat:
        """Return the slopes (p, c) of a moderate ridge regression on what a ``model`` leaves unexplained."""
        spectrum = self._spectrum
        gradient = self._task.expansion(model).slope / self._unit
        centred = self._geometry.get_slopes(gradient) - np.outer(self._mean_row, gradient[-len(spectrum.scores) :])
        if not spectrum.values.any():
            return np.zeros_like(centred)
        rotated = spectrum.to_eigenbasis(centred.ravel() * spectrum.scale**2)
        step = -rotated / (spectrum.values + spectrum.values.mean() / 2)
        return spectrum.from_eigenbasis(step).reshape(centred.shape)

    def average(self, means: Block, prior: Mat) -> Posterior:
        """Average over slopes around each of the ``means`` (a, p, c); ``prior`` (a, r) weights these and ``RATIOS``."""
        posterior = self._average_once(means, prior)
        for _ in range(0 if self._task.has_noise else _NEWTON_STEPS - 1):
            if not np.isfinite(self._task.misfit(posterior.model)):
                break
            earlier = posterior
            posterior = Quadratic(self._task, self._geometry, earlier.model)._average_once(means, prior)
            if abs(posterior.log_evidence - earlier.log_evidence) < _SETTLED:
                break
        return posterior

    def compare(self, means: Block, prior: Mat) -> Vec:
        """Return the log evidence (a,) of each of the ``means`` (a, p, c) by itself, from this expansion alone."""
        pairs = zip(means[:, None], prior[:, None], strict=True)
        return np.array([self._average_once(mean, weights).log_evidence for mean, weights in pairs])

    def _average_once(self, means: Block, prior: Mat) -> Posterior:
        spectrum = self._spectrum
        has_noise = self._task.has_noise
        ratios = RATIOS if has_noise else RATIOS[:_RATIOS_WITHOUT_NOISE]
        variances = ratios[:, None] / self._geometry.total_variance
        offsets = spectrum.to_eigenbasis(means.reshape(len(means), -1) - spectrum.at)[:, None]
        moves, changes, penalties, volumes = _solve(spectrum.values, spectrum.slope, offsets, variances)
        if has_noise:
            squares = np.maximum(2 * spectrum.misfit + changes, CANCELLATION * spectrum.misfit) + penalties + _TINY
            deviances = self._dof * np.log(squares)
            noise_vars = squares / max(self._dof, 1)
        else:  # The expansion is poor far from its model, so each posterior mean is charged its true misfit.
            misfits = [[self._task.misfit(model) for model in models] for models in self._apply(moves)]
            deviances = 2 * np.fmin(misfits, 1 / _TINY) + penalties + np.log1p(LEVEL_VAR * self.level_values).sum()
            noise_vars = np.ones_like(deviances)
        log_weights = np.log(prior[:, : len(ratios)]) - (deviances + volumes) / 2
        (weights,), (log_evidence,) = normalise(log_weights.reshape(1, -1))
        new_variances = np.repeat(self._geometry.new_variances, len(spectrum.scores))
        uncertainties = noise_vars * (variances / (1 + variances * spectrum.values) @ new_variances)
        model = self._apply(weights @ moves.reshape(len(weights), -1))
        return Posterior(model, log_evidence, weights @ noise_vars.ravel(), weights @ uncertainties.ravel())

    def share_level(self, offset: Vec, noise_var: float) -> Vec:
        """Return the posterior mean (c,) of a change of the level, if that of the neighbours lies at ``offset``."""
        axes = self._spectrum.scores
        variances = _LEVEL_VARIANCES[:, None]
        offsets = np.tile(offset @ axes, (len(variances), 1))
        offsets[-1] = 0  # A level of its own does not depend on the neighbours, so it prevails if theirs is remote.
        moves, changes, penalties, volumes = _solve(self.level_values, self._level_gradient, offsets, variances)
        deviances = changes + penalties
        if self._task.has_noise:
            dof = max(self._dof, 1)
            deviances = (dof + 1) * np.log(dof * noise_var + np.maximum(deviances, 0))
        else:
            shifts = np.pad(moves @ axes.T, ((0, 0), (len(self._spectrum.at), 0)))
            deviances = 2 * np.fmin([self._task.misfit(self._model + shift) for shift in shifts], 1 / _TINY) + penalties
        (weights,), _ = normalise((np.log(_LEVEL_PRIOR) - (deviances + volumes) / 2)[None])
        change: Vec = axes @ (weights[:-1] @ moves[:-1])
        return change

    def _apply(self, moves: Mat) -> Mat:
        """Return the models (..., d) after ``moves`` of the slopes in the eigenbasis, and a step of the level."""
        changes = self._spectrum.from_eigenbasis(moves)
        if self._geometry.has_intercept:
            step = self._spectrum.scores @ (self._level_gradient / (self.level_values + 1))
            intercepts = -step - self._mean_row @ self._geometry.get_slopes(changes)
            changes = np.concatenate((changes, intercepts), axis=-1)
        return self._model + changes


def _solve(values: Vec, gradient: Vec, offsets: Block, variances: Mat) -> tuple[Block, Mat, Mat, Vec]:
    """Minimise a diagonal quadratic under the priors N(offset, variance I), for each of the ``variances`` (r, 1).

    Return the minimisers, twice the values of the quadratic and of the priors' exponents there, and log determinants.
    """
    stretches = 1 + variances * values
    moves = (offsets - variances * gradient) / stretches
    changes = np.vecdot(2 * gradient + values * moves, moves)
    penalties = (variances * np.square((gradient + values * offsets) / stretches)).sum(axis=-1)
    return moves, changes, penalties, np.log(stretches).sum(axis=-1)
