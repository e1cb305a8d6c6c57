"""A pipeline of pre-screens that ends with a screen.

The rows are the vectors that a stage receives: the local one and then one for each neighbour, unless an earlier stage
has merged some. The capacity of a stage is the number of Byzantine neighbours that it withstands.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from functools import partial
from sys import maxsize
from typing import Any

import numpy as np

from dmtl.core._batched.values import is_true_on_any_node
from dmtl.core._donation import get_donated_view
from dmtl.core._screen_result import call_screen, check_finite, is_built_in
from dmtl.core.arrays import is_on_device
from dmtl.core.message_status import Status
from dmtl.core.types import Bound, Mask, Mat, Mixed, PreScreen, Screen, Task, Vec, View
from dmtl.screens.common.distances import split_columns

_CHUNK_LENGTH = 2**17


@dataclass(frozen=True, slots=True)
class Piped(Screen):
    """Pre-screens one after another and then a screen, as in ``nnm:f=2+trimmed-mean:b=2``.

    value = screen(pre_n(.. pre_1(rows))). A neighbour's trust is that of the final screen in the neighbour's row.
    Neighbours whose rows were merged share the trust in the merged row. The trust is 0 if a pre-screen rejected the
    neighbour, which it does by replacing the row with the local vector.
    """

    pre: tuple[PreScreen, ...]
    """The pre-screens, in the order in which they transform the rows."""
    screen: Screen
    """The screen that aggregates the transformed rows."""

    runs_on_device = True

    @property
    def needs_held_out(self) -> bool:
        """Whether any stage evaluates models on held-out rows."""
        return any(part.needs_held_out for part in (self.screen, *self.pre))

    @property
    def judges(self) -> bool:
        """Whether any stage computes losses."""
        return any(part.judges for part in (self.screen, *self.pre))

    @property
    def needs_byzantine(self) -> bool:
        """Whether any stage is an oracle that must be given the Byzantine ranks."""
        return any(part.needs_byzantine for part in (self.screen, *self.pre))

    @property
    def anchored(self) -> bool:
        """Whether the final screen keeps its result near a point that no message can move."""
        return self.screen.anchored

    @property
    def _starts_alone(self) -> bool:  # type: ignore[override]
        return self.screen._starts_alone

    @property
    def _follows_steps(self) -> bool:  # type: ignore[override]
        return self.screen._follows_steps

    @property
    def _selects_neighbours(self) -> bool:
        return self.screen._selects_neighbours

    def _list_parts(self) -> tuple[Any, ...]:
        return (*self.pre, self.screen)

    def least_neighbours(self) -> int:
        """Return the smallest number of neighbours that leaves every stage enough rows."""
        min_rows = self.screen.least_neighbours()
        for part in reversed(self.pre):
            min_rows = max(part.least_neighbours(), bisect_left(range(maxsize), min_rows, key=part.left))
        return min_rows

    def most_neighbours(self) -> int:
        """Return the largest number of neighbours that leaves no more rows than the final screen accepts."""
        max_rows = self.screen.most_neighbours()
        if max_rows == maxsize:
            return maxsize
        for part in reversed(self.pre):
            max_rows = bisect_right(range(maxsize), max_rows, key=part.left) - 1
        return max_rows

    def lacks(self, task: Task, halves: bool) -> str:
        """Describe what the final screen needs and the task does not offer, or return an empty string."""
        return self.screen.lacks(task, halves)

    def capacity(self, neighbours: int) -> int:
        """Return the largest capacity of any stage, given the number of rows that reach that stage.

        A stage counts only up to the number of attackers with which the earlier stages keep the honest rows bounded,
        unless it is a final screen that withstands any number.
        """
        max_capacity = 0
        confined_count = neighbours
        for part in self.pre:
            max_capacity = max(max_capacity, min(confined_count, part.capacity(neighbours)))
            confined_count = min(confined_count, part._count_confined(neighbours))
            neighbours = part.left(neighbours)
        # A screen that bounds any number of attackers does not need honest rows.
        screen_capacity = self.screen.capacity(neighbours)
        return max(
            max_capacity, screen_capacity if screen_capacity >= neighbours else min(confined_count, screen_capacity)
        )

    def _range_capacity(self, neighbours: int) -> int:
        """Return the most attackers with which each coordinate of the result stays between honest values.

        That is the final screen's number for the rows that reach it, or 0 if a pre-screen may leave that range.
        """
        for part in self.pre:
            neighbours = part.left(neighbours)
        return self.screen._range_capacity(neighbours) if all(part._keeps_range for part in self.pre) else 0

    def _holds_with(self, rows: int, neighbours: int, suspects: int) -> bool:
        """Return whether every stage is as strong with ``rows`` received vectors as with ``neighbours`` of them.

        At most ``suspects`` of the vectors can be malicious.
        """
        for part in self.pre:
            if not part._holds_with(rows, neighbours, min(suspects, rows)):
                return False
            rows = part.left(rows)
            neighbours = part.left(neighbours)
        return self.screen._holds_with(rows, neighbours, min(suspects, rows))

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Return the composition of the stages' bounds, or None if the final screen has none.

        It is also None if a stage merges rows, because their weights are unknown.
        """
        spread, rows = 1.0, len(weights)
        row_bound: Bound | None = None  # It bounds all rows, even malicious ones, so all can count as honest.
        for part in self.pre:
            if part.left(rows - 1) < rows - 1:
                return None
            if part_bound := part.bound(rows - 1, byzantine):
                row_bound = Bound(spread * part_bound.factor, part_bound.length)
            elif row_bound:
                row_bound = Bound(*(part.spread(rows) * number for number in row_bound))
            spread *= part.spread(rows)
        screen_bound = self.screen.bound(weights, 0 if row_bound else byzantine, d)
        if screen_bound is None:
            return None
        factor, length = row_bound or Bound(spread)
        return Bound(screen_bound.factor * factor, screen_bound.factor * length + screen_bound.length)

    def init(self, task: Task, view: View) -> Any:
        """Return the initial state of the final screen."""
        return self.screen.init(task, view)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        row_indices: Any = slice(None)  # This maps each neighbour to its current row.
        rejections = []
        for part in self.pre:
            was_local = None if get_donated_view(rows) is None else _mark_local_copies(rows)
            input_rows = rows
            if is_built_in(part):
                rows = part(rows, weights, task, view)
            else:
                from dmtl.core._user_seeds import call_seeded  # Other runs need not load it.

                rows = call_seeded(partial(part, rows, weights, task, view), view, type(part).__name__)
            check_finite(part, input_rows, rows, memory)
            group_indices = part.groups(len(input_rows) - 1, view)
            if group_indices is not None:
                group_weights = np.bincount(group_indices, weights[1:], len(rows) - 1)
                weights, row_indices = (
                    np.concatenate((weights[:1], group_weights.astype(weights.dtype))),
                    group_indices[row_indices],
                )
            else:
                is_replaced = (
                    _find_replaced(input_rows, rows) if was_local is None else _mark_local_copies(rows) & ~was_local
                )
                if any(is_true_on_any_node(is_replaced).tolist()):
                    rejections.append(is_replaced[row_indices])
        donated_rows = get_donated_view(rows) if self.screen.by_coordinate else None
        output = (
            call_screen(self.screen, rows, weights, memory, task, view)
            if donated_rows is None
            else self._screen_in_place(donated_rows, weights, task, view)
        )
        if isinstance(row_indices, slice) and not rejections:
            return output
        status = None if output.status is None else output.status[row_indices]
        trust = output.trust[row_indices]
        for is_rejected in rejections:
            status = None if status is None else np.where(is_rejected, np.int8(Status.FAR), status)
            trust = np.where(is_rejected, 0.0, trust)
        return type(output)(output.value, trust, output.memory, status)  # The type tells whether there is any trust.

    def _screen_in_place(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mixed:
        """Apply a coordinate-wise screen in chunks to rows that may be overwritten, with the result in row 0."""
        d, trust = rows.shape[1], np.zeros(len(rows) - 1)
        for start in range(0, d, _CHUNK_LENGTH):
            chunk = np.ascontiguousarray(rows[:, start : start + _CHUNK_LENGTH])
            output = call_screen(self.screen, chunk, weights, (), task, view)
            rows[0, start : start + _CHUNK_LENGTH] = output.value
            trust += output.trust * chunk.shape[1]
        return output._replace(value=rows[0], trust=trust / d, memory=())


def _mark_local_copies(rows: Mat) -> Mask:
    """Return a mask (k,) of the neighbours whose rows equal the local one."""
    column_slices = list(split_columns(rows))
    return np.array(
        [all(np.array_equal(row[tile], rows[0, tile]) for tile in column_slices) for row in rows[1:]], np.bool_
    )


def _find_replaced(input_rows: Mat, output_rows: Mat) -> Mask:
    """Return a mask (k,) of the neighbours whose rows a pre-screen has replaced by the local vector."""
    local_row = output_rows[0]
    if is_on_device(local_row):
        first_column = output_rows[:, 0]
        if not (first_column[1:] == first_column[0]).any():
            return np.zeros(len(first_column) - 1, np.bool_)
        from dmtl.core.device.passes import find_equal_rows

        is_local, was_local = find_equal_rows((output_rows[1:], input_rows[1:]), local_row)
        is_new_copy: Mask = is_local & ~was_local
        return is_new_copy
    is_replaced: Mask = output_rows[1:, 0] == local_row[0]  # One column rules out almost all other rows.
    for row in is_true_on_any_node(is_replaced).nonzero()[0]:
        is_replaced[row] = (output_rows[1 + row] == local_row).all() & (input_rows[1 + row] != local_row).any()
    return is_replaced
