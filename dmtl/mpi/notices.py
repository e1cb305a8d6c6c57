"""Status notices by which a rank informs others that it runs, stops after a signal, has finished or has failed.

Theory of operation
-------------------
A notice is one message of ``NOTICE_BYTES`` bytes on a communicator of its own, and holds the whole state of its sender.
So only the last one of each rank counts, and none is needed twice. Nothing is sent while all ranks simply run.

* ``publish_notice`` changes this rank's state and sends it to all or some ranks. A rank that learns that another one
  stops or has finished answers with its own state, unless it has already sent that state there. A rank that runs always
  answers, and after a signal ``GRACE`` seconds later, because it may get the same signal. A notice with the status
  ``RUNS`` is never answered.
* ``wait`` repeats this rank's state until all others have sent the required status, or are dead. Each answer shows that
  a rank is alive. One that has been quiet for ``patience`` seconds is not waited for, and the whole wait ends after
  ``longest`` seconds, for a Byzantine rank may answer for ever.

Everything that arrives is matched before it is received, into a buffer of its full size, and bounded in number
(``Discard``). Messages that are not notices are dropped. Nothing is collective but ``wait_at_barrier``, which has no
buffer: a Byzantine rank could call a collective operation with more data than the others expect, and MPI might write
that over their memory.

Notices are sent in synchronous mode, so their sender knows whether they have been received. MPI may refuse to deliver
the messages of a process that has ended since.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import IntEnum
from math import inf
from time import monotonic, sleep
from typing import NamedTuple

from mpi4py import MPI

from dmtl.core.errors import RevokedError
from dmtl.mpi.requests import Discard, has_ended
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links.failures import is_fault_tolerant, list_failed_ranks

side_channels: list[MPI.Intracomm] = []
"""The communicators that this rank polls besides that of the models. A protocol attack sends malformed data on them."""

NOTICE_BYTES = 8
"""The size of a notice in bytes."""
GRACE = 1.0
"""The seconds that a running rank waits before it answers a notice that another rank stops."""
MAX_NOTICES = 1000
"""More messages than this from one rank are a flood. An honest rank that stops sends a few per patience period."""
PAUSE = 1e-3
"""The seconds between two polls during a wait."""


class Status(IntEnum):
    """The status of a rank, as sent in its notices."""

    RUNS = 0
    STOPS = 1
    """A signal stops the rank."""
    FINISHED = 2
    FINISHED_WITH_LOSS = 3
    """The rank has given up an edge or the wait for a neighbour's last notice, so MPI cannot free everything."""
    FAILED = 4
    """The rank has left by an exception, inside a round."""
    ENDS = 5
    """The first process of a fault-tolerant job has written its summary, or a user's program has ended."""
    ENDS_WITH_FROZEN_RANKS = 6
    """It exits although some living ranks have not finished, so the others must make the launcher end the job."""


class Notice(NamedTuple):
    """The status of a rank, with its round and the signal that stops it, if any."""

    status: Status
    round: int = 0
    """The round before which the rank can stop, or has stopped."""
    signal: int = 0

    def encode(self) -> bytes:
        """Return the bytes to send."""
        return bytes([self.status, self.signal]) + self.round.to_bytes(NOTICE_BYTES - 2, "little")

    @classmethod
    def decode(cls, content: bytes) -> Notice | None:
        """Return the notice that ``content`` encodes, or None if it is not a valid notice."""
        if len(content) != NOTICE_BYTES or content[0] not in list(Status):
            return None
        return cls(Status(content[0]), int.from_bytes(content[2:], "little"), content[1])


