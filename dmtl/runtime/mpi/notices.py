"""What a rank tells others of itself: that it runs, that a signal stops it, or that it has finished.

Theory of operation
-------------------
A notice is one message of ``SIZE`` bytes on a communicator of its own, and holds the whole state of its sender. So only
the last one of each rank counts, and none is needed twice. Nothing is sent while no rank has anything to say.

* ``say`` changes this rank's state and tells all or some ranks. Whoever hears that another one stops or has finished
  answers with its own state, unless that is known there already. A rank that runs always answers, and after a signal
  ``GRACE`` seconds later, because it may get the same signal. "I run" is never answered.
* ``wait`` repeats this rank's state until all others have said what is needed, or are dead. Each answer shows that
  a rank is alive. One that has been quiet for ``patience`` seconds is not waited for, and the whole wait ends after
  ``longest`` seconds, for a Byzantine rank may answer for ever.

Everything that arrives is matched before it is received, into as much room as it needs, and bounded in number
(``Discard``). What is no notice is dropped. Nothing is collective but ``meet``, which has no buffer: a Byzantine rank
could call a collective operation with more data than the others expect, and MPI might write that over their memory.

Notices are sent in synchronous mode, so their sender knows whether they have been taken. MPI may refuse to deliver what
a process has sent before its end.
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

from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links.failures import failed_ranks, fault_tolerant
from dmtl.runtime.mpi.requests import Discard, has_ended

__all__ = ["SIZE", "Notice", "Notices", "Status", "side_channels"]

side_channels: list[MPI.Intracomm] = []
"""Where this rank listens for notices; an attack sends other things there."""

SIZE = 8
"""Bytes of a notice."""
GRACE = 1.0
"""Seconds from a question until a rank answers that it runs."""
MOST = 1000
"""Messages of a rank that are no flood: an honest one repeats itself a few times in each patience, once it stops."""
PAUSE = 1e-3
"""Seconds between two looks during a wait."""


class Status(IntEnum):
    """What a rank is doing."""

    RUNS = 0
    STOPS = 1
    """a signal stops it"""
    FINISHED = 2
    FINISHED_WITH_LOSS = 3
    """it has given up an edge or a neighbour's last notice, so MPI cannot free everything"""
    FAILED = 4
    """it has left by an exception, inside a round"""


class Notice(NamedTuple):
    """The state of a rank."""

    status: Status
    round: int = 0
    """before which it can stop, or has"""
    signal: int = 0

    def encode(self) -> bytes:
        """Return the bytes to send."""
        return bytes([self.status, self.signal]) + self.round.to_bytes(SIZE - 2, "little")

    @classmethod
    def decode(cls, content: bytes) -> Notice | None:
        """Return the notice in the bytes received, None if there is none."""
        if len(content) != SIZE or content[0] not in list(Status):
            return None
        return cls(Status(content[0]), int.from_bytes(content[2:], "little"), content[1])


