"""The candidate models for classes and counts, by Laplace's approximation. For regression see ``own_least_squares``.

A candidate is a task's posterior under one prior, with its evidence. The prior comes from the other tasks, or from the
task's own rows if it learns alone. A width is a factor of the prior's covariance.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.stats.linear.posterior import compute_log_evidence, compute_posteriors, condition_directions
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.counts import compute_loss_offsets
from dmtl.stats.mixed.likelihoods import (
    LARGEST_LOG_RATE,
    compute_negative_log_likelihood,
    compute_score_covariances,
    differentiate_losses,
    expand_loss,
)
from dmtl.stats.mixed.marginal import invert_precision
from dmtl.stats.mixed.population import WIDTHS
from dmtl.stats.mixed.span import RowSpan
from dmtl.stats.mixed.summary import Design

if TYPE_CHECKING:
    from dmtl.stats.mixed.fit import Prior

WIDTH_TOLERANCE = 0.3
"""The mode is not searched again if the logarithm of the factor of the prior's covariance is nearer to 0 than this."""
MIN_NEWTON_GAIN = 1e-4
"""A step that gains less log-posterior than this is the last, since it moves by a hundredth of a standard error."""
MAX_NEWTON_STEPS = 60
"""The most Newton steps, and the most halvings of one step, which is then below the rounding error of the model."""
NOISY_FACTOR = 4.0
NOISY_DISPERSION = 0.5
"""A noisy task's dispersion is at least this value, and at least ``NOISY_FACTOR`` times the common one."""


class Candidate(NamedTuple):
    """One candidate model for each of n tasks, with its evidence, its prior covariance and its noise variance."""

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
    """A posterior mode, with Laplace's approximation of its log evidence."""

    log_evidence: float
    model: Vec
    prior_covariance: Mat
    dual: Vec
    """The model is the prior's mean plus its covariance times this vector."""

    def embed(self, span: RowSpan, mean: Vec, covariance: Mat) -> _Mode:
        """Return this mode of a ``span`` in all d parameters, whose prior has the ``mean`` and the ``covariance``."""
        dual = span.embed(self.dual)
        return _Mode(self.log_evidence, mean + covariance @ dual, covariance, dual)

    def as_candidate(self) -> Candidate:
        return Candidate(np.array([self.log_evidence]), self.model[None], self.prior_covariance[None], np.ones(1))


def fit_alone_by_laplace(rows: Observations, alone: Alone, design: Design) -> Candidate:
    """Return the candidate of a task that learns alone."""
    mean, root = alone.compute_prior(design)
    covariance = root @ root.T

    def find_mode(task_rows: Observations) -> _Mode:
        span = RowSpan(task_rows, len(mean))
        mode = _find_mode(span.rows, span.project(mean), span.project_covariance(covariance), span.project(alone.model))
        return mode.embed(span, mean, covariance)

    mode = _average_over_dispersions(find_mode, rows, design)
    return mode._replace(log_evidence=mode.log_evidence + float(alone.log_gain)).as_candidate()


def fit_cooperative_by_laplace(rows: Observations, prior: Prior, design: Design) -> Candidate:
    """Return the candidate that combines the rows with the ``prior``, at the width that the rows suggest."""
    return _average_over_dispersions(
        lambda task_rows: _find_mode_at_best_width(task_rows, prior, design), rows, design
    ).as_candidate()


def _average_over_dispersions(find_mode: Callable[[Observations], _Mode], rows: Observations, design: Design) -> _Mode:
    """Return the mode from ``find_mode``, for counts averaged over the common dispersion and a larger one.

    There is no average if the dispersion is given, if the design has none, or if the model is classical.

    Without the larger dispersion, only steep slopes could explain a burst of counts, and they extrapolate badly. The
    average is also the defence against a majority that denies the dispersion.
    """
    usual_mode = find_mode(rows)
    if rows.family != "poisson" or rows.is_dispersion_given or design.is_classical or design.dispersion == "none":
        return usual_mode
    means = np.exp(np.minimum(rows.x @ usual_mode.model + rows.offsets, LARGEST_LOG_RATE))
    excess = float(rows.weights @ ((rows.y - means) ** 2 - rows.y) / (rows.weights @ means**2 + 1))
    noisy_rows = rows._replace(dispersion=max(NOISY_FACTOR * rows.dispersion, NOISY_DISPERSION, excess))
    noisy_mode = find_mode(noisy_rows)
    log_evidence = np.log([0.5, 0.5])
    for index, (mode, task_rows) in enumerate(((usual_mode, rows), (noisy_mode, noisy_rows))):
        log_evidence[index] += mode.log_evidence - task_rows.weights @ compute_loss_offsets(
            task_rows.y, task_rows.dispersion
        )
    total_evidence = float(np.logaddexp(*log_evidence))
    noisy_share = np.exp(log_evidence[1] - total_evidence)
    likelier_mode = noisy_mode if noisy_share > 0.5 else usual_mode
    return _Mode(
        total_evidence,
        (1 - noisy_share) * usual_mode.model + noisy_share * noisy_mode.model,
        likelier_mode.prior_covariance,
        likelier_mode.dual,
    )


