"""A task's own model, given the common part: an average over priors."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.screen import TINY
from dmtl.algorithms._empirical_bayes.numbers import exp, log
from dmtl.algorithms._empirical_bayes.spectrum import Spectrum
from dmtl.algorithms._empirical_bayes.votes import Hyperparameters
from dmtl.core._batched.values import number
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec

__all__ = ["Posterior", "average_posteriors", "backtrack", "compute_local_log_evidence"]

GRID_STEP = 1.5
"""distance between the logarithms of neighbouring variances that a rank tries"""
GRID_DEVIATION = 1.2
"""prior deviation of such a logarithm from the agreed one: a task may differ from the typical one by a factor of 3"""
MEAN_SCALE_VAR = 0.05
"""prior variance of a task's own factor of the common mean"""
NOISE_ROWS = 4
"""number of rows that the typical noise variance counts for, so that a task of a single row has a variance too"""

_WEIGHT_GRID = GRID_STEP * np.arange(-2.0, 3.0)
_INTERCEPT_GRID, _DIRECTION_GRID = (GRID_STEP * axis.ravel() for axis in np.mgrid[-1.0:2.0, -1.0:2.0])
_HYPERPRIOR = np.exp(-(_WEIGHT_GRID[:, None] ** 2 + _INTERCEPT_GRID**2 + _DIRECTION_GRID**2) / (2 * GRID_DEVIATION**2))


class Posterior(NamedTuple):
    """What a rank concludes from the common part and its own rows."""

    model: Vec
    """(d,) the posterior mean"""
    log_evidence: float
    noise_var: float
    vote: Hyperparameters
    """with the posterior means of the three prior variances and of the factor of the mean"""


class _PriorGrid(NamedTuple):
    """Priors N(mean, s^2 (f I + B' diag(v) B)) in the eigenbasis of a spectrum, for each f and each v."""

    mean: Vec
    """(d,)"""
    basis: Mat
    """B, (p, d)"""
    factors: Vec
    """f, (a,)"""
    variances: Mat
    """v, (a, g, p); one may be negative as long as the covariance is not"""


class _PosteriorGrid(NamedTuple):
    """The posterior under each prior of a grid."""

    log_evidence: Mat
    """(a, g)"""
    noise_var: Mat
    """(a, g)"""
    coefficients: Mat
    """(a, g, p) of the prior's basis"""
    shrinkage: Mat
    """(a, d) the factors by which the rows shrink a combination of that basis"""
    isotropic_shifts: Mat
    """(a, d) from the prior mean to the posterior mean, apart from that shrunk combination"""


def _solve_grid(spectrum: Spectrum, priors: _PriorGrid, task: Likelihood, typical_noise_var: float) -> _PosteriorGrid:
    """Return the posterior under each prior, by Woodbury's identity."""
    values = spectrum.values
    basis = priors.basis
    factors = priors.factors[:, None]
    offset = priors.mean - spectrum.to_eigenbasis(spectrum.at)
    shrinkage = 1 / (1 + factors * values)
    descent = -(spectrum.slope + values * offset) * shrinkage
    # The sum of squares is expanded around the task's own model, where no large terms cancel.
    squares = 2 * spectrum.misfit + np.vecdot(
        (values * offset + 2 * spectrum.slope) * offset - factors * spectrum.slope**2, shrinkage
    )
    weighted_basis = basis * (values * shrinkage)[:, None]
    projections = (descent @ basis.T)[:, None]
    system = np.eye(len(basis)) + priors.variances[..., None] * (weighted_basis @ basis.T)[:, None]
    coefficients = np.linalg.solve(system, (priors.variances * projections)[..., None])[..., 0]
    squares = squares[:, None] - (coefficients * projections).sum(axis=2)
    log_determinant = np.linalg.slogdet(system).logabsdet - np.log(shrinkage).sum(axis=1, keepdims=True)
    means = coefficients, shrinkage, factors * descent
    if not task.has_noise:
        return _PosteriorGrid(-(log_determinant + squares) / 2, np.ones_like(squares), *means)
    rows = task.training_rows + NOISE_ROWS
    noise_var = (np.maximum(squares, 0) + NOISE_ROWS * typical_noise_var) / rows + TINY
    return _PosteriorGrid(-(log_determinant + rows * np.log(noise_var)) / 2, noise_var, *means)


