"""A stream whose messages change only after whole blocks of rows; see ``disclosure.stream_blocks``.

Theory of operation
-------------------
A rank runs two copies of the method. The first learns each row as it arrives, and predicts. It sends nothing. The
second, the *sender*, never sees a row before its block is complete. It then hears the neighbours once, and learns the
rows of the block alone. If it heard them after each row, their pull would wipe out all rows but the last.

Before its first block a rank sends zeros, which its neighbours take for a missing message. The sender learns that
block alone.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from itertools import chain, pairwise
from math import ceil
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.wrappers import streamed
from dmtl.algorithms.wrappers.streamed import Online, Streamed
from dmtl.core.task import Windowed
from dmtl.core.types import Block, Inbox, Mask, Mat, Mix, Task, Vec, View
from dmtl.disclosure.stream_blocks import Blocks


class State(NamedTuple):
    """The fields of the state of ``Streamed``, and the sender."""

    x: Vec
    inner: Any
    online: Online
    over: bool
    sender: Any
    """The state of the copy of the method that sends."""
    sent_blocks: int
    """The number of blocks that the sender has learnt."""


class _Screened:
    """The results of a round's screen for the local ``vectors`` (f, d), which both copies share.

    The screen runs once for each vector. So its memory holds nothing of a copy whose vectors it has not been given.
    """

    def __init__(self, mix: Mix, vectors: Mat, own_weight: float) -> None:
        self.mix = mix
        self.vectors = vectors
        self.own_weight = own_weight
        self.average = cache(lambda row: mix(row, vectors[row]))
        self.trust = cache(lambda row: mix.trust(row, vectors[row]))


class _ShiftedMix(Mix):
    """The screen of a copy with other ``vectors`` (f, d), whose difference enters the average with the local weight."""

    def __init__(self, screened: _Screened, vectors: Mat) -> None:
        self._screened = screened
        self._vectors = vectors

    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        shift = (self._vectors[row] if own is None else own) - self._screened.vectors[row]
        average: Vec = self._screened.average(row) + self._screened.own_weight * shift
        return average

    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        return self._screened.trust(row)

    def reject(self, rows: Mask) -> None:
        self._screened.mix.reject(rows)

    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        self._screened.mix.use(messages, there, weights)


class _LoneMix(Mix):
    """The screen of a step without neighbours, which returns the local ``vectors`` (f, d)."""

    def __init__(self, vectors: Mat, neighbours: int) -> None:
        self._vectors = vectors
        self._neighbours = neighbours

    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        return (self._vectors[row] if own is None else own).copy()

    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        return np.zeros(self._neighbours, self._vectors.dtype)

    def reject(self, rows: Mask) -> None:
        """Do nothing, since no message is used."""

    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        """Do nothing, since no message is used."""


@dataclass(frozen=True, slots=True, eq=False)
class BlockedStream(Streamed):
    """The wrapper of one rank that runs a method on a stream under a minimum count."""

    blocks: Blocks = field(repr=False)
    sender_task: Any = field(repr=False)
    """The task whose training rows are those of the blocks, in their order."""

    # Ranks with equal methods step together, and no two ranks have the same blocks.
    __eq__ = object.__eq__
    __hash__ = object.__hash__

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start both copies, each on its first rows."""
        first_rows = self._list_windows(0)[0] if len(self.blocks.ends) else self._select_window(task, 0)
        return State(*Streamed.init(self, x0, task, view), self.inner.init(x0, first_rows, view), 0)

    def send(self, state: Any, view: View) -> tuple[Vec, ...] | Block:
        """Send the message of the sender, or zeros before its first block."""
        message = self.inner.send(state.sender, view)
        if state.sent_blocks:
            return message
        return tuple(map(np.zeros_like, message)) if isinstance(message, tuple) else np.zeros_like(message)

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Let the sender learn the blocks that this round completes, and the other copy the rows of this round."""
        is_placeholder = ~inbox.messages.any(axis=(1, 2))
        mix.reject(is_placeholder)
        inbox = inbox._replace(age=np.where(is_placeholder, -1, inbox.age))
        own_vectors = self._compose(state.inner, view)
        screened_vectors = self._compose(state.sender, view) if state.sent_blocks else own_vectors
        screened = _Screened(mix, screened_vectors, float(1 - view.weights[1:] @ inbox.valid))

        sender = state.sender
        complete_blocks = int(np.searchsorted(self.blocks.rounds, view.round, side="right"))
        windows = [*chain.from_iterable(map(self._list_windows, range(state.sent_blocks, complete_blocks)))]
        no_messages = inbox._replace(age=np.full_like(inbox.age, -1))
        for index, window in enumerate(windows):
            vectors = self._compose(sender, view)
            # A schedule of step sizes gets the rounds in which the rows came.
            past_view = view._replace(round=max(view.round + 1 - len(windows) + index, 0))
            if index == 0 and state.sent_blocks:
                sender = self.inner.step(sender, inbox, _ShiftedMix(screened, vectors), window, past_view)
            else:
                sender = self.inner.step(sender, no_messages, _LoneMix(vectors, len(inbox.age)), window, past_view)

        own_mix = _ShiftedMix(screened, own_vectors)
        own_state = Streamed.step(self, streamed.State(*state[:4]), inbox, own_mix, task, view)
        return State(*own_state, sender, complete_blocks)

    def _compose(self, state: Any, view: View) -> Mat:
        """Return the vectors (f, d) that a copy of the method would send."""
        return np.array(self.inner.send(state, view))

    def _list_windows(self, block: int) -> list[Task]:
        """Return the tasks of the steps in which the sender learns a block. They have about equally many rows."""
        first = int(self.blocks.ends[block - 1]) if block else 0
        last = int(self.blocks.ends[block])
        bounds = np.linspace(first, last, ceil((last - first) / self.rows) + 1).round().astype(int).tolist()
        return [cast(Windowed, self.sender_task).window(start, end) for start, end in pairwise(bounds)]
