"""The posterior of a task's own model given the common part, averaged over a grid of priors.

The common part is the mean and the directions that all tasks share. A spectrum is the second-order expansion of the
task's negative log-likelihood, in the eigenbasis of its Hessian.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.algorithms.auto.empirical_bayes.numbers import exp, log
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.core._batched.values import number
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec
from dmtl.stats.linear.posterior import compute_log_evidence, compute_posteriors, condition_directions
from dmtl.stats.mixed.screen import TINY

GRID_STEP = 1.5
"""The spacing of the grid of log variances that a rank tries."""
GRID_DEVIATION = 1.2
"""The prior standard deviation of a log variance around the agreed one, so a task may differ by a factor of 3."""
MEAN_SCALE_VAR = 0.05
"""The prior variance of the factor by which a task scales the common mean."""
NOISE_ROWS = 4
"""The number of rows that the typical noise variance counts for, so that a task of a single row has a variance too."""

_WEIGHT_GRID = GRID_STEP * np.arange(-2.0, 3.0)
_INTERCEPT_GRID, _DIRECTION_GRID = (GRID_STEP * axis.ravel() for axis in np.mgrid[-1.0:2.0, -1.0:2.0])
_HYPERPRIOR = np.exp(-(_WEIGHT_GRID[:, None] ** 2 + _INTERCEPT_GRID**2 + _DIRECTION_GRID**2) / (2 * GRID_DEVIATION**2))


class Posterior(NamedTuple):
    """The posterior of a rank's model, given the common part and the rank's own rows."""

    model: Vec
    """(d,) The posterior mean."""
    log_evidence: float
    noise_var: float
    vote: Hyperparameters
    """The hyperparameters, with the posterior means of the three prior variances and of the factor of the mean."""


class _PriorGrid(NamedTuple):
    """The priors N(mean, s^2 (f I + B' diag(v) B)) in the eigenbasis of a spectrum, for each f and each v.

    In shapes, ``a`` counts the values of f, ``g`` the values of v, and ``p`` the rows of B.
    """

    mean: Vec
    """(d,)"""
    basis: Mat
    """(p, d) The basis B."""
    factors: Vec
    """(a,) The factors f."""
    variances: Mat
    """(a, g, p) The variances v. An entry may be negative, as long as the covariance stays positive semidefinite."""


class _PosteriorGrid(NamedTuple):
    """The posterior under each prior of a ``_PriorGrid``, whose letters the shapes use."""

    log_evidence: Mat
    """(a, g)"""
    noise_var: Mat
    """(a, g)"""
    coefficients: Mat
    """(a, g, p) The posterior coefficients of the prior's basis vectors."""
    shrinkage: Mat
    """(a, d) The factors by which the rows shrink a combination of the basis vectors."""
    isotropic_shifts: Mat
    """(a, d) The shift from the prior mean to the posterior mean, without the shrunk combination of the basis vectors.
    """


def _solve_grid(spectrum: Spectrum, priors: _PriorGrid, task: Likelihood, typical_noise_var: float) -> _PosteriorGrid:
    """Return the posterior under each prior."""
    basis = priors.basis
    offset = priors.mean - spectrum.to_eigenbasis(spectrum.at)
    grid = compute_posteriors(spectrum.values, -spectrum.slope, priors.factors, offset)
    shrinkage = grid.prior_shares
    descent = -(spectrum.slope + spectrum.values * offset) * shrinkage
    information = (basis * (spectrum.values * shrinkage)[:, None]) @ basis.T
    directions = condition_directions(information[:, None], (descent @ basis.T)[:, None], priors.variances)
    squares = (2 * spectrum.misfit + grid.square_changes)[:, None] + directions.square_changes
    log_determinants = grid.log_determinants[:, None] + directions.log_determinants
    mean_parts = directions.coefficients, shrinkage, grid.variances * descent
    if not task.has_noise:
        return _PosteriorGrid(compute_log_evidence(log_determinants, squares), np.ones_like(squares), *mean_parts)
    row_count = task.training_rows + NOISE_ROWS
    noise_var = (np.maximum(squares, 0) + NOISE_ROWS * typical_noise_var) / row_count + TINY
    return _PosteriorGrid(compute_log_evidence(log_determinants, noise_var, row_count), noise_var, *mean_parts)


def average_posteriors(
    spectrum: Spectrum, common_part: Mat, hyper: Hyperparameters, task: Likelihood, typical_noise_var: float
) -> Posterior:
    """Average the posteriors of a grid of priors around the agreed one, weighted by their evidence.

    ``common_part`` (1 + r, d) holds the common mean and the r common directions.
    """
    intercept_count = task.intercepts
    slope_count = task.dim - intercept_count
    noise_deviation = exp(hyper.log_noise_var / 2)
    mean = common_part[0].copy()
    mean[:slope_count] *= hyper.mean_scale
    mean_direction = common_part[0] / noise_deviation
    mean_direction[slope_count:] = 0
    vectors = mean, _make_intercept_basis(spectrum, intercept_count), mean_direction, common_part[1:] / noise_deviation
    coordinates = spectrum.to_eigenbasis(np.vstack(vectors))

    factors = np.exp(_WEIGHT_GRID)
    variances = np.empty((len(factors), len(_INTERCEPT_GRID), len(coordinates) - 1), like=coordinates)
    variances[..., :intercept_count] = (np.exp(_INTERCEPT_GRID) - factors[:, None])[..., None]
    variances[..., intercept_count] = MEAN_SCALE_VAR
    variances[..., intercept_count + 1 :] = np.exp(hyper.log_direction_var + _DIRECTION_GRID)[:, None]
    grid = _solve_grid(
        spectrum, _PriorGrid(coordinates[0], coordinates[1:], factors, variances), task, typical_noise_var
    )

    log_posterior = grid.log_evidence + np.log(_HYPERPRIOR / _HYPERPRIOR.sum())
    weights = np.exp(log_posterior - log_posterior.max())
    total_weight = number(weights.sum())
    weights /= total_weight
    vote = hyper._replace(
        log_weight_var=hyper.log_weight_var + number(weights.sum(axis=1) @ _WEIGHT_GRID),
        log_intercept_var=hyper.log_intercept_var + number(weights.sum(axis=0) @ _INTERCEPT_GRID),
        log_direction_var=hyper.log_direction_var + number(weights.sum(axis=0) @ _DIRECTION_GRID),
        mean_scale=hyper.mean_scale
        + number(np.vdot(weights, grid.coefficients[..., intercept_count])) / noise_deviation,
    )
    combinations = (weights[:, None] @ grid.coefficients)[:, 0] @ coordinates[1:]
    shift = weights.sum(axis=1) @ grid.isotropic_shifts + (grid.shrinkage * combinations).sum(axis=0)
    model = mean + spectrum.from_eigenbasis(shift)
    return Posterior(
        model, number(log_posterior.max()) + log(total_weight), number(np.vdot(weights, grid.noise_var)), vote
    )


def compute_local_log_evidence(
    spectrum: Spectrum, local_model: Vec, factor: float, task: Likelihood, typical_noise_var: float
) -> float:
    """Return the log evidence of learning alone.

    Under that prior the weights lie around 0 with ``factor`` times the agreed variance, and the intercepts around those
    of ``local_model``.
    """
    intercept_count = task.intercepts
    mean = local_model.copy()
    mean[: task.dim - intercept_count] = 0
    coordinates = spectrum.to_eigenbasis(np.vstack((mean, _make_intercept_basis(spectrum, intercept_count))))
    variances = np.full((1, 1, intercept_count), exp(GRID_STEP) - factor, like=coordinates)
    prior = _PriorGrid(coordinates[0], coordinates[1:], np.array([factor], like=coordinates), variances)
    return number(_solve_grid(spectrum, prior, task, typical_noise_var).log_evidence[0, 0])


def backtrack(spectrum: Spectrum, model: Vec, task: Likelihood) -> Vec:
    """Return the point of expansion plus the step to ``model`` (d,), halved until the expansion predicts the loss.

    If 20 lengths fail, the result is the point of expansion.
    """
    step = model - spectrum.at
    step_coordinates = spectrum.to_eigenbasis(step)
    allowed_change = number(spectrum.slope @ step_coordinates + 0.75 * spectrum.values @ step_coordinates**2)
    for length in 0.5 ** np.arange(20):
        candidate = spectrum.at + length * step
        if task.misfit(candidate) <= spectrum.misfit + length * allowed_change:
            return np.asarray(candidate)
    return spectrum.at


def _make_intercept_basis(spectrum: Spectrum, intercept_count: int) -> Mat:
    """Return one vector (d,) for each intercept, which changes that intercept by its prior standard deviation."""
    d = len(spectrum.scale)
    basis: Mat = np.eye(intercept_count, d, d - intercept_count) * spectrum.scale
    return basis
