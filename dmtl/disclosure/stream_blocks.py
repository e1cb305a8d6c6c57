"""Divide a stream into blocks, each of which is large enough to hide its rows.

Theory of operation
-------------------
Two messages of an online method differ by a weighted sum of the rows that it has learnt in between. So the model that a
site sends learns only whole blocks. The weights are the residuals, and five things would still show a row:

* One residual can outweigh the others. Among 9 normal residuals, one has over 90 % of the squares in 1 of 3,000 blocks,
  and among 3 in 1 of 7. So a block has three times the minimum count of units.
* A rare class or count has the largest residual by far. Such a row waits until enough rows of its kind have come.
* The coefficient of a feature that only one row of a block has moves by that row's residual, which shows its class.
  Such a row waits too, so that no column is rare in a block.
* With many classes, a message has a sum for each, and these sums span the rows of a small block. So a block has the
  minimum count of units for each class.
* In a column with few values, such as 0 and 1, the sum is that of a subset of the weights. With more such columns than
  rows, the subsets can be found. So a block has more units than such columns.

The size of a block cannot rule out that one row outweighs the others. A good classifier gets most rows right, and with
the hinge loss these rows have no weight at all. So a site with a linear model also measures each row's gradient, and
repeats its last message until no unit dominates the rows that it has learnt since. A gross outlier would hold
the message back for ever, so the sender skips it.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mask, Mat, Vec
from dmtl.disclosure.exposure import (
    Groups,
    count_all_units,
    find_rare_cells,
    find_rare_words,
    is_dominated,
    name_units,
    number_units,
)

BLOCK_FACTOR = 3
"""A block has at least this multiple of the minimum count of units."""
_OUTLIER_FACTOR = 10
"""A smaller outlier is covered by 25 rows of the size with which it is compared, and so delays a message but little."""
_CHECK_GROWTH = 50
"""Waiting rows are examined again when their number has grown by one in so many, which bounds the total time."""


class Blocks(NamedTuple):
    """The b blocks of a whole stream."""

    order: NDArray[np.int64]
    """The rows of the blocks, one block after the other. The rows that are still waiting at the end are in none."""
    ends: NDArray[np.int64]
    """(b,) The position in ``order`` at which each block ends."""
    rounds: NDArray[np.int64]
    """(b,) The round that completes each block."""


class Release(NamedTuple):
    """The message of a stream, and the rows that its sender has learnt since that message."""

    message: NDArray[Any]
    held_sizes: Vec
    """(m,) The norm of the gradient of each of these rows."""

    def update(self, message: NDArray[Any], new_sizes: Vec, groups: Groups, min_count: int) -> Release:
        """Return the release after a block, which has the new ``message`` unless one unit would dominate its change.

        ``new_sizes`` belong to the rows of the block, and ``groups`` to all rows up to its end.
        """
        sizes = np.append(self.held_sizes, new_sizes)
        units = number_units(None if groups is None else groups[len(groups) - len(sizes) :], len(sizes))
        if is_dominated(np.bincount(units, sizes), min_count):
            return Release(self.message, sizes)
        return Release(message, np.zeros(0))


def find_outliers(task: Any, model: Vec, groups: Groups, min_count: int) -> Mask:
    """Return the rows (m,) of a block whose units have far larger gradients than all but ``min_count`` - 1 units.

    ``task`` is a linear task on the block. A classifier must learn from its few mistakes, so except for least squares
    each row counts at least as much as for an untrained model.
    """
    sizes = task.measure_row_gradients(model)
    if not getattr(task, "has_noise", False):
        sizes = np.maximum(sizes, task.measure_row_gradients(np.zeros_like(model)))
    units = number_units(groups, len(sizes))
    unit_sizes = np.bincount(units, sizes)
    limit = _OUTLIER_FACTOR * np.sort(unit_sizes)[-min_count:][0]
    is_outlier: Mask = (unit_sizes[units] > limit) & (limit > 0)
    return is_outlier


def find_block(x: Any, targets: Mat, groups: Groups, min_count: int) -> tuple[Mask, int]:
    """Return the waiting rows (m,) that would form a block, and the number of units that it still lacks, or 0.

    ``x`` (m, p) is dense or sparse, and ``targets`` (m, c) are the target or the indicators of the classes.
    """
    min_units = max(BLOCK_FACTOR, targets.shape[1]) * min_count
    is_ready = np.ones(len(targets), np.bool_)
    while is_ready.sum() >= min_units:  # Without some rare rows, others may be rare.
        is_rare = _find_rare_rows(
            x[is_ready], targets[is_ready], None if groups is None else groups[is_ready], min_count
        )
        if not is_rare.any():
            break
        is_ready[is_ready] = ~is_rare
    unit_count = count_all_units(None if groups is None else groups[is_ready], int(is_ready.sum()))
    if unit_count >= min_units:
        min_units = _count_discrete_columns(x[is_ready], unit_count) + 1
    # The next row may make all waiting rows ready.
    return is_ready, 0 if unit_count >= min_units else max(min_units - count_all_units(groups, len(targets)), 1)


def describe_block(min_count: int, has_groups: bool) -> str:
    """Return a sentence that tells a site what ``find_block`` requires."""
    units = name_units(has_groups)
    return (
        f"A block needs at least {BLOCK_FACTOR * min_count} {units}, more {units} than it has words or 0/1 features, "
        f"and {min_count} {units} with each class, word or 0/1 feature that occurs in it."
    )


def _find_rare_rows(x: Any, targets: Mat, groups: Groups, min_count: int) -> Mask:
    """Return the rows (m,) that make a target or a dense or sparse feature rare."""
    if isinstance(x, np.ndarray):
        return np.asarray(find_rare_cells(np.hstack((x, targets)), groups, min_count).any(axis=1))
    has_rare_word = abs(x) @ find_rare_words(x, groups, min_count) > 0
    return np.asarray(has_rare_word | find_rare_cells(targets, groups, min_count).any(axis=1))


def _count_discrete_columns(x: Any, unit_count: int) -> int:
    """Return the number of columns that vary, with at most one value for two units, or of sparse ones that occur."""
    if not isinstance(x, np.ndarray):
        return len(np.unique(x.indices))
    value_counts = 1 + np.count_nonzero(np.diff(np.sort(x, axis=0), axis=0), axis=0)
    return int(np.count_nonzero((value_counts > 1) & (2 * value_counts <= unit_count)))


def divide_into_blocks(x: Any, targets: Mat, groups: Groups, min_count: int, rows_per_round: int) -> Blocks:
    """Return the blocks of a stream that brings so many rows in each round. No block depends on later rows."""
    blocks = []
    rounds = []
    waiting = np.zeros(0, np.int64)
    arrived = 0
    pause = 1
    while arrived < len(targets):
        round = (min(arrived + pause, len(targets)) - 1) // rows_per_round
        end = min((round + 1) * rows_per_round, len(targets))
        waiting = np.append(waiting, np.arange(arrived, end))
        arrived = end
        is_ready, lack = find_block(
            x[waiting], targets[waiting], None if groups is None else groups[waiting], min_count
        )
        if not lack:
            blocks.append(waiting[is_ready])
            rounds.append(round)
            waiting = waiting[~is_ready]
        pause = max(lack, len(waiting) // _CHECK_GROWTH, 1)
    ends = np.cumsum([*map(len, blocks)], dtype=np.int64)
    return Blocks(np.concatenate([waiting[:0], *blocks]), ends, np.array(rounds, np.int64))
