"""What the files of a run get of a user's own loop: the logged numbers and how messages fared, and no model."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.mailbox import inbox_of
from dmtl.core.node import Node, NodeState
from dmtl.core.task import Task
from dmtl.core.types import Inbox, Mat, Vec, View
from dmtl.peer.pieces import Loop, State

__all__ = ["Heard", "Recorded", "squared_distances"]

_TILE = 2**15


def squared_distances(rows: Mat) -> Vec:
    """Return (k,) the squared distances of ``rows[1:]`` from ``rows[0]``, without a copy of a row."""
    total = np.zeros(len(rows) - 1)
    for first in range(0, rows.shape[1], _TILE):
        gaps = rows[1:, first : first + _TILE] - rows[0, first : first + _TILE]
        total += np.vecdot(gaps, gaps)
    return total


class Heard(NamedTuple):
    """How the messages of one exchange have fared."""

    trust: Vec
    """(k,)"""
    age: NDArray[np.int64]
    """(k,) -1: there was none"""
    invalid: NDArray[np.bool_] | None = None
    """(k,) whether it was rejected before the screen; None: none was"""
    status: NDArray[np.int8] | None = None
    squares: Vec | None = None
    """(k,) squared distances from the own message; None: they were not measured"""

    @classmethod
    def nothing(cls, view: View) -> Heard:
        """Return what is known before the first exchange."""
        return cls(view.trust, np.full(len(view.sources), -1))

    @classmethod
    def of(cls, inbox: Inbox, measures: bool) -> Heard:
        """Return what an inbox says before any screen has judged it; distances only if it ``measures``."""
        squares = squared_distances(inbox.rows[0]) if measures else None
        return cls(np.ones(len(inbox.age)), inbox.age, ~inbox.valid, squares=squares)

    @classmethod
    def of_pieces(cls, pieces: Sequence[tuple[float, Heard]], squares: Vec | None) -> Heard:
        """Return the mean over the pieces, given with their shares."""
        trust, age, invalid, status, _ = pieces[-1][1]
        if any(piece.trust is not trust for _, piece in pieces):
            trust = np.average([piece.trust for _, piece in pieces], axis=0, weights=[share for share, _ in pieces])
            marks = [piece.invalid for _, piece in pieces if piece.invalid is not None]
            invalid = np.logical_or.reduce(marks) if marks else None
        return cls(trust, age, invalid, status, squares)

    def state(self, view: View, round: int) -> NodeState:
        """Return the state of a ``Recorded`` node after that many exchanges: each message is its distance."""
        block = np.zeros((1 + len(self.age), 1, 1))
        if self.squares is not None:
            block[1:, 0, 0] = np.sqrt(self.squares)
        if self.invalid is not None:
            block[1:][self.invalid] = np.nan
        inbox = inbox_of(block, self.age.copy())
        inbox = inbox._replace(rows=()) if self.squares is None else inbox
        return NodeState(view._replace(round=round, trust=self.trust), State(np.zeros(0)), (), (), inbox, self.status)


class _Logged(Task):
    """The task that the files know."""

    def __init__(self, loop: Loop) -> None:
        self.loop, self._dim = loop, loop.subject.dim

    @property
    def dim(self) -> int:
        return self._dim

    @property
    def has_news(self) -> bool:
        return self.loop.has_news

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        return self.loop.metrics.get("loss", np.nan)

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        return np.zeros_like(w)

    def evaluate(self, w: Vec) -> Mapping[str, float]:
        self.loop.has_news = False
        return {name: value for name, value in self.loop.metrics.items() if name != "loss"}


class Recorded(Node):
    """Stands for all nodes of a rank's loop before the runner. It plays no round."""

    __slots__ = ("_loop",)

    def __init__(self, first: Node, loop: Loop) -> None:
        super().__init__(first.view, _Logged(loop), first.algorithm, first.screen, dtype=first.dtype)
        self._loop = loop

    def start(self, x0: Vec | None = None) -> NodeState:
        """Return the state before the first exchange."""
        return Heard.nothing(self.view).state(self.view, 0)

    def bytes_sent(self, rounds: int) -> int:
        """Return the bytes of all models that the rank has sent so far."""
        return self._loop.bytes if rounds else 0
