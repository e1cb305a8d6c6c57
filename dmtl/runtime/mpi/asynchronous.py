"""Asynchronous rounds over MPI: every rank publishes its newest message and reads its neighbours' newest.

Theory of operation
-------------------
``send`` publishes and ``receive`` copies what is there; neither waits, and the loop is the same as in synchronous
rounds. Ranks that share memory read each other's segments (``seqlock``), all others send messages (``remote``). To this
module both are a ``Source`` per in-neighbour.

*Age.* The age of a row counts this rank's own rounds since the row was new. A row that is too old, or whose sender is
lost, is marked as silent, because a plain average does not look at ages.

*Termination.* A rank that has done all its rounds repeats its last message and marks it as the last. That message stays
at age 0, so a rank that finishes early neither holds up the others nor is mistaken for a dead one. ``leave`` is the
only method that waits: until all neighbours have finished too and have received the last message. It gives up a
neighbour after ``patience`` seconds without progress; with a patience of 0 it waits until that neighbour finishes or
dies.

*Failures.* On one machine the end of a process is seen by a handle on it, between machines by what MPI reports; each
rank looks only at its own neighbours. After a death ``close`` must not be called: memory that is shared with a dead
process cannot be freed together.

*Not covered.* Every rank of a machine can write to all shared memory, and a Byzantine one could change the messages of
others there. Between machines it cannot.

Only ``connect_async`` and ``close`` are collective.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from os import sched_yield
from time import sleep
from typing import NamedTuple

import numpy as np
from mpi4py import MPI

from dmtl.core.node import Node
from dmtl.core.types import Exchange, Inbox, LostEdge, Outbox
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links.failures import FLOODS, OnLoss, describe_silence
from dmtl.runtime.links.pacing import Delay, DelayedSource, Source
from dmtl.runtime.mpi.remote import Incoming, Outgoing
from dmtl.runtime.mpi.requests import CHECK_ROUNDS, Discard
from dmtl.runtime.mpi.seqlock import Reader, SharedMemory, Writer, segment_size
from dmtl.runtime.mpi.shutdown import collective_setup, revocable
from dmtl.runtime.mpi.world import guard

__all__ = ["AsynchronousExchange", "connect_async"]

_PAUSE = 1e-4
"""Seconds between two looks of a rank that has finished."""


class Endpoints(NamedTuple):
    """A rank's ends of its edges."""

    memory: SharedMemory | None = None
    writer: Writer | None = None
    """for all targets on this machine; None if there are none"""
    sources: tuple[Source, ...] = ()
    """one per in-neighbour"""
    remote: frozenset[int] = frozenset()
    """in-neighbours on other machines"""
    outgoing: tuple[tuple[int, Outgoing], ...] = ()
    """(index among all targets, end) of the targets on other machines"""


def connect_async(
    comm: MPI.Intracomm,
    node: Node,
    max_age: int = 0,
    network: bool = False,
    delay: Delay | None = None,
    on_loss: OnLoss | None = None,
    patience: float = 0.0,
    poll: Callable[[], None] | None = None,
) -> AsynchronousExchange:
    """Open the asynchronous exchange of one rank; collective over ``comm``, which is duplicated.

    A message older than ``max_age`` of this rank's own rounds counts as not received; 0: no limit. ``network``: send
    messages as if every rank were on a machine of its own. ``delay`` makes messages late or loses them; ``on_loss`` is
    called for each neighbour that is given up. At the end one that sends nothing new for ``patience`` seconds is given
    up, 0: never. ``poll`` is called every 64 rounds, and again and again at the end. Raises TransportError where the
    ranks of one machine cannot share so much memory.
    """
    guard()
    with collective_setup(comm):
        private = comm.Dup()
        private.Set_errhandler(MPI.ERRORS_RETURN)  # Otherwise the death of a neighbour would end this rank too.
        f, d = node.message_format[0]
        ends = _endpoints(private, node, network) if f * d else Endpoints()
    revocable(private)
    sources = ends.sources
    if delay and sources:  # A method without messages has none.
        sources = tuple(
            DelayedSource(source, partial(delay, rank)) for rank, source in zip(node.view.sources, sources, strict=True)
        )
    return AsynchronousExchange(private, node, ends, sources, max_age, on_loss, patience, poll)


def _endpoints(comm: MPI.Intracomm, node: Node, network: bool) -> Endpoints:
    sources = node.view.sources
    targets = node.view.targets
    form = node.message_format
    indices = np.zeros(comm.size, np.int64)
    indices[list(targets)] = range(len(targets))
    comm.Alltoall(indices.copy(), indices)  # They become this rank's index among the targets of each other rank.
    memory = None
    writer = None
    near = dict[int, Reader]()
    if not network:
        rows = _rows(node)
        memory = SharedMemory(comm, segment_size(rows, *form))
        if any(rank in memory.local_rank for rank in targets):
            writer = Writer(memory.segment(comm.rank), rows, *form, memory.fence)
        memory.barrier()  # A reader looks at the layout that the writer has noted in its segment.
        for rank in sources:
            if rank in memory.local_rank:
                near[rank] = Reader(memory.segment(rank), int(indices[rank]), *form, memory.fence)
    remote = {rank: Incoming(comm, rank, *form) for rank in sources if rank not in near}
    outgoing = ((index, rank) for index, rank in enumerate(targets) if memory is None or rank not in memory.local_rank)
    return Endpoints(
        memory,
        writer,
        tuple(near.get(rank) or remote[rank] for rank in sources),
        frozenset(remote),
        tuple((index, Outgoing(comm, rank, *form)) for index, rank in outgoing),
    )


