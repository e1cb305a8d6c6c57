"""The bound on the unseen part of a task's model, which lies in the null space of the task's own rows.

Theory of operation
-------------------
A move of the model that changes the prediction for none of a task's rows has no effect on their evidence, so the
rows cannot refute it. Such moves form a space. It holds the slope of a constant column, a constant that is added to all
categories that the task has and taken from the intercept, and most directions of a task with fewer rows than columns.

Each slope has an allowance. With the projection P on that space, a move m becomes m - P(m - clip(m)), where clip cuts
each slope to its allowance. The predictions for the rows stay the same, and the unseen part is P clip(m), which is
bounded in every direction whatever m was.

The allowance is modest unless the slope is attested: over a fifth of the tasks find a slope of that size in their own
rows. At least one of them is honest. So a site with one arm gets the effect of a treatment from the sites with both
arms, while Byzantine tasks cannot invent a large effect for a category that few others have.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.limits import measure_reliability
from dmtl.stats.mixed.marginal import MANY_PARAMETERS, whiten_rows
from dmtl.stats.mixed.population import Estimate
from dmtl.stats.mixed.screen import CLEAR_Z_SCORE, TINY, Columns, compute_upper_quartile
from dmtl.stats.mixed.summary import ROUNDING, Design, Tasks

ATTESTATION_MARGIN = 2.0
"""A slope is attested up to this multiple of the size that a quarter of the tasks find, since ridges understate it."""
PLAUSIBLE_DEVIATIONS = 2.5
"""A slope is plausible to a task up to this many standard deviations of the task's own prior."""


class UnseenSpace(NamedTuple):
    """For each of n tasks, the space of the moves of its model that change no prediction for its rows."""

    projections: Block
    """(n, q, p) The map from a move of the slopes to its unseen part, whose intercept keeps the rows' predictions."""

    def divide_budget(self, reaches: Vec, scores: int) -> Mat:
        """Return slopes (n, d) with which all unseen dimensions together change a prediction by about 1.

        Each is 1 / (sqrt(number of unseen dimensions) * reach).

        The columns have the ``reaches`` (d,) of ``measure_reaches``.

        A single missing treatment arm thus gets more than each of many missing categories.
        """
        dimensions = scores * np.trace(self.projections, axis1=1, axis2=2).round()
        shares: Mat = 1 / (np.sqrt(np.maximum(dimensions, 1.0))[:, None] * reaches)
        return shares

    def project(self, moves: Block) -> Block:
        """Return the unseen part of c ``moves`` (n, c, d) of each task."""
        _, feature_count, slope_count = self.projections.shape
        feature_moves = moves.reshape(*moves.shape[:2], feature_count, -1)
        unseen_moves: Block = (self.projections[:, None] @ feature_moves[:, :, :slope_count]).reshape(moves.shape)
        return unseen_moves

    def bound_moves(self, moves: Block, allowances: Block) -> Block:
        """Return the ``moves`` (n, c, d) minus the unseen part of their excess over the ``allowances``."""
        return moves - self.project(moves - np.clip(moves, -allowances, allowances))


def find_unseen_space(x: Block, alone: Alone, design: Design) -> UnseenSpace:
    """Return the unseen space of tasks with the weighted rows or pseudo-rows ``x`` (n, r, q).

    The projection is orthogonal under the prior with which a task learns alone, which no other task can influence.
    """
    deviations = np.sqrt(alone.variances[:, design.is_slope][:, :: design.scores])[:, :, None]
    centred_x = x[:, :, : alone.centre.shape[1]] - x[:, :, -1:] * alone.centre[:, None]
    scaled_x = centred_x * alone.varies[:, None] * deviations.mT
    if x.shape[2] > max(2 * x.shape[1], MANY_PARAMETERS):  # The span of few rows is cheaper than its complement.
        directions, lengths, _ = np.linalg.svd(scaled_x.mT, full_matrices=False)
        directions = directions * (lengths**2 > ROUNDING * lengths[:, :1] ** 2)[:, None, :]
        projections = np.eye(directions.shape[1]) - (deviations * directions) @ (directions / deviations).mT
    else:
        information, directions = np.linalg.eigh(scaled_x.mT @ scaled_x)
        directions = directions * (information <= ROUNDING * information[:, -1:])[:, None, :]
        projections = (deviations * directions) @ (directions / deviations).mT
    if design.has_intercept:
        projections = np.concatenate((projections, -alone.centre[:, None, :] @ projections), axis=1)
    return UnseenSpace(projections)


