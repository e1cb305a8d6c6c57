"""The summaries of a run in which some site has a class, or counts above 0, in too few rows to show them.

To leave such sites out would select the population on its outcome. The likelihood of a site is that of its number of
events, times that of the rows which have them. So these sites send the first factor, for the range in which that number
lies. The information on slopes within sites is all in the second factor, and so belongs to the events that are shown.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec
from dmtl.disclosure.count_ranges import CountRanges
from dmtl.stats.mixed.likelihoods import MIN_CURVATURE, Quadratic, make_class_contrasts
from dmtl.stats.mixed.propagation import MAX_ROW_GAIN

_NODES = np.linspace(-35, 35, 1401)[:, None]
"""The points of the quadrature, in standard deviations of the prior. A site can lie far out in its tail."""


def _code_classes(rows: Observations, model: Vec) -> Mat:
    """Return the map (k, c) from scores to the logits of k classes. Counts have k = 1."""
    codes = make_class_contrasts(len(model) // rows.x.shape[1] + 1)
    return {"poisson": np.ones((1, 1)), "bernoulli": np.array([[-0.5], [0.5]])}.get(rows.family, codes)


def summarise_ranges(rows: Observations, ranges: CountRanges, mean: Vec, covariance: Mat) -> Quadratic:
    """Return the quadratic form of the likelihood of the ``ranges``, under the prior N(``mean``, ``covariance``).

    All targets are the most common class, or 0. The number of rows of any other is binomial, and its logit or log rate
    gets a term by expectation propagation. That is linearised at the prior mean: a point that follows the site's own
    outcome would pass for an effect between sites.
    """
    from scipy.special import bdtr, expit, logit, softmax

    codes, shares, is_count = _code_classes(rows, mean), rows.weights / rows.weights.sum(), rows.family == "poisson"
    classes = [label for label in range(len(codes)) if is_count or label != rows.y[0]]
    lows, highs = np.array([ranges.get(label + is_count, (0, 0)) for label in classes]).T
    logits = (rows.x @ mean.reshape(rows.x.shape[1], -1) + rows.offsets[:, None]) @ codes.T
    means = np.exp(logits.clip(-50, 50)) if is_count else softmax(logits, axis=1).clip(1e-12, 1 - 1e-12)
    rates = shares @ means
    slopes = means[:, :, None] * (codes if is_count else (codes - (means @ codes)[:, None]) / (1 - rates[:, None]))
    gradients = np.einsum("m,mq,mkc,k->kqc", shares, rows.x, slopes, 1 / rates).reshape(len(rates), -1)[classes]
    deviations = np.sqrt(np.abs(np.vecdot(gradients @ covariance, gradients)) + 0.01)
    levels, alpha = (np.log if is_count else logit)(rates[classes]) + deviations * _NODES, max(rows.dispersion, 1e-9)
    chances = -np.expm1(-np.logaddexp(0.0, levels + np.log(alpha)) / alpha) if is_count else expit(levels)
    likelihoods = bdtr(highs, len(shares), chances) - np.where(lows, bdtr(lows - 1, len(shares), chances), 0.0)
    posterior = softmax(np.log(np.maximum(likelihoods, 1e-300)) - _NODES**2 / 2, axis=0)
    shifts = (posterior * _NODES).sum(axis=0)
    precisions = (1 / (posterior * (_NODES - shifts) ** 2).sum(axis=0) - 1) / deviations**2
    precisions = np.maximum(precisions, np.abs(shifts) / deviations / (2 * MAX_ROW_GAIN) + MIN_CURVATURE)
    curvature = gradients.T * precisions @ gradients
    return Quadratic(curvature, curvature @ mean + shifts * (precisions * deviations + 1 / deviations) @ gradients)


def rescale_slope_information(quadratic: Quadratic, rows: Observations, mean: Vec, covariance: Mat) -> Quadratic:
    """Return the form whose information on slopes, given the intercepts, follows the events and not their expectation.

    The gradient stays the same at the posterior mean under the prior N(``mean``, ``covariance``).
    """
    curvature, linear = quadratic
    gradient = np.linalg.solve(np.eye(len(mean)) + curvature @ covariance, linear - curvature @ mean)
    codes, is_count = _code_classes(rows, mean), rows.family == "poisson"
    to_scores, levels = np.linalg.pinv(codes), slice(-codes.shape[1], None)
    counts = rows.weights @ (rows.y[:, None] if is_count else rows.y[:, None] == np.arange(len(codes)))
    ratios = counts / np.maximum(counts - gradient[levels] @ to_scores, counts / MAX_ROW_GAIN + 1e-12)
    factors = to_scores * np.sqrt(ratios) @ (codes if is_count else codes - counts @ codes / counts.sum())
    scaling = np.kron(np.eye(rows.x.shape[1]), factors)
    within = curvature - curvature[:, levels] @ np.linalg.solve(curvature[levels, levels], curvature[levels])
    change = scaling.T @ within @ scaling - within
    return Quadratic(curvature + change, linear + change @ (mean + covariance @ gradient))
