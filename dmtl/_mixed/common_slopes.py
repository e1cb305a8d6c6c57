"""The candidate with common slopes, for columns whose next value may lie far beyond the rows of a task.

Theory of operation
-------------------
The effect of an amount or a ratio often flattens. Most tasks then have a steep slope, which is right for their rows and
wild for the first large value. The few tasks that have seen large values have little say in the population, but they
decide the common slope, that of a model in which only the intercepts differ.

The evidence of a task's rows cannot choose between the two slopes by itself, because it ignores what a mistake costs on
new rows. So the candidate's weight has the odds p R, as minimises a squared error that is R times as large if the steep
slope is the wrong one. The stakes R are the variance of the column in the widest task over that in the median task. The
plausibility p is at most 1, and is the product of three factors:

* the density of the common slope under the task's posterior, relative to the mode;
* the inverse of the same for the steep slope under learning alone, where learning alone is flatter;
* the Bayes factor for slopes that are flatter at the tasks where the column varies more.

Densities are Student's, because a few rows do not know their noise.

One liar, or one task in other units, can decide the common slope. But the candidate only flattens the task's slope,
the stakes are bounded by the quartiles of the tasks, and the Bayes factor rests on ranks and on the weights of
the screen. Without that factor, no slope is pulled to more than one standard error below that of learning alone, and
to less in proportion where that slope is over two standard errors from zero.
"""

from __future__ import annotations

import numpy as np

from dmtl._mixed.alone import Alone
from dmtl._mixed.population import Estimate
from dmtl._mixed.screen import CLEAR, FEWEST_TASKS, TINY, Columns, upper_quartile
from dmtl._mixed.summary import Design, Tasks, remove_levels
from dmtl._mixed.units import ABSURD_FACTOR, REJECTED_FACTOR, Units
from dmtl.core.arrays import Block, Mask, Mat, Vec

__all__ = ["NO_COMMON_SLOPES", "fit_common_slopes", "measure_flattening", "measure_stakes", "move_to_common_slopes"]

IQR_TO_SD = 0.74
"""The standard deviation of a normal law over its interquartile range."""
NO_COMMON_SLOPES = np.zeros((3, 1))
"""The slopes, stakes and log Bayes factors of a fit that offers no such candidate."""


def measure_stakes(columns: Columns, rows: Vec, design: Design) -> Vec:
    """Return the stakes (p,) of the columns of tasks with these numbers of ``rows`` (n,); 0 without a long tail.

    Where a column varies chiefly between tasks, its large values stay with the large tasks, so the stakes are
    multiplied by the share of its variance that lies within tasks. Counts get no such discount, because their error
    grows exponentially with that of a slope.
    """
    varies = (columns.variances > 0) & (rows > 2)[:, None]
    stakes = np.zeros(varies.shape[1])
    for column in np.flatnonzero(varies.sum(axis=0) >= max(FEWEST_TASKS, len(rows) / 2)):
        logarithms = np.log(columns.variances[varies[:, column], column])
        squared_spread = (IQR_TO_SD * (upper_quartile(logarithms) + upper_quartile(-logarithms))) ** 2
        by_chance = np.median(2 / (rows[varies[:, column]] - 1.5))
        widest = min(logarithms.max() - np.median(logarithms), CLEAR * np.sqrt(max(squared_spread - by_chance, 0.0)))
        if widest > np.log(CLEAR**2):
            within = columns.variances[:, column].mean()
            between = columns.means[:, column].var() if design.has_noise else 0.0
            log_stakes = widest + np.log(within) - np.log(within + between)
            stakes[column] = np.exp(min(log_stakes, np.log(REJECTED_FACTOR**2)))
    return stakes


def fit_common_slopes(tasks: Tasks, units: Units, to_model: Mat, design: Design) -> Vec:
    """Return the slopes (p,) of least squares with an intercept for each task, in the coordinates of the models.

    Tasks that the screen has rejected have seen the largest values, so they count unless their units are absurd.
    """
    is_credible = ~units.rejected | (units.feature_spreads.max(axis=1) < np.log(ABSURD_FACTOR))
    x, y = remove_levels(tasks.select(is_credible), design)
    model: Vec = to_model @ np.linalg.lstsq(x.reshape(y.size, -1), y.ravel(), rcond=1e-8)[0]
    return model[:-1]


