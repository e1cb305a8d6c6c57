"""Several ranks in one process: a transport that copies rows between mailboxes, with the same bits as MPI.

Where other processes have the other ranks, a ``Border`` carries the messages between them; see ``groups``.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import ChainMap
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Protocol, TypeVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import DivergedError
from dmtl.core.loop import Stop, due
from dmtl.core.mailbox import Mailbox
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Inbox, Mat
from dmtl.runtime._joint import JointNodes
from dmtl.runtime._node_batches import BatchStates, NodeBatch, States, form_batches
from dmtl.runtime.board import Board

__all__ = ["Border", "LocalRound", "RecordRank", "connect_nodes", "have_terminated", "run_nodes"]

T = TypeVar("T")

RecordRank = Callable[[int, NodeState], None]
"""Called with a rank and its state after a round."""


@np.errstate(over="ignore", invalid="ignore")  # Malicious messages may hold anything, as in ``loop.run``.
def run_nodes(
    nodes: Sequence[Node],
    rounds: int,
    record: RecordRank | None = None,
    every: int = 1,
    states: Sequence[NodeState] | None = None,
    stop: Stop | None = None,
    evaluate: Callable[[Sequence[NodeState]], None] | None = None,
    watch: Callable[[Sequence[NodeState]], None] | None = None,
) -> list[NodeState]:
    """Run all ranks from ``states`` (their starts if None) to the end of round ``rounds`` - 1, or to ``stop``.

    ``nodes[r]`` is rank r. A method that has terminated ends the loop. ``evaluate`` is called when ``record`` is,
    after a round, with all states at once: those in batches stay there. ``watch`` gets them after every round.
    """
    if states is None:
        states = [node.start() for node in nodes]
        if record:
            for rank, state in enumerate(states):
                record(rank, state)
    stop = stop or Stop(rounds)
    round = states[0].view.round
    over = have_terminated(nodes, states)
    if round >= stop.round or over:
        return list(states)
    network = connect_nodes(nodes, states)
    while round < stop.round and not over:
        states = network.play(states)
        round += 1
        if watch:
            watch(states)
        over = have_terminated(nodes, states)
        if over or due(round, every, rounds):
            if evaluate:
                evaluate(states)
            if record:
                for rank, state in enumerate(states):
                    record(rank, state)
    return list(states)


def connect_nodes(nodes: Sequence[Node], states: Sequence[NodeState]) -> JointNodes | LocalRound:
    """Return what plays the rounds of all ranks of a run, from ``states`` on."""
    if nodes[0].algorithm._joint_rounds():
        return JointNodes(nodes, np.zeros(len(nodes), np.int64))
    return LocalRound(dict(enumerate(nodes)), dict(enumerate(states)))


def have_terminated(nodes: Iterable[Node], states: Iterable[NodeState]) -> bool:
    """Return whether the methods of all ranks have terminated."""
    if isinstance(states, States) and states.batched and (first := states.batched[0]).together is not None:
        try:
            if not first.batch.node.algorithm.done(first.together.model):
                return False
        except Exception as error:  # The members may differ, so they are asked one by one below.
            first.batch.log_fallback("the test for termination", error)
    return all(node.algorithm.done(state.model) for node, state in zip(nodes, states, strict=True))


class Border(Protocol):
    """Carries the messages between the ranks of this process and those of others."""

    rushing: frozenset[int]
    """the rushing ranks of all processes; where there are some, ``swap`` is called twice in a round"""

    def swap(self, sent: Mapping[int, Block | None], late: bool) -> None:
        """Send the last messages (k, f, d) of all ranks here, and put those of the others into the mailboxes.

        The first time in a round honest ranks have sent; rushing ones still have their messages of the round before,
        which are for each other. ``late``: the second time, for the new messages of rushing ranks to honest ones.
        """


class _LazyDict(dict[int, T]):
    """A dictionary that computes missing entries. With ``keep`` it stores them."""

    def __init__(self, make: Callable[[int], T], keep: bool) -> None:
        self._make = make
        self._keep = keep

    def __missing__(self, rank: int) -> T:
        return self.setdefault(rank, self._make(rank)) if self._keep else self._make(rank)


class LocalRound:
    """The mailboxes of the ranks of one process. Nodes of one kind step together; see ``_node_batches``."""

    def __init__(
        self, nodes: Mapping[int, Node], states: Mapping[int, NodeState], border: Border | None = None
    ) -> None:
        self.nodes = nodes
        self._border = border
        self._indices = {rank: index for index, rank in enumerate(nodes)}
        self.batches = form_batches(nodes.values())
        self.board = Board(self.batches) if self.batches else None
        members = {node.view.rank: (batch, index) for batch in self.batches for index, node in enumerate(batch.nodes)}
        self.members = members
        """The batch of each rank that is in one, and its index there."""
        self._single = {rank: node.mailbox() for rank, node in nodes.items() if rank not in members}
        """The mailboxes of the nodes that are in no batch."""

        def mailbox(rank: int) -> Mailbox:
            batch, index = members[rank]
            return Mailbox(nodes[rank].view, *nodes[rank].message_format, block=batch.block[index])

        self.mailboxes: dict[int, Mailbox] = _LazyDict(mailbox, keep=True)
        self.mailboxes.update(self._single)
        self.rushing = [rank for rank in self._single if nodes[rank].rushing]
        self.others = [rank for rank in self._single if not nodes[rank].rushing]
        self._honest = frozenset(nodes) - frozenset(self.rushing)
        self._late = bool(self.rushing) if border is None else bool(border.rushing)
        self.sent: dict[int, Block | None] = _LazyDict(self.board.get_messages, keep=False) if self.board else {}
        """The last messages of each rank, one for each target."""
        self.sent.update({rank: states[rank].channel.sent for rank in self._single})
        # Views, and made once, because that takes longer than to copy a short message.
        self._common = {rank: np.broadcast_to(box.sent, box.edges.shape) for rank, box in self._single.items()}
        self._ages = {rank: self._ages_of(rank) for rank in self.rushing}
        batched_sources = {source for rank in self._single for source in nodes[rank].view.sources if source in members}
        self._links = {rank: self._links_of(rank) for rank in (*self._single, *batched_sources)}
        """For each source: the index of a message, its target and its buffer. Links within batches are left out."""
        self._early = [*self.others, *batched_sources]

    def _links_of(self, rank: int) -> list[tuple[int, int, Mat]]:
        known = self.nodes if rank in self._single else self._single
        return [
            (index, target, self.mailboxes[target].received[bisect_left(self.nodes[target].view.sources, rank)])
            for index, target in enumerate(self.nodes[rank].view.targets)
            if target in known
        ]

    def _ages_of(self, rank: int) -> NDArray[np.int64]:
        """Return the ages of what a rushing rank receives: 1 for messages of other rushing ranks."""
        known = self._border.rushing if self._border else self.rushing
        return np.array([source in known for source in self.nodes[rank].view.sources], np.int64)

    def round(self, states: list[NodeState]) -> None:
        """Play one round and update ``states``, which are in the order of the nodes. ``play`` is faster."""
        states[:] = self.play(states)

    def play(self, states: Sequence[NodeState]) -> States:
        """Return the states after one round, in the order of the nodes. It is fastest on its own last result."""
        before = states if isinstance(states, States) and states.indices is self._indices else self._group(states)
        single = dict(before.single)
        batched = list(before.batched)
        for index, batch in enumerate(self.batches):
            batched[index], sent = batch.send(batched[index])
            self.board.post(batch, sent)  # type: ignore[union-attr]
        messages = self._exchange(before.round, single)
        try:
            after = {rank: self.nodes[rank].step(state, messages[rank]) for rank, state in single.items()}
            return States(self._indices, after, [part.batch.step(part) for part in batched], before.round + 1)
        except DivergedError:
            # The first rank that diverges is named, whichever batch it is in.
            for rank, state in zip(self.nodes, before, strict=True):
                self.nodes[rank].step(single.get(rank, state), messages.get(rank) or self.mailboxes[rank].open())
            raise

    def _group(self, states: Sequence[NodeState]) -> States:
        """Group the states of all nodes by their batches."""
        by_rank = dict(zip(self.nodes, states, strict=True))
        initial = states.batched if isinstance(states, States) and not states.round else ()
        if [part.batch.nodes for part in initial] == [batch.nodes for batch in self.batches]:
            batched = [*map(NodeBatch.take_over, self.batches, initial)]
        else:
            batched = [
                BatchStates(batch, None, [by_rank[node.view.rank] for node in batch.nodes]) for batch in self.batches
            ]
        return States(self._indices, {rank: by_rank[rank] for rank in self._single}, batched, states[0].view.round)

    def _exchange(self, round: int, states: dict[int, NodeState]) -> dict[int, Inbox]:
        """Let the ranks in no batch send, rushing ones last; deliver all messages, and return those to these ranks."""
        for rank in self.others:
            self._send(rank, states, None)
        # Only now: until they have sent, ranks may read the messages of the last round, which are views of these rows.
        for mailbox in self._single.values():
            mailbox.clear()
        if self.board:
            self.board.deliver()
        self._deliver(self._early, self.nodes)
        if round:
            # Two rushing ranks would wait for each other for ever, so they exchange the messages of the last round.
            self._deliver(self.rushing, self._ages)
        if self._border:
            self._border.swap(self.sent if round else ChainMap(dict.fromkeys(self.rushing), self.sent), late=False)
        # Only now do rushing ranks see the messages of all honest ones, and then they send.
        received = {rank: self.mailboxes[rank].open(self._ages[rank]) for rank in self.rushing}
        for rank in self.rushing:
            self._send(rank, states, received[rank])
        self._deliver(self.rushing, self._honest)
        if self._border and self._late:
            self._border.swap(self.sent, late=True)
        return {rank: received[rank] if rank in received else box.open() for rank, box in self._single.items()}

    def _send(self, rank: int, states: dict[int, NodeState], messages: Inbox | None) -> None:
        """Copy a rank's messages into its mailbox."""
        outbox, states[rank] = self.nodes[rank].send(states[rank], messages)
        mailbox = self.mailboxes[rank]
        # Each mailbox keeps its messages until its rank sends again.
        self.sent[rank] = mailbox.edges if mailbox.post(outbox) else self._common[rank]

    def _deliver(self, sources: Iterable[int], targets: Container[int]) -> None:
        """Copy the last messages of ``sources`` to their neighbours among ``targets``."""
        for source in sources:
            messages = self.sent[source]
            if messages is not None:
                for index, target, row in self._links[source]:
                    if target in targets:
                        row[...] = messages[index]
