"""The own models of least squares, from summaries alone and for many tasks at once.

Every operation works on one task's numbers at a time, along the last axes. So a task gets the same bits in any batch,
and the models do not depend on how the tasks are divided among processes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from dmtl._mixed.fit import WIDTHS, Prior
from dmtl._mixed.own_model import FREE_LEVEL, Alone, OwnModel
from dmtl._mixed.summary import Design, PseudoRows, Tasks, split_into_batches, stack_tasks
from dmtl.core._summary import Summary
from dmtl.core.arrays import Block, Mat, Vec

__all__ = ["SIGNAL_RATIOS", "choose_signal_ratios", "fit_least_squares", "fit_ridges"]

SIGNAL_RATIOS = np.geomspace(1e-4, 1e10, 14 * 16 + 1)
"""The ratios of signal to noise among which the evidence chooses a ridge, as for ``l2=auto``."""
CANCELLATION = 1e-13
"""A centred sum of squares below this share of the uncentred one is rounding."""
NOISE_STEPS = np.concatenate((np.arange(-20.0, -3.0), np.arange(-3.0, 3.0, 0.15), np.arange(3.0, 21.0)))
"""Logarithms of the own residual variance over the typical one that are tried."""
ALONE_NOISE_STEPS = np.arange(-3.0, 3.0, 0.15)
"""The same over the best residual variance of a task that learns alone; all are equally probable."""
STRANGE_NOISE = 0.01
"""Prior probability that the own residual variance has nothing to do with the typical one."""
FEW_ROWS = 5
"""So few rows can lie on a line by chance, and their noise is taken to be at least a tenth of the typical one."""


class _Candidates(NamedTuple):
    """One explanation of the rows of each of n tasks."""

    log_evidence: Vec
    models: Mat
    prior_covariances: Block
    noises: Vec


def fit_ridges(summaries: Sequence[Summary], has_intercept: bool) -> Iterator[tuple[Vec, float]]:
    """Yield the model of learning alone of each task, and the prior variance of its slopes in units of the noise.

    It is the model of ``l2=auto``. With the centred sums C = X'X, g = X'y and t = y'y of m rows, a ridge L has the
    evidence det(I + C / L)^(-1/2) (t - g'(C + L I)^-1 g)^(-(m - 1) / 2).
    """
    size = len(summaries[0].linear)
    for batch in split_into_batches(summaries, size * max(size, len(SIGNAL_RATIOS))):
        models, variances = _fit_ridges(batch, has_intercept)
        yield from zip(models, variances.tolist(), strict=True)


def _fit_ridges(summaries: Sequence[Summary], has_intercept: bool) -> tuple[Mat, Vec]:
    curvatures = np.array([summary.curvature for summary in summaries])
    linear = np.array([summary.linear for summary in summaries])
    squares = np.array([summary.squares for summary in summaries])
    rows = np.array([summary.rows for summary in summaries])
    slopes = linear.shape[1] - has_intercept
    weights = curvatures[:, -1, -1] if has_intercept else rows
    means = has_intercept * curvatures[:, -1, :slopes] / weights[:, None]
    levels = has_intercept * linear[:, -1] / weights
    uncentred = np.diagonal(curvatures, axis1=1, axis2=2)[:, :slopes]
    products = curvatures[:, :slopes, :slopes] - weights[:, None, None] * means[:, :, None] * means[:, None, :]
    varies = np.diagonal(products, axis1=1, axis2=2) > CANCELLATION * uncentred
    products *= varies[:, :, None] & varies[:, None, :]
    totals = squares - weights * levels**2
    has_spread = totals > CANCELLATION * squares
    totals = np.where(has_spread, totals, 1.0)
    gradients = (linear[:, :slopes] - means * (weights * levels)[:, None]) * varies * has_spread[:, None]

    values, vectors = np.linalg.eigh(products)
    is_kept = values > CANCELLATION * (uncentred * varies).sum(axis=1, keepdims=True)
    values *= is_kept
    along = np.vecdot(vectors.mT, gradients[:, None, :]) * is_kept
    explained = along**2 / np.where(is_kept, values, 1.0) / totals[:, None]
    dof = rows - has_intercept
    unexplained = np.maximum(1 - explained.sum(axis=1), 0.0) * (is_kept.sum(axis=1) < dof)
    spreads = values.sum(axis=1) / rows
    spreads = np.where(spreads > 0, spreads, weights / rows)
    stretches = 1 + (SIGNAL_RATIOS / spreads[:, None])[:, :, None] * values[:, None, :]
    misfits = unexplained[:, None] + (explained[:, None, :] / stretches).sum(axis=2)
    log_evidence = -(np.log(stretches).sum(axis=2) + dof[:, None] * np.log(np.maximum(misfits, 1e-300))) / 2
    ridges = spreads / choose_signal_ratios(log_evidence * has_spread[:, None])
    models = np.vecdot(vectors, (along / (values + ridges[:, None]))[:, None, :])
    if has_intercept:
        models = np.column_stack((models, levels - np.vecdot(means, models)))
    return models, 1 / ridges


def choose_signal_ratios(log_evidence: Mat) -> Vec:
    """Return (n,) the geometric posterior mean of ``SIGNAL_RATIOS``, whose evidence each row gives.

    Under the prior every share of the variance that the features explain is equally likely.
    """
    log_posterior = log_evidence + np.log(SIGNAL_RATIOS) - 2 * np.log1p(SIGNAL_RATIOS)
    ratios: Vec = np.exp((_normalise(log_posterior)[0] * np.log(SIGNAL_RATIOS)).sum(axis=1))
    return ratios


def fit_least_squares(
    rows: Sequence[PseudoRows], priors: Sequence[Prior], alone: Sequence[Alone], design: Design
) -> list[OwnModel]:
    """Return the posterior of each task. The ``priors`` differ only in their means and covariances."""
    by_length = defaultdict[int, list[int]](list)
    for index, own in enumerate(rows):
        by_length[len(own.y)].append(index)
    posteriors: dict[int, OwnModel] = {}
    for length, indices in by_length.items():
        for batch in split_into_batches(indices, max(length * len(WIDTHS) * len(NOISE_STEPS), design.parameters**2)):
            tasks = stack_tasks([rows[index] for index in batch])
            fitted = _fit_batch(tasks, [priors[index] for index in batch], [alone[index] for index in batch], design)
            posteriors.update(zip(batch, fitted, strict=True))
    return [posteriors[index] for index in range(len(rows))]


def _fit_batch(tasks: Tasks, priors: Sequence[Prior], alone: Sequence[Alone], design: Design) -> Iterator[OwnModel]:
    """Weigh cooperation against learning alone by their evidence: w = w_alone + P(together) (w_together - w_alone)."""
    together = _cooperate(tasks, priors, design)
    alone_models = np.array([one.model for one in alone])
    cooperation = np.ones(len(priors))
    covariances = together.prior_covariances
    noises = together.noises
    if probability := alone[0].probability:
        variances = np.where(design.is_slope, np.array([one.variance for one in alone])[:, None], FREE_LEVEL)
        separate = _learn_alone(tasks, alone_models * ~design.is_slope, variances, priors[0].noise)
        log_odds = separate.log_evidence - together.log_evidence + np.log(probability / (1 - probability))
        cooperation = np.exp(-np.logaddexp(0.0, log_odds))
        covariances = np.where(cooperation[:, None, None] >= 0.5, covariances, separate.prior_covariances)
        noises = np.where(cooperation >= 0.5, noises, separate.noises)
    models = alone_models + cooperation[:, None] * (together.models - alone_models)
    curvatures = tasks.x.mT @ tasks.x / noises[:, None, None]
    covariances = np.linalg.solve(np.eye(design.parameters) + covariances @ curvatures, covariances)
    return map(OwnModel, models, (covariances + covariances.mT) / 2, noises.tolist(), cooperation.tolist())


def _cooperate(tasks: Tasks, priors: Sequence[Prior], design: Design) -> _Candidates:
    """Average m + cS X'(cXSX' + s^2 I)^-1 (y - Xm) over the widths c of the prior and over the own noise s^2."""
    shared = priors[0]
    means = np.array([prior.mean for prior in priors])
    covariances = np.array([prior.between + prior.uncertainty for prior in priors])
    values, vectors, residuals = _rotate(tasks, means, tasks.x @ covariances @ tasks.x.mT)
    noises, log_priors = _list_noises(shared, design)
    possible = shared.width_shares > 0
    widths = WIDTHS[possible, None] * np.maximum(noises / shared.noise, 1.0) ** shared.coupling
    log_priors = (log_priors + np.log(shared.width_shares[possible])[:, None]).ravel()
    noises = np.tile(noises, len(widths))
    widths = widths.ravel()
    variances = values[:, :, None] * widths + noises
    shares, log_evidence = _normalise(_score_rows(tasks, residuals, variances, noises) + log_priors)
    gains = ((shares * widths)[:, None, :] / variances).sum(axis=2)
    duals = np.vecdot(tasks.x.mT, np.vecdot(vectors, (gains * residuals)[:, None, :])[:, None, :])
    mean_widths = np.exp((shares * np.log(widths)).sum(axis=1))
    mean_noises = np.exp((shares * np.log(noises)).sum(axis=1))
    models = means + np.vecdot(covariances, duals[:, None, :])
    return _Candidates(log_evidence, models, mean_widths[:, None, None] * covariances, mean_noises)


def _learn_alone(tasks: Tasks, means: Mat, variances: Mat, typical_noise: float) -> _Candidates:
    """Return the evidence of priors whose ``variances`` (n, d) scale with a noise of unknown size."""
    values, _, residuals = _rotate(tasks, means, (tasks.x * variances[:, None, :]) @ tasks.x.mT)
    squares = (residuals**2 / (1 + values)).sum(axis=1) + tasks.residuals
    best = np.maximum(squares / tasks.rows, typical_noise * np.where(tasks.rows > FEW_ROWS, 1e-30, 0.1))
    tried = best[:, None] * np.exp(ALONE_NOISE_STEPS)
    log_densities = _score_rows(tasks, residuals, (1 + values)[:, :, None] * tried[:, None, :], tried)
    log_evidence = _normalise(log_densities)[1] - np.log(len(ALONE_NOISE_STEPS))
    noises = np.maximum(squares / np.maximum(tasks.rows - 1, 1), best)
    return _Candidates(log_evidence, means, (noises[:, None] * variances)[:, None, :] * np.eye(means.shape[1]), noises)


def _rotate(tasks: Tasks, means: Mat, covariances: Block) -> tuple[Mat, Block, Mat]:
    """Return the spectra of the pseudo-rows' ``covariances`` (n, r, r), and the residuals in their eigenvectors."""
    values, vectors = np.linalg.eigh(covariances)
    residuals = tasks.y - np.vecdot(tasks.x, means[:, None, :])
    return np.maximum(values, 0.0), vectors, np.vecdot(vectors.mT, residuals[:, None, :])


