"""A rank's own model: its rows under the prior that the other tasks give.

The rank does not trust that prior blindly. It weighs several widths of it, and the model of learning alone, by how
probable they make its rows. So a task that is unlike the others, or that has been told lies, falls back on itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from dmtl._mixed.fit import WIDTHS, Prior
from dmtl._mixed.likelihoods import expand, negative_log_likelihood
from dmtl._mixed.summary import Design
from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec

__all__ = ["FREE_LEVEL", "Alone", "OwnModel", "average_posteriors", "fit_own_model"]

FREE_LEVEL = 30.0
"""Prior variance of the intercept of a task that learns alone, in units of its noise."""
SAME_WIDTH = 0.3
"""The logarithm of a factor of the prior's covariance that is too near to 1 to be worth a second search."""
LEAST_GAIN = 1e-4
"""Of the log-posterior. A step that gains less is the last, since it moves by a hundredth of a standard error."""
MOST_HALVINGS = 60
"""After so many a step is below the rounding of the model."""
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


def average_posteriors(posteriors: Sequence[OwnModel]) -> OwnModel:
    """Return the mean and the covariance of a mixture in which all these posteriors are equally probable."""
    models, covariances, noises, cooperations = map(np.array, zip(*posteriors, strict=True))
    deviations = models - models.mean(axis=0)
    covariance = covariances.mean(axis=0) + deviations.T @ deviations / len(posteriors)
    return OwnModel(models.mean(axis=0), covariance, float(noises.mean()), float(cooperations.mean()))


def fit_own_model(rows: Observations, prior: Prior, alone: Alone, design: Design) -> OwnModel:
    """Return the posterior for classes or counts; ``own_least_squares`` has that for numbers."""
    alone_mean = np.where(design.is_slope, 0.0, alone.model)
    alone_covariance = np.diag(np.where(design.is_slope, alone.variance, FREE_LEVEL))
    together = _cooperate_by_laplace(rows, prior, design)
    cooperation = 1.0
    separate = together
    if alone.probability:
        separate = _find_mode(rows, alone_mean, alone_covariance, alone.model)
        log_odds = separate.log_evidence - together.log_evidence + np.log(alone.probability / (1 - alone.probability))
        cooperation = float(np.exp(-np.logaddexp(0.0, log_odds)))
    model: Vec = alone.model + cooperation * (together.model - alone.model)
    likelier = together if cooperation >= 0.5 else separate
    curvature = expand(rows, model).curvature
    covariance = np.linalg.solve(np.eye(len(model)) + likelier.prior_covariance @ curvature, likelier.prior_covariance)
    if rows.family == "bernoulli" and not design.is_classical:
        model = _moderate(rows, model, covariance)
    return OwnModel(model, (covariance + covariance.T) / 2, 1.0, cooperation)


def _moderate(rows: Observations, mode: Vec, covariance: Mat) -> Vec:
    """Return a model whose probabilities are near the posterior's expected ones; the mode's are too confident.

    The skew of the likelihood takes the mode to the mean, and MacKay's factor then shrinks the scores by their
    variance.
    """
    skew = expand(rows, mode, covariance).linear - expand(rows, mode).linear
    score_variance = float(np.median(np.vecdot(rows.x @ covariance, rows.x)))
    moderated: Vec = (mode + covariance @ skew) / np.sqrt(1 + np.pi / 8 * score_variance)
    return moderated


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
    gradients = (quadratic.linear - quadratic.curvature @ prior.mean) @ root @ vectors
    stretches = 1 + WIDTHS[:, None] * np.maximum(values, 0.0)
    log_evidence = (WIDTHS[:, None] * gradients**2 / stretches - np.log(stretches)).sum(axis=1) / 2
    log_evidence += mode.log_evidence - log_evidence[WIDTHS == 1] + np.log(prior.width_shares)
    total = float(np.logaddexp.reduce(log_evidence))
    log_width = float(np.exp(log_evidence - total) @ np.log(WIDTHS))
    if abs(log_width) < SAME_WIDTH:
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
        for _ in range(MOST_HALVINGS):
            gain = value - objective(dual + step)
            if gain >= 0:
                dual = dual + step
                value -= gain
                break
            step /= 2
        if gain < LEAST_GAIN:
            break
    return _Candidate(-value - float(np.linalg.slogdet(system)[1]) / 2, mean + covariance @ dual, covariance)