def moderate_confidence(rows: Observations, mode: Vec, covariance: Mat) -> Vec:
    """Return a model whose probabilities are near the posterior's expected ones; the mode's are too confident.

    The skew of the likelihood takes the mode to the mean, and MacKay's factor then shrinks the scores by their
    variance. Rows count by their curvature there, because the uncertain score of a row that is far on the right side
    says nothing about those near the boundary.
    """
    scores = rows.x @ mode
    score_variances = compute_score_covariances(rows.x, covariance).ravel()
    *_, row_skews = differentiate_losses(rows, scores[:, None])
    assert row_skews is not None, "a logistic model has one score"
    skew = -(rows.weights * row_skews * score_variances / 2) @ rows.x
    scores = np.abs(scores)
    curvatures = np.exp(scores.min() - scores) / (1 + np.exp(-scores)) ** 2
    score_variance = float(np.average(score_variances, weights=curvatures))
    moderated_model: Vec = (mode + covariance @ skew) / np.sqrt(1 + np.pi / 8 * score_variance)
    return moderated_model


def _find_mode_at_best_width(rows: Observations, prior: Prior, design: Design) -> _Mode:
    """Return the mode under the prior whose covariance is scaled by the geometric posterior mean of ``WIDTHS``.

    The classical model keeps the covariance as it is.

    The intercept (level) of counts has a width of its own, since tasks often differ in that alone.
    """
    span = RowSpan(rows, len(prior.mean))
    mean = span.project(prior.mean)
    full_covariance = prior.between + prior.uncertainty
    covariance = span.project_covariance(full_covariance)
    mode = _find_mode(span.rows, mean, covariance)
    if design.is_classical:
        return mode.embed(span, prior.mean, full_covariance)
    quadratic = expand_loss(span.rows, mode.model)
    level_covariance = np.zeros_like(covariance)
    if rows.family == "poisson" and design.has_intercept:
        level_covariance[-1, -1] = 1 / invert_precision(covariance)[-1, -1]
    spectrum, basis = np.linalg.eigh(covariance - level_covariance)
    root = basis * np.sqrt(np.maximum(spectrum, 0.0))
    eigenvalues, eigenvectors = np.linalg.eigh(root.T @ quadratic.curvature @ root)
    gradient = quadratic.linear - quadratic.curvature @ mean
    gradients, couplings = np.array([gradient, quadratic.curvature[-1]]) @ root @ eigenvectors
    grid = compute_posteriors(np.maximum(eigenvalues, 0.0), gradients, WIDTHS)
    gains = grid.variances * grid.prior_shares
    # The rows of the grid are the widths of the intercept, which fits the residual of the rest of the model.
    levels = condition_directions(
        np.maximum(quadratic.curvature[-1, -1] - gains @ couplings**2, 0.0)[:, None, None],
        (gradient[-1] - gains @ (couplings * gradients))[:, None],
        WIDTHS[:, None, None] * level_covariance[-1, -1],
    )
    log_evidence = compute_log_evidence(
        grid.log_determinants + levels.log_determinants, grid.square_changes + levels.square_changes
    )
    log_shares = np.log(prior.width_shares)
    log_evidence += mode.log_evidence - log_evidence[WIDTHS == 1, WIDTHS == 1] + log_shares + log_shares[:, None]
    total_evidence = float(np.logaddexp.reduce(log_evidence.ravel()))
    posterior = np.exp(log_evidence - total_evidence)
    log_width = float(posterior.sum(axis=0) @ np.log(WIDTHS))
    log_level_width = float(posterior.sum(axis=1) @ np.log(WIDTHS)) * level_covariance.any()
    if max(abs(log_width), abs(log_level_width)) < WIDTH_TOLERANCE:
        return mode._replace(log_evidence=total_evidence).embed(span, prior.mean, full_covariance)
    # The expansion does not hold far from the mode, so the evidence is that of the new one.
    covariance = np.exp(log_width) * (covariance - level_covariance) + np.exp(log_level_width) * level_covariance
    full_covariance = covariance if span.rows is rows else np.exp(log_width) * full_covariance
    widened_mode = _find_mode(span.rows, mean, covariance).embed(span, prior.mean, full_covariance)
    share = np.interp([log_width, log_level_width], np.log(WIDTHS), prior.width_shares).min()
    return widened_mode._replace(
        log_evidence=max(min(total_evidence, widened_mode.log_evidence), widened_mode.log_evidence + np.log(share))
    )


def _find_mode(rows: Observations, mean: Vec, covariance: Mat, start: Vec | None = None) -> _Mode:
    """Return the posterior mode by damped Newton steps, and Laplace's approximation of the evidence.

    The model is written as mean + covariance @ dual, which needs no inverse of a covariance that may be singular.
    The first step expands the loss at ``start``, by default at the mean.
    """
    dual = np.zeros(len(mean))

    def compute_objective(dual: Vec) -> float:
        deviation = covariance @ dual
        return compute_negative_log_likelihood(rows, mean + deviation) + float(dual @ deviation) / 2

    objective_value = compute_objective(dual)
    for _ in range(MAX_NEWTON_STEPS):
        quadratic = expand_loss(rows, mean + covariance @ dual if start is None else start)
        system = np.eye(len(mean)) + quadratic.curvature @ covariance
        step = np.linalg.solve(system, quadratic.linear - quadratic.curvature @ mean) - dual
        gain = 0.0
        for _ in range(MAX_NEWTON_STEPS):
            gain = objective_value - compute_objective(dual + step)
            if gain >= 0:
                dual = dual + step
                objective_value -= gain
                break
            step /= 2
        if gain < MIN_NEWTON_GAIN and start is None:
            break
        start = None
    log_evidence = compute_log_evidence(np.linalg.slogdet(system).logabsdet, 2 * objective_value)
    return _Mode(float(log_evidence), mean + covariance @ dual, covariance, dual)
