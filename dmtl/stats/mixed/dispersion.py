"""The dispersion that all tasks share: alpha of counts (see ``counts``), or the ratio rho of ``groups``.

A summary is a quadratic approximation of one task's loss. A pass is one exchange of summaries among all ranks, followed
by a fit.

Theory of operation
-------------------
A summary is valid for one value of the dispersion. So it comes with that value, and with sums that give the score (the
derivative of the task's log-likelihood) and the Fisher information at that value. After each pass every rank adds these
up and takes one step of Fisher scoring, and the summaries of the next pass are made for the new value. The steps
converge to a stationary point of the likelihood.

With the screen, no task has more information than the upper quartile allows, and a score far from those of the other
tasks loses its weight.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.counts import LARGEST_DISPERSION, compute_dispersion_score
from dmtl.stats.mixed.groups import Strata, update_variance_ratio
from dmtl.stats.mixed.likelihoods import LARGEST_LOG_RATE, differentiate_losses
from dmtl.stats.mixed.summary import Design

LOWER_Z_LIMIT = 2.5
"""The robust z-score beyond which the weight of a low score falls. Sums of squares have a short lower tail."""
SIGNIFICANT_Z = 2.0
MIN_EXCESS_VARIANCE = 0.1
"""The Poisson model is rejected if alpha is ``SIGNIFICANT_Z`` standard errors above 0 and adds this share of variance.
"""
START_Z = 3.0
"""While no dispersion is known, a task evaluates its score this many standard errors above 0, and at most at 1."""


def compute_dispersion_sums(rows: Observations, model: Vec, covariance: Mat, dispersion: float) -> Vec:
    """Return a task's three ``dispersion_sums``: a dispersion, and the score and the information at that value.

    If the rows' dispersion is given, the sums are that dispersion and two zeros.

    ``model`` and ``covariance`` are the task's posterior. A ``dispersion`` of 0 is replaced by a starting value.
    """
    if rows.is_dispersion_given:
        return np.array([rows.dispersion, 0.0, 0.0])
    scores = rows.x @ model + rows.offsets
    curvatures = differentiate_losses(rows, scores[:, None])[1][:, 0, 0]
    leverages = curvatures * np.vecdot(rows.x @ covariance, rows.x)
    means = np.exp(np.minimum(scores, LARGEST_LOG_RATE))
    if not dispersion:
        # At 0 the scores of dispersed counts have heavy tails. The start must not depend on the residuals.
        information = compute_dispersion_score(rows.y, means, rows.weights, leverages, 0.0)[1]
        dispersion = START_Z / np.sqrt(information + START_Z**2)
    return np.array([dispersion, *compute_dispersion_score(rows.y, means, rows.weights, leverages, dispersion)])


def estimate_dispersion(sums: Mat, strata: Strata | None, row_counts: Vec, weights: Vec, design: Design) -> float:
    """Return the dispersion of the next pass, by one step of Fisher scoring from the median of those of n tasks.

    ``sums`` are the tasks' ``dispersion_sums``, and ``weights`` those of the screen. With ``strata`` the result is rho.
    Otherwise it is alpha, or 0 if the Poisson model is not rejected and the design's dispersion is not "estimated".
    """
    task_dispersions = sums[:, 0].clip(0)
    scores, informations = (strata.scores, strata.information[:, 1, 1]) if strata else sums[:, 1:].T
    median_dispersion = float(np.median(task_dispersions))
    is_informative = np.isfinite(scores) & (informations > screen.TINY)
    if not is_informative.any():
        return median_dispersion
    informations = informations[is_informative]
    # Tasks that have received different summaries have made their own for different dispersions.
    scores = scores[is_informative] + informations * (task_dispersions[is_informative] - median_dispersion)
    weights = weights[is_informative]
    if design.robust and len(scores) >= screen.MIN_TASKS:
        weights = _weigh_scores(scores, informations, weights)
    if strata:
        joint_information = np.tensordot(weights, strata.information[is_informative], 1)
        return update_variance_ratio(median_dispersion, float(weights @ scores), joint_information, len(scores))
    information = float(weights @ informations) + screen.TINY
    dispersion = float(np.clip(median_dispersion + weights @ scores / information, 0.0, LARGEST_DISPERSION))
    # The information of a row is (mu / (1 + alpha mu))^2 / 2. Alpha times mu / (1 + alpha mu) is the share of the
    # variance that alpha adds.
    precisions = np.sqrt(2 * informations / row_counts[is_informative])
    excess = dispersion * np.median(precisions)
    # Poisson counts scatter less than the tasks' dispersions assume, and so would the estimate.
    standard_error = max(1 - np.median(task_dispersions[is_informative] * precisions), 0.5) / np.sqrt(information)
    is_significant = dispersion > SIGNIFICANT_Z * standard_error and excess > MIN_EXCESS_VARIANCE
    return dispersion if is_significant or design.dispersion == "estimated" else 0.0


def _weigh_scores(scores: Vec, informations: Vec, weights: Vec) -> Vec:
    """Return the ``weights`` (n,), lowered for tasks with too much information or with an outlying score."""
    weights = weights * screen.weigh_leverage(informations)
    step = float(np.median(scores / informations))
    for _ in range(screen.REWEIGHTINGS):
        z_scores = (scores - informations * step) / np.sqrt(informations)
        cuts = np.where(z_scores < 0, LOWER_Z_LIMIT, screen.CLEAR_Z_SCORE) * max(
            screen.MAD_TO_SD * float(np.median(np.abs(z_scores))), 1.0
        )
        robust_weights: Vec = weights * (cuts / np.maximum(np.abs(z_scores), cuts)) ** 2
        step = float(robust_weights @ scores / (robust_weights @ informations + screen.TINY))
    return robust_weights
