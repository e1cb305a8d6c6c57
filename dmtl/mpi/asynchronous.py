"""Asynchronous rounds over MPI: every rank publishes its newest message and reads its neighbours' newest.

Theory of operation
-------------------
``send`` publishes and ``receive`` copies the messages that have arrived; neither waits, and the loop is the same as in
synchronous rounds. Ranks that share memory read each other's segments (``seqlock``), all others send messages
(``remote``). To this module both are a ``Source`` per in-neighbour.

*Methods with a schedule* are the exception: their ``receive`` waits for news, by the rule of ``links._news``.

*Age.* The mailbox has one row per in-neighbour. The age of a row counts this rank's own rounds since the row last
received a message. A row that is too old, or whose sender is lost, is marked as silent, because a plain average does
not look at ages.

*Termination.* A rank that has done all its rounds repeats its last message and marks it as the last. That message stays
at age 0, so a rank that finishes early neither holds up the others nor is mistaken for a dead one. ``leave``
waits until all neighbours have finished too and have received the last message. It gives up a
neighbour after ``patience`` seconds without progress; with a patience of 0 it waits until that neighbour finishes or
dies.

*Failures.* On one machine the end of a process is detected through a process handle, and between machines through MPI's
reports. Each rank watches only its own neighbours. After a death ``close`` must not be called: memory that is shared
with a dead process cannot be freed collectively.

*Not covered.* Every rank of a machine can write to all shared memory, and a Byzantine one could change the messages of
others there. Between machines it cannot.

Only ``connect_async`` and ``close`` are collective.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from os import sched_yield
from time import monotonic, sleep
from typing import NamedTuple

import numpy as np
from mpi4py import MPI

from dmtl.core.node import Node
from dmtl.core.types import Exchange, Inbox, LostEdge, Outbox
from dmtl.mpi.remote import Incoming, Outgoing
from dmtl.mpi.requests import CHECK_ROUNDS, POLL_SECONDS, Discard
from dmtl.mpi.seqlock import Reader, SharedMemory, Writer, compute_segment_size
from dmtl.mpi.shutdown import guard_collective_calls, register_revocable
from dmtl.mpi.world import install_abort_hook
from dmtl.runtime.links._clock import pause_polling, read_waiting_clock
from dmtl.runtime.links._news import News
from dmtl.runtime.links.failures import FLOODS, OnLoss, describe_silence, log_stall
from dmtl.runtime.links.pacing import Delay, DelayedSource, Source

_PAUSE = 1e-3
"""The seconds between two polls by a rank that has finished and waits for its neighbours."""
_TIME_OUT_SHARE = 0.05
"""The longest wait for news, as a share of the patience. It costs no edge, so it can be short."""


class Waiting(NamedTuple):
    """What a rank needs in order to wait for news."""

    delay: Delay
    """The emulated delay of a message, even of a lost one."""
    must_stop: Callable[[], bool]
    """Returns whether a signal or the time limit ends the run."""
    seconds: float = inf
    """The time limit of the run."""
    relays: bool = False


class Endpoints(NamedTuple):
    """The objects through which a rank sends and receives on its asynchronous edges."""

    memory: SharedMemory | None = None
    writer: Writer | None = None
    """The writer for all targets on this machine, or None if there are no such targets."""
    sources: tuple[Reader | Incoming, ...] = ()
    """One source for each in-neighbour."""
    remote: frozenset[int] = frozenset()
    """The in-neighbours on other machines."""
    outgoing: tuple[tuple[int, Outgoing], ...] = ()
    """For each target on another machine, its index among all targets and the sending end of its edge."""


def connect_async(
    comm: MPI.Intracomm,
    node: Node,
    max_age: int = 0,
    network: bool = False,
    delay: Delay | None = None,
    on_loss: OnLoss | None = None,
    patience: float = 0.0,
    poll: Callable[[], None] | None = None,
    waiting: Waiting | None = None,
) -> AsynchronousExchange:
    """Open the asynchronous exchange of one rank. The call is collective over ``comm``, which is duplicated.

    A message older than ``max_age`` of this rank's own rounds counts as not received, and 0 means no limit. With
    ``network``, messages are sent as if every rank were on a separate machine. ``delay`` delays or drops messages.
    ``on_loss`` is called for each neighbour that is given up. At the end of the run, a neighbour that sends nothing new
    for ``patience`` seconds is given up, and 0 means no limit. ``poll`` is called every 64 rounds, and repeatedly at
    the end. Raises TransportError if the ranks of one machine cannot allocate enough shared memory.

    Ranks wait for news if they give ``waiting``, which all or none must do.
    """
    install_abort_hook()
    with guard_collective_calls(comm):
        private_comm = comm.Dup()
        private_comm.Set_errhandler(MPI.ERRORS_RETURN)  # Otherwise the death of a neighbour would end this rank too.
        f, d = node.message_format[0]
        endpoints = _open_endpoints(private_comm, node, network, waiting) if f * d else Endpoints()
    register_revocable(private_comm)
    sources: tuple[Source, ...] = endpoints.sources
    if delay and sources:  # A method without messages has no sources.
        sources = tuple(
            DelayedSource(source, partial(delay, rank)) for rank, source in zip(node.view.sources, sources, strict=True)
        )
    return AsynchronousExchange(private_comm, node, endpoints, sources, max_age, on_loss, patience, poll, waiting)


def _open_endpoints(comm: MPI.Intracomm, node: Node, network: bool, waiting: Waiting | None) -> Endpoints:
    """Return this rank's endpoints, which use shared memory on this machine unless ``network`` is true."""
    lanes = 2 if waiting else 1
    slots = 3 if waiting and not waiting.relays else 2
    sources = node.view.sources
    targets = node.view.targets
    message_format = node.message_format
    indices = np.zeros(comm.size, np.int64)
    indices[list(targets)] = range(len(targets))
    comm.Alltoall(indices.copy(), indices)  # They become this rank's index among the targets of each other rank.
    memory = None
    writer = None
    local_readers = dict[int, Reader]()
    if not network:
        rows = _count_messages(node)
        memory = SharedMemory(comm, compute_segment_size(rows, *message_format, slots))
        if any(rank in memory.local_rank for rank in targets):
            writer = Writer(memory.view_segment(comm.rank), rows, *message_format, memory.fence, slots)
        memory.barrier()  # A reader needs the layout that the writer has stored in its segment.
        for rank in sources:
            if rank in memory.local_rank:
                local_readers[rank] = Reader(
                    memory.view_segment(rank), int(indices[rank]), *message_format, memory.fence, slots
                )
    optional_words = node.channel.optional_words if node.channel else 0
    remote_sources = {
        rank: Incoming(comm, rank, *message_format, lanes, optional_words)
        for rank in sources
        if rank not in local_readers
    }
    remote_targets = (
        (index, rank) for index, rank in enumerate(targets) if memory is None or rank not in memory.local_rank
    )
    return Endpoints(
        memory,
        writer,
        tuple(local_readers.get(rank) or remote_sources[rank] for rank in sources),
        frozenset(remote_sources),
        tuple((index, Outgoing(comm, rank, *message_format, lanes, optional_words)) for index, rank in remote_targets),
    )