def _rows(node: Node) -> int:
    """Return how many messages a node sends in a round: 1, or one per target for an attacker or an edge-wise method."""
    messages = node.algorithm.send(node.start().model, node.view)  # A tuple is the same for all targets.
    return 1 if isinstance(messages, tuple) and node.attack is None else len(node.view.targets)


class AsynchronousExchange(Exchange):
    """The exchange of any rank; a rushing attacker receives before it sends."""

    stale = True

    def __init__(
        self,
        comm: MPI.Intracomm,
        node: Node,
        ends: Endpoints,
        sources: tuple[Source, ...],
        max_age: int,
        on_loss: OnLoss | None,
        patience: float,
        poll: Callable[[], None] | None,
    ) -> None:
        self.mailbox = node.mailbox()
        self.mailbox.clear()
        self.round = 0
        """this rank's own rounds"""
        self.lost: dict[int, LostEdge] = {}
        """neighbours that were given up, with the round of this rank in which it noticed"""
        self._comm = comm
        self._ends = ends
        self._sources = sources
        self._ranks = node.view.sources
        self._targets = node.view.targets
        self._max_age = max_age or float("inf")
        self._patience = patience or float("inf")
        self._on_loss = on_loss
        self._poll = poll
        self._age = [-1] * len(sources)
        self._discard = Discard(comm)
        self._left = False

    def send(self, outbox: Outbox) -> None:
        """Publish this round's messages in place of the last round's."""
        mailbox = self.mailbox
        per_edge = mailbox.post(outbox)
        if self._ends.writer:
            self._ends.writer.send(mailbox.edges if per_edge else mailbox.sent)
        for index, target in self._ends.outgoing:
            target.send(mailbox.edges[index] if per_edge else mailbox.sent)

    def receive(self) -> Inbox:
        """Return the newest message of each neighbour."""
        age = self._age
        # Into the mailbox directly: a row without news keeps its message.
        for row, source in enumerate(self._sources):
            if self._ranks[row] not in self.lost:
                new = source.read(self.mailbox.received[row])
                age[row] = 0 if new or source.finished else self._age_without_news(row, source)
        for _, target in self._ends.outgoing:  # A message that had to wait may leave now.
            target.progress()
        if age and 0 not in age:
            sched_yield()  # Where ranks share a core, let a neighbour run that may have something new.
        self.round += 1
        if self.lost or self.round % CHECK_ROUNDS == 0:
            self.drain()
        return self.mailbox.open(np.array(age)) if any(age) else self.mailbox.open()

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge to a neighbour."""
        if rank in self._ranks and rank not in self.lost:
            self._give_up(rank, why)

    def drain(self) -> None:
        """Discard unexpected messages: all of ranks that share memory, and those of ranks that were given up."""
        if self._poll:
            self._poll()
        for rank in self._ranks:
            expected = rank in self._ends.remote and rank not in self.lost
            if not expected and self._discard(rank)[0] and rank not in self.lost:
                self._give_up(rank, FLOODS)

    def leave(self) -> None:
        """Mark this rank's newest message as the last, and wait until all neighbours have finished; frees nothing."""
        if self._left:
            return
        self._left = True
        if self._ends.writer:
            self._ends.writer.finish()
        outgoing = {self._targets[index]: target for index, target in self._ends.outgoing}
        sources = dict(zip(self._ranks, self._ends.sources, strict=False))  # A method without messages has none.
        for target in outgoing.values():
            target.finish()
        progress = dict.fromkeys((*sources, *outgoing), read_waiting_clock())
        # Neighbours still send, and one between machines goes on only when its message is received.
        spare = np.empty_like(self.mailbox.sent)
        while waiting := self._find_unfinished(sources, outgoing):
            for rank, target in outgoing.items():
                if target.progress():
                    progress[rank] = read_waiting_clock()
            for rank, source in sources.items():
                if source.read(spare):
                    progress[rank] = read_waiting_clock()
            for rank in waiting:
                quiet = read_waiting_clock() - progress[rank]
                if quiet > self._patience:
                    self._give_up(rank, describe_silence(quiet))
            self.drain()
            sleep(_PAUSE)

    def close(self) -> None:
        """Leave and free everything; collective, so all ranks must be alive."""
        self.leave()
        for _, target in self._ends.outgoing:
            target.close()
        if self._ends.memory:
            self._ends.memory.close()
        self._comm.Free()

    def _age_without_news(self, row: int, source: Source) -> int:
        """Return the age of a row whose sender has sent nothing new, and silence the row if it is too old."""
        failure = source.failure()
        if failure:
            if source.read(self.mailbox.received[row]):  # It may have sent one between the first look and its death.
                return 0
            self._give_up(self._ranks[row], failure)
        # -1 stays -1: where nothing was ever received, no round makes it older.
        elif self._age[row] < self._max_age:
            return self._age[row] + (self._age[row] >= 0)
        self.mailbox.forget(row)
        return -1

    def _give_up(self, rank: int, reason: str) -> None:
        self.lost[rank] = LostEdge(self.round, reason)
        if self._on_loss:
            self._on_loss(rank, self.lost[rank])

    def _find_unfinished(self, sources: dict[int, Source], outgoing: dict[int, Outgoing]) -> set[int]:
        """Return the neighbours that have not sent their last message, or not received this rank's."""
        waiting = {rank for rank, target in outgoing.items() if not target.done}
        waiting |= {rank for rank, source in sources.items() if not (source.finished or source.failure())}
        return waiting.difference(self.lost)
