"""Derivatives of the likelihood of a rank's own rows.

A model is a matrix of q features by c scores (linear predictors), stored row by row, with the intercepts last. The
scores of more than two classes are determined only up to their sum, so they are written as c = classes - 1 orthonormal
contrasts.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec, split_rows
from dmtl.stats.mixed.counts import compute_half_deviances, differentiate_counts

LARGEST_LOG_RATE = 50.0
"""The cap on a log rate, because a step of Newton's method may overshoot and must not overflow."""
MIN_CURVATURE = 1e-4
"""The floor on a row's curvature, because a class that is certain under one model is not certain under all others."""


class Quadratic(NamedTuple):
    """The function w'Hw / 2 - h'w, which stands for a negative log-likelihood."""

    curvature: Mat
    """(d, d) The matrix H."""
    linear: Vec
    """(d,) The vector h."""


@cache
def make_class_contrasts(classes: int) -> Mat:
    """Return orthonormal columns (classes, classes - 1) that each sum to zero: Helmert's contrasts."""
    contrasts = np.triu(np.ones((classes, classes - 1)))
    steps = np.arange(1, classes)
    contrasts[steps, steps - 1] = -steps
    unit_contrasts: Mat = contrasts / np.sqrt(steps * (steps + 1))
    return unit_contrasts


def compute_negative_log_likelihood(rows: Observations, model: Vec) -> float:
    """Return the loss of all rows up to a constant; Gaussian noise has variance 1."""
    scores = _compute_scores(rows, model)
    if rows.family == "categorical":
        logits = scores @ make_class_contrasts(scores.shape[1] + 1).T
        losses = np.logaddexp.reduce(logits, axis=1) - logits[np.arange(len(logits)), rows.y.astype(np.int64)]
    elif rows.family == "bernoulli":
        losses = np.logaddexp(0.0, scores[:, 0]) - rows.y * scores[:, 0]
    elif rows.family == "poisson" and rows.dispersion:
        losses = compute_half_deviances(rows.y, np.minimum(scores[:, 0], LARGEST_LOG_RATE), rows.dispersion)
    elif rows.family == "poisson":
        log_rates = np.minimum(
            scores[:, 0], LARGEST_LOG_RATE
        )  # The cap is in both terms, or a huge rate would have no loss.
        losses = np.exp(log_rates) - rows.y * log_rates
    else:
        losses = (scores[:, 0] - rows.y) ** 2 / 2
    return float(rows.weights @ losses)


def expand_loss(rows: Observations, model: Vec, deviation_covariance: Mat | None = None) -> Quadratic:
    """Return the second-order expansion of the loss at ``model`` (d,).

    Laplace's approximation of the marginal likelihood has a log-determinant that depends on the mode. Given the
    conditional covariance (d, d) of the task's deviation, the gradient of that term is added. Without it, a fit to
    these expansions would be penalised quasi-likelihood, which is biased towards zero.
    """
    x = rows.x
    if rows.family == "gaussian":
        weighted_x = x.T * rows.weights
        return Quadratic(weighted_x @ x, weighted_x @ rows.y)
    slopes, curvatures, skews = differentiate_losses(rows, _compute_scores(rows, model))
    if deviation_covariance is not None and skews is not None:
        score_variances = np.vecdot(x @ deviation_covariance, x)
        slopes = slopes + (skews * score_variances / 2)[:, None]
    curvatures = curvatures + MIN_CURVATURE * np.eye(slopes.shape[1])
    scores = x @ model.reshape(x.shape[1], -1)
    return sum_row_quadratics(rows, curvatures, np.vecdot(curvatures, scores[:, None, :]) - slopes)


def sum_row_quadratics(rows: Observations, curvatures: Block, linear_terms: Mat) -> Quadratic:
    """Return the quadratic in the model that is the weighted sum of one quadratic in each row's scores.

    These quadratics have the ``curvatures`` (m, c, c) and the ``linear_terms`` (m, c).
    """
    size = rows.x.shape[1] * linear_terms.shape[1]
    curvature = np.zeros((size, size))
    linear = np.zeros(size)
    for block in split_rows(rows.x):
        x = rows.x[block]
        weighted_x = x.T * rows.weights[block]
        products = curvatures[block, :, None, :] * x[:, None, :, None]
        curvature += (weighted_x @ products.reshape(len(x), -1)).reshape(size, size)
        linear += (weighted_x @ linear_terms[block]).ravel()
    return Quadratic(curvature, linear)


def compute_score_covariances(x: Mat, covariance: Mat) -> Block:
    """Return the covariances (m, c, c) of the scores of the rows ``x``, given the ``covariance`` (d, d) of a model."""
    features = x.shape[1]
    scores = len(covariance) // features
    covariances = np.empty((len(x), scores, scores))
    for block in split_rows(x):
        half_products = (x[block] @ covariance.reshape(features, -1)).reshape(-1, scores, features, scores)
        covariances[block] = np.einsum("mcqe,mq->mce", half_products, x[block])
    return covariances


def _compute_scores(rows: Observations, model: Vec) -> Mat:
    scores: Mat = rows.x @ model.reshape(rows.x.shape[1], -1) + rows.offsets[:, None]
    return scores


def differentiate_losses(rows: Observations, scores: Mat) -> tuple[Mat, Block, Vec | None]:
    """Return the derivatives of each row's loss by its scores: first (m, c), second (m, c, c) and third (m,).

    The third is None for more than one score.
    """
    if rows.family == "categorical":
        contrasts = make_class_contrasts(scores.shape[1] + 1)
        logits = scores @ contrasts.T
        probabilities = np.exp(logits - np.logaddexp.reduce(logits, axis=1, keepdims=True))
        expected_contrasts = probabilities @ contrasts
        second_moments = (contrasts.T * probabilities[:, None, :]) @ contrasts
        covariances = second_moments - expected_contrasts[:, :, None] * expected_contrasts[:, None, :]
        return expected_contrasts - contrasts[rows.y.astype(np.int64)], covariances, None
    if rows.family == "bernoulli":
        means = np.exp(-np.logaddexp(0.0, -scores[:, 0]))
        variances = means * (1 - means)
        return (means - rows.y)[:, None], variances[:, None, None], variances * (1 - 2 * means)
    means = np.exp(np.minimum(scores[:, 0], LARGEST_LOG_RATE))
    slopes, curvatures, skews = differentiate_counts(rows.y, means, rows.dispersion)
    return slopes[:, None], curvatures[:, None, None], skews
