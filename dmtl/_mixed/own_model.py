"""A rank's own model: its rows under the prior that the other tasks give.

The rank does not trust that prior blindly. It weighs several widths of it, and the model of learning alone, by how
probable they make its rows. So a task that is unlike the others, or that has been told lies, falls back on itself.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.fit import WIDTHS, Prior
from dmtl._mixed.likelihoods import expand, negative_log_likelihood
from dmtl._mixed.summary import Design, PseudoRows
from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec

__all__ = ["Alone", "OwnModel", "fit_own_model"]

NOISE_STEPS = np.concatenate((np.arange(-20.0, -3.0), np.arange(-3.0, 3.0, 0.15), np.arange(3.0, 21.0)))
"""Logarithms of the own residual variance over the typical one that are tried."""
STRANGE_NOISE = 0.01
"""Prior probability that the own residual variance has nothing to do with the typical one."""
FREE_LEVEL = 30.0
"""Prior variance of the intercept of a task that learns alone, in units of its noise."""
MOST_NEWTON_STEPS = 30


class Alone(NamedTuple):
    """The rank's model without cooperation."""

    model: Vec
    """(d,)"""
    variance: float
    """The prior variance of a slope under which that is the posterior mode, in units of the noise."""
    probability: float
    """The prior probability that the task has nothing in common with the others."""


class OwnModel(NamedTuple):
    """The posterior of a rank's own task."""

    model: Vec
    """(d,)"""
    covariance: Mat
    """(d, d)"""
    noise: float
    cooperation: float
    """The posterior probability that the task is like the others."""


class _Candidate(NamedTuple):
    log_evidence: float
    model: Vec
    prior_covariance: Mat
    noise: float


def fit_own_model(rows: Observations, own: PseudoRows | None, prior: Prior, alone: Alone, design: Design) -> OwnModel:
    """Return the posterior; ``own`` are the pseudo-rows of ``rows`` for least squares, and None otherwise."""
    alone_mean = np.where(design.is_slope, 0.0, alone.model)
    alone_covariance = np.diag(np.where(design.is_slope, alone.variance, FREE_LEVEL))
    together = _cooperate_by_laplace(rows, prior, design) if own is None else _cooperate_exactly(own, prior, design)
    cooperation = 1.0
    apart = together
    if alone.probability:
        if own is None:
            apart = _find_mode(rows, alone_mean, alone_covariance, alone.model)
        else:
            apart = _learn_alone_exactly(own, alone_mean, alone_covariance, prior.noise)
        log_odds = apart.log_evidence - together.log_evidence + np.log(alone.probability / (1 - alone.probability))
        cooperation = float(np.exp(-np.logaddexp(0.0, log_odds)))
    model: Vec = alone.model + cooperation * (together.model - alone.model)
    likelier = together if cooperation >= 0.5 else apart
    curvature = expand(rows, model).curvature / likelier.noise
    covariance = np.linalg.solve(np.eye(len(model)) + likelier.prior_covariance @ curvature, likelier.prior_covariance)
    if rows.family == "bernoulli" and not design.is_classical:
        model = _moderate(rows, model, covariance)
    return OwnModel(model, (covariance + covariance.T) / 2, float(likelier.noise), cooperation)


def _moderate(rows: Observations, mode: Vec, covariance: Mat) -> Vec:
    """Return a model whose probabilities are near the posterior's expected ones; the mode's are too confident.

    The skew of the likelihood takes the mode to the mean, and MacKay's factor then shrinks the scores by their
    variance.
    """
    skew = expand(rows, mode, covariance).linear - expand(rows, mode).linear
    score_variance = float(np.median(np.vecdot(rows.x @ covariance, rows.x)))
    moderated: Vec = (mode + covariance @ skew) / np.sqrt(1 + np.pi / 8 * score_variance)
    return moderated


def _cooperate_exactly(own: PseudoRows, prior: Prior, design: Design) -> _Candidate:
    """Average the posterior means of least squares over the widths of the prior and over the own noise."""
    covariance = prior.between + prior.uncertainty
    values, vectors = np.linalg.eigh(own.x @ covariance @ own.x.T)
    residuals = (own.y - own.x @ prior.mean) @ vectors
    noises, log_priors = _list_noises(prior, design)
    possible = prior.width_shares > 0
    widths = WIDTHS[possible, None] * np.maximum(noises / prior.noise, 1.0) ** prior.coupling
    variances = widths[:, :, None] * np.maximum(values, 0.0) + noises[:, None]
    log_evidence = _score_rows(own, residuals, variances, noises) + log_priors
    log_evidence += np.log(prior.width_shares[possible])[:, None]
    total = float(np.logaddexp.reduce(log_evidence.ravel()))
    shares = np.exp(log_evidence - total)
    gains = np.einsum("wn,wn,wnr->r", shares, widths, 1 / variances)
    model = prior.mean + covariance @ ((vectors @ (gains * residuals)) @ own.x)
    width = np.exp(np.sum(shares * np.log(widths)))
    return _Candidate(total, model, width * covariance, float(np.exp(shares.sum(axis=0) @ np.log(noises))))


