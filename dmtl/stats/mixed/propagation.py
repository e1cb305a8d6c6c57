"""Expectation propagation: the quadratic form that best approximates a classification loss under a given prior.

An expansion at the mode sees no curvature where a model separates a task's few rows, and so loses nearly all their
information. Expectation propagation gives each row the quadratic term with which the posterior of its scores has the
right mean and covariance. With many rows the two agree. A row's scores are its linear predictors, and its cavity is
their posterior without that row.

Minka, "Expectation propagation for approximate Bayesian inference", UAI 2001.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

import numpy as np

from dmtl.core._observations import Family, Observations
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.stats.mixed.likelihoods import (
    MIN_CURVATURE,
    Quadratic,
    compute_score_covariances,
    differentiate_losses,
    make_class_contrasts,
    sum_row_quadratics,
)
from dmtl.stats.mixed.span import RowSpan

SWEEPS = 4
DAMPING = 0.7
MAX_ROW_GAIN = 10.0
"""The largest gain in log-likelihood that the term of one row may predict. A surprising row has a slope and hardly any
curvature, so its parabola would predict hundreds, and the variance between tasks would grow to collect them."""
MAX_NARROWING = 0.9
"""The largest share of its cavity's variance that one row may remove; at 1 its curvature would be infinite."""
QUADRATURE_NODES = 24
WIDE_CAVITY = 3.0
"""Beyond this standard deviation of a score, the nodes begin to lie too far apart to see the bend of the logistic loss.
"""
RANDOM_NODES = 128
"""The number of points at which the likelihood of a row with more than two classes is evaluated."""
_BLOCK_SCORES = 2**16
"""The number of scores at such points that are held at a time."""


class _Terms(NamedTuple):
    """A quadratic function of each row's scores."""

    curvatures: Block
    """(m, c, c)"""
    linear: Mat
    """(m, c)"""


