"""The candidates for classes and counts, by Laplace's approximation; ``own_least_squares`` has those for numbers."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.alone import Alone
from dmtl._mixed.fit import Prior
from dmtl._mixed.likelihoods import expand, negative_log_likelihood
from dmtl._mixed.population import WIDTHS
from dmtl._mixed.summary import Design
from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec

__all__ = ["Candidate", "OwnModel", "cooperate_by_laplace", "learn_alone_by_laplace", "moderate"]

SAME_WIDTH = 0.3
"""The logarithm of a factor of the prior's covariance that is too near to 1 to be worth a second search."""
LEAST_GAIN = 1e-4
"""Of the log-posterior. A step that gains less is the last, since it moves by a hundredth of a standard error."""
MOST_HALVINGS = 60
"""After so many a step is below the rounding of the model."""
MOST_NEWTON_STEPS = 30


class Candidate(NamedTuple):
    """One explanation of the rows of each of n tasks."""

    log_evidence: Vec
    models: Mat
    prior_covariances: Block
    noises: Vec


class OwnModel(NamedTuple):
    """The posterior of a rank's own task."""

    model: Vec
    """(d,)"""
    covariance: Mat
    """(d, d)"""
    noise: float
    cooperation: float
    """The posterior probability that the task is like the others, or like some of them."""
    prior: Prior
    """The likeliest of the priors that were offered."""


class _Mode(NamedTuple):
    log_evidence: float
    model: Vec
    prior_covariance: Mat

    def as_candidate(self) -> Candidate:
        return Candidate(np.array([self.log_evidence]), self.model[None], self.prior_covariance[None], np.ones(1))


def learn_alone_by_laplace(rows: Observations, alone: Alone, design: Design) -> Candidate:
    """Return the candidate of a task that learns alone."""
    mean, root = alone.describe_prior(design)
    return _find_mode(rows, mean, root @ root.T, alone.model)._replace(model=alone.model).as_candidate()


def cooperate_by_laplace(rows: Observations, prior: Prior, design: Design) -> Candidate:
    """Return the posterior mode at the width of the prior that the rows suggest."""
    return _choose_width(rows, prior, design).as_candidate()


def moderate(rows: Observations, mode: Vec, covariance: Mat) -> Vec:
    """Return a model whose probabilities are near the posterior's expected ones; the mode's are too confident.

    The skew of the likelihood takes the mode to the mean, and MacKay's factor then shrinks the scores by their
    variance.
    """
    skew = expand(rows, mode, covariance).linear - expand(rows, mode).linear
    score_variance = float(np.median(np.vecdot(rows.x @ covariance, rows.x)))
    moderated: Vec = (mode + covariance @ skew) / np.sqrt(1 + np.pi / 8 * score_variance)
    return moderated


def _choose_width(rows: Observations, prior: Prior, design: Design) -> _Mode:
    covariance = prior.between + prior.uncertainty
    mode = _find_mode(rows, prior.mean, covariance)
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
    widened = _find_mode(rows, prior.mean, np.exp(log_width) * covariance)
    share = np.interp(log_width, np.log(WIDTHS), prior.width_shares)
    return widened._replace(log_evidence=max(min(total, widened.log_evidence), widened.log_evidence + np.log(share)))


def _find_mode(rows: Observations, mean: Vec, covariance: Mat, start: Vec | None = None) -> _Mode:
    """Return the posterior mode by damped Newton steps, and Laplace's approximation of the evidence.

    The model is written as mean + covariance @ dual, which needs no inverse of a covariance that may be singular.
    The first step expands the loss at ``start``, by default at the mean.
    """
    dual = np.zeros(len(mean))

    def objective(dual: Vec) -> float:
        deviation = covariance @ dual
        return negative_log_likelihood(rows, mean + deviation) + float(dual @ deviation) / 2

    value = objective(dual)
    for _ in range(MOST_NEWTON_STEPS):
        quadratic = expand(rows, mean + covariance @ dual if start is None else start)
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
        if gain < LEAST_GAIN and start is None:
            break
        start = None
    return _Mode(-value - float(np.linalg.slogdet(system)[1]) / 2, mean + covariance @ dual, covariance)
