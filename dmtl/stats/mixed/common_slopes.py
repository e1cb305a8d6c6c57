"""A candidate model with slopes common to all tasks, for columns whose next value may lie far beyond a task's rows.

Theory of operation
-------------------
The effect of an amount or a ratio often flattens. Most tasks then have a steep slope, which is right for their rows and
far too steep for the first large value. The few tasks that have seen large values have little weight in the population,
but they decide the common slope, that of a model in which only the intercepts differ.

The evidence of a task's rows cannot choose between the two slopes by itself, because it ignores what a mistake costs on
new rows. So the candidate's weight has the odds p R, which minimise a squared error that is R times as large if the
steep slope is the wrong one. The cost ratio R is the variance of the column in the widest task over that in the median
task. The plausibility p is at most 1, and is the product of three factors:

* the density of the common slope under the task's posterior, relative to the mode;
* the inverse of the same for the steep slope under learning alone, where learning alone is flatter;
* the Bayes factor for slopes that are flatter at the tasks where the column varies more.

Densities are Student's, because a few rows do not know their noise.

One Byzantine task, or one task in other units, can decide the common slope. But the candidate only flattens the task's
slope, the cost ratio is bounded by the quartiles of the tasks, and the Bayes factor rests on a rank correlation and on
the weights of the screen. Without that factor, no slope is pulled to more than one standard error below that of
learning alone, and to less in proportion where that slope is over two standard errors from zero.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.population import Estimate
from dmtl.stats.mixed.screen import CLEAR_Z_SCORE, MIN_TASKS, TINY, Columns, compute_upper_quartile
from dmtl.stats.mixed.summary import Design, Tasks, remove_intercepts
from dmtl.stats.mixed.units import ABSURD_FACTOR, REJECTED_FACTOR, Units

IQR_TO_SD = 0.74
"""The standard deviation of a normal distribution over its interquartile range."""
NO_COMMON_SLOPES = np.zeros((3, 1))
"""The slopes, cost ratios and log Bayes factors of a fit that offers no such candidate."""


def compute_cost_ratios(columns: Columns, row_counts: Vec, design: Design) -> Vec:
    """Return the cost ratio R (p,) of each column, or 0 for a column without a long tail.

    ``row_counts`` (n,) is the number of rows of each task.

    Where a column varies chiefly between tasks, its large values stay with the large tasks, so its ratio is multiplied
    by the share of its variance that lies within tasks. Counts get no such discount, because their error grows
    exponentially with that of a slope.
    """
    is_varying = (columns.variances > 0) & (row_counts > 2)[:, None]
    cost_ratios = np.zeros(is_varying.shape[1])
    for column in np.flatnonzero(is_varying.sum(axis=0) >= max(MIN_TASKS, len(row_counts) / 2)):
        log_variances = np.log(columns.variances[is_varying[:, column], column])
        squared_spread = (
            IQR_TO_SD * (compute_upper_quartile(log_variances) + compute_upper_quartile(-log_variances))
        ) ** 2
        chance_variance = np.median(2 / (row_counts[is_varying[:, column]] - 1.5))
        max_log_ratio = min(
            log_variances.max() - np.median(log_variances),
            CLEAR_Z_SCORE * np.sqrt(max(squared_spread - chance_variance, 0.0)),
        )
        if max_log_ratio > np.log(CLEAR_Z_SCORE**2):
            within_variance = columns.variances[:, column].mean()
            between_variance = columns.means[:, column].var() if design.has_noise else 0.0
            log_cost_ratio = max_log_ratio + np.log(within_variance) - np.log(within_variance + between_variance)
            cost_ratios[column] = np.exp(min(log_cost_ratio, np.log(REJECTED_FACTOR**2)))
    return cost_ratios


def fit_common_slopes(tasks: Tasks, units: Units, to_model: Mat, design: Design) -> Vec:
    """Return the slopes (p,) of least squares with an intercept for each task, in the coordinates of the models.

    Tasks that the screen has rejected have seen the largest values, so they count unless their units are absurd.
    """
    is_credible = ~units.rejected | (units.feature_spreads.max(axis=1) < np.log(ABSURD_FACTOR))
    x, y = remove_intercepts(tasks.select(is_credible), design)
    model: Vec = to_model @ np.linalg.lstsq(x.reshape(y.size, -1), y.ravel(), rcond=1e-8)[0]
    return model[:-1]


def measure_flattening(variances: Mat, estimate: Estimate, has_tail: Mask) -> Vec:
    """Return the log Bayes factors (p,), at least 0, for flatter slopes at tasks with larger ``variances`` (n, p).

    They are Schwarz's approximation for Spearman's correlation, in which tasks have the weights of the screen.
    """
    steepness = np.sign(estimate.mean.value) * estimate.mean.scores / (np.linalg.norm(estimate.rows.x, axis=1) + TINY)
    z_scores = np.zeros(len(has_tail))
    for column in np.flatnonzero(has_tail & ((variances > 0).sum(axis=0) >= MIN_TASKS)):
        is_varying = variances[:, column] > 0
        weights = estimate.weights[is_varying]
        ranks = (
            np.array([variances[is_varying, column], steepness[is_varying, column]]).argsort(kind="stable").argsort()
        )
        products = np.cov(ranks, aweights=weights, ddof=0)
        correlation = products[0, 1] / np.sqrt(products[0, 0] * products[1, 1])
        z_scores[column] = -correlation * np.sqrt(max(weights.sum() ** 2 / (weights @ weights) - 1, 0.0))
    log_factors: Vec = np.maximum(np.maximum(z_scores, 0.0) ** 2 - np.log(len(variances)), 0.0) / 2
    return log_factors


def compute_common_slope_moves(
    models: Mat,
    covariances: Block,
    alone: Alone,
    alone_covariances: Block,
    row_counts: Vec,
    means: Mat,
    common_slopes: Mat,
) -> Mat:
    """Return the shifts (n, d) that average the posterior models of n tasks with the candidate of common slopes.

    Parameters
    ----------
    models, covariances
        (n, d) and (n, d, d): the posteriors without the candidate.
    alone, alone_covariances
        The models and covariances of learning alone. The other parameters compensate for the shift of a slope according
        to these covariances, which no Byzantine task can influence.
    row_counts
        (n,) The number of rows of each task.
    means
        (n, d) The mean of the population, as each task sees it.
    common_slopes
        (3, p) The slopes, the cost ratios and the log Bayes factors.
    """
    slopes, cost_ratios, log_factors = common_slopes
    signs = np.sign(models[:, :-1])
    sizes = np.abs(models[:, :-1])
    # Tasks may really differ, so the candidate flattens a slope by no larger a factor than it flattens the mean.
    flattening_factors = np.abs(slopes) / np.maximum(np.abs(means[:, :-1]), np.abs(slopes) + TINY)
    excesses = np.maximum(sizes - np.maximum(np.abs(slopes), flattening_factors * sizes), 0.0)
    excesses_over_alone = sizes - signs * alone.model[:, :-1]
    variances = _get_slope_variances(covariances)
    alone_variances = _get_slope_variances(alone_covariances)

    dof = np.maximum(row_counts - 1, 1)[:, None]
    log_plausibility = log_factors + _compute_log_density(excesses, variances, dof)
    log_plausibility -= _compute_log_density(np.maximum(excesses_over_alone, 0.0), alone_variances, dof)
    odds = cost_ratios * np.exp(np.minimum(log_plausibility, 0.0)) * (alone.varies & (excesses > 0))
    standard_errors = np.sqrt(alone_variances)
    error_shares = 1 / np.maximum(np.abs(alone.model[:, :-1]) / (2 * standard_errors), 1.0)
    max_shifts = np.maximum(excesses_over_alone + (error_shares + np.sqrt(2 * log_factors)) * standard_errors, 0.0)
    is_cut = odds * excesses > (1 + odds) * max_shifts
    odds = np.divide(max_shifts, excesses - max_shifts, out=odds, where=is_cut)

    # The odds act like an observation of the slope with this precision. All slopes move together, since columns
    # correlate.
    precisions = odds / alone_variances
    systems = np.eye(len(slopes)) + precisions[:, :, None] * alone_covariances[:, :-1, :-1]
    duals = np.linalg.solve(systems, (-signs * excesses * precisions)[:, :, None])
    moves: Mat = np.vecdot(alone_covariances[:, :, :-1], duals.mT)
    return moves


def _get_slope_variances(covariances: Block) -> Mat:
    """Return the diagonals (n, p) of the ``covariances`` without the intercept, raised to a tiny positive floor."""
    variances: Mat = np.maximum(np.diagonal(covariances, axis1=1, axis2=2)[:, :-1], np.sqrt(TINY))
    return variances


def _compute_log_density(distances: Mat, variances: Mat, dof: Mat) -> Mat:
    """Return the log-density of Student's t at these ``distances`` from its mode, minus the log-density at the mode."""
    log_densities: Mat = -(dof + 1) / 2 * np.log1p(distances**2 / (dof * variances))
    return log_densities
