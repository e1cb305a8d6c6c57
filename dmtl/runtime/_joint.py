"""Drive the nodes of a process whose method takes its rounds for all of them at once; see ``core._joint``."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from math import ceil

import numpy as np
from numpy.typing import NDArray

from dmtl.core._joint import Member
from dmtl.core.mailbox import inbox_of
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Exchange, Inbox, Mat, Outbox, Vec

__all__ = ["JointNodes", "trim_message"]

_LENGTH_BYTES = 8
"""A message between processes begins with the length of its content."""


def trim_message(message: Mat) -> Vec:
    """Return the numbers of a message (1, d) of ``JointNodes`` that are in use."""
    return message[0, : ceil((_LENGTH_BYTES + len(_view_content(message))) / message.itemsize)]


def _view_content(message: Mat) -> memoryview:
    data = message.data.cast("B")
    return data[_LENGTH_BYTES:][: int.from_bytes(data[:_LENGTH_BYTES], "little")]


class JointNodes:
    """The nodes of one process, and their method's ``JointRounds``."""

    def __init__(self, nodes: Sequence[Node], process: NDArray[np.int64]) -> None:
        """``process`` (n,) has the process of each rank of the run."""
        kind = nodes[0].algorithm._joint_rounds()
        assert kind is not None
        self._rounds = kind([Member(node.algorithm, node.task, node.view) for node in nodes], process)
        self._dtype = np.dtype(nodes[0].dtype)
        self._room: Block | None = None
        self.message_shape = (1, ceil((_LENGTH_BYTES + self._rounds.message_bytes) / self._dtype.itemsize) + 1)
        """Between two processes. The last number is free, because it must not look like silence."""

        @cache
        def make_inbox(sources: int) -> Inbox:
            block = np.zeros((1 + sources, *nodes[0].message_shape), nodes[0].dtype)
            return inbox_of(block, np.zeros(sources, np.int64))

        self._inboxes = [make_inbox(len(node.view.sources)) for node in nodes]
        """Without content, and with no message missing."""

    def play(self, states: Sequence[NodeState], exchange: Exchange | None = None) -> list[NodeState]:
        """Return the states after one round. A process that has all ranks needs no ``exchange``."""

        def swap(contents: Sequence[bytes]) -> list[bytes]:
            assert exchange is not None
            if self._room is None:
                self._room = np.zeros((len(contents), *self.message_shape), self._dtype)
            for message, content in zip(self._room, contents, strict=True):
                data = message.data.cast("B")
                data[:_LENGTH_BYTES] = len(content).to_bytes(_LENGTH_BYTES, "little")
                data[_LENGTH_BYTES : _LENGTH_BYTES + len(content)] = content
            exchange.send(Outbox((), self._room))
            inbox = exchange.receive()
            arrivals = zip(inbox.messages, inbox.age.tolist(), strict=True)
            return [bytes(_view_content(message)) if age >= 0 else b"" for message, age in arrivals]

        round = states[0].view.round
        models = self._rounds.play([state.model for state in states], round, swap)
        return [
            state._replace(view=state.view._replace(round=round + 1), model=model, inbox=inbox)
            for state, model, inbox in zip(states, models, self._inboxes, strict=True)
        ]
