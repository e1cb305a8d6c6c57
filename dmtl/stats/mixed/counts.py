"""The negative binomial distribution: a count with the mean mu has the variance mu + alpha mu^2; alpha = 0 is Poisson.

Lawless, "Negative binomial and mixed Poisson regression", Canadian Journal of Statistics 15, 1987.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.arrays import Vec

LARGEST_DISPERSION = 1e3
"""Beyond this dispersion nearly every count is 0, whatever its mean."""
_NEARLY_POISSON = 1e-4
"""Below this excess of the variance, the terms of the exact score cancel, and its limit is more precise."""


def compute_half_deviances(y: Vec, scores: Vec, dispersion: float) -> Vec:
    """Return each row's negative log-likelihood (m,) at the mean exp(``scores``), minus that at the mean ``y``."""
    log_ratios = np.log1p(dispersion * y) - np.log1p(dispersion * np.exp(scores))
    deviances: Vec = y * (np.log(np.where(y > 0, y, 1)) - scores) - (y + 1 / dispersion) * log_ratios
    return deviances


def compute_loss_offsets(y: Vec, dispersion: float) -> Vec:
    """Return the terms (m,) of each row's negative log-likelihood that ``compute_half_deviances`` omits.

    Terms that do not depend on the dispersion are left out, and the result is 0 for Poisson counts.
    """
    from scipy.special import gammaln, xlogy

    if not dispersion:
        return np.zeros(len(y))
    shape = 1 / dispersion
    offsets: Vec = (
        gammaln(shape) - gammaln(y + shape) + (y + shape) * np.log1p(dispersion * y) - xlogy(y, dispersion * y)
    )
    return offsets


def differentiate_counts(y: Vec, means: Vec, dispersion: float) -> tuple[Vec, Vec, Vec]:
    """Return the first three derivatives (m,) of each row's loss by the logarithm of its mean."""
    stretches = 1 + dispersion * means
    curvatures = means / stretches * ((1 + dispersion * y) / stretches)
    return (means - y) / stretches, curvatures, curvatures * ((1 - dispersion * means) / stretches)


def compute_dispersion_score(
    y: Vec, means: Vec, weights: Vec, leverages: Vec, dispersion: float
) -> tuple[float, float]:
    """Return the derivative of the log-likelihood by alpha, and approximately the Fisher information on alpha.

    Fitted ``means`` are nearer to the counts than the true ones, by the ``leverages`` (m,) of a unit of weight. The
    term that corrects this bias is the expected derivative of the determinant in Laplace's approximation.
    """
    from scipy.special import digamma

    stretches = 1 + dispersion * means
    scores = ((y - means) ** 2 - y) / stretches**2 / 2
    if dispersion:
        shape = 1 / dispersion
        exact_scores = (
            shape * (np.log1p(dispersion * means) - digamma(y + shape) + digamma(shape)) + (y - means) / stretches
        )
        scores = np.where(dispersion * np.maximum(y, means) < _NEARLY_POISSON, scores, shape * exact_scores)
    precisions = means / stretches
    information = weights @ (precisions**2 * np.maximum(1 - leverages, 0.0)) / 2
    return float(weights @ (scores + precisions * leverages / 2)), float(information)
