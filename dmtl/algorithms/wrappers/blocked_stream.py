"""A stream whose messages change only after whole blocks of rows; see ``disclosure.stream_blocks``.

Theory of operation
-------------------
A rank runs two copies of the method. The first learns each row as it arrives, and predicts. It sends nothing. The
second, the *sender*, never sees a row before its block is complete. It then hears the neighbours once, and learns the
rows of the block alone. If it heard them after each row, their pull would wipe out all rows but the last.

Before its first block a rank sends zeros, which its neighbours take for a missing message. The sender learns that
block alone. It also goes on alone while its message is held back, so that the blocks in between act as one.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise
from math import ceil
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.wrappers import streamed
from dmtl.algorithms.wrappers.streamed import Forecasting, Online, Streamed
from dmtl.core.types import Block, Inbox, Mask, Mat, Mix, Task, Vec, View
from dmtl.disclosure.exposure import Groups
from dmtl.disclosure.stream_blocks import Blocks, Release, find_outliers


class State(NamedTuple):
    """The fields of the state of ``Streamed``, and the sender."""

    x: Vec
    inner: Any
    online: Online
    over: bool
    sender: Any
    """The state of the copy of the method that sends."""
    learnt_blocks: int
    """The number of blocks that the sender has learnt."""
    release: Release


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
    groups: Groups = field(repr=False)
    """The groups of these rows."""
    min_count: int
    is_linear: bool
    """Whether the task can measure the gradient of each row. Otherwise every block gives a new message."""

    # Ranks with equal methods step together, and no two ranks have the same blocks.
    __eq__ = object.__eq__
    __hash__ = object.__hash__

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start both copies, each on its first rows."""
        if len(self.blocks.ends):
            first_rows = self.sender_task.window(*self._list_spans(np.arange(self.blocks.ends[0]))[0])
        else:
            first_rows = self._select_window(task, 0)
        sender = self.inner.init(x0, first_rows, view)
        release = Release(np.zeros_like(self._compose(sender, view)), np.zeros(0))
        return State(*Streamed.init(self, x0, task, view), sender, 0, release)

    def send(self, state: Any, view: View) -> tuple[Vec, ...] | Block:
        """Send the last message that the sender has released, or zeros before the first."""
        return tuple(state.release.message)

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> Any:
        """Let the sender learn the blocks that this round completes, and the other copy the rows of this round."""
        is_placeholder: Any = ~inbox.messages.any(axis=(1, 2))
        mix.reject(is_placeholder)
        inbox = inbox._replace(age=np.where(is_placeholder, -1, inbox.age))
        own_vectors = self._compose(state.inner, view)
        screened_vectors = state.release.message if state.release.message.any() else own_vectors
        screened = _Screened(mix, screened_vectors, float(1 - view.weights[1:] @ inbox.valid))

        complete_blocks = int(np.searchsorted(self.blocks.rounds, view.round, side="right"))
        sender, release = state.sender, state.release
        if complete_blocks > state.learnt_blocks:
            sender, release = self._learn_blocks(state, complete_blocks, inbox, screened, view)

        own_mix = _ShiftedMix(screened, own_vectors)
        own_state = Streamed.step(self, streamed.State(*state[:4]), inbox, own_mix, task, view)
        return State(*own_state, sender, complete_blocks, release)

    def _learn_blocks(
        self, state: State, complete_blocks: int, inbox: Inbox, screened: _Screened, view: View
    ) -> tuple[Any, Release]:
        """Return the sender and its release after all complete blocks."""
        sender = state.sender
        first = int(self.blocks.ends[state.learnt_blocks - 1]) if state.learnt_blocks else 0
        last = int(self.blocks.ends[complete_blocks - 1])
        groups = None if self.groups is None else self.groups[:last]
        # Filters move by the residuals of the model before the block, and gradient steps by those of the latest.
        is_filter = isinstance(self.inner, Forecasting)
        model = self._read_model(sender, view)
        is_skipped = np.zeros(last - first, np.bool_)
        if self.is_linear:
            block_groups = None if groups is None else groups[first:]
            is_skipped = find_outliers(self.sender_task.window(first, last), model, block_groups, self.min_count)
            if not (first or is_filter):  # The start of the method may have learnt the first rows.
                is_skipped[: self.rows] = False

        spans = self._list_spans(first + np.flatnonzero(~is_skipped))
        hears_neighbours = state.release.message.any() and not len(state.release.held_sizes)
        no_messages = inbox._replace(age=np.full_like(inbox.age, -1))
        sizes = np.zeros(last - first)
        for index, (start, end) in enumerate(spans):
            window = self.sender_task.window(start, end)
            if self.is_linear:
                model = model if is_filter else self._read_model(sender, view)
                sizes[start - first : end - first] = window.measure_row_gradients(model)
            vectors = self._compose(sender, view)
            # A schedule of step sizes gets the rounds in which the rows came.
            past_view = view._replace(round=max(view.round + 1 - len(spans) + index, 0))
            if index == 0 and hears_neighbours:
                sender = self.inner.step(sender, inbox, _ShiftedMix(screened, vectors), window, past_view)
            else:
                sender = self.inner.step(sender, no_messages, _LoneMix(vectors, len(inbox.age)), window, past_view)
        message = self._compose(sender, view)
        if not self.is_linear:
            return sender, state.release._replace(message=message)
        return sender, state.release.update(message, sizes, groups, self.min_count)

    def _compose(self, state: Any, view: View) -> Mat:
        """Return the vectors (f, d) that a copy of the method would send."""
        return np.array(self.inner.send(state, view))

    def _read_model(self, sender: Any, view: View) -> Vec:
        """Return the model (d,) that the sender would send, or its own if the message is no whole model."""
        vectors = self._compose(sender, view)
        model: Vec = vectors[0] if vectors.shape == (1, len(sender.x)) else sender.x
        return model

    def _list_spans(self, rows: NDArray[np.int64]) -> list[tuple[int, int]]:
        """Return the bounds of the steps in which the sender learns some sorted ``rows``. Each has consecutive rows."""
        spans: list[tuple[int, int]] = []
        for run in np.split(rows, np.flatnonzero(np.diff(rows) > 1) + 1):
            bounds = np.linspace(run[0], run[-1] + 1, ceil(len(run) / self.rows) + 1).round().astype(int).tolist()
            spans += pairwise(bounds)
        return spans
