"""A task's summary, the quadratic form of its likelihood, and the same as a few pseudo-rows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed.coding import Coding
from dmtl.core._observations import Family, Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Block, Mask, Mat, Vec

__all__ = [
    "Design",
    "PseudoRows",
    "Tasks",
    "factorise",
    "factorise_all",
    "remove_levels",
    "split_into_batches",
    "stack_tasks",
    "summarise_numbers",
]

T = TypeVar("T")

LARGEST_NUMBER = 1e60
"""Products of a few numbers of a summary must stay finite."""
MOST_ROWS = 1e12
ROUNDING = 1e-10
"""Relative size below which an eigenvalue is zero."""
TOLERANCE = 1e-6
"""Relative size of a negative eigenvalue that rounding cannot explain."""
BATCH_NUMBERS = 2**17
"""Of the largest array of a batch."""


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
    coding: Coding | None = None
    """None if the features are not the user's columns on a common scale."""
    certify: int = 0
    """The number of lying tasks against which intervals are certified, among all of the run; 0: a fifth."""
    dispersion: Literal["none", "tested", "estimated"] = "none"
    """Whether tasks share a dispersion: that of counts, or for least squares the variance of groups of rows. One that
    is tested is 0 unless the counts clearly refute that, and the classical model only reports it."""
    sampled_share: float = 1.0
    """The share of the run's tasks in the random sample that is fitted."""
    has_filled_gaps: bool = False
    """Whether any summary covers rows whose gaps were filled."""
    deciding_tasks: tuple[int, ...] = ()
    """For each effect, the fewest tasks that can change what it means; 0 or empty if none can."""
    trust_majority: bool = True
    """Whether a prior that has a majority may move a task's model without the limits of ``limits``."""

    @property
    def dispersion_numbers(self) -> int:
        """The length of a summary's ``dispersion_sums``."""
        if self.dispersion == "none":
            return 0
        return 4 + (self.features + 1) * (self.features + 2) // 2 if self.has_noise else 3

    @property
    def is_exact(self) -> bool:
        """Whether the first summaries say all that the rows can."""
        return self.has_noise and self.dispersion == "none"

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
    dispersion_sums: Vec = np.zeros(0)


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


def split_into_batches(items: Sequence[T], numbers: int) -> Iterator[Sequence[T]]:
    """Yield the items in order, in batches whose arrays fit into the processor's cache; each item needs ``numbers``."""
    size = max(BATCH_NUMBERS // numbers, 1)
    for start in range(0, len(items), size):
        yield items[start : start + size]


def factorise(summary: Summary, design: Design) -> PseudoRows | None:
    """Return the pseudo-rows of a summary, or None if no real rows can have that summary."""
    return factorise_all([summary], design)[0]


def factorise_all(summaries: Sequence[Summary], design: Design) -> list[PseudoRows | None]:
    """Return what ``factorise`` returns for each summary, with the same bits."""
    batches = split_into_batches(summaries, design.parameters**2)
    return [rows for batch in batches for rows in _factorise_batch(batch, design)]


def _factorise_batch(summaries: Sequence[Summary], design: Design) -> Iterator[PseudoRows | None]:
    """With H = D V L V' D for the diagonal D of scales, the pseudo-rows are L^(1/2) V' D and L^(-1/2) V' D^-1 h."""
    curvatures = np.array([summary.curvature for summary in summaries])
    linear = np.array([summary.linear for summary in summaries])
    is_possible = (np.abs(curvatures).max(axis=(1, 2)) <= LARGEST_NUMBER) & (np.abs(linear) <= LARGEST_NUMBER).all(
        axis=1
    )
    is_possible &= (np.abs([summary.dispersion_sums for summary in summaries]) <= LARGEST_NUMBER).all(axis=1)
    curvatures[~is_possible] = 0.0
    linear[~is_possible] = 0.0
    diagonals = np.diagonal(curvatures, axis1=1, axis2=2)
    negligible = ROUNDING**2 * diagonals.max(axis=1, keepdims=True)
    # The rank must not depend on the units of the features.
    scales = np.sqrt(np.maximum(diagonals, np.maximum(negligible, 1 / LARGEST_NUMBER)))
    # A record has the upper triangle, and its author must get the same bits from the whole.
    values, vectors = np.linalg.eigh(curvatures / (scales[:, :, None] * scales[:, None, :]), UPLO="U")
    largest = np.maximum(values[:, -1], 1.0)
    is_possible &= (diagonals.min(axis=1) >= 0) & (values[:, 0] >= -TOLERANCE * largest)
    is_kept = values > ROUNDING * largest[:, None]
    roots = np.sqrt(np.where(is_kept, values, 1.0))
    targets = np.vecdot(vectors.mT, (linear / scales)[:, None, :]) / roots * is_kept
    x = vectors.mT * roots[:, :, None] * (scales * (diagonals > negligible))[:, None, :]
    ranks = (is_kept.sum(axis=1) * is_possible).tolist()
    explained = np.vecdot(targets, targets).tolist()
    for index, (summary, rank) in enumerate(zip(summaries, ranks, strict=True)):
        residual = summary.squares - explained[index] if design.has_noise else 0.0
        has_rows = 0 < rank <= summary.rows * design.scores and summary.rows <= MOST_ROWS
        if has_rows and abs(summary.squares) <= LARGEST_NUMBER and residual >= -1e3 * TOLERANCE * abs(summary.squares):
            yield PseudoRows(
                x[index, -rank:].copy(),
                targets[index, -rank:],
                max(residual, 0.0),
                int(summary.rows),
                summary.dispersion_sums,
            )
        else:
            yield None


def remove_levels(tasks: Tasks, design: Design) -> tuple[Block, Mat]:
    """Return the pseudo-rows and their targets without what the intercepts of each task explain."""
    x = tasks.x
    y = tasks.y
    for level in np.flatnonzero(~design.is_slope):
        constant = x[:, :, level] / (np.linalg.norm(x[:, :, level], axis=1, keepdims=True) + 1e-300)
        x = x - constant[:, :, None] * (constant[:, None, :] @ x)
        y = y - constant * np.vecdot(constant, y)[:, None]
    return x, y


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


def summarise_numbers(rows: Observations) -> Summary:
    """Return the summary of least squares. That of several sets of rows is the sum of theirs."""
    weighted = rows.x.T * rows.weights
    return Summary(weighted @ rows.x, weighted @ rows.y, float(rows.weights @ rows.y**2), len(rows.y))
