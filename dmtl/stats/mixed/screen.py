"""The screen of summaries: the robust weights with which tasks enter the fit of the population.

A summary is the quadratic form of one task's loss, given as a few pseudo-rows. A task's score is the gradient of its
log-likelihood by the population mean, and its influence is that score in units of the mean's covariance.

Every rule compares a task with the median or the upper quartile of all tasks, so that it has no units and a quarter of
the tasks cannot move it beyond the honest ones. Impossible summaries never get here; see ``summary.factorise``.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.mixed.summary import Design, Tasks

MIN_TASKS = 4
"""The fewest tasks that are screened. With fewer, no majority defines typical values."""
TINY = 1e-300
PANEL_TASKS = 256
"""The most tasks that are compared with each other. A group below one in this many tasks can hardly move the fit."""
ORDINARY_EVENTS = 2.0
"""This number of events is never taken as unusual, however few were expected."""
INFORMATION_CAP = 3.0
"""The cap on the information of a task's rows, as a multiple of the upper quartile over all tasks."""
NOISE_GAP = 2.0
NOISE_CAP = 25.0
"""A noise variance loses weight beyond a gap of the first factor, or beyond this multiple of the upper quartile."""
MAD_TO_SD = 1.48
"""The standard deviation of a normal distribution over its median absolute deviation."""
TRIMMED_VARIANCE = 1.3
"""The central four fifths of a normal sample have 1 / (1 + this) of its variance."""
MIN_IMPORTANCE = 0.05
"""A coordinate counts by the share of its variance that is not noise, and by this amount even if it is all noise."""
SINGLE_MARGIN = 1.2
"""One z-score lowers a weight if it exceeds the expected maximum of d normal numbers by this many standard deviations.
"""
DISTANCE_QUANTILE = 1.6
"""The normal quantile of the distance from the central tasks beyond which a task's weight falls."""
CHANCE_COSINE = 1.5
"""Two directions begin to count as one if their cosine exceeds this many standard deviations of a chance cosine."""
MAX_CHANCE_COSINE = 0.8
"""If chance alone reaches such a cosine, there are too few dimensions to detect collusion."""
FULL_TRUST = 1.0
NO_TRUST = 3.3
"""The normal quantile of an influence's length beyond which it fades to 0. Beyond ``FULL_TRUST`` it is clipped."""
MARGIN = 1.3
"""A task loses no weight while its leverage, or the size of its group, is at most this multiple of the usual one."""
MIN_MISFIT = 2.5
"""A task fits below this multiple of the usual squared deviation, since real tasks differ more than the model says."""
CLEAR_Z_SCORE = 4.0
"""The number of standard errors beyond which a difference is not attributed to chance."""
OPPOSITION_MARGIN = 2.0
"""A task that contradicts the others' mean keeps its weight down to this many standard errors below the median task."""
REWEIGHTINGS = 3
"""The number of steps of a robust estimate of centre and scale."""


class Columns(NamedTuple):
    """The means and variances of the p features, without the constant, in the summaries of n tasks."""

    means: Mat
    """(n, p) The mean of each feature in each task, or zeros without an intercept."""
    variances: Mat
    """(n, p) The variance of each feature within each task."""
    information: Vec
    """(n,) The curvature of the intercept, which is the number of rows for least squares."""


def compute_upper_quartile(values: Mat) -> Mat:
    """Return the largest value along the first axis that remains when the highest quarter is left out."""
    index = len(values) - 1 - len(values) // 4
    quartile: Mat = np.partition(values, index, axis=0)[index]
    return quartile


def compute_chi_squared_quantile(dof: Vec, normal_quantile: float) -> Vec:
    """Return a quantile of chi-squared divided by its degrees of freedom, by Wilson and Hilferty's approximation."""
    variance = 2 / (9 * dof)
    quantile: Vec = (1 - variance + normal_quantile * np.sqrt(variance)) ** 3
    return quantile


def describe_columns(tasks: Tasks, design: Design, unit: float = 1.0) -> Columns:
    """Return the mean and variance of each feature at each task; rows of classes count by their curvature.

    A variance counts as zero if it is rounding noise beside the feature's mean, or beside the ``unit``.
    """
    x = tasks.x.reshape(*tasks.x.shape[:2], design.features, design.scores)
    squares = np.einsum("nrqc,nrqc->nq", x, x)
    if not design.has_intercept:
        return Columns(np.zeros_like(squares), squares / tasks.rows[:, None], tasks.rows)
    information = np.maximum(squares[:, -1], 1e-30)
    means = np.einsum("nrqc,nrc->nq", x[:, :, :-1], x[:, :, -1]) / information[:, None]
    second_moments = squares[:, :-1] / information[:, None]
    variances = second_moments - means**2
    variances = np.where(variances > 1e-9 * np.maximum(second_moments, 1e-3 * unit), variances, 0.0)
    if tasks.stretches is not None:
        variances /= tasks.stretches
    if design.has_rare_outcomes:  # A summary without events shows no variances, so it gets the typical ones.
        peers = find_peers(tasks, design)
        variances[tasks.ranks <= design.scores] = 1.0 if isinstance(peers, slice) else np.median(variances[peers], 0)
    return Columns(means, variances, information)