def average_posteriors(
    spectrum: Spectrum, common: Mat, hyper: Hyperparameters, task: Likelihood, typical_noise_var: float
) -> Posterior:
    """Average the posteriors of priors around the agreed one by their evidence; ``common`` has the shape (1 + r, d)."""
    intercepts = task.intercepts
    slopes = task.dim - intercepts
    noise_deviation = exp(hyper.log_noise_var / 2)
    mean = common[0].copy()
    mean[:slopes] *= hyper.mean_scale
    mean_direction = common[0] / noise_deviation
    mean_direction[slopes:] = 0
    vectors = mean, _make_intercept_basis(spectrum, intercepts), mean_direction, common[1:] / noise_deviation
    rotated = spectrum.to_eigenbasis(np.vstack(vectors))

    factors = np.exp(_WEIGHT_GRID)
    variances = np.empty((len(factors), len(_INTERCEPT_GRID), len(rotated) - 1), like=rotated)
    variances[..., :intercepts] = (np.exp(_INTERCEPT_GRID) - factors[:, None])[..., None]
    variances[..., intercepts] = MEAN_SCALE_VAR
    variances[..., intercepts + 1 :] = np.exp(hyper.log_direction_var + _DIRECTION_GRID)[:, None]
    grid = _solve_grid(spectrum, _PriorGrid(rotated[0], rotated[1:], factors, variances), task, typical_noise_var)

    log_posterior = grid.log_evidence + np.log(_HYPERPRIOR / _HYPERPRIOR.sum())
    weights = np.exp(log_posterior - log_posterior.max())
    total = number(weights.sum())
    weights /= total
    vote = hyper._replace(
        log_weight_var=hyper.log_weight_var + number(weights.sum(axis=1) @ _WEIGHT_GRID),
        log_intercept_var=hyper.log_intercept_var + number(weights.sum(axis=0) @ _INTERCEPT_GRID),
        log_direction_var=hyper.log_direction_var + number(weights.sum(axis=0) @ _DIRECTION_GRID),
        mean_scale=hyper.mean_scale + number(np.vdot(weights, grid.coefficients[..., intercepts])) / noise_deviation,
    )
    combinations = (weights[:, None] @ grid.coefficients)[:, 0] @ rotated[1:]
    shift = weights.sum(axis=1) @ grid.isotropic_shifts + (grid.shrinkage * combinations).sum(axis=0)
    model = mean + spectrum.from_eigenbasis(shift)
    return Posterior(model, number(log_posterior.max()) + log(total), number(np.vdot(weights, grid.noise_var)), vote)


def compute_local_log_evidence(
    spectrum: Spectrum, local_model: Vec, factor: float, task: Likelihood, typical_noise_var: float
) -> float:
    """Return the log evidence of learning alone.

    Under that prior the weights lie around 0 with ``factor`` times the agreed variance, and the intercepts around those
    of ``local_model``.
    """
    intercepts = task.intercepts
    mean = local_model.copy()
    mean[: task.dim - intercepts] = 0
    rotated = spectrum.to_eigenbasis(np.vstack((mean, _make_intercept_basis(spectrum, intercepts))))
    variances = np.full((1, 1, intercepts), exp(GRID_STEP) - factor, like=rotated)
    prior = _PriorGrid(rotated[0], rotated[1:], np.array([factor], like=rotated), variances)
    return number(_solve_grid(spectrum, prior, task, typical_noise_var).log_evidence[0, 0])


def backtrack(spectrum: Spectrum, model: Vec, task: Likelihood) -> Vec:
    """Halve the step from the point of expansion to ``model`` (d,) until the expansion holds, and return its end."""
    step = model - spectrum.at
    rotated = spectrum.to_eigenbasis(step)
    allowed_change = number(spectrum.slope @ rotated + 0.75 * spectrum.values @ rotated**2)
    for length in 0.5 ** np.arange(20):
        candidate = spectrum.at + length * step
        if task.misfit(candidate) <= spectrum.misfit + length * allowed_change:
            return np.asarray(candidate)
    return spectrum.at


def _make_intercept_basis(spectrum: Spectrum, intercepts: int) -> Mat:
    """Return a change of each intercept by its prior standard deviation, (intercepts, d)."""
    d = len(spectrum.scale)
    basis: Mat = np.eye(intercepts, d, d - intercepts) * spectrum.scale
    return basis
