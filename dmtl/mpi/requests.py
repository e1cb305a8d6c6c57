"""The MPI requests between one rank and its neighbours, with time-outs, heartbeats and protection against floods.

Theory of operation
-------------------
Every edge has persistent requests of its own, so every edge fails alone. A neighbour that dies, floods, sends too long
a message or stops answering costs this rank that edge and nothing else: the edge is given up for good, its row of the
mailbox stays silent, and the round goes on. Nothing here is collective.

*Ownership.* A ``Connections`` belongs to one exchange and one thread. Each batch that ``Connections.start`` or
``Requests.prepare_all_links`` returns has to be passed to ``wait`` before its buffers are used again.

*Waits.* ``Connections.wait`` is the only one. It tests the requests in a loop: MPI_Waitall costs as much, and between
two tests this rank can sleep, or check the clock, signals and unexpected messages. Its wait for a neighbour ends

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
send its message after next before it has received this rank's, so it is at most one message ahead. A message with any
other tag, or two ahead, is a flood, and the part of it that MPI has buffered is received and discarded.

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
from dmtl.runtime.links._clock import pause_polling, read_waiting_clock
from dmtl.runtime.links.failures import (
    DIED,
    FLOODS,
    PATIENCE_WITH_HEARTBEATS,
    TOO_LONG,
    OnLoss,
    describe_silence,
    is_fault_tolerant,
    list_failed_ranks,
    log_stall,
)

if TYPE_CHECKING:
    from dmtl.runtime.links.edges import Edges

LONG_MESSAGE_BYTES = 2**16
"""A message of more bytes than this is matched before it is received, which costs no extra time at this size."""

HEARTBEAT_TAG = 2
"""The tag of a heartbeat. Messages have the tags 0 and 1."""
_HEARTBEAT_BYTES = 2

POLLS = 100
"""The number of times that the requests are tested before the clock is first read."""
_POLLS_PER_PAUSE = 3
"""The number of tests between two sleeps of a long wait. A test may only fetch the message that the next one finds."""
_COPIED_BYTES_PER_SECOND = 2e8
"""A low estimate of the speed of shared memory. MPI moves a long message only while both ends poll, so no rank sleeps
until the messages that have begun to arrive can have been copied.
"""
POLL_SECONDS = 0.02
"""The seconds between two checks of the neighbours during a wait."""
CHECK_ROUNDS = 64
"""The number of rounds between two checks of the neighbours when no wait is long."""
GRACE = 0.2
"""The seconds by which the end of a long message may arrive after the beginning of the next one."""

MAX_DISCARDED = 100_000
"""The maximum number of messages that are discarded in one call."""
MAX_DISCARDED_BYTES = 2**20
"""The size in bytes up to which an unwanted message is received. Of a longer one, MPI holds only the beginning."""
OPEN_DISCARDS = 16
"""The maximum number of unwanted messages that may be partly received at a time."""

start_requests: Callable[[list[MPI.Request]], None] = MPI.Prequest.Startall  # type: ignore[assignment]
"""Start a list of persistent requests."""


def _test_statuses(requests: Sequence[MPI.Request], statuses: list[MPI.Status]) -> bool:
    """Return whether all requests are complete, and raise if one has failed.

    Open MPI 4.1 and 5.0.8 report the error of a persistent request only in its status.
    """
    is_complete = MPI.Request.Testall(requests, statuses)
    if is_complete and any(status.Get_error() for status in statuses):
        raise MPI.Exception(MPI.ERR_IN_STATUS)
    return is_complete


_vendor, _version = MPI.get_vendor()
_test_all = _test_statuses if _vendor == "Open MPI" and _version < (5, 0, 11) else MPI.Request.Testall
_Pair = tuple[MPI.Prequest, MPI.Prequest]
"""Two versions of the same request, with the tags 0 and 1."""
_spare_byte = np.zeros(1, np.uint8)


class Batch(NamedTuple):
    """A set of MPI requests that are awaited together."""

    requests: list[MPI.Request]
    """The receive requests, followed by the send requests."""
    statuses: list[MPI.Status]
    peers: list[int]
    """The neighbour of each request."""
    sends: int
    """The number of send requests."""
    unmatched: dict[int, int]
    """The expected tag of each source whose long message has not arrived, and so has no request yet."""

    def list_receives(self) -> list[tuple[int, MPI.Request]]:
        """Return a (source, request) pair for each receive request."""
        receive_count = len(self.requests) - self.sends
        return list(zip(self.peers[:receive_count], self.requests[:receive_count], strict=True))

    def drop_peers(self, lost_peers: Container[int]) -> Batch:
        """Return a copy of the batch without the requests of the neighbours in ``lost_peers``."""
        pairs = list(zip(self.peers, self.requests, strict=True))
        receive_count = len(pairs) - self.sends
        unmatched = {source: tag for source, tag in self.unmatched.items() if source not in lost_peers}
        receives, sends = (
            [(peer, request) for peer, request in half if peer not in lost_peers]
            for half in (pairs[:receive_count], pairs[receive_count:])
        )
        return make_batch(receives, sends, unmatched)

    def add(self, source: int, request: MPI.Request) -> None:
        """Add the receive request of a long message that has arrived."""
        self.requests.insert(0, request)
        self.peers.insert(0, source)
        self.statuses.append(MPI.Status())


def make_batch(
    receives: Sequence[tuple[int, MPI.Request]] = (),
    sends: Sequence[tuple[int, MPI.Request]] = (),
    unmatched: dict[int, int] | None = None,
) -> Batch:
    """Return a batch of (peer, request) pairs and of long messages that have not arrived."""
    pairs = [*receives, *sends]
    statuses = [MPI.Status() for _ in pairs]
    return Batch([request for _, request in pairs], statuses, [peer for peer, _ in pairs], len(sends), unmatched or {})


class Requests:
    """All persistent requests of one rank for the messages in its mailbox."""

    def __init__(self, comm: MPI.Intracomm, view: View, mailbox: Mailbox) -> None:
        # Neighbours beyond the ranks of this job have not joined yet: they get an edge over TCP when they join.
        sources = [rank for rank in view.sources if rank < comm.size and mailbox.sent.size]
        targets = {rank: row for row, rank in enumerate(view.targets) if rank < comm.size and mailbox.sent.size}
        self._has_long_messages = mailbox.sent.nbytes > LONG_MESSAGE_BYTES
        # A long message gets its receive when it has arrived and its length is known.
        self._receives = {
            source: _make_request_pair(make_bounded_receive, comm, mailbox.received[view.sources.index(source)], source)
            for source in (() if self._has_long_messages else sources)
        }
        self._common_sends = {target: _make_request_pair(_make_send, comm, mailbox.sent, target) for target in targets}
        self._per_edge_sends = {
            target: _make_request_pair(_make_send, comm, mailbox.edges[row], target) for target, row in targets.items()
        }
        short_message = mailbox.short_message
        self._short_sends = {
            target: _make_request_pair(_make_send, comm, short_message, target)
            for target in targets
            if short_message is not None
        }
        self._sends = self._common_sends, self._per_edge_sends, self._short_sends
        self._mailbox = mailbox
        self._sources = sources
        self._rounds = 0
        """The number of rounds in which all links were active, which is the same on both ends of an edge."""
        self._receive_counts = dict.fromkeys(sources, 0)
        """The number of messages received on each edge in rounds in which only some links were active."""
        self._send_counts = dict.fromkeys(targets, 0)
        self._cache: list[Batch | None] = [None] * 6

    def prepare_all_links(self, per_edge: bool, lost_peers: Container[int]) -> Batch:
        """Return the batch of a round in which all links are active. The caller starts its requests.

        With ``per_edge``, every target gets a separate message. The batch is cached, because this is called in every
        round.
        """
        # There are two tags, so that a message which is one round ahead is not taken for this round's.
        tag = self._rounds & 1
        self._rounds += 1
        kind = self._choose_sends(per_edge) if self._short_sends else per_edge
        batch = self._cache[2 * kind + tag]
        if batch is None or self._has_long_messages:  # ``wait`` adds requests to the batch of a long message.
            receives = [(peer, pair[tag]) for peer, pair in self._receives.items() if peer not in lost_peers]
            sends = [(peer, pair[tag]) for peer, pair in self._sends[kind].items() if peer not in lost_peers]
            unmatched_sources = (
                [source for source in self._sources if source not in lost_peers] if self._has_long_messages else ()
            )
            self._cache[2 * kind + tag] = batch = make_batch(receives, sends, dict.fromkeys(unmatched_sources, tag))
        return batch

    def prepare_some_links(
        self, sources: Iterable[int], targets: Iterable[int], per_edge: bool, lost_peers: Container[int]
    ) -> Batch:
        """Return the batch that receives from ``sources`` and sends to ``targets``. The caller starts its requests.

        Tags alternate on each edge by itself, since links may be active in different rounds.
        """
        requests = self._sends[self._choose_sends(per_edge)]
        tags = [
            (peer, _take_tag(self._receive_counts, peer))
            for peer in sources
            if peer in self._sources and peer not in lost_peers
        ]
        sends = [
            (peer, requests[peer][self.take_send_tag(peer)])
            for peer in targets
            if peer in requests and peer not in lost_peers
        ]
        if self._has_long_messages:
            return make_batch([], sends, dict(tags))
        return make_batch([(peer, self._receives[peer][tag]) for peer, tag in tags], sends)

    def _choose_sends(self, per_edge: bool) -> int:
        """Return the index in ``_sends`` of the requests that carry the mailbox's present messages."""
        if per_edge:
            return 1
        return 0 if self._mailbox.choose_common_message() is self._mailbox.sent else 2

    def take_send_tag(self, target: int) -> int:
        """Count one more message to ``target``, and return the tag that this message must have."""
        return _take_tag(self._send_counts, target)

    def get_next_tag(self, source: int) -> int:
        """Return the tag that the next message of ``source`` will have."""
        return (self._rounds + self._receive_counts.get(source, 0)) & 1

    def clear_batch_cache(self) -> None:
        """Drop the cached batches, because an edge was given up."""
        self._cache = [None] * 6

    def close(self) -> None:
        """Free all requests."""
        for pairs in (self._receives, *self._sends):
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
        """``round`` is the first round.

        ``alternating`` is true if each link is active in both directions or in neither.

        After a wait of ``stall_warning`` seconds the missing ranks are logged, and 0 means never. ``on_loss`` is called
        for each edge that is given up. ``poll`` is called every 0.02 s during a wait, and every 64 rounds.
        """
        self.lost: dict[int, LostEdge] = {
            rank: LostEdge(0, "has not joined") for rank in {*view.sources, *view.targets} if rank >= comm.size
        }
        """The neighbours without an MPI edge."""
        self.tcp: Edges | None = None
        """The TCP edges to lost neighbours that have returned or joined."""
        self.round = round
        """The number of rounds whose messages have all arrived."""
        self.first_rank: Callable[[int], int] = lambda process: process
        """Maps a process to its first rank, by which warnings name the process."""
        self.requests = Requests(comm, view, mailbox)
        self._comm = comm
        self._view = view
        self._mailbox = mailbox
        self._patience = patience
        self._stall_warning = stall_warning
        self._on_loss = on_loss
        self._poll = poll
        self._rows = dict(zip(view.sources, mailbox.received, strict=True))
        self._two_way_neighbours = (
            set(view.sources) & set(view.targets) if alternating and mailbox.sent.size else set[int]()
        )
        """The neighbours that can be at most one message ahead."""
        self._discard = Discard(comm)
        self._heartbeats: list[MPI.Request] = []
        self._last_heartbeat: dict[int, float] = {}
        """The time at which the last heartbeat of each neighbour was received."""
        # The remaining attributes describe the present wait.
        self._wait_start_time = 0.0
        self._matched_bytes = 0
        """The size of the message that was matched last."""
        self._next_poll = self._next_heartbeat = self._next_warning = 0.0
        self._chain_lengths: dict[int, int] = {}
        """The length of the chain of waiting ranks in the last heartbeat of each neighbour."""
        self._skip_times: dict[int, float] = {}
        """For each neighbour whose present message is missing, the time at which its next message was first seen."""

    def start(self, sources: Iterable[int], targets: Iterable[int], per_edge: bool) -> Batch:
        """Start to receive from ``sources`` and to send to ``targets``, and return the batch to wait for."""
        batch = self.requests.prepare_some_links(sources, targets, per_edge, self.lost)
        start_requests(batch.requests)
        return batch

    def wait(self, batch: Batch) -> None:
        """Wait until each request of a batch is complete or its edge is given up."""
        requests = batch.requests
        statuses = batch.statuses
        unmatched_tags = batch.unmatched
        try:
            # Nearly all rounds end in here, without reading the clock.
            for _ in range(POLLS):
                if (not unmatched_tags or self._match_arrivals(batch)) and _test_all(requests, statuses):
                    return
        except MPI.Exception as error:
            batch = self._drop_failed_edges(batch, error)
        self._wait_long(batch)

    def check(self) -> None:
        """Mark the messages of lost neighbours as missing, and every 64 rounds check for floods and call ``poll``.

        Call this after each wait. A rank that has lost a neighbour polls in every round, since it may never wait again
        and the others would take its silence for a frozen process.
        """
        # An edge that is given up below is lost from the next round on: this round's message has arrived.
        lost_rows = [row for row, source in enumerate(self._view.sources) if source in self.lost]
        if self.round % CHECK_ROUNDS == 0:
            self._check_floods(read_waiting_clock())
        if self._poll and (self.lost or self.round % CHECK_ROUNDS == 0):
            self._poll()
        # This comes last, because any call of MPI may still write a part of a message into such a row.
        if lost_rows and self._mailbox.sent.size:
            self._mailbox.forget(lost_rows)

    def give_up(self, rank: int, reason: str) -> None:
        """Give up the edge to ``rank`` for good, if it is a neighbour. The ``poll`` callback may call this."""
        if rank in self._view.sources or rank in self._view.targets:
            self._give_up(rank, reason)

    def keep_alive(self, chain_length: int) -> None:
        """Call ``poll`` and send the heartbeats that are due, during a wait for something other than these edges.

        ``chain_length`` is the number of waiting ranks behind this one.
        """
        if self._poll:
            self._poll()
        now = read_waiting_clock()
        if self._patience and now > self._next_heartbeat:
            self._next_heartbeat = now + self._patience / 4
            self._send_heartbeats(chain_length)

    def discard_from_lost(self) -> None:
        """Discard the messages that lost neighbours still send, so that MPI does not buffer them."""
        for source in self.lost:
            self._discard(source)  # MPI holds no messages from a rank outside this job.

    def send_raw(self, message: NDArray[Any], target: int, tag: int) -> MPI.Request:
        """Start to send an array that is not in the mailbox, and return the request."""
        return self._comm.Isend(message, target, tag)

    def close(self) -> None:
        """Free the requests and the communicator. The call is collective, so all ranks must be alive."""
        self.requests.close()
        self._comm.Free()

    def _wait_long(self, batch: Batch) -> None:
        """Continue a wait that has not ended quickly, and check the clock and the neighbours between tests."""
        # Four heartbeats are sent per patience period, so that one late heartbeat costs no edge.
        self._wait_start_time = now = read_waiting_clock()
        self._next_poll = now + POLL_SECONDS
        self._next_heartbeat = now + self._patience / 4
        self._next_warning = now + self._stall_warning if self._stall_warning else float("inf")
        self._chain_lengths.clear()
        self._skip_times.clear()
        idle_start_time = now
        request_count = 0
        while True:
            try:
                for _ in range(_POLLS_PER_PAUSE):
                    if self._match_arrivals(batch) and _test_all(batch.requests, batch.statuses):
                        return
            except MPI.Exception as error:
                batch = self._drop_failed_edges(batch, error)
            now = read_waiting_clock()
            if now >= self._next_poll:
                self._next_poll = now + POLL_SECONDS
                batch = self._drop_faulty_neighbours(batch, now)
            if len(batch.requests) != request_count:
                request_count = len(batch.requests)
                idle_start_time = now + request_count * self._matched_bytes / _COPIED_BYTES_PER_SECOND
            pause_polling(now - idle_start_time)

    def _match_arrivals(self, batch: Batch) -> bool:
        """Begin to receive the long messages that have arrived, and return whether all have.

        The sender of a message that does not fit is given up.
        """
        status = MPI.Status()
        for source, tag in list(batch.unmatched.items()):
            message = self._comm.Improbe(source, tag, status)
            if message is not None:
                del batch.unmatched[source]
                if status.Get_elements(MPI.BYTE) > self._mailbox.sent.nbytes:
                    self._give_up(source, TOO_LONG)
                else:
                    self._matched_bytes = self._mailbox.sent.nbytes
                    batch.add(source, message.Irecv(self._rows[source]))
        return not batch.unmatched

    def _drop_failed_edges(self, batch: Batch, error: MPI.Exception) -> Batch:
        """Give up the edges on which MPI has reported an error, and return the rest of the batch.

        Raises RevokedError if another rank has ended the job, and TransportError if the error belongs to no edge.
        """
        # This comes first, because a revoked communicator fails on every edge and no neighbour is to blame.
        if is_fault_tolerant() and self._comm.Is_revoked():
            raise RevokedError("another rank has failed and ended the job.") from None
        codes = [MPI.Get_error_class(status.Get_error()) for status in batch.statuses]
        codes_by_peer = {peer: code for peer, code in zip(batch.peers, codes, strict=True) if code in _REASONS_BY_ERROR}
        # The error may say that a process is dead, and not on which request.
        if not codes_by_peer and is_fault_tolerant():
            batch_peers = {*batch.peers, *batch.unmatched}
            codes_by_peer = {peer: MPI.ERR_PROC_FAILED for peer in list_failed_ranks(self._comm) if peer in batch_peers}
        if not codes_by_peer:
            raise TransportError(f"MPI failed in round {self.round}: {error}, {codes}.") from error
        for peer, code in codes_by_peer.items():
            self._give_up(peer, _REASONS_BY_ERROR[code])
        return batch.drop_peers(self.lost)

    def _drop_faulty_neighbours(self, batch: Batch, now: float) -> Batch:
        """Give up neighbours that flood or do not answer, and return the rest of the batch.

        This is the periodic check of a long wait, so it also calls ``poll``, serves the TCP edges and warns of a stall.
        """
        earlier_losses = set(self.lost)
        if self._poll:
            self._poll()
        if self.tcp:
            self.tcp.progress()
        self._check_floods(now, batch.unmatched)
        receives = batch.list_receives()
        silent_peers = [*batch.unmatched, *(peer for peer, request in receives if not _is_complete(request))]
        for peer in silent_peers:
            if peer in self._two_way_neighbours and peer not in self.lost and self._has_skipped(peer, now):
                self._give_up(peer, FLOODS)
        if now > self._next_warning:
            self._next_warning += (
                now - self._wait_start_time
            )  # Each warning comes after twice the time of the one before.
            self._warn_of_stall(silent_peers, now)
        if self._patience:
            self._check_patience(batch, now)
        for source, request in receives:
            if source in self.lost and source not in earlier_losses and not _is_complete(request):
                request.Cancel()  # Otherwise a late message would still be written into its row.
        return batch.drop_peers(self.lost)

    def _check_patience(self, batch: Batch, now: float) -> None:
        """Give up neighbours that keep this rank waiting for too long, and send heartbeats to the others."""
        requests = zip(batch.peers, batch.requests, strict=True)
        late_peers = {peer for peer, request in requests if not _is_complete(request)}.union(
            batch.unmatched
        ) - self.lost.keys()
        if now > self._next_heartbeat:
            self._next_heartbeat = now + self._patience / 4
            self._send_heartbeats(
                1 + max((self._chain_lengths[peer] for peer in late_peers & self._chain_lengths.keys()), default=-1)
            )
        for peer in late_peers:
            # Silence counts from the beginning of this wait, because no answer was due before.
            silent_seconds = now - max(self._wait_start_time, self._last_heartbeat.get(peer, 0.0))
            max_wait = (PATIENCE_WITH_HEARTBEATS + self._chain_lengths.get(peer, 0)) * self._patience
            if silent_seconds > self._patience or now - self._wait_start_time > max_wait:
                self._give_up(peer, describe_silence(now - self._wait_start_time))

    def _give_up(self, peer: int, reason: str) -> None:
        if peer not in self.lost:  # The first reason counts.
            self.lost[peer] = LostEdge(self.round, reason)
            self.requests.clear_batch_cache()
            if self._on_loss:
                self._on_loss(peer, self.lost[peer])

    def _warn_of_stall(self, silent_peers: Sequence[int], now: float) -> None:
        late_ranks = sorted(map(self.first_rank, set(silent_peers) - self.lost.keys()))
        log_stall(self.first_rank(self._view.rank), now - self._wait_start_time, late_ranks, self.round)

    def _send_heartbeats(self, chain_length: int) -> None:
        """Notify all targets that this rank is alive and waiting, with ``chain_length`` waiting ranks behind it."""
        content = min(chain_length, self._comm.size).to_bytes(_HEARTBEAT_BYTES, "little")
        if self.tcp:
            self.tcp.send_heartbeats(chain_length)
        self._heartbeats = []
        for target in self._view.targets:
            if target not in self.lost:
                with suppress(MPI.Exception):  # The peer is dead, which the requests will report.
                    self._heartbeats.append(self._comm.Isend(content, target, HEARTBEAT_TAG))

    def _check_floods(self, now: float, unmatched_sources: Container[int] = ()) -> None:
        """Receive the heartbeats, give up in-neighbours that flood, and discard the messages of all lost ones."""
        for source in self._view.sources:
            if source not in self.lost and (
                self._receive_heartbeats(source, now) or self._is_flooding(source, source in unmatched_sources)
            ):
                self._give_up(source, FLOODS)
            if source in self.lost:
                self._discard(source)

    def _receive_heartbeats(self, source: int, now: float) -> bool:
        """Receive the heartbeats of a neighbour, and return whether they are so many as to be a flood."""
        count, content = self._discard(source, HEARTBEAT_TAG)
        if count:
            self._last_heartbeat[source] = now
            # The length is capped at the number of ranks, or an attacker could claim an endless chain.
            self._chain_lengths[source] = min(int.from_bytes(content, "little"), self._comm.size)
        return count == MAX_DISCARDED

    def _is_flooding(self, source: int, is_unmatched: bool) -> bool:
        """Return whether a message has arrived that an honest neighbour would not have sent yet.

        On an edge that is used both ways, an honest neighbour is at most one message ahead, and that message's tag
        differs from that of the last receive. ``is_unmatched`` is true while a long message is not matched yet. That
        message and the next one may then both be pending.
        """
        status = MPI.Status()
        try:
            if not self._comm.Iprobe(source, MPI.ANY_TAG, status):
                return False
            if status.Get_tag() > HEARTBEAT_TAG or is_unmatched or source not in self._two_way_neighbours:
                return status.Get_tag() > HEARTBEAT_TAG
            return status.Get_tag() < HEARTBEAT_TAG and bool(
                self._comm.Iprobe(source, 1 - self.requests.get_next_tag(source))
            )
        except MPI.Exception:  # The peer is dead, which the requests will report.
            return False

    def _has_skipped(self, peer: int, now: float) -> bool:
        """Return whether a neighbour's next message has waited over ``GRACE`` seconds for the missing present one."""
        # This happens if two messages had the same tag: the second one then waits for the next round.
        with suppress(MPI.Exception):
            if self._comm.Iprobe(peer, self.requests.get_next_tag(peer)):
                return now - self._skip_times.setdefault(peer, now) > GRACE
        return False


