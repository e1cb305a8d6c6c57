"""The requests between one rank and its neighbours, and what bounds the wait for them.

Theory of operation
-------------------
Every edge has persistent requests of its own, so every edge fails alone. A neighbour that dies, floods, sends too long
a message or stops answering costs this rank that edge and nothing else: the edge is given up for good, its row of the
mailbox stays silent, and the round goes on. Nothing here is collective.

*Who may call what.* A ``Connections`` belongs to one exchange and one thread. Each batch that ``start`` or
``Requests.all_links`` returns has to be passed to ``wait`` before its buffers are used again.

*Waits.* ``Connections.wait`` is the only one. It tests the requests in a loop: MPI_Waitall costs as much, and between
two tests this rank can look at the clock, at signals and at unexpected messages. Its wait for a neighbour ends

* when the requests of that edge are complete;
* when MPI reports an error on them: the neighbour is dead, or its message too long;
* when the neighbour floods;
* after ``patience`` seconds without a heartbeat, or some multiple of that with heartbeats. A patience of 0 sets no
  limit; then only the first three apply. Time in which this rank was itself suspended does not count.

*Heartbeats.* A rank that hangs makes its neighbours wait, and those make theirs wait. With a plain time-out each of
them would lose healthy neighbours. So a waiting rank sends heartbeats to its targets. A heartbeat holds the number of
waiting ranks between its sender and the rank that hangs, as far as the sender knows, and each of them adds one patience
to the time that the receiver waits. The neighbours of the rank at fault therefore give it up first, and all others go
on.

*Floods.* The messages on an edge have the tags 0 and 1 in turn. On an edge that is used both ways a neighbour cannot
send its next message but one before it has received ours, so it is at most one message ahead. A message with any other
tag, or two ahead, is a flood, and what MPI has buffered of it is received and discarded.

*Length.* A receive must end where its buffer ends, whoever sends. Open MPI 5.0 does not ensure that for a contiguous
buffer: a message that is too long and arrives by a remote read or write is written in full, over whatever lies behind.
Into a buffer with a gap it unpacks within bounds, so every receive has a spare byte elsewhere. That would take several
times longer for long messages; they are matched first, and received only if their size is right. That size comes from
MPI_Get_elements, which counts beyond 2 GiB; MPI_Get_count does not.

*Not covered.* A rank that calls MPI_Abort, one that writes into shared memory, one whose every message is almost too
late, and a sender on a one-way link, which may be any number of messages ahead.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dmtl.core.errors import RevokedError, TransportError
from dmtl.core.mailbox import Mailbox
from dmtl.core.types import LostEdge, View
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links.failures import (
    DIED,
    FLOODS,
    TOO_LONG,
    OnLoss,
    describe_silence,
    failed_ranks,
    fault_tolerant,
    log_stall,
)

if TYPE_CHECKING:
    from dmtl.runtime.links.edges import Edges

__all__ = [
    "CHECK_ROUNDS",
    "LONG",
    "Batch",
    "Connections",
    "Discard",
    "Requests",
    "batch_of",
    "bounded_receive",
    "has_ended",
    "start",
]

LONG = 2**16
"""Bytes of a message from which on it is matched before it is received; that is then as quick as anything."""

HEARTBEAT = 2
"""Tag of a heartbeat; those of messages are 0 and 1."""
_HEARTBEAT_BYTES = 2

POLLS = 100
"""Tests of the requests before the first look at the clock."""
POLL_SECONDS = 0.02
"""Seconds between two looks at the neighbours during a wait."""
CHECK_ROUNDS = 64
"""Rounds between two looks at the neighbours where there is no long wait."""
GRACE = 0.2
"""Seconds by which the end of a long message may arrive after the beginning of the next one."""
PATIENCE_WITH_HEARTBEATS = 8
"""Longest wait for a neighbour that sends heartbeats, in multiples of the patience, for a chain of length 0."""

MOST_DISCARDED = 100_000
"""Most messages that are discarded at a time."""
LARGEST_DISCARDED = 2**20
"""Bytes of a message that is still received to get rid of it; of a longer one MPI holds the beginning only."""
OPEN_DISCARDS = 16
"""Receives that may wait for the rest of their messages at a time."""

start: Callable[[list[MPI.Request]], None] = MPI.Prequest.Startall  # type: ignore[assignment]
"""Start requests all of which are persistent."""


def _test_statuses(requests: Sequence[MPI.Request], statuses: list[MPI.Status]) -> bool:
    """Test all requests; Open MPI 4.1 and 5.0.8 tell of the error of a persistent one in its status alone."""
    done = MPI.Request.Testall(requests, statuses)
    if done and any(status.Get_error() for status in statuses):
        raise MPI.Exception(MPI.ERR_IN_STATUS)
    return done


_vendor, _version = MPI.get_vendor()
_test = _test_statuses if _vendor == "Open MPI" and _version < (5, 0, 11) else MPI.Request.Testall
_Pair = tuple[MPI.Prequest, MPI.Prequest]
"""The same request with tags 0 and 1."""
_spare = np.zeros(1, np.uint8)


class Batch(NamedTuple):
    """Requests that are awaited together."""

    requests: list[MPI.Request]
    """receives first, then sends"""
    statuses: list[MPI.Status]
    peers: list[int]
    """the neighbour of each request"""
    sends: int
    """number of sends"""
    unmatched: dict[int, int]
    """source -> tag of the long messages that have not arrived, and so have no request yet"""

    def receives(self) -> list[tuple[int, MPI.Request]]:
        """Return (source, request) of the receives."""
        number = len(self.requests) - self.sends
        return list(zip(self.peers[:number], self.requests[:number], strict=True))

    def without(self, lost: Container[int]) -> Batch:
        """Return the batch without the requests of the neighbours in ``lost``."""
        pairs = list(zip(self.peers, self.requests, strict=True))
        number = len(pairs) - self.sends
        unmatched = {source: tag for source, tag in self.unmatched.items() if source not in lost}
        receives, sends = ([(p, q) for p, q in half if p not in lost] for half in (pairs[:number], pairs[number:]))
        return batch_of(receives, sends, unmatched)

    def add(self, source: int, request: MPI.Request) -> None:
        """Add the receive of a long message that has arrived."""
        self.requests.insert(0, request)
        self.peers.insert(0, source)
        self.statuses.append(MPI.Status())


def batch_of(
    receives: Sequence[tuple[int, MPI.Request]] = (),
    sends: Sequence[tuple[int, MPI.Request]] = (),
    unmatched: dict[int, int] | None = None,
) -> Batch:
    """Return a batch of (peer, request) pairs and of long messages that have not arrived."""
    both = [*receives, *sends]
    statuses = [MPI.Status() for _ in both]
    return Batch([q for _, q in both], statuses, [peer for peer, _ in both], len(sends), unmatched or {})


class Requests:
    """All persistent requests of one rank for the messages in its mailbox."""

    def __init__(self, comm: MPI.Intracomm, view: View, mailbox: Mailbox) -> None:
        # Neighbours beyond the ranks of this job are not there yet: they get an edge over TCP when they join.
        sources = [rank for rank in view.sources if rank < comm.size and mailbox.sent.size]
        targets = {rank: row for row, rank in enumerate(view.targets) if rank < comm.size and mailbox.sent.size}
        self._long = mailbox.sent.nbytes > LONG
        # A long message gets its receive when it has arrived and its length is known.
        self._receives = {
            source: _pair(bounded_receive, comm, mailbox.received[view.sources.index(source)], source)
            for source in (() if self._long else sources)
        }
        self._common = {target: _pair(_send, comm, mailbox.sent, target) for target in targets}
        self._per_edge = {target: _pair(_send, comm, mailbox.edges[row], target) for target, row in targets.items()}
        self._sources = sources
        self._rounds = 0
        """rounds in which all links were active; it is the same on both ends of an edge"""
        self._received = dict.fromkeys(sources, 0)
        """messages received on each edge in other rounds"""
        self._sent = dict.fromkeys(targets, 0)
        self._cache: list[Batch | None] = [None] * 4

    def all_links(self, per_edge: bool, lost: Container[int]) -> Batch:
        """Return the batch of a round in which all links are active; the caller starts it.

        ``per_edge``: every target gets a message of its own. The batch is cached, because this is called in every
        round.
        """
        # Two tags, so that a message which is one round ahead is not taken for this round's.
        tag = self._rounds & 1
        self._rounds += 1
        batch = self._cache[2 * per_edge + tag]
        if batch is None or self._long:  # ``wait`` adds requests to the batch of a long message
            receives = [(peer, pair[tag]) for peer, pair in self._receives.items() if peer not in lost]
            requests = self._per_edge if per_edge else self._common
            sends = [(peer, pair[tag]) for peer, pair in requests.items() if peer not in lost]
            unmatched = [source for source in self._sources if source not in lost] if self._long else ()
            self._cache[2 * per_edge + tag] = batch = batch_of(receives, sends, dict.fromkeys(unmatched, tag))
        return batch

    def some_links(self, sources: Iterable[int], targets: Iterable[int], per_edge: bool, lost: Container[int]) -> Batch:
        """Return the batch that receives from ``sources`` and sends to ``targets``; the caller starts it.

        Tags alternate on each edge by itself, since links may be active in different rounds.
        """
        requests = self._per_edge if per_edge else self._common
        tags = [
            (peer, _next_tag(self._received, peer)) for peer in sources if peer in self._sources and peer not in lost
        ]
        sends = [(peer, requests[peer][self.skip(peer)]) for peer in targets if peer in requests and peer not in lost]
        if self._long:
            return batch_of([], sends, dict(tags))
        return batch_of([(peer, self._receives[peer][tag]) for peer, tag in tags], sends)

    def skip(self, target: int) -> int:
        """Count a message to ``target`` that is sent in another way, and return the tag that it must have."""
        return _next_tag(self._sent, target)

    def next_tag(self, source: int) -> int:
        """Return the tag that the next message of ``source`` will have."""
        return (self._rounds + self._received.get(source, 0)) & 1

    def forget_batches(self) -> None:
        """Make the cached batches anew, because an edge was given up."""
        self._cache = [None] * 4

    def close(self) -> None:
        """Free all requests."""
        for pairs in (self._receives, self._common, self._per_edge):
            for pair in pairs.values():
                for request in pair:
                    request.Free()


class Connections:
    """The edges of one rank on a communicator of its own: their requests, and which of them were given up."""

    def __init__(
        self,
        comm: MPI.Intracomm,
        view: View,
        mailbox: Mailbox,
        round: int = 0,
        *,
        alternating: bool = True,
        patience: float = 0.0,
        stall_warning: float = 0.0,
        on_loss: OnLoss | None = None,
        poll: Callable[[], None] | None = None,
    ) -> None:
        """``round``: the first one. ``alternating``: links are active in both directions or in none.

        ``stall_warning``: seconds of a wait after which to print the missing ranks, 0: never. ``on_loss`` is called for
        each edge that is given up; ``poll`` every 0.02 s during a wait, and every 64 rounds.
        """
        self.lost: dict[int, LostEdge] = {
            rank: LostEdge(0, "has not joined") for rank in {*view.sources, *view.targets} if rank >= comm.size
        }
        """neighbours without an MPI edge"""
        self.tcp: Edges | None = None
        """edges to those of them that have come back, or joined"""
        self.round = round
        """rounds whose messages have all arrived"""
        self.first_rank: Callable[[int], int] = lambda process: process
        """by which warnings name a process"""
        self.requests = Requests(comm, view, mailbox)
        self._comm = comm
        self._view = view
        self._mailbox = mailbox
        self._patience = patience
        self._stall_warning = stall_warning
        self._on_loss = on_loss
        self._poll = poll
        self._rows = dict(zip(view.sources, mailbox.received, strict=True))
        self._alternating = set(view.sources) & set(view.targets) if alternating and mailbox.sent.size else set[int]()
        """neighbours that can be one message ahead at most"""
        self._discard = Discard(comm)
        self._heartbeats: list[MPI.Request] = []
        self._last_heartbeat: dict[int, float] = {}
        """neighbour -> when its last heartbeat was received"""
        # The rest is of the present wait.
        self._since = 0.0
        self._next_poll = self._next_heartbeat = self._next_warning = 0.0
        self._chain: dict[int, int] = {}
        """neighbour -> length of the chain of waiting ranks in its last heartbeat"""
        self._ahead: dict[int, float] = {}
        """late neighbour -> when its next message was first seen, though the present one has not arrived"""

    def start(self, sources: Iterable[int], targets: Iterable[int], per_edge: bool) -> Batch:
        """Begin to receive from ``sources`` and to send to ``targets``; return what to wait for."""
        batch = self.requests.some_links(sources, targets, per_edge, self.lost)
        start(batch.requests)
        return batch

    def wait(self, batch: Batch) -> None:
        """Wait until each request of a batch is complete or its edge is given up."""
        requests = batch.requests
        statuses = batch.statuses
        unmatched = batch.unmatched
        try:
            # Nearly all rounds end in here, without a look at the clock.
            for _ in range(POLLS):
                if (not unmatched or self._match_arrivals(batch)) and _test(requests, statuses):
                    return
        except MPI.Exception as error:
            batch = self._without_failed(batch, error)
        self._wait_long(batch)

    def check(self) -> None:
        """Silence the rows of lost neighbours and look for floods every 64 rounds; call it after each wait."""
        # An edge that is given up below is lost from the next round on: this round's message has arrived.
        silent = [row for row, source in enumerate(self._view.sources) if source in self.lost]
        if self.round % CHECK_ROUNDS == 0:
            self._check_floods(read_waiting_clock())
            if self._poll:
                self._poll()
        # Last of all, because any call of MPI may still write a part of a message into such a row.
        if silent and self._mailbox.sent.size:
            self._mailbox.forget(silent)

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge to a neighbour; ``poll`` may call this."""
        if rank in self._view.sources or rank in self._view.targets:
            self._give_up(rank, why)

    def idle(self, chain: int) -> None:
        """Do during a wait for a TCP edge what is done in one for MPI edges."""
        if self._poll:
            self._poll()
        now = read_waiting_clock()
        if self._patience and now > self._next_heartbeat:
            self._next_heartbeat = now + self._patience / 4
            self._send_heartbeats(chain)

    def discard_from_lost(self) -> None:
        """Discard what lost neighbours still send, so that MPI does not buffer it."""
        for source in self.lost:
            self._discard(source)  # MPI has nothing of a rank beyond this job.

    def send_raw(self, message: NDArray[Any], target: int, tag: int) -> MPI.Request:
        """Send an array that is not in the mailbox."""
        return self._comm.Isend(message, target, tag)

    def close(self) -> None:
        """Free the requests and the communicator; collective, so all ranks must be alive."""
        self.requests.close()
        self._comm.Free()

    def _wait_long(self, batch: Batch) -> None:
        """Wait as ``wait`` does, and look at clock and neighbours in between."""
        # Four heartbeats in each patience, so that one that is late costs no edge.
        self._since = now = read_waiting_clock()
        self._next_poll = now + POLL_SECONDS
        self._next_heartbeat = now + self._patience / 4
        self._next_warning = now + self._stall_warning if self._stall_warning else float("inf")
        self._chain.clear()
        self._ahead.clear()
        while True:
            try:
                if self._match_arrivals(batch) and _test(batch.requests, batch.statuses):
                    return
            except MPI.Exception as error:
                batch = self._without_failed(batch, error)
            now = read_waiting_clock()
            if now >= self._next_poll:
                self._next_poll = now + POLL_SECONDS
                batch = self._without_faulty(batch, now)

    def _match_arrivals(self, batch: Batch) -> bool:
        """Begin to receive the long messages that have arrived; return whether all have."""
        status = MPI.Status()
        for source, tag in list(batch.unmatched.items()):
            message = self._comm.Improbe(source, tag, status)
            if message is not None:
                del batch.unmatched[source]
                if status.Get_elements(MPI.BYTE) > self._mailbox.sent.nbytes:
                    self._give_up(source, TOO_LONG)
                else:
                    batch.add(source, message.Irecv(self._rows[source]))
        return not batch.unmatched

    def _without_failed(self, batch: Batch, error: MPI.Exception) -> Batch:
        """Give up the edges on which MPI has reported an error; return the rest of the batch."""
        # First of all, because a revoked communicator fails on every edge and no neighbour is to blame.
        if fault_tolerant() and self._comm.Is_revoked():
            raise RevokedError("another rank has failed and ended the job.") from None
        codes = [MPI.Get_error_class(status.Get_error()) for status in batch.statuses]
        failed = {peer: code for peer, code in zip(batch.peers, codes, strict=True) if code in _REASONS}
        if not failed and fault_tolerant():  # The error may say that a process is dead, and not on which request.
            concerned = {*batch.peers, *batch.unmatched}
            failed = {peer: MPI.ERR_PROC_FAILED for peer in failed_ranks(self._comm) if peer in concerned}
        if not failed:
            raise TransportError(f"MPI failed in round {self.round}: {error}, {codes}.") from error
        for peer, code in failed.items():
            self._give_up(peer, _REASONS[code])
        return batch.without(self.lost)

    def _without_faulty(self, batch: Batch, now: float) -> Batch:
        """Give up neighbours that flood or do not answer; return the rest of the batch."""
        before = set(self.lost)
        if self._poll:
            self._poll()
        if self.tcp:
            self.tcp.progress()
        self._check_floods(now, batch.unmatched)
        receives = batch.receives()
        silent = [*batch.unmatched, *(peer for peer, request in receives if not _complete(request))]
        for peer in silent:
            if peer in self._alternating and peer not in self.lost and self._has_skipped(peer, now):
                self._give_up(peer, FLOODS)
        if now > self._next_warning:
            self._next_warning += now - self._since  # Each warning comes after twice the time of the one before.
            self._warn(silent, now)
        if self._patience:
            self._check_patience(batch, now)
        for source, request in receives:
            if source in self.lost and source not in before and not _complete(request):
                request.Cancel()  # Otherwise a late message would still be written into its row.
        return batch.without(self.lost)

    def _check_patience(self, batch: Batch, now: float) -> None:
        """Give up neighbours that keep this rank waiting for too long, and send heartbeats to the others."""
        requests = zip(batch.peers, batch.requests, strict=True)
        late = {peer for peer, request in requests if not _complete(request)}.union(batch.unmatched) - self.lost.keys()
        if now > self._next_heartbeat:
            self._next_heartbeat = now + self._patience / 4
            self._send_heartbeats(1 + max((self._chain[peer] for peer in late & self._chain.keys()), default=-1))
        for peer in late:
            # From the beginning of this wait: before it, no answer was due.
            quiet = now - max(self._since, self._last_heartbeat.get(peer, 0.0))
            longest = (PATIENCE_WITH_HEARTBEATS + self._chain.get(peer, 0)) * self._patience
            if quiet > self._patience or now - self._since > longest:
                self._give_up(peer, describe_silence(now - self._since))

    def _give_up(self, peer: int, reason: str) -> None:
        if peer not in self.lost:  # The first reason counts.
            self.lost[peer] = LostEdge(self.round, reason)
            self.requests.forget_batches()
            if self._on_loss:
                self._on_loss(peer, self.lost[peer])

    def _warn(self, silent: Sequence[int], now: float) -> None:
        late = sorted(map(self.first_rank, set(silent) - self.lost.keys()))
        log_stall(self.first_rank(self._view.rank), now - self._since, late, self.round)

    def _send_heartbeats(self, chain: int) -> None:
        """Tell all targets that this rank is alive and waits; ``chain`` ranks wait for each other behind it."""
        content = min(chain, self._comm.size).to_bytes(_HEARTBEAT_BYTES, "little")
        if self.tcp:
            self.tcp.heartbeat(chain)
        self._heartbeats = []
        for target in self._view.targets:
            if target not in self.lost:
                with suppress(MPI.Exception):  # It is dead, which the requests will report.
                    self._heartbeats.append(self._comm.Isend(content, target, HEARTBEAT))

    def _check_floods(self, now: float, unmatched: Container[int] = ()) -> None:
        """Give up neighbours that send unexpected messages, and discard these."""
        for source in self._view.sources:
            if source not in self.lost and (
                self._floods_heartbeats(source, now) or self._floods(source, source in unmatched)
            ):
                self._give_up(source, FLOODS)
            if source in self.lost:
                self._discard(source)

    def _floods_heartbeats(self, source: int, now: float) -> bool:
        """Receive the heartbeats of a neighbour; return whether they are a flood."""
        count, content = self._discard(source, HEARTBEAT)
        if count:
            self._last_heartbeat[source] = now
            # Bounded by the number of ranks, or an attacker could claim an endless chain.
            self._chain[source] = min(int.from_bytes(content, "little"), self._comm.size)
        return count == MOST_DISCARDED

    def _floods(self, source: int, unmatched: bool) -> bool:
        """Return whether a message has arrived that an honest neighbour would not have sent yet.

        On an edge that is used both ways it is at most one message ahead, and that one has the other tag than the last
        receive. While a long message is ``unmatched``, it and the next one may both be there.
        """
        status = MPI.Status()
        try:
            if not self._comm.Iprobe(source, MPI.ANY_TAG, status):
                return False
            if status.Get_tag() > HEARTBEAT or unmatched or source not in self._alternating:
                return status.Get_tag() > HEARTBEAT
            return status.Get_tag() < HEARTBEAT and bool(self._comm.Iprobe(source, 1 - self.requests.next_tag(source)))
        except MPI.Exception:  # It is dead, which the requests will report.
            return False

    def _has_skipped(self, peer: int, now: float) -> bool:
        """Return whether a neighbour's next message has been there for a while, and the present one has not arrived."""
        # So it looks if two messages had the same tag: the second one waits for the round after this.
        with suppress(MPI.Exception):
            if self._comm.Iprobe(peer, self.requests.next_tag(peer)):
                return now - self._ahead.setdefault(peer, now) > GRACE
        return False


