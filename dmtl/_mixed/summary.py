"""A task's summary, the quadratic form of its likelihood, and the same as a few pseudo-rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core._observations import Family
from dmtl.core._summary import Summary
from dmtl.core.arrays import Block, Mask, Mat, Vec

__all__ = ["Design", "PseudoRows", "Tasks", "factorise", "stack_tasks"]

LARGEST_NUMBER = 1e60
"""Products of a few numbers of a summary must stay finite."""
MOST_ROWS = 1e12
ROUNDING = 1e-10
"""Relative size below which an eigenvalue is zero."""
TOLERANCE = 1e-6
"""Relative size of a negative eigenvalue that rounding cannot explain."""


class Design(NamedTuple):
    """The form of the model, which is the same on all ranks."""

    family: Family
    features: int
    """q, with the constant."""
    scores: int
    """c"""
    has_intercept: bool
    random: tuple[int, ...] | None = None
    """The features whose slopes differ between tasks; None: learnt."""
    robust: bool = True
    has_levels: bool = True
    """Whether the intercept differs between tasks."""
    groups: tuple[tuple[int, int], ...] = ()
    """Kind and number of the term that each mapped feature belongs to; empty: the features are columns."""

    @property
    def parameters(self) -> int:
        """The length d of a model."""
        return self.features * self.scores

    @property
    def has_noise(self) -> bool:
        """Whether the residual variance is unknown."""
        return self.family == "gaussian"

    @property
    def is_classical(self) -> bool:
        """Whether this is the model of the textbooks: given random effects, and no screen."""
        return self.random is not None and not self.robust

    @property
    def is_slope(self) -> Mask:
        """(d,) Which parameters are not intercepts."""
        return np.arange(self.parameters) < (self.features - self.has_intercept) * self.scores


class PseudoRows(NamedTuple):
    """Rows R and targets z for which |Rw - z|^2 / 2 is a summary's quadratic form, up to a constant."""

    x: Mat
    """(r, d), r the rank of the curvature."""
    y: Vec
    """(r,)"""
    residual: float
    """The sum of squared residuals that no model explains; 0 for classes and counts."""
    rows: int
    """The number of real rows."""


class Tasks(NamedTuple):
    """The pseudo-rows of n tasks, padded with zeros to the same number r."""

    x: Block
    """(n, r, d)"""
    y: Mat
    """(n, r)"""
    residuals: Vec
    """(n,)"""
    rows: Vec
    """(n,)"""
    ranks: NDArray[np.int64]
    """(n,) The number of pseudo-rows of each task without the padding."""

    def select(self, chosen: Mask) -> Tasks:
        """Return the ``chosen`` (n,) tasks."""
        return Tasks(self.x[chosen], self.y[chosen], self.residuals[chosen], self.rows[chosen], self.ranks[chosen])


def factorise(summary: Summary, design: Design) -> PseudoRows | None:
    """Return the pseudo-rows of a summary, or None if no real rows can have that summary."""
    numbers = np.concatenate((summary.curvature.ravel(), summary.linear, [summary.squares]))
    diagonal = np.diagonal(summary.curvature)
    if not (1 <= summary.rows <= MOST_ROWS and np.abs(numbers).max() <= LARGEST_NUMBER and diagonal.min() >= 0):
        return None
    # The rank must not depend on the units of the features.
    scales = np.sqrt(np.maximum(diagonal, max(ROUNDING**2 * diagonal.max(), 1 / LARGEST_NUMBER)))
    values, vectors = np.linalg.eigh(summary.curvature / np.outer(scales, scales))
    kept = values > ROUNDING * max(values[-1], 1.0)
    if values[0] < -TOLERANCE * max(values[-1], 1.0) or not 0 < kept.sum() <= summary.rows * design.scores:
        return None
    roots = np.sqrt(values[kept])
    targets = (summary.linear / scales) @ vectors[:, kept] / roots
    residual = 0.0
    if design.has_noise:
        residual = summary.squares - float(targets @ targets)
        if residual < -1e3 * TOLERANCE * abs(summary.squares):
            return None
    x = (vectors[:, kept] * roots).T * scales * (diagonal > ROUNDING**2 * diagonal.max())
    return PseudoRows(x, targets, max(residual, 0.0), int(summary.rows))


def stack_tasks(tasks: Sequence[PseudoRows]) -> Tasks:
    """Return the pseudo-rows of several tasks as arrays."""
    ranks = np.array([len(task.y) for task in tasks])
    x = np.zeros((len(tasks), ranks.max(), tasks[0].x.shape[1]))
    y = np.zeros(x.shape[:2])
    for index, task in enumerate(tasks):
        x[index, : len(task.y)] = task.x
        y[index, : len(task.y)] = task.y
    residuals = np.array([task.residual for task in tasks])
    return Tasks(x, y, residuals, np.array([task.rows for task in tasks], np.float64), ranks)
