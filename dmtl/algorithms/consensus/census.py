"""Which links are silent: what the survivors of a death tell each other until all of them know the same graph.

Theory of operation
-------------------
A census belongs to the latest round t in which any rank has seen a link fall silent or come back. A rank that hears of
a later round forgets what it knew, and reports its own silent links anew. So nothing of an earlier census lasts, and a
death during a census merely begins another one. In each round a rank passes on as many links as a message holds.

Let D be the diameter of the ranks that a rank believes it can reach, and K the rounds in which one message after the
other would carry all the silent links that it knows. The nearest link that it wrongly believes to work is at most D
ranks away. That rank has heard of the census within D rounds, and its report is back within another D + K. So 2 D + K
rounds after a rank has joined, it knows all that concerns it. All have joined by round t + D, so all know the same in
round t + 3 D + K, and each can work out that round alone.

A message of a census is marked by a NaN of its own in the last number, as silence is. The bytes before it are whole
numbers of 32 bits: t, then links, counted from 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Inbox, Mask, Mat

__all__ = ["Census", "Report", "capacity", "reports"]

Numbers = NDArray[np.int64]

_MARK = {4: 0x7FC0CE25, 8: 0x7FF8CE25CE25CE25}
"""quiet NaNs by item size"""
_WORD = np.dtype(np.uint32)
_MOST = 256
"""links in one message"""


class Report(NamedTuple):
    """What a neighbour says."""

    changed: int
    silent: Numbers


class Census(NamedTuple):
    """What a rank knows of the links, each named by its place in ``Links.source``."""

    changed: int
    """t, the round of the latest change"""
    joined: int
    """the round in which this rank has learnt of it"""
    silent: Numbers
    """ascending"""
    unsent: Numbers
    """those that it has not passed on"""

    @classmethod
    def begun(cls, changed: int, joined: int, silent: Sequence[int] | Numbers = ()) -> Census:
        """Return the census of a rank that knows its own ``silent`` links only."""
        own = np.array(silent, np.int64)
        return cls(changed, joined, own, own)

    def message(self, shape: tuple[int, int], dtype: np.dtype[Any]) -> Mat:
        """Return (f, d) what this rank sends."""
        message, links = np.zeros(shape, dtype), self.unsent[: capacity(shape, dtype)]
        flat = message.reshape(-1)
        flat.view(_WORD)[: 1 + len(links)] = self.changed, *(links + 1)
        flat.view(f"u{dtype.itemsize}")[-1] = _MARK[dtype.itemsize]
        return message

    def sent(self, most: int) -> Census:
        """Return the census after a message of at ``most`` so many links."""
        return self._replace(unsent=self.unsent[most:])

    def updated(self, heard: Sequence[Report]) -> Census:
        """Return the census with the links that neighbours report for the same change."""
        reported = [report.silent for report in heard if report.changed == self.changed]
        new = np.setdiff1d(np.concatenate((self.silent, *reported)), self.silent)
        return self._replace(silent=np.union1d(self.silent, new), unsent=np.union1d(self.unsent, new))

    def end(self, diameter: int, most: int) -> int:
        """Return the round after which all know the same; a later one if this rank cannot be sure by then."""
        return max(self.changed + diameter, self.joined) + 2 * diameter + -(-len(self.silent) // most)


def capacity(shape: tuple[int, int], dtype: np.dtype[Any]) -> int:
    """Return how many links a message of that shape holds; below 1 it is too short for a census."""
    return min((shape[0] * shape[1] - 1) * dtype.itemsize // _WORD.itemsize - 1, _MOST)


def reports(inbox: Inbox, round: int, links: int) -> tuple[Mask, list[Report]]:
    """Return (k,) which messages are of a census, and what they say.

    One that names a round after this ``round``, or none of the graph's ``links``, is ignored in that respect.
    """
    flat = inbox.flat[1:]
    size, most = flat.itemsize, capacity((1, flat.shape[1]), flat.dtype)
    marked: Mask = (flat[:, -1].copy().view(f"u{size}") == _MARK[size]) & (inbox.age >= 0)
    words = [flat[row, : 1 + most].copy().view(_WORD)[: 1 + most].astype(np.int64) for row in np.flatnonzero(marked)]
    said = [(int(row[0]), row[1:] - 1) for row in words if row[0] <= round]
    return marked, [Report(changed, named[(named >= 0) & (named < links)]) for changed, named in said]
