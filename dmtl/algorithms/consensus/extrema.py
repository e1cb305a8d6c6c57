"""Maximum and minimum over all ranks, exact and with the same bits everywhere."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec

__all__ = ["Largest", "Least"]


class Largest(NamedTuple):
    """Numbers that become the maxima over all ranks, each by itself; for minima, negate them.

    Round: x <- max(x, x_j). After as many rounds as the diameter x is the maximum on all ranks, without rounding. Order
    and repetition of messages have no effect, so a lost message only costs rounds.

    Cortes, "Distributed algorithms for reaching consensus on general functions", Automatica 44, 2008.
    """

    x: Vec
    """(q,) the vector that is sent"""
    done: int = 0
    """rounds completed"""

    def updated(self, messages: Mat, valid: Mask) -> Largest:
        """Return the state after a round with the neighbours' numbers (k, q)."""
        received = np.where(valid[:, None], messages, -np.inf).max(axis=0, initial=-np.inf)
        return Largest(np.maximum(self.x, received), self.done + 1)

    def complete(self, diameter: int) -> bool:
        """Return whether ``x`` is the maximum; true at the start for a single rank."""
        return self.done >= diameter


class Least(NamedTuple):
    """The minimum of one number per rank, with the rank that has it and a vector of that rank.

    Round: the smallest of the local and the neighbours' pairs (value, rank), by value and then by rank. After as many
    rounds as the diameter all ranks have the same one, bit for bit. So they may branch on it, while averages agree up
    to rounding only. Values have to be finite, because other messages are invalid. Ranks are exact in float32 up to
    2^24.

    Max-consensus in another order: Cortes, "Distributed algorithms for reaching consensus on general functions",
    Automatica 44, 2008.
    """

    x: Vec
    """(2 + q,) the vector that is sent: value, rank, and the vector of that rank"""
    done: int = 0
    """rounds completed"""

    @classmethod
    def start(cls, value: float, rank: int, vector: Vec) -> Least:
        """Return the state before the first round; ``vector`` (q,) goes with the value, in the type of messages."""
        return cls(np.concatenate((np.array([value, rank], vector.dtype), vector)))

    @property
    def rank(self) -> int:
        """The rank with the smallest value."""
        return int(self.x[1])

    def updated(self, messages: Mat, valid: Mask) -> Least:
        """Return the state after a round with the neighbours' vectors (k, 2 + q)."""
        best = self.x
        for row in messages[valid]:
            if (row[0], row[1]) < (best[0], best[1]):
                best = row
        return Least(best.copy(), self.done + 1)

    def complete(self, diameter: int) -> bool:
        """Return whether it is the minimum over all ranks; true at the start for a single rank."""
        return self.done >= diameter