class Notices:
    """The notices of one rank, and what it has heard from the others."""

    def __init__(self, comm: MPI.Intracomm) -> None:
        """Collective over ``comm``, which is duplicated; what arrives on ``comm`` itself is discarded from now on."""
        self._comm = comm.Dup()
        self._discard = Discard(self._comm)
        self._discard_strays = Discard(comm)
        self._strays = comm
        side_channels.extend((self._comm, comm))
        self.others = frozenset(range(comm.size)) - {comm.rank}
        self.mine = Notice(Status.RUNS)
        self.heard: dict[int, Notice] = {}
        """rank -> its last notice"""
        self.flooding: set[int] = set()
        """ranks that have sent more than ``MOST`` messages"""
        self._received = Counter[int]()
        self._last_sent: dict[int, Notice] = {}
        self._questions: dict[int, float] = {}
        """rank -> when to answer it"""
        self._last: dict[int, MPI.Request] = {}
        """rank -> the newest notice to it"""
        self._open: list[MPI.Request] = []
        """requests whose memory MPI may still read"""
        self._barrier: MPI.Request | None = None
        self._met_at = inf

    def say(self, notice: Notice, ranks: Iterable[int]) -> None:
        """Change this rank's state and tell ``ranks``."""
        self.mine = notice
        self._tell(ranks)

    def read(self) -> set[int]:
        """Receive what has arrived, answer it, and return who has sent something; returns at once."""
        speakers = set[int]()
        if _has_messages(self._comm):
            for rank in self.others:
                count, content = self._discard(rank)
                self._count(rank, count)
                if notice := Notice.decode(content) if count else None:
                    self.heard[rank] = notice
                    speakers.add(rank)
                    if notice.status:  # It waits until a signal may have come here too.
                        self._questions[rank] = monotonic() + GRACE * (notice.status == Status.STOPS)
        if _has_messages(self._strays):
            for rank in self.others:
                self._count(rank, self._discard_strays(rank)[0])
        if self._questions:
            now = monotonic()
            known = self._last_sent if self.mine.status else {}
            due = [rank for rank, when in self._questions.items() if self.mine.status or when <= now]
            for rank in due:
                del self._questions[rank]
            self._tell([rank for rank in due if known.get(rank) != self.mine])
        return speakers

    def wait(
        self,
        ranks: Iterable[int],
        has_agreed: Callable[[int], bool],
        patience: float = inf,
        longest: float = inf,
        progress: Callable[[], None] | None = None,
    ) -> set[int]:
        """Wait until each of these ranks ``has_agreed`` and knows this rank's state, or is dead; return the others.

        ``has_agreed`` is called with a rank that has said something; ``progress`` again and again.
        """
        since = asked = read_waiting_clock()
        alive = dict.fromkeys(ranks, since)
        agreed_since: dict[int, float] = {}
        self._tell([rank for rank in alive if self._last_sent.get(rank) != self.mine])
        while True:
            now = read_waiting_clock()
            alive.update(dict.fromkeys(self.read() & alive.keys(), now))
            dead = failed_ranks(self._comm) if fault_tolerant() else ()
            agreeing = [rank for rank in alive if rank in self.heard and has_agreed(rank)]
            agreed_since = {rank: agreed_since.get(rank, now) for rank in agreeing}
            # That it has taken the notice may remain unknown, if it has left since.
            over = {rank for rank, when in agreed_since.items() if self._is_taken(rank) or now - when > GRACE}
            waiting = [rank for rank in alive if rank not in over and rank not in dead]
            # Ranks that have met answer no more, and a Byzantine rank may have told this one alone to ask them.
            if not waiting or now - since > longest or now - self._test_meeting() > GRACE:
                return set(waiting)
            if all(now - alive[rank] > patience for rank in waiting):
                return set(waiting)
            if now - asked > patience / 4:
                asked = now
                self._tell(waiting)
            if progress:
                progress()
            sleep(PAUSE if now - since > PAUSE else 0.0)  # The others may still need this core.

    def meet(self, longest: float, progress: Callable[[], None], until: Callable[[], bool] = lambda: False) -> bool:
        """Take what others still send until all have come here, for ``longest`` seconds; return whether they have.

        A rank may have said that it has finished and go on sending, and MPICH cannot finalise with such a backlog.
        The wait also ends when ``until`` is true, and a later call takes it up again.
        """
        since = read_waiting_clock()
        if self._barrier is None:
            self._barrier = self._comm.Ibarrier()
        while self._test_meeting() == inf:
            self.read()
            if until() or read_waiting_clock() - since > longest:
                return False
            progress()
            sleep(PAUSE)
        return True

    def _test_meeting(self) -> float:
        """Return when all ranks were first known to have called ``meet``; infinity if they are not."""
        if self._met_at == inf and self._barrier is not None and has_ended(self._barrier):
            self._met_at = read_waiting_clock()
        return self._met_at

    def has_heard_of_loss(self) -> bool:
        """Return whether any rank, this one included, has said that it has lost a neighbour or has failed."""
        return any(notice.status > Status.FINISHED for notice in (self.mine, *self.heard.values()))

    def dead(self) -> set[int]:
        """Return the ranks that have ended without a word."""
        return {rank for rank in failed_ranks(self._comm) if rank not in self.heard or not self.heard[rank].status}

    def close(self) -> None:
        """Free the communicator; collective, so all ranks must be alive."""
        side_channels.remove(self._comm)  # Once it is freed, it equals no other.
        side_channels.remove(self._strays)
        self._comm.Free()

    def _tell(self, ranks: Iterable[int]) -> None:
        self._open = [request for request in self._open if not has_ended(request)]
        for rank in ranks:
            with suppress(MPI.Exception):  # That rank is dead.
                self._last_sent[rank] = self.mine
                self._last[rank] = self._comm.Issend(self.mine.encode(), rank)
                self._open.append(self._last[rank])

    def _count(self, rank: int, messages: int) -> None:
        self._received[rank] += messages
        if self._received[rank] > MOST:
            self.flooding.add(rank)

    def _is_taken(self, rank: int) -> bool:
        """Return whether a rank has received the newest notice to it."""
        return rank not in self._last or has_ended(self._last[rank])


def _has_messages(comm: MPI.Intracomm) -> bool:
    """Return whether there may be a message on a communicator."""
    try:
        return comm.Iprobe()
    except MPI.Exception:  # One of the ranks is dead.
        with suppress(MPI.Exception):
            comm.Ack_failed()  # Otherwise every look would fail.
        return True
