"""The candidate models of least-squares tasks, computed from their summaries for many tasks at once.

A candidate is a task's posterior under one prior, with its evidence. The prior comes from the other tasks, or from the
task's own rows if it learns alone. A summary is given as a few pseudo-rows with the same quadratic loss as the real
rows.

Every operation works on one task's numbers at a time, along the last axes. So a task gets bitwise equal results in any
batch, and the models do not depend on how the tasks are divided among processes.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from dmtl.core.arrays import Block, Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights
from dmtl.stats.linear.posterior import PosteriorGrid, compute_log_evidence_at, compute_posteriors
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.fit import Prior
from dmtl.stats.mixed.limits import ENOUGH_ROWS
from dmtl.stats.mixed.own_model import Candidate
from dmtl.stats.mixed.population import POOLED_DOF, WIDTHS
from dmtl.stats.mixed.summary import Design, Tasks

NOISE_STEPS = np.concatenate((np.arange(-20.0, -3.0), np.arange(-3.0, 3.0, 0.15), np.arange(3.0, 21.0)))
"""The grid of logarithms of a task's own residual variance over the typical one."""
ALONE_NOISE_STEPS = np.arange(-3.0, 3.0, 0.15)
"""The uniform grid of logarithms of the residual variance over its best estimate, for a task that learns alone."""
HEAVY_TAIL_PROBABILITY = 0.1
HEAVY_TAIL_SCALE = 2.0
"""With the probability ``HEAVY_TAIL_PROBABILITY``, the log ratio of own to typical noise is Cauchy with this scale.
Without that tail a noisy task could explain its rows only by slopes of its own, which would follow the noise."""


def fit_cooperative_candidate(tasks: Tasks, priors: Sequence[Prior], design: Design) -> Candidate:
    """Return the candidate that combines each task's rows with its prior from the other tasks.

    The model is the average of m + cS X'(cXSX' + s^2 I)^-1 (y - Xm) over the widths c of the prior N(m, cS) and over
    the task's own noise variance s^2.

    The ``priors`` differ only in their means and covariances. A task with more noise than usual also deviates more.
    """
    first_prior = priors[0]
    means = np.array([prior.mean for prior in priors])
    covariances = np.array([prior.between + prior.uncertainty for prior in priors])
    eigenvalues, eigenvectors, residuals = _rotate_residuals(tasks, means, tasks.x @ covariances @ tasks.x.mT)
    noises, log_priors = _list_noises(first_prior, design)
    is_possible = first_prior.width_shares > 0
    widths = WIDTHS[is_possible, None] * np.sqrt(np.maximum(noises / first_prior.noise, 1.0))
    log_priors = (log_priors + np.log(first_prior.width_shares[is_possible])[:, None]).ravel()
    noises = np.tile(noises, len(widths))
    widths = widths.ravel()
    grid, squares = _condition(tasks, eigenvalues, residuals, widths / noises)
    shares, log_evidence = normalise_log_weights(
        compute_log_evidence_at(grid.log_determinants, squares, tasks.rows[:, None], noises) + log_priors
    )
    gains = ((shares * widths / noises)[:, :, None] * grid.prior_shares).sum(axis=1)
    duals = np.vecdot(tasks.x.mT, np.vecdot(eigenvectors, (gains * residuals)[:, None, :])[:, None, :])
    mean_widths = np.exp((shares * np.log(widths)).sum(axis=1))
    mean_noises = np.exp((shares * np.log(noises)).sum(axis=1))
    models = means + np.vecdot(covariances, duals[:, None, :])
    return Candidate(log_evidence, models, mean_widths[:, None, None] * covariances, mean_noises)


def fit_alone_candidate(tasks: Tasks, alone: Alone, typical_noise: float, design: Design) -> Candidate:
    """Return the candidate of learning alone, whose prior scales with a noise variance of unknown size."""
    means, roots = alone.compute_prior(design)
    loadings = tasks.x @ roots
    eigenvalues, _, residuals = _rotate_residuals(tasks, means, loadings @ loadings.mT)
    grid, grid_squares = _condition(tasks, eigenvalues, residuals, np.ones(1))
    squares = grid_squares[:, 0]
    # A few rows can lie on a line by chance.
    best_noises = np.maximum(squares / tasks.rows, typical_noise * np.where(tasks.rows >= ENOUGH_ROWS, 1e-30, 0.1))
    trial_noises = best_noises[:, None] * np.exp(ALONE_NOISE_STEPS)
    log_densities = compute_log_evidence_at(grid.log_determinants, grid_squares, tasks.rows[:, None], trial_noises)
    log_evidence = normalise_log_weights(log_densities)[1] - np.log(len(ALONE_NOISE_STEPS)) + alone.log_gain
    noises = np.maximum(squares / np.maximum(tasks.rows - 1, 1), best_noises)
    return Candidate(log_evidence, alone.model, noises[:, None, None] * (roots @ roots.mT), noises)


def _rotate_residuals(tasks: Tasks, means: Mat, covariances: Block) -> tuple[Mat, Block, Mat]:
    """Return eigenvalues and eigenvectors of the rows' ``covariances`` (n, r, r), and the residuals in that basis."""
    eigenvalues, eigenvectors = np.linalg.eigh(covariances)
    residuals = tasks.y - np.vecdot(tasks.x, means[:, None, :])
    return np.maximum(eigenvalues, 0.0), eigenvectors, np.vecdot(eigenvectors.mT, residuals[:, None, :])


def _list_noises(prior: Prior, design: Design) -> tuple[Vec, Vec]:
    """Return a grid of residual variances around the prior's typical one, and their log prior probabilities.

    The classical model has only the typical variance.
    """
    if design.is_classical:
        return np.array([prior.noise]), np.zeros(1)
    intervals = np.gradient(NOISE_STEPS)
    usual_weights = (
        np.exp(-(POOLED_DOF + prior.noise_freedom) / 2 * (NOISE_STEPS + np.exp(-NOISE_STEPS) - 1)) * intervals
    )
    tail_weights = intervals / (HEAVY_TAIL_SCALE**2 + NOISE_STEPS**2)
    probabilities = (
        1 - HEAVY_TAIL_PROBABILITY
    ) * usual_weights / usual_weights.sum() + HEAVY_TAIL_PROBABILITY * tail_weights / tail_weights.sum()
    return prior.noise * np.exp(NOISE_STEPS), np.log(probabilities)


def _condition(tasks: Tasks, eigenvalues: Mat, residuals: Mat, factors: Vec) -> tuple[PosteriorGrid, Mat]:
    """Return the posteriors and the sums of squares (n, g), for g ``factors`` of the covariances over the noise."""
    grid = compute_posteriors(eigenvalues, np.sqrt(eigenvalues) * residuals, factors)
    return grid, np.vecdot(np.square(residuals)[:, None], grid.prior_shares) + tasks.residuals[:, None]