class Notices:
    """Sends the status notices of one rank, and keeps the latest notice from each other rank."""

    def __init__(self, comm: MPI.Intracomm) -> None:
        """Duplicate ``comm``, collectively. Messages that arrive on ``comm`` itself are discarded from now on."""
        self._comm = comm.Dup()
        self._discard = Discard(self._comm)
        self._discard_strays = Discard(comm)
        self._stray_comm = comm
        side_channels.extend((self._comm, comm))
        self.other_ranks = frozenset(range(comm.size)) - {comm.rank}
        self.own_notice = Notice(Status.RUNS)
        self.peer_notices: dict[int, Notice] = {}
        """The latest notice from each other rank."""
        self.flooding_ranks: set[int] = set()
        """The ranks that have sent more than ``MAX_NOTICES`` messages."""
        self._message_counts = Counter[int]()
        self._last_sent: dict[int, Notice] = {}
        self._answer_times: dict[int, float] = {}
        """The time at which to answer each rank that awaits an answer."""
        self._last_requests: dict[int, MPI.Request] = {}
        """The request of the newest notice to each rank."""
        self._pending_requests: list[MPI.Request] = []
        """The requests whose memory MPI may still read."""
        self._barrier: MPI.Request | None = None
        self._barrier_time = inf
        self._watches_world = is_fault_tolerant() and not MPI.COMM_WORLD.Is_revoked()
        """Whether a revoked world shows that a rank has ended the job. A program may have revoked it before."""
        self.answers_always = False
        """Whether this rank also repeats its status to those that have it. Two such ranks would answer for ever."""
        self.is_given_up: Callable[[int], bool] = lambda rank: False
        """Whether a rank's neighbours have waited for it in vain, so that ``wait`` gives it only a moment to answer."""

    def publish_notice(self, notice: Notice, ranks: Iterable[int]) -> None:
        """Set this rank's notice, and send it to ``ranks``."""
        self.own_notice = notice
        self._send_notice(ranks)

    def read(self) -> set[int]:
        """Receive and answer the notices that have arrived, without blocking, and return the ranks that sent them."""
        senders = set[int]()
        if _has_messages(self._comm):
            for rank in self.other_ranks:
                count, content = self._discard(rank)
                self._count_messages(rank, count)
                if notice := Notice.decode(content) if count else None:
                    self.peer_notices[rank] = notice
                    senders.add(rank)
                    if notice.status:  # After a stop, the answer waits in case the signal comes here too.
                        self._answer_times[rank] = monotonic() + GRACE * (notice.status == Status.STOPS)
        if _has_messages(self._stray_comm):
            for rank in self.other_ranks:
                self._count_messages(rank, self._discard_strays(rank)[0])
        if self._answer_times:
            now = monotonic()
            sent_notices = self._last_sent if self.own_notice.status and not self.answers_always else {}
            due_ranks = [
                rank for rank, answer_time in self._answer_times.items() if self.own_notice.status or answer_time <= now
            ]
            for rank in due_ranks:
                del self._answer_times[rank]
            self._send_notice([rank for rank in due_ranks if sent_notices.get(rank) != self.own_notice])
        return senders

    def wait(
        self,
        ranks: Iterable[int],
        has_agreed: Callable[[int], bool],
        patience: float = inf,
        longest: float = inf,
        progress: Callable[[], None] | None = None,
    ) -> set[int]:
        """Wait until each of ``ranks`` is dead, or satisfies ``has_agreed`` and has received this rank's notice.

        Returns the ranks that are still pending when the wait ends. It ends early once all of them have been silent for
        ``patience`` seconds, after ``longest`` seconds, or ``GRACE`` seconds after all ranks have reached the barrier.
        ``has_agreed`` is called only with ranks that have sent a notice, and ``progress`` is called repeatedly.

        Raises RevokedError if another rank ends the job meanwhile.
        """
        start_time = last_send_time = read_waiting_clock()
        last_seen_times = dict.fromkeys(ranks, start_time)
        agreement_times: dict[int, float] = {}
        self._send_notice([rank for rank in last_seen_times if self._last_sent.get(rank) != self.own_notice])
        while True:
            now = read_waiting_clock()
            last_seen_times.update(dict.fromkeys(self.read() & last_seen_times.keys(), now))
            dead_ranks = list_failed_ranks(self._comm) if is_fault_tolerant() else ()
            agreeing_ranks = [rank for rank in last_seen_times if rank in self.peer_notices and has_agreed(rank)]
            agreement_times = {rank: agreement_times.get(rank, now) for rank in agreeing_ranks}
            # If a rank has left since, it may remain unknown whether it has received the notice.
            settled_ranks = {
                rank
                for rank, agreement_time in agreement_times.items()
                if self._is_delivered(rank) or now - agreement_time > GRACE
            }
            pending_ranks = [rank for rank in last_seen_times if rank not in settled_ranks and rank not in dead_ranks]
            # Ranks past the barrier no longer answer, and a Byzantine rank may have made only this one ask them.
            if not pending_ranks or now - start_time > longest or now - self._test_barrier() > GRACE:
                return set(pending_ranks)
            if self._watches_world and MPI.COMM_WORLD.Is_revoked():
                raise RevokedError("another rank has failed and ended the job.")
            if all(now - last_seen_times[rank] > self._limit_patience(rank, patience) for rank in pending_ranks):
                return set(pending_ranks)
            if now - last_send_time > patience / 4:
                last_send_time = now
                self._send_notice(pending_ranks)
            if progress:
                progress()
            sleep(PAUSE if now - start_time > PAUSE else 0.0)  # The others may still need this core.

    def _limit_patience(self, rank: int, patience: float) -> float:
        is_silent = patience < inf and rank not in self.peer_notices
        return min(patience, 2 * GRACE) if is_silent and self.is_given_up(rank) else patience

    def wait_at_barrier(
        self, timeout: float, progress: Callable[[], None], until: Callable[[], bool] = lambda: False
    ) -> bool:
        """Wait up to ``timeout`` seconds at a barrier while receiving messages, and return whether all ranks arrived.

        A rank may have announced that it has finished and go on sending, and MPICH cannot finalise with such a backlog.
        The wait also ends when ``until`` is true, and a later call resumes it.
        """
        start_time = read_waiting_clock()
        if self._barrier is None:
            self._barrier = self._comm.Ibarrier()
        while self._test_barrier() == inf:
            self.read()
            if until() or read_waiting_clock() - start_time > timeout:
                return False
            progress()
            sleep(PAUSE)
        return True

    def _test_barrier(self) -> float:
        """Test the barrier, and return the time at which it was first seen complete, or infinity if it is not."""
        if self._barrier_time == inf and self._barrier is not None and has_ended(self._barrier):
            self._barrier_time = read_waiting_clock()
        return self._barrier_time

    def has_reported_loss(self) -> bool:
        """Return whether any rank, this one included, has reported that it has lost a neighbour or has failed."""
        return any(notice.status > Status.FINISHED for notice in (self.own_notice, *self.peer_notices.values()))

    def find_dead_ranks(self) -> set[int]:
        """Return the ranks that have died without a notice that they stop, have finished or have failed."""
        return {
            rank
            for rank in list_failed_ranks(self._comm)
            if rank not in self.peer_notices or not self.peer_notices[rank].status
        }

    def find_unfinished_ranks(self) -> set[int]:
        """Return the other ranks that have sent no notice that they have finished or failed."""
        finished_ranks = {rank for rank, notice in self.peer_notices.items() if notice.status >= Status.FINISHED}
        return {*self.other_ranks} - finished_ranks

    def close(self) -> None:
        """Free the communicator. The call is collective, so all ranks must be alive."""
        side_channels.remove(self._comm)  # Once it is freed, it equals no other.
        side_channels.remove(self._stray_comm)
        self._comm.Free()

    def _send_notice(self, ranks: Iterable[int]) -> None:
        """Start to send this rank's present notice to ``ranks``, without waiting."""
        self._pending_requests = [request for request in self._pending_requests if not has_ended(request)]
        for rank in ranks:
            with suppress(MPI.Exception):  # That rank is dead.
                self._last_sent[rank] = self.own_notice
                self._last_requests[rank] = self._comm.Issend(self.own_notice.encode(), rank)
                self._pending_requests.append(self._last_requests[rank])

    def _count_messages(self, rank: int, messages: int) -> None:
        """Add to the number of messages from ``rank``, and mark it as flooding beyond ``MAX_NOTICES``."""
        self._message_counts[rank] += messages
        if self._message_counts[rank] > MAX_NOTICES:
            self.flooding_ranks.add(rank)

    def _is_delivered(self, rank: int) -> bool:
        """Return whether no notice to a rank is in flight: the newest was received or has failed, or none was sent."""
        return rank not in self._last_requests or has_ended(self._last_requests[rank])


def _has_messages(comm: MPI.Intracomm) -> bool:
    """Return whether there may be a message on a communicator."""
    try:
        return comm.Iprobe()
    except MPI.Exception:  # One of the ranks is dead.
        with suppress(MPI.Exception):
            comm.Ack_failed()  # Otherwise every later probe would fail.
        return True