def find_tolerances(tasks: Tasks, design: Design) -> Mat:
    """Return the factors (n, d) by which squared scores may exceed their expectation, because outcomes are discrete.

    At a site that expects a tenth of an event, one event is three standard deviations, and yet nothing unusual. The
    slope of an indicator rests on the events of its rarer value alone.
    """
    if design.has_noise:
        return np.ones((len(tasks.x), design.parameters))
    means, variances, information = describe_columns(tasks, design)
    # A column with the two values a and b has E[x^2] = (a + b) E[x] - ab at every task.
    squares = variances + means**2
    centred = means - means.mean(axis=0)
    sums = (centred * squares).sum(axis=0) / (np.square(centred).sum(axis=0) + TINY)
    products = sums * means - squares
    steps = sums**2 - 4 * products.mean(axis=0)  # (b - a)^2
    is_indicator = (products.std(axis=0) < 1e-6 * steps) & (variances > 0)
    shares = np.ones((len(means), design.features))
    shares[:, : means.shape[1]] = np.where(is_indicator, 4 * variances / np.maximum(steps, 1e-12), 1.0)
    expected_events = np.repeat(information[:, None] * shares, design.scores, axis=1) / design.scores
    tolerances: Mat = 1 + ORDINARY_EVENTS / np.maximum(expected_events, 1e-3)
    return tolerances


def cap_information(tasks: Tasks, design: Design) -> Tasks:
    """Return the tasks, scaled down so that none has over ``INFORMATION_CAP`` times the upper quartile of information.

    Large Byzantine tasks would otherwise set the variances.
    """
    sizes = describe_columns(tasks, design).information
    cap = INFORMATION_CAP * float(compute_upper_quartile(sizes)) + TINY
    if sizes.max() <= cap:
        return tasks
    factors = np.sqrt(cap / np.maximum(sizes, cap))[:, None]
    return tasks._replace(x=tasks.x * factors[:, :, None], y=tasks.y * factors)


def find_peers(tasks: Tasks, design: Design) -> Mask | slice:
    """Select the tasks that show events if outcomes are rare, since the others lack their information, or else all."""
    has_events = tasks.ranks > design.scores
    return has_events if design.has_rare_outcomes and has_events.any() else slice(None)


def weigh_leverage(leverages: Vec, peers: Mask | slice = slice(None)) -> Vec:
    """Return weights (n,), at most 1, that cap each leverage at ``MARGIN`` times the upper quartile of ``peers``."""
    cap = MARGIN * float(compute_upper_quartile(leverages[peers])) + TINY
    weights: Vec = cap / np.maximum(leverages, cap)
    return weights


def weigh_noise(noises: Vec, tasks: Tasks) -> Vec:
    """Return weights (n,) that fall for tasks whose fitted noise variance is far above that of the others.

    A gross misfit passes for noise, beside which it looks ordinary to the other rules, and would inflate the variances.
    Honest noise is near that of the task's own regression, or thins out over the tasks without a gap.
    """
    quartile = compute_upper_quartile(noises)
    tail = np.sort(noises[noises >= quartile])
    noise_below_gap = tail[:-1][tail[1:] > NOISE_GAP * tail[:-1]].min(initial=np.inf)
    own_noises = tasks.residuals / np.maximum(tasks.rows - tasks.ranks, 1)
    caps = np.minimum(NOISE_GAP * np.maximum(noise_below_gap, own_noises), NOISE_CAP * quartile)
    weights: Vec = (caps / np.maximum(noises, caps)) ** 2
    return weights


def weigh_opposition(agreements: Vec) -> Vec:
    """Return weights (n,) that fall for tasks whose ``agreements``, or z-scores along the others' mean, are negative.

    In few rows of many columns, an honest task's influence is nearly all noise. A forgery that spends the same length
    on the one direction of the mean cancels several tasks, and stands out neither by its size nor in a coordinate.
    """
    limit = min(float(np.median(agreements)) - OPPOSITION_MARGIN, 0.0)
    weights: Vec = np.exp(-(np.maximum(limit - agreements, 0.0) ** 2))
    return weights