def _count_messages(node: Node) -> int:
    """Return the number of messages that a node sends in a round.

    That is one per target for an attacker or a method with a separate message for each edge, and otherwise 1.
    """
    messages = node.algorithm.send(node.start().model, node.view)  # A tuple is the same for all targets.
    return 1 if isinstance(messages, tuple) and node.attack is None else len(node.view.targets)


class AsynchronousExchange(Exchange):
    """The asynchronous exchange of an honest rank or an attacker. A rushing attacker receives before it sends."""

    stale = True

    def __init__(
        self,
        comm: MPI.Intracomm,
        node: Node,
        endpoints: Endpoints,
        sources: tuple[Source, ...],
        max_age: int,
        on_loss: OnLoss | None,
        patience: float,
        poll: Callable[[], None] | None,
        waiting: Waiting | None = None,
    ) -> None:
        self.mailbox = node.mailbox()
        self.mailbox.clear()
        self.round = 0
        """The number of rounds that this rank has completed."""
        self.lost: dict[int, LostEdge] = {}
        """The neighbours that were given up, each with the round in which this rank noticed the loss."""
        self._comm = comm
        self._endpoints = endpoints
        self._sources = sources
        self._source_ranks = node.view.sources
        self._targets = node.view.targets
        self._max_age = max_age or float("inf")
        self._patience = patience or float("inf")
        self._on_loss = on_loss
        self._poll = poll
        self._age = [-1] * len(sources)
        self._discard = Discard(comm)
        self._has_left = False
        self._waiting = waiting
        seconds, relays = (waiting.seconds, waiting.relays) if waiting else (inf, False)
        self._news = News(len(sources), node.rushing, seconds, monotonic(), _TIME_OUT_SHARE * self._patience, relays)
        self.stall_warning = inf
        """The seconds of waiting for a silent neighbour after which that is logged."""
        self._stalled_ranks = set[int]()
        self._timed_out_seconds = 0.0
        """The length of the latest waits in a row that have timed out."""

    def send(self, outbox: Outbox) -> None:
        """Publish this round's messages in place of the last round's."""
        mailbox = self.mailbox
        per_edge = mailbox.post(outbox)
        if self._endpoints.writer:
            self._endpoints.writer.send(mailbox.edges if per_edge else mailbox.sent)
        for index, target in self._endpoints.outgoing:
            target.send(mailbox.edges[index] if per_edge else mailbox.choose_common_message())

    def receive(self) -> Inbox:
        """Return the newest message of each in-neighbour with its age."""
        renewed_rows = self._wait_for_news(self._waiting) if self._waiting else None
        age = self._age
        # Messages are read straight into the mailbox, so a row without a new message keeps its old one.
        for row, source in enumerate(self._sources):
            if self._source_ranks[row] not in self.lost:
                has_new_message = (
                    source.read(self.mailbox.received[row]) if renewed_rows is None else row in renewed_rows
                )
                age[row] = 0 if has_new_message or source.finished else self._advance_age(row, source)
        for _, target in self._endpoints.outgoing:  # A message that had to wait may leave now.
            target.progress()
        if age and 0 not in age:
            sched_yield()  # Where ranks share a core, let a neighbour run that may have something new.
        self.round += 1
        if self.lost or self.round % CHECK_ROUNDS == 0:
            self.drain()
        return self.mailbox.open(np.array(age)) if any(age) else self.mailbox.open()

    def _wait_for_news(self, waiting: Waiting) -> set[int]:
        """Read messages until the rank may step, must stop or has timed out, and return the rows that got one."""
        renewed_rows = set[int]()
        self._select_messages()
        start_time = poll_time = read_waiting_clock()
        while True:
            read_time = monotonic()  # It precedes the reading, so that no news count before their message is read.
            rows = [row for row in range(len(self._sources)) if self._source_ranks[row] not in self.lost]
            renewed_rows.update(row for row in rows if self._read_news(row, waiting.delay))
            has_ended = [
                row not in rows or source.finished or bool(source.describe_failure())
                for row, source in enumerate(self._sources)
            ]
            now = read_waiting_clock()
            waited_seconds = self._timed_out_seconds + now - start_time
            if waited_seconds > self.stall_warning:
                late_ranks = [
                    self._source_ranks[row] for row in self._news.list_late_rows(read_time) if not has_ended[row]
                ]
                self._log_stall(late_ranks, waited_seconds)
            has_timed_out = now - start_time > _TIME_OUT_SHARE * self._patience
            if self._news.find_step_time(has_ended) <= read_time or has_timed_out or waiting.must_stop():
                self._news.record_step(read_time)
                self._select_messages()
                self._timed_out_seconds = waited_seconds if has_timed_out else 0.0
                return renewed_rows
            for _, target in self._endpoints.outgoing:
                target.progress()
            if now - poll_time > POLL_SECONDS:
                poll_time = now
                self.drain()
            sched_yield()
            pause_polling(now - start_time)

    def _select_messages(self) -> None:
        """Let the sources give only their first messages before the first step, and their newest after it."""
        for source in self._endpoints.sources:
            source.only_first = self._news.needs_first_messages

    def _log_stall(self, ranks: list[int], seconds: float) -> None:
        """Log a long wait, but only the first for each neighbour, because a slow one is late in many rounds."""
        if not self._stalled_ranks.issuperset(ranks):
            self._stalled_ranks.update(ranks)
            log_stall(self._comm.rank, seconds, ranks, self.round)

    def _read_news(self, row: int, delay: Delay) -> bool:
        """Read a source into its row, announce what its sender has sent, and return whether a message has arrived."""
        source = self._sources[row]
        count = source.count if isinstance(source, DelayedSource) else 0
        has_new_message = source.read(self.mailbox.received[row])
        if not isinstance(source, DelayedSource):
            if has_new_message:
                self._news.announce(row, 0.0, source.last_counter)
        elif source.count > count:
            self._news.announce(row, monotonic() + delay(self._source_ranks[row], count), source.last_counter)
        return has_new_message

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge from ``rank``, if it is an in-neighbour that is not lost already."""
        if rank in self._source_ranks and rank not in self.lost:
            self._give_up(rank, why)

    def drain(self) -> None:
        """Call ``poll``, and discard the MPI messages of in-neighbours that share memory or were given up.

        A neighbour that shares memory has no reason to send any, so it is given up for flooding if it does.
        """
        if self._poll:
            self._poll()
        for rank in self._source_ranks:
            is_expected = rank in self._endpoints.remote and rank not in self.lost
            if not is_expected and self._discard(rank)[0] and rank not in self.lost:
                self._give_up(rank, FLOODS)

    def leave(self) -> None:
        """Mark the newest message as the last, and wait until each neighbour has finished, failed or timed out.

        Nothing is freed.
        """
        if self._has_left:
            return
        self._has_left = True
        if self._endpoints.writer:
            self._endpoints.writer.finish()
        senders = {self._targets[index]: target for index, target in self._endpoints.outgoing}
        sources = dict[int, Source](
            zip(self._source_ranks, self._endpoints.sources, strict=False)
        )  # A method without messages has none.
        for target in senders.values():
            target.finish()
        last_progress_time = dict.fromkeys((*sources, *senders), read_waiting_clock())
        # Neighbours still send, and one on another machine goes on only when its message is received.
        scratch = np.empty_like(self.mailbox.sent)
        while pending_ranks := self._find_unfinished(sources, senders):
            for rank, target in senders.items():
                if target.progress():
                    last_progress_time[rank] = read_waiting_clock()
            for rank, source in sources.items():
                if source.read(scratch):
                    last_progress_time[rank] = read_waiting_clock()
            for rank in pending_ranks:
                silent_seconds = read_waiting_clock() - last_progress_time[rank]
                if silent_seconds > self.stall_warning:
                    self._log_stall([rank], silent_seconds)
                if silent_seconds > self._patience:
                    self._give_up(rank, describe_silence(silent_seconds))
            self.drain()
            sleep(_PAUSE)

    def close(self) -> None:
        """Leave and free all resources. The call is collective, so all ranks must be alive."""
        self.leave()
        for _, target in self._endpoints.outgoing:
            target.close()
        if self._endpoints.memory:
            self._endpoints.memory.close()
        self._comm.Free()

    def _advance_age(self, row: int, source: Source) -> int:
        """Return the new age of a row whose sender has sent nothing new.

        If the row is too old, it is marked as missing and its age is -1. The same holds if its sender has failed, which
        is then given up, unless a last message can still be read.
        """
        failure = source.describe_failure()
        if failure:
            if source.read(self.mailbox.received[row]):  # It may have sent a message just before its death.
                return 0
            self._give_up(self._source_ranks[row], failure)
        # The age -1 stays -1, because a row without a message does not grow older.
        elif self._age[row] < self._max_age:
            return self._age[row] + (self._age[row] >= 0)
        self.mailbox.forget(row)
        return -1

    def _give_up(self, rank: int, reason: str) -> None:
        self.lost[rank] = LostEdge(self.round, reason)
        if self._on_loss:
            self._on_loss(rank, self.lost[rank])

    def _find_unfinished(self, sources: dict[int, Source], senders: dict[int, Outgoing]) -> set[int]:
        """Return the neighbours, except lost ones, that have yet to send their last message or receive this rank's."""
        pending_ranks = {rank for rank, target in senders.items() if not target.is_done}
        pending_ranks |= {
            rank for rank, source in sources.items() if not (source.finished or source.describe_failure())
        }
        return pending_ranks.difference(self.lost)