class Discard:
    """Receives unexpected messages to get rid of them, with a bound on memory and without waiting for their sender.

    A message is never received into less room than it needs: where ranks share memory, Open MPI 5.0 copies all of a
    long message whatever the size of the buffer. It must live as long as the process, because MPI may still write to
    its buffers.
    """

    def __init__(self, comm: MPI.Intracomm) -> None:
        self._comm = comm
        self._open: list[tuple[MPI.Request, bytearray]] = []

    def __call__(self, source: int, tag: int = MPI.ANY_TAG) -> tuple[int, bytes]:
        """Discard what has arrived from a rank; return the number of messages, and the beginning of the last."""
        status = MPI.Status()
        beginning = b""
        self._open = [(request, buffer) for request, buffer in self._open if not has_ended(request)]
        try:
            for count in range(MOST_DISCARDED):
                message = self._comm.Improbe(source, tag, status)
                if message is None:
                    return count, beginning
                size = status.Get_elements(MPI.BYTE)
                if size <= LARGEST_DISCARDED and len(self._open) < OPEN_DISCARDS:
                    buffer = bytearray(size)
                    request = message.Irecv(buffer)
                    if not has_ended(request):  # Its sender may have stopped in the middle of it.
                        self._open.append((request, buffer))
                    beginning = bytes(buffer[:8])
        except MPI.Exception:  # It is dead, which the requests will report.
            return 0, b""
        return MOST_DISCARDED, beginning


