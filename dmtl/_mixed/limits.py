"""How far a candidate may move a task's model away from learning alone.

A few rows cannot refute a prior that is wrong where they have hardly varied, and liars aim there. But a true prior only
corrects the error of learning alone, whose size the task knows from its own posterior. So a move may be as long as that
error only if the evidence is strong. Cutting a true move by a fifth loses a 25th of its gain, while the harm of a false
one falls with its square. This is the limited translation of Efron and Morris, with a limit that the rows earn.
"""

from __future__ import annotations

import numpy as np

from dmtl._mixed.alone import Alone
from dmtl._mixed.summary import Design
from dmtl.core.arrays import Block, Mat

__all__ = ["limit_unseen_slopes", "shorten_moves"]

STRONG_EVIDENCE = 12.0
"""The log odds against learning alone with which a move of many slopes may be as long as its expected error."""


def shorten_moves(moves: Block, support: Mat, alone: Alone, covariances: Block, design: Design) -> Block:
    """Return the ``moves`` (n, c, d) of c candidates at n tasks, each no longer than its ``support`` (n, c) allows.

    Lengths are those of the slopes whose columns vary, in deviations of the task's own prior. The ``covariances``
    (n, d, d) are those of its posterior when it learns alone.
    """
    varies = alone.varies.repeat(design.scores, axis=1)
    slopes = varies.shape[1]
    metric = varies / alone.variances[:, :slopes]
    squared_lengths = np.vecdot(moves[:, :, :slopes] ** 2, metric[:, None, :])
    squared_errors = np.vecdot(np.abs(np.diagonal(covariances, axis1=1, axis2=2)[:, :slopes]), metric)
    # The error of a single slope is often twice its deviation, while that of many is near its expectation.
    squared_errors *= 1 + 3 / np.maximum(varies.sum(axis=1), 1)
    strengths = support / STRONG_EVIDENCE
    limits = squared_errors[:, None] * strengths * (1 + strengths) / 2
    squared_factors = np.divide(limits, squared_lengths, out=np.ones_like(limits), where=squared_lengths > limits)
    shortened: Block = moves * np.sqrt(squared_factors)[:, :, None]
    return shortened


def limit_unseen_slopes(moves: Block, alone: Alone, limits: Mat, design: Design) -> Block:
    """Cut the ``moves`` (n, c, d) from learning alone in the slopes of columns that are constant in a task's rows.

    The rows cannot refute such a slope, and liars can aim there. It may have ``limits`` (n, c) times the deviation of
    its prior when the task learns alone. The intercept makes up for the cut, so the rows keep their scores.
    """
    count, candidates, _ = moves.shape
    slopes = alone.centre.shape[1]
    hedged = moves.reshape(count, candidates, design.features, design.scores).copy()
    deviations = np.sqrt(alone.variances).reshape(count, 1, design.features, design.scores)[:, :, :slopes]
    bounds = limits[:, :, None, None] * deviations
    excess = (hedged[:, :, :slopes] - np.clip(hedged[:, :, :slopes], -bounds, bounds)) * ~alone.varies[:, None, :, None]
    hedged[:, :, :slopes] -= excess
    hedged[:, :, slopes:] += (excess * alone.centre[:, None, :, None]).sum(axis=2, keepdims=True)
    return hedged.reshape(moves.shape)
