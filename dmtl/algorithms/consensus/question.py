"""A question to all ranks, which they answer together: the largest of their numbers, or the mean."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import DTypeLike

from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.extrema import Largest
from dmtl.core._batched.values import number
from dmtl.core.types import Inbox

__all__ = ["VOTE", "Question", "Reach", "vote"]

VOTE = 0.25
"""largest size of a vote: a loss that changes by more than about a quarter has no more say. Exact in any precision."""

_FEW = 1e-6
"""share of ranks that is none"""
_MOST = 1e10
"""stands for larger numbers, because a message with an infinite one is invalid"""
_HUGE = 1e300


def vote(loss: float, before: float, most: float = VOTE) -> float:
    """Return log(loss / before), at most ``most`` in size; NaN counts as the largest loss."""
    now, then = np.log(np.clip(np.nan_to_num([loss, before], nan=_HUGE), 1 / _HUGE, _HUGE))
    return float(np.clip(now - then, -most, most))


class Reach(NamedTuple):
    """How the ranks of a graph find an answer; without neighbours each rank answers alone."""

    diameter: int = 0
    """rounds in which a message reaches every rank"""
    roots: tuple[float, ...] = ()
    """those of an exact average, for a mean; empty if the largest number is the answer"""


class Question(NamedTuple):
    """One number in each message, for as many rounds as the graph needs.

    A mean is averaged exactly, and so is the share of ranks that have a number. These averages differ between ranks in
    their last bits, and the largest of them does not. So the answer has the same bits on all ranks, which may branch on
    it.
    """

    sum: Averaging
    """(1,) the numbers"""
    known: Averaging
    """(1,) 1 on a rank that has one"""
    most: Largest
    """(1,) the answer so far"""

    @classmethod
    def begun(cls, value: float, known: bool, dtype: DTypeLike) -> Question:
        """Return the question with this rank's number; ``known``: whether it has one."""
        own = np.array([min(value, _MOST)], dtype)
        return cls(Averaging(own), Averaging(np.array([float(known)], dtype)), Largest(own))

    def number(self, reach: Reach) -> float:
        """Return what this rank sends."""
        parts = (self.sum, self.known)
        return number(next((part.x for part in parts if not part.complete(reach.roots)), self.most.x)[0])

    def updated(self, inbox: Inbox, reach: Reach) -> Question:
        """Return the question after a round."""
        received, valid, roots = inbox.messages[:, 0, :1], inbox.valid, reach.roots
        if not self.sum.complete(roots):
            return self._replace(sum=self.sum.updated(received, valid, roots))
        if self.known.complete(roots):
            return self._replace(most=self.most.updated(received, valid))
        known = self.known.updated(received, valid, roots)
        mean = self.sum.x / np.maximum(known.x, _FEW) if known.complete(roots) else self.most.x
        return self._replace(known=known, most=Largest(np.minimum(mean, _MOST).astype(mean.dtype)))

    def answer(self, reach: Reach) -> float | None:
        """Return the answer; None: not yet."""
        averaged = self.sum.complete(reach.roots) and self.known.complete(reach.roots)
        return number(self.most.x[0]) if averaged and self.most.complete(reach.diameter) else None