def _learn_alone_exactly(own: PseudoRows, mean: Vec, relative_covariance: Mat, typical_noise: float) -> _Candidate:
    """Return the evidence of a prior that scales with the noise, whose logarithm is uniform over a wide range."""
    values, vectors = np.linalg.eigh(own.x @ relative_covariance @ own.x.T)
    residuals = (own.y - own.x @ mean) @ vectors
    stretches = 1 + np.maximum(values, 0.0)
    squares = float((residuals**2 / stretches).sum()) + own.residual
    best = max(squares / own.rows, typical_noise * (1e-30 if own.rows > 5 else 0.1))
    noises = best * np.exp(np.arange(-3.0, 3.0, 0.15))
    log_evidence = _score_rows(own, residuals, noises[:, None] * stretches, noises) + np.log(0.15 / 6)
    noise = max(squares / max(own.rows - 1, 1), best)
    return _Candidate(float(np.logaddexp.reduce(log_evidence)), mean, noise * relative_covariance, noise)


def _list_noises(prior: Prior, design: Design) -> tuple[Vec, Vec]:
    """Return residual variances and the logarithms of their prior probabilities."""
    if design.is_classical:
        return np.array([prior.noise]), np.zeros(1)
    intervals = np.gradient(NOISE_STEPS)
    usual = np.exp(-prior.noise_freedom / 2 * (NOISE_STEPS + np.exp(-NOISE_STEPS) - 1)) * intervals
    probabilities = (1 - STRANGE_NOISE) * usual / usual.sum() + STRANGE_NOISE * intervals / intervals.sum()
    return prior.noise * np.exp(NOISE_STEPS), np.log(probabilities)


def _score_rows(own: PseudoRows, residuals: Vec, variances: Mat, noises: Vec) -> Mat:
    """Return the log-density of all rows, for independent ``residuals`` (r,) with ``variances`` (..., noises, r)."""
    unexplained = (own.rows - len(residuals)) * np.log(noises) + own.residual / noises
    log_density: Mat = -((np.log(variances) + residuals**2 / variances).sum(axis=-1) + unexplained) / 2
    return log_density


def _cooperate_by_laplace(rows: Observations, prior: Prior, design: Design) -> _Candidate:
    """Return the posterior mode for classes or counts, at the width of the prior that the rows suggest."""
    covariance = prior.between + prior.uncertainty
    mode = _find_mode(rows, prior.mean, covariance, prior.mean)
    if design.is_classical:
        return mode
    quadratic = expand(rows, mode.model)
    spectrum, basis = np.linalg.eigh(covariance)
    root = basis * np.sqrt(np.maximum(spectrum, 0.0))
    values, vectors = np.linalg.eigh(root.T @ quadratic.curvature @ root)
    pulls = (quadratic.linear - quadratic.curvature @ prior.mean) @ root @ vectors
    stretches = 1 + WIDTHS[:, None] * np.maximum(values, 0.0)
    log_evidence = (WIDTHS[:, None] * pulls**2 / stretches - np.log(stretches)).sum(axis=1) / 2
    log_evidence += mode.log_evidence - log_evidence[WIDTHS == 1] + np.log(prior.width_shares)
    total = float(np.logaddexp.reduce(log_evidence))
    log_width = float(np.exp(log_evidence - total) @ np.log(WIDTHS))
    if abs(log_width) < 0.3:
        return mode._replace(log_evidence=total)
    # The expansion does not hold far from the mode, so the evidence is that of the new one.
    widened = _find_mode(rows, prior.mean, np.exp(log_width) * covariance, prior.mean)
    share = np.interp(log_width, np.log(WIDTHS), prior.width_shares)
    return widened._replace(log_evidence=max(min(total, widened.log_evidence), widened.log_evidence + np.log(share)))


def _find_mode(rows: Observations, mean: Vec, covariance: Mat, start: Vec) -> _Candidate:
    """Return the posterior mode by damped Newton steps, and Laplace's approximation of the evidence.

    The model is written as mean + covariance @ dual, which needs no inverse of a covariance that may be singular.
    ``start`` is the mean, unless the covariance is diagonal.
    """
    dual = (start - mean) / np.maximum(np.diagonal(covariance), 1e-300)

    def objective(dual: Vec) -> float:
        deviation = covariance @ dual
        return negative_log_likelihood(rows, mean + deviation) + float(dual @ deviation) / 2

    value = objective(dual)
    for _ in range(MOST_NEWTON_STEPS):
        quadratic = expand(rows, mean + covariance @ dual)
        system = np.eye(len(mean)) + quadratic.curvature @ covariance
        step = np.linalg.solve(system, quadratic.linear - quadratic.curvature @ mean) - dual
        gain = 0.0
        for _ in range(60):
            gain = value - objective(dual + step)
            if gain >= 0:
                dual = dual + step
                value -= gain
                break
            step /= 2
        if gain < 1e-4:
            break
    return _Candidate(-value - float(np.linalg.slogdet(system)[1]) / 2, mean + covariance @ dual, covariance, 1.0)
