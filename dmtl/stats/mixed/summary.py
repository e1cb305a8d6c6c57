"""A task's summary, which is the quadratic form of its loss, and the pseudo-rows that have the same quadratic form."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core._observations import Family, Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.mixed.coding import Coding

T = TypeVar("T")

LARGEST_NUMBER = 1e60
"""The bound on the numbers of a summary, so that products of a few of them stay finite."""
MAX_ROWS = 1e12
ROUNDING = 1e-10
"""The relative size below which an eigenvalue is zero."""
TOLERANCE = 1e-6
"""The relative size of a negative eigenvalue that rounding cannot explain."""
BATCH_NUMBERS = 2**17
"""The number of entries in the largest array of a batch."""


class Design(NamedTuple):
    """The form of the model, which is the same on all ranks."""

    family: Family
    features: int
    """The number q of features, including the constant."""
    scores: int
    """The number c of linear predictors of a row: one, or for a categorical target one less than its classes."""
    has_intercept: bool
    random: tuple[int, ...] | None = None
    """The features whose slopes differ between tasks, or None if they are learnt from the data."""
    robust: bool = True
    has_levels: bool = True
    """Whether the intercept differs between tasks."""
    groups: tuple[tuple[int, int], ...] = ()
    """The kind and number of the term that each mapped feature belongs to. It is empty if the features are columns."""
    coding: Coding | None = None
    """The encoding of the columns, or None if the features are not the user's columns on a common scale."""
    certify: int = 0
    """The number of Byzantine tasks in the whole run against which intervals are certified; 0 means a fifth of all."""
    dispersion: Literal["none", "tested", "estimated"] = "none"
    """Whether tasks share a dispersion: that of counts, or for least squares the variance of groups of rows.

    A "tested" dispersion is 0 unless the counts clearly refute that, and the classical model only reports it.
    """
    sampled_share: float = 1.0
    """The share of the run's tasks in the random sample that is fitted."""
    has_filled_gaps: bool = False
    """Whether any summary covers rows whose missing values were imputed."""
    deciding_tasks: tuple[int, ...] = ()
    """For each effect, the fewest tasks that can change its meaning. It is 0, or the tuple empty, if none can."""
    trust_majority: bool = True
    """Whether a prior that has a majority may move a task's model without the limits of ``limits``."""
    excused_share: float = 0.0
    """The share of a sample that may be missing, beyond a fifth, just because it has drawn many silent ranks."""
    error_correlation: float = 0.0
    """The mean correlation between the errors of two tasks, if the tasks measure the same people."""
    variance_ratios: tuple[float, ...] = ()
    """For each slope and then the level, its variance over that which rows in groups claim after their discount."""
    stretches: tuple[tuple[float, ...], ...] = ()
    """For each rank, the factors by which the discount of groups has changed the variances of its columns."""
    hides_rows: bool = False
    """Whether the rows must not follow from the summaries of classes and counts at several models."""
    has_rare_outcomes: bool = False
    """Whether some site summarises only the ranges of its numbers of events; see ``rare_outcomes``."""

    @property
    def dispersion_numbers(self) -> int:
        """The length of a summary's ``dispersion_sums``."""
        if self.dispersion == "none":
            return 0
        return 4 + (self.features + 1) * (self.features + 2) // 2 if self.has_noise else 3

    @property
    def is_exact(self) -> bool:
        """Whether the first summaries are sufficient statistics, so that one pass is enough."""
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
        """Whether this is the classical mixed model, with user-specified random effects and without the screen."""
        return self.random is not None and not self.robust

    @property
    def is_slope(self) -> Mask:
        """(d,) Whether each parameter is a slope and not an intercept."""
        return np.arange(self.parameters) < (self.features - self.has_intercept) * self.scores


class PseudoRows(NamedTuple):
    """Rows R and targets z for which |Rw - z|^2 / 2 is a summary's quadratic form, up to a constant."""

    x: Mat
    """(r, d) The rows R, where r is the rank of the curvature."""
    y: Vec
    """(r,) The targets z."""
    residual: float
    """The sum of squared residuals that no model explains, or 0 for classes and counts."""
    rows: int
    """The number of real rows."""
    dispersion_sums: Vec = np.zeros(0)
    stretches: tuple[float, ...] = ()
    """The task's entry of ``Design.stretches``, if there is one."""


class Tasks(NamedTuple):
    """The pseudo-rows of n tasks, padded with zeros to the same number r."""

    x: Block
    """(n, r, d) The pseudo-rows."""
    y: Mat
    """(n, r) Their targets."""
    residuals: Vec
    """(n,) The sum of squared residuals of each task that no model explains."""
    rows: Vec
    """(n,) The number of real rows of each task."""
    ranks: NDArray[np.int64]
    """(n,) The number of pseudo-rows of each task without the padding."""
    stretches: Mat | None = None
    """(n, p) The variances of the columns in the pseudo-rows over those in the real rows, or None if they are equal."""

    def select(self, is_selected: Mask) -> Tasks:
        """Return the tasks that a boolean mask (n,) selects. If these are all tasks, nothing is copied."""
        if is_selected.all():
            return self
        return Tasks(
            self.x[is_selected],
            self.y[is_selected],
            self.residuals[is_selected],
            self.rows[is_selected],
            self.ranks[is_selected],
            None if self.stretches is None else self.stretches[is_selected],
        )


