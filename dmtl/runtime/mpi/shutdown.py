"""How a rank leaves: after a signal, at the end, without dead ranks, or ending the whole job.

Theory of operation
-------------------
Inside the loop no rank needs the others' consent for anything, and after round 0 has begun no data travel collectively:
ranks tell each other by ``notices`` what they do, and every wait has a bound.

* *A signal.* Each rank that has got one says before which round it can stop (``stop_round``). If all living ranks say
  so, or more than half of all, the rest join them, and all run to the latest vote. So no rank decides for the others.
  If only a minority has got the signal, these ranks save their states and leave, and the others lose them as they lose
  dead ranks. A vote counts only if its sender can have got so far. A Byzantine rank that tells its neighbours different
  rounds costs the common checkpoint of that round: a resume then starts from an older one. One that says nothing costs
  the patience.
* *The end with fault tolerance.* A process that leaves without MPI_Finalize looks like a dead one, and a message that
  it has sent may not be delivered any more. So a rank leaves once each of its neighbours has finished too, or is dead,
  or has been quiet for too long (``farewell``). Ranks further away do not matter to it, and nobody calls MPI_Finalize,
  which might wait for a dead rank.
* *The end without fault tolerance.* The launcher takes a process that ends without MPI_Finalize for a failed one and
  kills the others. So all ranks meet in a barrier, and finalise together (``finish_together``). Only after a loss does
  each rank ask all others, because a barrier does not say whether it waits for a slow rank or for one that hangs. A
  dead rank ends the job anyhow.

*Finalize* holds Python's global lock when mpi4py calls it. ``finalize`` does not, so a thread can end the process where
MPI waits for too long. The process must then end in the ordinary way: MPICH takes leave of its launcher only there.

*Failure of one rank.* MPI_Abort ends the job, but with fault tolerance it ends the calling rank only and leaves the
others waiting. There ``bring_down`` revokes the communicators, and every other rank finds out at its next call.
"""

from __future__ import annotations

import ctypes
import logging
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from math import inf
from threading import Event, Thread
from typing import NoReturn

from mpi4py import MPI

from dmtl.core.errors import RevokedError
from dmtl.core.types import Exchange
from dmtl.runtime.links._clock import LONGEST_GAP, read_waiting_clock
from dmtl.runtime.links.failures import failed_ranks, fault_tolerant
from dmtl.runtime.mpi import departure, stalls, watchdog
from dmtl.runtime.mpi._abort import abort_job
from dmtl.runtime.mpi.notices import Notices, Status
from dmtl.runtime.signals import SIGNALS

__all__ = [
    "bring_down",
    "collective_setup",
    "confirm_start",
    "die_of",
    "farewell",
    "finalize",
    "finish_together",
    "leave_at_once",
    "majority_signal",
    "revocable",
    "stop_round",
]

LONGEST = 30.0
"""Seconds that MPI_Finalize may take; all ranks are about to call it."""
WAIT_FACTOR = 8
"""Longest wait for ranks that still answer, in multiples of the patience."""
_DEATH_POLLS = 50
_revocable: list[MPI.Intracomm] = []


def revocable(comm: MPI.Intracomm, begins: bool = True) -> None:
    """Have ``bring_down`` revoke a communicator, which all ranks have by now; ``begins``: round 0 comes next."""
    _revocable.append(comm)
    if begins:
        watchdog.disarm()


def bring_down(code: int) -> None:
    """End the job for all ranks; the caller has printed why, and leaves with ``code``."""
    departure.cancel()
    watchdog.is_first("end")  # Otherwise those who miss this rank would print that it died.
    if not fault_tolerant():
        abort_job(code)
    # All of them, because each rank notices only on the communicator that it uses.
    for comm in filter(None, (*_revocable, MPI.COMM_WORLD)):  # Some may have been freed.
        comm.Revoke()
    if departure.seen.is_set() or failed_ranks(MPI.COMM_WORLD):
        leave_at_once(code)
    finalize(code)


@contextmanager
def collective_setup(comm: MPI.Intracomm) -> Iterator[None]:
    """Leave with one message for all ranks if one dies or hangs during collective calls before round 0."""
    try:
        with stalls.waiting():
            yield
    except MPI.Exception:
        if not fault_tolerant():
            raise
        dead = _wait_for_deaths(comm)
        if not dead:
            if comm.Is_revoked():
                raise RevokedError("another rank has failed and ended the job.") from None
            raise
        comm.Revoke()  # Otherwise ranks that have not seen the error would wait in the collective call.
        watchdog.give_up(dead)


def confirm_start(comm: MPI.Intracomm) -> bool:
    """Return whether all ranks are known to have left ``collective_setup``, which takes any end for a death."""
    try:
        with stalls.waiting():
            comm.Barrier()
    except MPI.Exception:  # A rank has died or has finished already, and its neighbours will notice either.
        return False
    return True


