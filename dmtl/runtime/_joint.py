"""Drive the nodes of a process whose method takes its rounds for all of them at once; see ``core._joint``."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import numpy as np
from numpy.typing import NDArray

from dmtl.core._joint import Member
from dmtl.core.mailbox import inbox_of
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Exchange, Inbox, Mat, Outbox

__all__ = ["JointNodes"]


class JointNodes:
    """The nodes of one process, and their method's ``JointRounds``."""

    def __init__(self, nodes: Sequence[Node], process: NDArray[np.int64]) -> None:
        """``process`` (n,) has the process of each rank of the run."""
        kind = nodes[0].algorithm._joint_rounds()
        assert kind is not None
        self._rounds = kind([Member(node.algorithm, node.task, node.view) for node in nodes], process)
        self.message_shape = (1, self._rounds.words + 1)
        """Between two processes. The last number is free, because it must not look like silence."""

        @cache
        def make_inbox(sources: int) -> Inbox:
            block = np.zeros((1 + sources, *nodes[0].message_shape), nodes[0].dtype)
            return inbox_of(block, np.zeros(sources, np.int64))

        self._inboxes = [make_inbox(len(node.view.sources)) for node in nodes]
        """Without content, and with no message missing."""

    def play(self, states: Sequence[NodeState], exchange: Exchange | None = None) -> list[NodeState]:
        """Return the states after one round. A process that has all ranks needs no ``exchange``."""

        def swap(messages: Mat) -> Mat:
            assert exchange is not None
            exchange.send(Outbox((), np.pad(messages, ((0, 0), (0, 1)))[:, None, :]))
            inbox = exchange.receive()
            return np.where(inbox.age[:, None] < 0, 0, inbox.messages[:, 0, :-1])

        round = states[0].view.round
        models = self._rounds.play([state.model for state in states], round, swap)
        return [
            state._replace(view=state.view._replace(round=round + 1), model=model, inbox=inbox)
            for state, model, inbox in zip(states, models, self._inboxes, strict=True)
        ]