def propagate_expectations(rows: Observations, mean: Vec, covariance: Mat, mode: Vec) -> Quadratic:
    """Return the quadratic form under the prior N(``mean``, ``covariance``), starting at the posterior ``mode``."""
    scores = rows.x @ mode.reshape(rows.x.shape[1], -1)
    slopes, curvatures, _ = differentiate_losses(rows, scores)
    terms = _Terms(curvatures, _apply_matrices(curvatures, scores) - slopes)
    span = RowSpan(rows, len(mean))
    prior = span.project(mean), span.project_covariance(covariance)
    size = max(_BLOCK_SCORES // _list_nodes(scores.shape[1])[0].size, 1)
    blocks = [slice(start, start + size) for start in range(0, len(scores), size)]
    for _ in range(SWEEPS):
        means, variances = _find_cavities(span.rows, terms, *prior)
        parts = [_match_moments(rows.family, rows.y[block], means[block], variances[block]) for block in blocks]
        matched_terms = map(np.concatenate, zip(*parts, strict=True))
        terms = _Terms(
            *(
                old_term + DAMPING * (new_term - old_term)
                for old_term, new_term in zip(terms, matched_terms, strict=True)
            )
        )
    return sum_row_quadratics(rows, *terms)


def _find_cavities(rows: Observations, terms: _Terms, mean: Vec, covariance: Mat) -> tuple[Mat, Block]:
    """Return the posterior means (m, c) and covariances (m, c, c) of each row's scores without that row."""
    feature_count = rows.x.shape[1]
    score_count = terms.linear.shape[1]
    quadratic = sum_row_quadratics(rows, *terms)
    posterior_covariance = np.linalg.solve(np.eye(len(mean)) + covariance @ quadratic.curvature, covariance)
    model = mean + posterior_covariance @ (quadratic.linear - quadratic.curvature @ mean)
    variances = compute_score_covariances(rows.x, posterior_covariance)
    # A row of weight 3 is three rows, of which one is taken out.
    removed_variances = np.minimum(rows.weights, 1.0)[:, None, None] * variances
    widening = np.linalg.inv(np.eye(score_count) - removed_variances @ terms.curvatures)
    return _apply_matrices(
        widening, rows.x @ model.reshape(feature_count, -1) - _apply_matrices(removed_variances, terms.linear)
    ), widening @ variances


def _match_moments(family: Family, y: Vec, means: Mat, variances: Block) -> _Terms:
    """Return the quadratic terms that change each cavity's mean and covariance as the row's likelihood does."""
    differentiate = _differentiate_softmax if family == "categorical" else _differentiate_logistic
    gradients, hessians = differentiate(y, means, variances)
    # The curvature is the inverse of (inverse Hessian - variance), which errors of the quadrature must not make
    # negative.
    lengths = np.maximum(np.vecdot(gradients, gradients), MIN_CURVATURE)
    deficits = np.maximum(
        1 / (2 * MAX_ROW_GAIN) - np.vecdot(gradients, _apply_matrices(hessians, gradients)) / lengths**2, 0.0
    )
    hessians += deficits[:, None, None] * gradients[:, :, None] * gradients[:, None, :]
    roots = _compute_matrix_roots(hessians, MIN_CURVATURE)
    eigenvalues, eigenvectors = np.linalg.eigh(roots.mT @ variances @ roots)
    roots = roots @ eigenvectors / np.sqrt(1 - np.minimum(eigenvalues, MAX_NARROWING))[:, None, :]
    curvatures = roots @ roots.mT
    return _Terms(curvatures, gradients + _apply_matrices(curvatures, means + _apply_matrices(variances, gradients)))


def _differentiate_softmax(y: Vec, means: Mat, variances: Block) -> tuple[Mat, Block]:
    """Return the gradient and the negative Hessian of each row's log expected probability, by its cavity's mean."""
    score_count = means.shape[1]
    nodes, node_weights = _list_nodes(score_count)
    contrasts = make_class_contrasts(score_count + 1)
    labels = y.astype(np.int64)
    # Only the symmetric root is continuous where variances are equal; any other lets rounding turn the nodes.
    spreads, axes = np.linalg.eigh(variances)
    symmetric_roots = axes * np.sqrt(np.maximum(spreads, 0.0))[:, None, :] @ axes.mT
    logits = contrasts @ (means[:, :, None] + symmetric_roots @ nodes.T)
    probabilities = np.exp(np.maximum(logits - logits.max(axis=1, keepdims=True), -200.0))
    probabilities /= probabilities.sum(axis=1, keepdims=True)
    tilted_weights = probabilities[np.arange(len(labels)), labels] * node_weights
    tilted_weights /= tilted_weights.sum(axis=1, keepdims=True)
    class_shares = _apply_matrices(probabilities, tilted_weights)
    class_products = (probabilities * tilted_weights[:, None, :]) @ probabilities.mT
    class_hessians = class_shares[:, :, None] * (np.eye(len(contrasts)) + class_shares[:, None, :]) - 2 * class_products
    gradients = contrasts[labels] - class_shares @ contrasts
    hessians = contrasts.T @ class_hessians @ contrasts
    return gradients, hessians


def _differentiate_logistic(y: Vec, means: Mat, variances: Block) -> tuple[Mat, Block]:
    """Return the same derivatives for the single score of a logistic model, which needs no matrix for each row."""
    nodes, node_weights = _list_nodes(1)
    signs = 2 * y - 1
    deviations = np.sqrt(np.maximum(variances.ravel(), 0.0))
    margins = signs * means.ravel() + nodes * deviations  # The nodes are symmetric.
    probabilities = 1 / (1 + np.exp(-margins.clip(-200.0, 200.0)))
    squares = probabilities**2
    totals = node_weights @ probabilities
    shares = node_weights @ squares / totals
    hessians = shares * (1 + shares) - 2 * node_weights @ (squares * probabilities) / totals
    derivatives = np.array([1 - shares, hessians])
    if (is_wide := deviations > WIDE_CAVITY).any():
        wide_derivatives = _differentiate_probit((signs * means.ravel())[is_wide], deviations[is_wide])
        wide_shares = np.minimum(deviations[is_wide] - WIDE_CAVITY, 1.0)
        derivatives[:, is_wide] += wide_shares * (wide_derivatives - derivatives[:, is_wide])
    return (signs * derivatives[0])[:, None], derivatives[1, :, None, None]


def _differentiate_probit(margins: Vec, deviations: Vec) -> Mat:
    """Return the derivatives (2, m) under a wide cavity, beside which logistic noise may be taken as normal."""
    from scipy.special import erfcx

    scales = np.hypot(deviations, np.pi / np.sqrt(3))
    z_scores = np.maximum(margins / scales, -scales)  # The slope of the logistic loss is at most 1.
    hazards = np.sqrt(2 / np.pi) / erfcx(-z_scores / np.sqrt(2))
    return np.array([hazards / scales, hazards * (hazards + z_scores) / scales**2])


def _compute_matrix_roots(matrices: Block, min_eigenvalue: float) -> Block:
    """Return a square root of each symmetric matrix, whose eigenvalues are first raised to ``min_eigenvalue``."""
    eigenvalues, eigenvectors = np.linalg.eigh(matrices)
    roots: Block = eigenvectors * np.sqrt(np.maximum(eigenvalues, min_eigenvalue))[:, None, :]
    return roots


def _apply_matrices(matrices: Block, vectors: Mat) -> Mat:
    products: Mat = np.vecdot(matrices, vectors[:, None, :])
    return products


@cache
def _list_nodes(dimension: int) -> tuple[Mat, Vec]:
    """Return nodes (k, dimension) and weights (k,) for expectations under a standard normal distribution."""
    if dimension == 1:
        nodes, weights = np.polynomial.hermite_e.hermegauss(QUADRATURE_NODES)
        return nodes[:, None], weights / weights.sum()
    half_nodes = np.random.default_rng(0).standard_normal((max(RANDOM_NODES // 2, 2 * dimension), dimension))
    half_nodes = np.linalg.qr(half_nodes).Q * np.sqrt(len(half_nodes))
    return np.concatenate((half_nodes, -half_nodes)), np.full(2 * len(half_nodes), 0.5 / len(half_nodes))