class Discard:
    """Receives unexpected messages to get rid of them, with a bound on memory and without waiting for their sender.

    A message is never received into a buffer that is too small: where ranks share memory, Open MPI 5.0 copies all of a
    long message whatever the size of the buffer. This object must live as long as the process, because MPI may still
    write to its buffers.
    """

    def __init__(self, comm: MPI.Intracomm) -> None:
        self._comm = comm
        self._pending_receives: list[tuple[MPI.Request, bytearray]] = []

    def __call__(self, source: int, tag: int = MPI.ANY_TAG) -> tuple[int, bytes]:
        """Discard the messages that have arrived from a rank. Return their number and the first 8 bytes of the last."""
        status = MPI.Status()
        prefix = b""
        self._pending_receives = [
            (request, buffer) for request, buffer in self._pending_receives if not has_ended(request)
        ]
        try:
            for count in range(MAX_DISCARDED):
                message = self._comm.Improbe(source, tag, status)
                if message is None:
                    return count, prefix
                size = status.Get_elements(MPI.BYTE)
                if size <= MAX_DISCARDED_BYTES and len(self._pending_receives) < OPEN_DISCARDS:
                    buffer = bytearray(size)
                    request = message.Irecv(buffer)
                    if not has_ended(request):  # Its sender may have stopped in the middle of it.
                        self._pending_receives.append((request, buffer))
                    prefix = bytes(buffer[:8])
        except MPI.Exception:  # The peer is dead, which the requests will report.
            return 0, b""
        return MAX_DISCARDED, prefix


