"""Limits on how far a candidate without a trusted majority may move a task's model away from learning alone.

To learn alone is to fit a task to its own rows only. A candidate is a prior that other tasks propose, its move is the
change of the model that it suggests, and its support is log(1 + its posterior odds against learning alone).

A few rows cannot refute a prior that is wrong in directions in which they have hardly varied, and attacks aim at these
directions. But a true prior only corrects the error of learning alone, whose size the task knows from its own
posterior. So a move may be as long as that error only if the evidence is strong. Cutting a true move by a fifth loses a
25th of its gain, while the harm of a false one falls with its square. This is the limited translation of Efron and
Morris, with a limit that grows with the evidence of the rows.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.arrays import Block, Mat, Vec
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.screen import TINY
from dmtl.stats.mixed.summary import Design
from dmtl.stats.mixed.units import REJECTED_FACTOR

STRONG_EVIDENCE = 12.0
"""The log odds against learning alone with which a move of many slopes may be as long as its expected error."""
ENOUGH_ROWS = 6.0
"""With this many rows beyond the first, a task's reliability is one half."""


def measure_reliability(row_counts: Vec) -> Vec:
    """Return the reliability, between 0 and 1, with which tasks with these ``row_counts`` can judge candidates.

    A task with a handful of rows learns badly alone and cannot detect that, so any limit on its moves is costly.
    """
    reliabilities: Vec = 1 / (1 + np.square(np.square(ENOUGH_ROWS / np.maximum(row_counts - 1, 2))))
    return reliabilities


def measure_extrapolation(variances: Mat, alone: Alone, usual_variances: Vec, design: Design) -> Vec:
    """Return the factor (n,), at least 1, by which each task's own model would vary more on a typical task's rows.

    It is the sum of the squared slopes times the ``usual_variances``, over that sum with the task's ``variances``.

    A steep slope of a column that has hardly varied explains one outlying target, and predicts badly on new rows. Only
    other tasks can show that the column usually varies more. They may be Byzantine, so the common scale bounds their
    ``usual_variances``, and the factor is at most that at which a task is rejected for its units. ``variances`` (n, p)
    are those of each task's own columns.
    """
    squared_slopes = alone.model[:, design.is_slope] ** 2
    own_variances = (squared_slopes * variances).sum(axis=1)
    factors: Vec = (squared_slopes * np.minimum(usual_variances, 1.0)).sum(axis=1) / (own_variances + TINY)
    return factors.clip(1.0, REJECTED_FACTOR**2)


def shorten_moves(moves: Block, support: Mat, alone: Alone, squared_errors: Mat, design: Design) -> Block:
    """Return the ``moves`` (n, c, d) of c candidates at n tasks, each no longer than its ``support`` (n, c) allows.

    Lengths are those of the slopes whose columns vary, in standard deviations of the task's own prior. The
    ``squared_errors`` (n, d) are those that the task expects when it learns alone. Rows whose classes are separable say
    nothing about the length of a model, so the part of a move that only lengthens it, and changes no predicted class,
    is not limited.
    """
    is_varying = np.zeros(alone.model.shape)
    is_varying[:, design.is_slope] = alone.varies.repeat(design.scores, axis=1)
    metric = (is_varying / alone.variances)[:, None]
    models = alone.model[:, None]
    growth: Mat = np.zeros_like(support)
    strengths = support / STRONG_EVIDENCE
    if design.family in ("bernoulli", "categorical"):
        strengths = 2 * strengths  # Unlike a number, a class can give only a bounded amount of evidence.
        growth = np.maximum(np.vecdot(moves * models, metric), 0.0) / np.maximum(np.vecdot(models**2, metric), 1.0)
    remaining_moves = moves - growth[:, :, None] * models
    squared_lengths = np.vecdot(remaining_moves**2, metric) / (1 + growth) ** 2
    # The error of a single slope is often twice its standard deviation, while that of many is near its expectation.
    tolerances = 1 + 3 / np.maximum(is_varying.sum(axis=1, keepdims=True), 1)
    limits = np.vecdot(squared_errors[:, None], metric) * tolerances * strengths * (1 + strengths) / 2
    squared_factors = np.divide(limits, squared_lengths, out=np.ones_like(limits), where=squared_lengths > limits)
    shortened_moves: Block = growth[:, :, None] * models + remaining_moves * np.sqrt(squared_factors)[:, :, None]
    return shortened_moves