def measure_flattening(variances: Mat, estimate: Estimate, has_tail: Mask) -> Vec:
    """Return (p,) the log Bayes factors, at least 0, for flatter slopes at larger ``variances`` (n, p).

    They are Schwarz's approximation for Spearman's correlation, in which tasks have the weights of the screen.
    """
    steepness = np.sign(estimate.mean.value) * estimate.mean.scores / (np.linalg.norm(estimate.rows.x, axis=1) + TINY)
    z_scores = np.zeros(len(has_tail))
    for column in np.flatnonzero(has_tail & ((variances > 0).sum(axis=0) >= FEWEST_TASKS)):
        varies = variances[:, column] > 0
        weights = estimate.weights[varies]
        ranks = np.array([variances[varies, column], steepness[varies, column]]).argsort(kind="stable").argsort()
        products = np.cov(ranks, aweights=weights, ddof=0)
        correlation = products[0, 1] / np.sqrt(products[0, 0] * products[1, 1])
        z_scores[column] = -correlation * np.sqrt(max(weights.sum() ** 2 / (weights @ weights) - 1, 0.0))
    log_factors: Vec = np.maximum(np.maximum(z_scores, 0.0) ** 2 - np.log(len(variances)), 0.0) / 2
    return log_factors


def move_to_common_slopes(
    models: Mat, covariances: Block, alone: Alone, alone_covariances: Block, rows: Vec, means: Mat, common_slopes: Mat
) -> Mat:
    """Return the moves (n, d) that average the posteriors of n tasks with the candidate.

    Parameters
    ----------
    models, covariances
        (n, d) and (n, d, d): the posteriors without the candidate.
    alone, alone_covariances
        Those of learning alone. Other parameters make up for a move by these covariances, which no liar can influence.
    rows
        (n,) The number of rows of each task.
    means
        (n, d) The mean of the population, as each task sees it.
    common_slopes
        (3, p) The slopes, the stakes and the log Bayes factors.
    """
    common, stakes, log_factors = common_slopes
    signs = np.sign(models[:, :-1])
    sizes = np.abs(models[:, :-1])
    # Tasks may really differ, so the candidate flattens a slope by no larger a factor than it flattens the mean.
    kept_shares = np.abs(common) / np.maximum(np.abs(means[:, :-1]), np.abs(common) + TINY)
    excesses = np.maximum(sizes - np.maximum(np.abs(common), kept_shares * sizes), 0.0)
    beyond_alone = sizes - signs * alone.model[:, :-1]
    variances = _get_slope_variances(covariances)
    alone_variances = _get_slope_variances(alone_covariances)

    dof = np.maximum(rows - 1, 1)[:, None]
    log_plausibility = log_factors + _compute_log_density(excesses, variances, dof)
    log_plausibility -= _compute_log_density(np.maximum(beyond_alone, 0.0), alone_variances, dof)
    odds = stakes * np.exp(np.minimum(log_plausibility, 0.0)) * (alone.varies & (excesses > 0))
    errors = np.sqrt(alone_variances)
    doubts = 1 / np.maximum(np.abs(alone.model[:, :-1]) / (2 * errors), 1.0)
    longest = np.maximum(beyond_alone + (doubts + np.sqrt(2 * log_factors)) * errors, 0.0)
    is_cut = odds * excesses > (1 + odds) * longest
    odds = np.divide(longest, excesses - longest, out=odds, where=is_cut)

    # An observation of a slope with this precision has these odds. All are observed at once, as columns correlate.
    precisions = odds / alone_variances
    systems = np.eye(len(common)) + precisions[:, :, None] * alone_covariances[:, :-1, :-1]
    duals = np.linalg.solve(systems, (-signs * excesses * precisions)[:, :, None])
    moves: Mat = np.vecdot(alone_covariances[:, :, :-1], duals.mT)
    return moves


def _get_slope_variances(covariances: Block) -> Mat:
    variances: Mat = np.maximum(np.diagonal(covariances, axis1=1, axis2=2)[:, :-1], np.sqrt(TINY))
    return variances


def _compute_log_density(distances: Mat, variances: Mat, dof: Mat) -> Mat:
    """Return the log-density of Student's law at these distances from its mode, less that at the mode."""
    log_densities: Mat = -(dof + 1) / 2 * np.log1p(distances**2 / (dof * variances))
    return log_densities
