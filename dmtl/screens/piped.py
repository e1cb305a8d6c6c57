"""Pre-screens before a screen."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from sys import maxsize
from typing import Any

import numpy as np

from dmtl.core._donation import overwritable
from dmtl.core.message_status import Status
from dmtl.core.types import Bound, Mask, Mat, Mixed, PreScreen, Screen, Task, Vec, View
from dmtl.screens._distances import tiles

__all__ = ["Piped"]

_CHUNK_LENGTH = 2**17


@dataclass(frozen=True, slots=True)
class Piped(Screen):
    """Pre-screens one after another and then a screen, as in ``nnm:f=2+trimmed-mean:b=2``.

    value = screen(pre_n(.. pre_1(rows))). The trust is the screen's in the rows that reach it. Neighbours whose rows
    were merged share the trust in the merged row. It is 0 for a neighbour whose row a pre-screen replaced by the local
    vector: that is how a pre-screen rejects.
    """

    pre: tuple[PreScreen, ...]
    """maps of the rows, in the order in which they are applied"""
    screen: Screen
    """combines the resulting rows"""

    @property
    def needs_held_out(self) -> bool:
        """Whether one of the parts judges by data."""
        return any(part.needs_held_out for part in (self.screen, *self.pre))

    @property
    def judges(self) -> bool:
        """Whether one of the parts computes losses."""
        return any(part.judges for part in (self.screen, *self.pre))

    @property
    def needs_byzantine(self) -> bool:
        """Whether one of the parts is an oracle."""
        return any(part.needs_byzantine for part in (self.screen, *self.pre))

    @property
    def anchored(self) -> bool:
        """Whether the screen is."""
        return self.screen.anchored

    @property
    def _starts_alone(self) -> bool:  # type: ignore[override]
        return self.screen._starts_alone

    def least_neighbours(self) -> int:
        """Return as many as the most demanding part needs of the rows that the parts before it leave."""
        needed = self.screen.least_neighbours()
        for part in reversed(self.pre):
            needed = max(part.least_neighbours(), bisect_left(range(maxsize), needed, key=part.left))
        return needed

    def most_neighbours(self) -> int:
        """Return as many as leave no more rows than the screen takes."""
        most = self.screen.most_neighbours()
        if most == maxsize:
            return maxsize
        for part in reversed(self.pre):
            most = bisect_right(range(maxsize), most, key=part.left) - 1
        return most

    def lacks(self, task: Task, halves: bool) -> str:
        """Return what the screen lacks."""
        return self.screen.lacks(task, halves)

    def capacity(self, neighbours: int) -> int:
        """Return the largest capacity of a part among the rows that the parts before it leave."""
        largest = 0
        confined = neighbours
        for part in self.pre:
            largest = max(largest, min(confined, part.capacity(neighbours)))
            confined = min(confined, part._count_confined(neighbours))
            neighbours = part.left(neighbours)
        # A screen that bounds any number of attackers does not need honest rows.
        last = self.screen.capacity(neighbours)
        return max(largest, last if last >= neighbours else min(confined, last))

    def _range_capacity(self, neighbours: int) -> int:
        for part in self.pre:
            neighbours = part.left(neighbours)
        return self.screen._range_capacity(neighbours) if all(part._keeps_range for part in self.pre) else 0

    def _holds_with(self, rows: int, neighbours: int, suspects: int) -> bool:
        for part in self.pre:
            if not part._holds_with(rows, neighbours, min(suspects, rows)):
                return False
            rows = part.left(rows)
            neighbours = part.left(neighbours)
        return self.screen._holds_with(rows, neighbours, min(suspects, rows))

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Compose the bounds of the parts; None where rows are merged, because their weights are not known here."""
        spread, rows = 1.0, len(weights)
        near: Bound | None = None  # on all rows, malicious ones too: then none of them has to count as malicious
        for part in self.pre:
            if part.left(rows - 1) < rows - 1:
                return None
            if part_bound := part.bound(rows - 1, byzantine):
                near = Bound(spread * part_bound.factor, part_bound.length)
            elif near:
                near = Bound(*(part.spread(rows) * number for number in near))
            spread *= part.spread(rows)
        last = self.screen.bound(weights, 0 if near else byzantine, d)
        if last is None:
            return None
        factor, length = near or Bound(spread)
        return Bound(last.factor * factor, last.factor * length + last.length)

    def init(self, task: Task, view: View) -> Any:
        """Return the state of the screen."""
        return self.screen.init(task, view)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        origin = np.arange(len(rows) - 1)  # the row into which each neighbour went
        gone = np.zeros(len(rows) - 1, dtype=np.bool_)
        for part in self.pre:
            same = None if overwritable(rows) is None else _local(rows)
            before, rows = rows, part(rows, weights, task, view)
            into = part.groups(len(before) - 1, view)
            if into is not None:
                merged = np.bincount(into, weights[1:], len(rows) - 1)
                weights, origin = np.concatenate((weights[:1], merged.astype(weights.dtype))), into[origin]
            else:
                gone |= (_find_replaced(before, rows) if same is None else _local(rows) & ~same)[origin]
        own = overwritable(rows) if self.screen.by_coordinate else None
        mixed = (
            self.screen(rows, weights, memory, task, view) if own is None else self._in_place(own, weights, task, view)
        )
        status = None if mixed.status is None else np.where(gone, np.int8(Status.FAR), mixed.status[origin])
        return mixed._replace(trust=np.where(gone, 0.0, mixed.trust[origin]), status=status)

    def _in_place(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mixed:
        """Apply a screen that works coordinate by coordinate to donated rows, with the output in the first of them."""
        d, trust = rows.shape[1], np.zeros(len(rows) - 1)
        for first in range(0, d, _CHUNK_LENGTH):
            chunk = np.ascontiguousarray(rows[:, first : first + _CHUNK_LENGTH])
            mixed = self.screen(chunk, weights, (), task, view)
            rows[0, first : first + _CHUNK_LENGTH] = mixed.value
            trust += mixed.trust * chunk.shape[1]
        return Mixed(rows[0], trust / d, (), mixed.status)


def _local(rows: Mat) -> Mask:
    """Return (k,) which of the neighbours' rows equal the local one."""
    cuts = list(tiles(rows.shape[1]))
    return np.array([all(np.array_equal(row[tile], rows[0, tile]) for tile in cuts) for row in rows[1:]], np.bool_)


def _find_replaced(received: Mat, mapped: Mat) -> Mask:
    """Return the neighbours (k,) whose row is now the local vector and was not before."""
    local = mapped[0]
    gone: Mask = mapped[1:, 0] == local[0]  # one column rules out almost all of the others
    for row in np.flatnonzero(gone):
        gone[row] = np.array_equal(mapped[1 + row], local) and not np.array_equal(received[1 + row], local)
    return gone