def measure_reaches(columns: Columns, design: Design) -> Vec:
    """Return the reach (d,) of each parameter's column: how far its values lie from the typical one, and at least 1.

    The indicator of a rare category is many standard deviations high. That height is the mean square of its values over
    their mean, at any task that has the category. Byzantine tasks cannot lower the largest of these ratios.
    """
    offsets = np.abs(columns.means - np.median(columns.means, axis=0))
    heights = (columns.variances + offsets**2) / (offsets + ROUNDING)
    reaches = np.pad(heights.max(axis=0, initial=1.0), (0, int(design.has_intercept)), constant_values=1.0)
    return reaches.repeat(design.scores)


def compute_allowances(
    attested_sizes: Vec, has_majority: Mask, alone: Alone, noises: Vec, row_counts: Vec, shares: Mat, design: Design
) -> Block:
    """Return the largest move (n, c, d) of each slope in the unseen space, for each of c candidates at n tasks.

    Any candidate may move a slope by twice the standard error that it would have if its column varied, within the
    task's own prior. A candidate that ``has_majority`` (n, c) may go as far as is both attested and plausible. If it is
    trusted, attestation is enough, and a plausible slope may also use its part of one budget of two standard deviations
    of the noise. The ``shares`` (n, d) are those of ``UnseenSpace.divide_budget``.
    """
    deviations = np.sqrt(alone.variances * noises[:, None])
    base_allowances = np.minimum(2 * np.sqrt(noises / row_counts)[:, None], deviations)
    plausible_sizes = PLAUSIBLE_DEVIATIONS * deviations / measure_reliability(row_counts)[:, None]
    if design.trust_majority:
        majority_allowances = np.fmax(
            attested_sizes, np.minimum(plausible_sizes, 2 * np.sqrt(noises)[:, None] * shares)
        )
    else:
        majority_allowances = np.minimum(attested_sizes, plausible_sizes)
    allowances: Block = np.fmax(base_allowances[:, None], has_majority[..., None] * majority_allowances[:, None])
    return allowances


def compute_attested_sizes(
    tasks: Tasks, estimate: Estimate, to_model: Mat, from_columns: Mat, target_variance: float, design: Design
) -> Vec:
    """Return the attested size (d,) of each slope, which the rows of over a fifth of the ``tasks`` support.

    Each task fits a ridge around zero, whose prior is as wide as the slopes of the population are large. Byzantine
    tasks can widen that prior, but cannot make an honest task find a slope that its rows do not have. Columns and
    intercepts are measured from the median task, so tasks also attest the slope of a column that varies only between
    them.

    The ridge works on standardised columns, whose slopes ``from_columns`` (d, d) takes to a model, and no slope's prior
    is wider than the targets. Otherwise huge slopes of categories that nearly cancel could explain a task's intercept.
    """
    constants = tasks.x[:, :, ~design.is_slope]
    intercepts = np.vecdot(constants.mT, tasks.y[:, None, :]) / (np.square(constants).sum(axis=1) + TINY)
    x = tasks.x @ np.linalg.solve(to_model, from_columns)
    centred_tasks = tasks._replace(x=x, y=tasks.y - constants @ np.median(intercepts, axis=0))
    to_columns = np.linalg.solve(from_columns, to_model)
    between_variances = np.abs(np.vecdot(to_columns @ estimate.covariance(), to_columns))
    variances = np.minimum(
        between_variances + design.is_slope * (to_columns @ estimate.mean.value) ** 2, target_variance
    )
    rows = whiten_rows(centred_tasks, np.full(len(intercepts), estimate.noise), (x * variances) @ x.mT)
    models = (variances * np.vecdot(rows.x.mT, rows.y[:, None, :])) @ from_columns.T
    sorted_sizes = -np.sort(-np.abs(models), axis=0)
    # The screen tolerates a quarter of Byzantine tasks. So a size that only a fifth find gets no margin, and is capped
    # by the targets' spread.
    fifth_sizes = np.minimum(sorted_sizes[round(len(models) / 5)], CLEAR_Z_SCORE * np.sqrt(target_variance))
    sizes: Vec = np.maximum(fifth_sizes, ATTESTATION_MARGIN * compute_upper_quartile(sorted_sizes))
    return sizes