def split_into_batches(items: Sequence[T], item_size: int) -> Iterator[Sequence[T]]:
    """Yield the items in order, in batches that fit into the processor's cache if each has ``item_size`` numbers."""
    batch_size = max(BATCH_NUMBERS // item_size, 1)
    for start in range(0, len(items), batch_size):
        yield items[start : start + batch_size]


def factorise(summary: Summary, design: Design) -> PseudoRows | None:
    """Return the pseudo-rows of a summary, or None if no real rows can have that summary.

    The result is also None if the curvature is zero, or if a number exceeds ``LARGEST_NUMBER``.
    """
    return factorise_all([summary], design)[0]


def factorise_all(summaries: Sequence[Summary], design: Design) -> list[PseudoRows | None]:
    """Return the pseudo-rows of each summary, or None, bitwise equal to the results of ``factorise``."""
    batches = split_into_batches(summaries, design.parameters**2)
    return [rows for batch in batches for rows in _factorise_batch(batch, design)]


def _factorise_batch(summaries: Sequence[Summary], design: Design) -> Iterator[PseudoRows | None]:
    """Yield the pseudo-rows of each summary, or None for an impossible one.

    With H = D V L V' D for the diagonal D of scales, the pseudo-rows are L^(1/2) V' D and their targets L^(-1/2) V'
    D^-1 h.
    """
    curvatures = np.array([summary.curvature for summary in summaries])
    linear_terms = np.array([summary.linear for summary in summaries])
    is_possible = (np.abs(curvatures).max(axis=(1, 2)) <= LARGEST_NUMBER) & (
        np.abs(linear_terms) <= LARGEST_NUMBER
    ).all(axis=1)
    is_possible &= (np.abs([summary.dispersion_sums for summary in summaries]) <= LARGEST_NUMBER).all(axis=1)
    curvatures[~is_possible] = 0.0
    linear_terms[~is_possible] = 0.0
    diagonals = np.diagonal(curvatures, axis1=1, axis2=2)
    min_diagonals = ROUNDING**2 * diagonals.max(axis=1, keepdims=True)
    # The rank must not depend on the units of the features.
    scales = np.sqrt(np.maximum(diagonals, np.maximum(min_diagonals, 1 / LARGEST_NUMBER)))
    # A sent summary has only the upper triangle, and its sender must get bitwise equal results from the full matrix.
    eigenvalues, eigenvectors = np.linalg.eigh(curvatures / (scales[:, :, None] * scales[:, None, :]), UPLO="U")
    max_eigenvalues = np.maximum(eigenvalues[:, -1], 1.0)
    is_possible &= (diagonals.min(axis=1) >= 0) & (eigenvalues[:, 0] >= -TOLERANCE * max_eigenvalues)
    is_nonzero = eigenvalues > ROUNDING * max_eigenvalues[:, None]
    roots = np.sqrt(np.where(is_nonzero, eigenvalues, 1.0))
    targets = np.vecdot(eigenvectors.mT, (linear_terms / scales)[:, None, :]) / roots * is_nonzero
    x = eigenvectors.mT * roots[:, :, None] * (scales * (diagonals > min_diagonals))[:, None, :]
    ranks = (is_nonzero.sum(axis=1) * is_possible).tolist()
    explained_squares = np.vecdot(targets, targets).tolist()
    for index, (summary, rank) in enumerate(zip(summaries, ranks, strict=True)):
        residual = summary.squares - explained_squares[index] if design.has_noise else 0.0
        has_rows = 0 < rank <= summary.rows * design.scores and summary.rows <= MAX_ROWS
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


def remove_intercepts(tasks: Tasks, design: Design) -> tuple[Block, Mat]:
    """Return the pseudo-rows and their targets, with the intercepts of each task projected out."""
    x = tasks.x
    y = tasks.y
    for intercept in np.flatnonzero(~design.is_slope):
        unit_column = x[:, :, intercept] / (np.linalg.norm(x[:, :, intercept], axis=1, keepdims=True) + 1e-300)
        x = x - unit_column[:, :, None] * (unit_column[:, None, :] @ x)
        y = y - unit_column * np.vecdot(unit_column, y)[:, None]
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
    stretches = np.array([task.stretches for task in tasks]) if tasks[0].stretches else None
    return Tasks(x, y, residuals, np.array([task.rows for task in tasks], np.float64), ranks, stretches)


def summarise_least_squares(rows: Observations) -> Summary:
    """Return the least-squares summary of some rows. The summary of several sets of rows is the sum of theirs."""
    weighted_x = rows.x.T * rows.weights
    return Summary(weighted_x @ rows.x, weighted_x @ rows.y, float(rows.weights @ rows.y**2), len(rows.y))