def _list_noises(prior: Prior, design: Design) -> tuple[Vec, Vec]:
    """Return residual variances and the logarithms of their prior probabilities."""
    if design.is_classical:
        return np.array([prior.noise]), np.zeros(1)
    intervals = np.gradient(NOISE_STEPS)
    usual = np.exp(-prior.noise_freedom / 2 * (NOISE_STEPS + np.exp(-NOISE_STEPS) - 1)) * intervals
    probabilities = (1 - STRANGE_NOISE) * usual / usual.sum() + STRANGE_NOISE * intervals / intervals.sum()
    return prior.noise * np.exp(NOISE_STEPS), np.log(probabilities)


def _score_rows(tasks: Tasks, residuals: Mat, variances: Block, noises: Mat) -> Mat:
    """Return (n, g) the log-density of all rows, for independent ``residuals`` (n, r) with ``variances`` (n, r, g)."""
    unexplained = (tasks.rows - tasks.ranks)[:, None] * np.log(noises) + tasks.residuals[:, None] / noises
    explained = (np.log(variances) + (residuals**2)[:, :, None] / variances).sum(axis=1)
    log_densities: Mat = -(explained + unexplained) / 2
    return log_densities


def _normalise(log_weights: Mat) -> tuple[Mat, Vec]:
    """Return the weights of each row as shares, and the logarithm of their sum."""
    largest = log_weights.max(axis=1)
    weights = np.exp(log_weights - largest[:, None])
    totals = weights.sum(axis=1)
    return weights / totals[:, None], largest + np.log(totals)