def bounded_receive(comm: MPI.Intracomm, row: NDArray[Any], source: int, tag: int) -> MPI.Prequest:
    """Return a persistent receive that writes to ``row`` and nowhere else, however long the message is."""
    addresses = [MPI.Get_address(row), MPI.Get_address(_spare)]
    gapped = MPI.BYTE.Create_hindexed([row.nbytes, 1], addresses).Commit()
    request = comm.Recv_init([MPI.BOTTOM, 1, gapped], source, tag)
    gapped.Free()  # MPI keeps the type for as long as the request uses it
    return request


def _send(comm: MPI.Intracomm, row: NDArray[Any], target: int, tag: int) -> MPI.Prequest:
    return comm.Send_init(row, target, tag)


def _pair(make: Any, comm: MPI.Intracomm, row: NDArray[Any], peer: int) -> _Pair:
    return make(comm, row, peer, 0), make(comm, row, peer, 1)


def _next_tag(counts: dict[int, int], peer: int) -> int:
    counts[peer] += 1
    return (counts[peer] - 1) & 1


def _complete(request: MPI.Request) -> bool:
    """Return whether a request is complete, with an error or without; it stays as it is."""
    try:
        return request.Get_status()
    except MPI.Exception:  # The next test of the batch says which error it is.
        return True


def has_ended(request: MPI.Request) -> bool:
    """Return whether a request is complete, or never will be, and free it if so."""
    try:
        return request.Test()
    except MPI.Exception:
        return True


_REASONS = {
    MPI.ERR_PROC_FAILED: DIED,
    MPI.ERR_PROC_ABORTED: DIED,
    MPI.ERR_TRUNCATE: TOO_LONG,
}