def make_bounded_receive(comm: MPI.Intracomm, row: NDArray[Any], source: int, tag: int) -> MPI.Prequest:
    """Return a persistent receive that writes to ``row`` and nowhere else, however long the message is."""
    addresses = [MPI.Get_address(row), MPI.Get_address(_spare_byte)]
    gapped_type = MPI.BYTE.Create_hindexed([row.nbytes, 1], addresses).Commit()
    request = comm.Recv_init([MPI.BOTTOM, 1, gapped_type], source, tag)
    gapped_type.Free()  # MPI keeps the type for as long as the request uses it.
    return request


def _make_send(comm: MPI.Intracomm, row: NDArray[Any], target: int, tag: int) -> MPI.Prequest:
    return comm.Send_init(row, target, tag)


def _make_request_pair(make_request: Any, comm: MPI.Intracomm, row: NDArray[Any], peer: int) -> _Pair:
    """Return two persistent requests for the buffer ``row`` and ``peer``, with the tags 0 and 1."""
    return make_request(comm, row, peer, 0), make_request(comm, row, peer, 1)


def _take_tag(counts: dict[int, int], peer: int) -> int:
    """Count one more message for ``peer``, and return the tag of that message, which alternates between 0 and 1."""
    counts[peer] += 1
    return (counts[peer] - 1) & 1


def _is_complete(request: MPI.Request) -> bool:
    """Return whether a request is complete, with or without an error. The request is not freed."""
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


_REASONS_BY_ERROR = {
    MPI.ERR_PROC_FAILED: DIED,
    MPI.ERR_PROC_ABORTED: DIED,
    MPI.ERR_TRUNCATE: TOO_LONG,
}