def _wait_for_deaths(comm: MPI.Intracomm) -> list[int]:
    """Return the dead ranks after an error, which may come before the news of them.

    A rank that misses that news would call MPI_Finalize, and wait there for the dead.
    """
    for _ in range(_DEATH_POLLS):
        if dead := failed_ranks(comm):
            return dead
        time.sleep(0.02)
        MPI.COMM_SELF.Iprobe()  # MPI takes in news only during a call that communicates.
    return []


def majority_signal(notices: Notices) -> int:
    """Return the signal that more than half of all ranks say they have got; 0 if there is none."""
    known = (notices.mine, *notices.heard.values())
    votes = Counter(notice.signal for notice in known if notice.status == Status.STOPS and notice.signal in SIGNALS)
    return next((number for number, count in votes.items() if 2 * count > len(notices.others) + 1), 0)


def stop_round(notices: Notices, reach: float, longest: float) -> tuple[int, bool] | None:
    """Return the round before which this rank stops, and whether all others do so too; None if not all have voted.

    This rank has said its vote. No honest rank can be ``reach`` rounds ahead of it. Waits ``longest`` seconds at most.
    """
    heard = notices.heard
    mine = notices.mine

    def has_voted(rank: int) -> bool:
        # Where most ranks stop, the others will.
        return bool(heard[rank].status) or not majority_signal(notices)

    if notices.wait(notices.others, has_voted, longest=longest):
        return None
    if not majority_signal(notices) and any(not notice.status for notice in heard.values()):
        return mine.round, False
    votes = [notice.round for notice in heard.values() if notice.status]
    return max([mine.round, *(vote for vote in votes if vote <= mine.round + reach)]), True


def farewell(
    notices: Notices,
    ranks: Iterable[int],
    patience: float,
    exchange: Exchange,
    *,
    with_lost: bool = False,
    begun: Iterable[int] = (),
) -> bool:
    """Wait until ``ranks`` have finished as this one has; return whether all have that are not dead.

    Nobody waits for ranks that are quiet for ``patience`` seconds, 0: without limit. Those whose edges were given up
    are waited for ``with_lost`` only. Ranks in ``begun`` need to say something, which shows that round 0 has begun.
    """
    needed = set(ranks) if with_lost else set(ranks) - exchange.lost.keys()
    limit = patience or inf
    return not notices.wait(
        needed.union(begun),
        lambda rank: rank not in needed or notices.heard[rank].status >= Status.FINISHED,
        patience=limit,
        longest=WAIT_FACTOR * limit,
        progress=exchange.drain if exchange.lost else None,
    )


def finish_together(notices: Notices, neighbours: Iterable[int], patience: float, exchange: Exchange) -> bool:
    """Wait for the end of all ranks in a job without fault tolerance; return whether all have finished without a loss.

    A rank with a loss tells all others before it enters the barrier, so all that leave the barrier know of it.
    """
    if not notices.has_heard_of_loss() and not farewell(notices, neighbours, patience, exchange, with_lost=True):
        notices.say(notices.mine._replace(status=Status.FINISHED_WITH_LOSS), ())
    if not notices.has_heard_of_loss():
        have_met = notices.meet(WAIT_FACTOR * (patience or inf), exchange.drain, until=notices.has_heard_of_loss)
        if not notices.has_heard_of_loss():
            return have_met
    farewell(notices, notices.others, patience, exchange, with_lost=True)
    return False


def die_of(number: int) -> NoReturn:
    """End this process by a signal: fault-tolerant MPI overlooks an exit code above 0, and others would wait."""
    sys.stdout.flush()
    sys.stderr.flush()
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    raise AssertionError("the signal is blocked")


def leave_at_once(code: int) -> None:
    """End this process without MPI_Finalize, which might wait for a dead rank."""
    sys.stdout.flush()  # ``os._exit`` flushes nothing
    sys.stderr.flush()
    os._exit(code)


def finalize(code: int, limit: float = LONGEST, warning: str = "") -> None:
    """Finalise MPI with all other ranks; after ``limit`` seconds log the ``warning`` and leave with ``code``."""

    def watch() -> None:
        since = read_waiting_clock()
        while not finalised.wait(min(limit, LONGEST_GAP)):
            if read_waiting_clock() - since >= limit:
                if warning:
                    logging.getLogger("dmtl").warning("dmtl: warning: %s", warning)
                leave_at_once(code)

    watchdog.disarm()
    finalised = Event()
    Thread(target=watch, daemon=True).start()
    if not MPI.Is_finalized():
        ctypes.CDLL(MPI.__file__).MPI_Finalize()
    finalised.set()