def weigh_influence(relative_squares: Vec, dof: Vec, min_scale: float) -> Vec:
    """Return weights (n,) by the size of each task's influence: Huber's weights, which fall faster for remote tasks.

    ``relative_squares`` are squared lengths over their expectation, each with its degrees of freedom ``dof``. They are
    compared with their median, but with no less than ``min_scale``.
    """
    scale = max(float(np.median(relative_squares / compute_chi_squared_quantile(dof, 0.0))), min_scale)
    clip_limits = scale * compute_chi_squared_quantile(dof, FULL_TRUST)
    fade_limits = scale * np.maximum(compute_chi_squared_quantile(dof, NO_TRUST), MIN_MISFIT)
    weights: Vec = (
        np.sqrt(clip_limits / np.maximum(relative_squares, clip_limits))
        * (fade_limits / np.maximum(relative_squares, fade_limits)) ** 2
    )
    return weights


def weigh_coordinates(z_scores: Mat, noise_shares: Vec) -> Vec:
    """Return weights (n,) that fall for tasks whose ``z_scores`` (n, d) lie far from those of the central tasks.

    A group of outliers inflates the variance between tasks and hides in it. So centre and scale are taken from the four
    fifths of the tasks that lie closest together, as for the minimum covariance determinant. ``noise_shares`` (d,) are
    the parts of the variances that are due to the noise of rows, which is real even if most tasks happen to be equal.
    """
    task_count, parameter_count = z_scores.shape
    importance = (1 + MIN_IMPORTANCE - noise_shares) ** 2
    importance /= importance.sum()
    dof = 1 / (importance @ importance)
    correction = 1 + TRIMMED_VARIANCE * np.sqrt(importance / importance.max() * importance)
    centres = np.median(z_scores, axis=0)
    variances = (MAD_TO_SD * np.median(np.abs(z_scores - centres), axis=0)) ** 2
    for _ in range(REWEIGHTINGS):
        distances = (z_scores - centres) ** 2 / np.maximum(variances, noise_shares) @ importance
        central_scores = z_scores[np.argsort(distances, kind="stable")[: task_count - task_count // 5]]
        centres = central_scores.mean(axis=0)
        variances = correction * central_scores.var(axis=0, ddof=1)
    squares = (z_scores - centres) ** 2 / np.maximum(variances, noise_shares)
    joint_limit = float(compute_chi_squared_quantile(dof, DISTANCE_QUANTILE))
    expected_maximum = np.sqrt(2 * np.log(2 * parameter_count))
    single_limit = max((expected_maximum + SINGLE_MARGIN) ** 2, 2 * float(np.median(squares.max(axis=1))))
    joint_limit = max(joint_limit, MIN_MISFIT * float(np.median(squares @ importance)))
    excess = np.maximum(squares @ importance / joint_limit, squares.max(axis=1) / single_limit)
    excess /= 1 + MIN_TASKS / task_count  # The scale of a few tasks is itself uncertain.
    weights: Vec = np.maximum(excess, 1.0) ** -3.0
    return weights


def weigh_collusion(influence: Block, dof: float) -> Vec:
    """Return weights (n,) that fall for unusually large groups of tasks whose ``influence`` (n, d) points one way.

    Independent vectors with many degrees of freedom ``dof`` are nearly orthogonal. Where most tasks come in groups,
    no group is suspect.

    A task is compared with the tasks of its own panel alone, so that the cost is linear in n. Unlike a sample of
    reference tasks, the panels cannot be avoided: however the members of a group with a share s of all tasks are
    spread, they are on average at least that share of their panels. A panel is every j-th task, with at most
    ``PANEL_TASKS`` tasks.
    """
    chance_cosine = CHANCE_COSINE / np.sqrt(dof)
    if chance_cosine > MAX_CHANCE_COSINE:
        return np.ones(len(influence))
    directions = influence / np.maximum(np.linalg.norm(influence, axis=1, keepdims=True), TINY)
    panel_count = -(-len(influence) // PANEL_TASKS)
    group_sizes = np.empty(len(influence))
    for panel_index in range(panel_count):
        panel = np.ascontiguousarray(directions[panel_index::panel_count])
        # A cosine counts from its chance level on, and in full from half the way to 1.
        cosines = np.clip(panel @ panel.T, chance_cosine, (1 + chance_cosine) / 2)
        group_sizes[panel_index::panel_count] = (cosines.sum(axis=1) - chance_cosine * len(panel)) / (
            (1 - chance_cosine) / 2
        )
    group_sizes = np.maximum(group_sizes, 1.0)
    size_limit = MARGIN * float(np.median(group_sizes))
    weights: Vec = (size_limit / np.maximum(group_sizes, size_limit)) ** 2
    return weights
