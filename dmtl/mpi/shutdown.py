"""How a rank leaves: after a signal, at the end, without dead ranks, or ending the whole job.

Theory of operation
-------------------
Inside the loop no rank needs the others' consent for anything, and after round 0 has begun no data travel collectively:
ranks send each other their status through ``notices``, and every wait has a time-out.

* *A signal.* Each rank that has got one votes for the round before which it can stop (``agree_on_stop_round``). If all
  living ranks vote, or more than half of all, the rest join them, and all run to the latest vote. So no rank decides
  for the others. If only a minority has got the signal, these ranks save their states and leave, and the others lose
  them as they lose dead ranks. A vote counts only if its sender can have got so far. A Byzantine rank that sends its
  neighbours different votes prevents the common checkpoint of that round: a resume then starts from an older one. A
  rank that does not vote delays the stop by the patience. SIGXCPU alone needs no majority.
* *The end with fault tolerance.* A process that leaves without MPI_Finalize looks like a dead one, and a message that
  it has sent may not be delivered any more. So a rank leaves once each of its neighbours has finished too, or is dead,
  or has been quiet for too long (``wait_for_finish``). Ranks further away matter only to the first process, which
  reads their last events. Nobody calls MPI_Finalize, which might wait for a dead rank. The launcher waits for frozen
  processes for ever, unless as many others return an exit code above 0. So all processes stay until the first one has
  written its summary (``wait_for_summary``). They return such a code if it has fallen silent, or if it reports that the
  remaining ranks have been silent for a further patience (``wait_for_stragglers``). If the first process freezes or
  dies before it has finished, the neighbours of a frozen rank do that. Since the frozen ones may be the majority, the
  launcher is also asked to kill them. In a user's program, a rank answers no notice once it has left the run. So there
  only the neighbours of a frozen rank wait for it, at the exit of their processes, and then have it killed.
* *The end without fault tolerance.* The launcher takes a process that ends without MPI_Finalize for a failed one and
  kills the others. So all ranks meet in a barrier, and finalise together (``finish_together``). Only after a loss does
  each rank ask all others, because a barrier does not say whether it waits for a slow rank or for one that hangs. A
  dead rank ends the job anyhow. A user's program would wait in MPI_Finalize for a frozen rank, so it sets itself an
  alarm once all other programs have ended (``wait_for_programs``).

*Finalize* holds Python's global interpreter lock when mpi4py calls it. ``finalize`` does not, so a thread can end the
process where MPI waits for too long. The process must then end in the ordinary way: only then does MPICH disconnect
from its launcher.

*Failure of one rank.* MPI_Abort ends the job, but with fault tolerance it ends the calling rank only and leaves the
others waiting. There ``terminate_job`` revokes the communicators, and every other rank finds out at its next call.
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
from dmtl.mpi import departure, stalls, watchdog
from dmtl.mpi.abort import abort_job
from dmtl.mpi.notices import GRACE, Notices, Status
from dmtl.runtime.links._clock import LONGEST_GAP, read_waiting_clock
from dmtl.runtime.links.failures import is_fault_tolerant, list_failed_ranks
from dmtl.runtime.signals import SIGNALS

FINALIZE_TIMEOUT = 30.0
"""The seconds that MPI_Finalize may take when all ranks are about to call it."""
EXIT_TIMEOUT = 300.0
"""The seconds that the exit handlers of a user's program get before a job with a frozen rank ends."""
WAIT_FACTOR = 8
"""The longest wait for ranks that still answer, in multiples of the patience."""
_DEATH_POLLS = 50
_revocable_comms: list[MPI.Intracomm] = []


def register_revocable(comm: MPI.Intracomm, begins: bool = True) -> None:
    """Register a communicator, which all ranks must have by now, so that ``terminate_job`` revokes it.

    ``begins`` is true if round 0 comes next, and the start-up watchdog then stops.
    """
    _revocable_comms.append(comm)
    if begins:
        watchdog.disarm()


def terminate_job(code: int) -> None:
    """End the job for all ranks, and exit with ``code``. The caller has already printed the reason."""
    departure.cancel_notices()
    watchdog.is_first_on_machine("end")  # Otherwise ranks that wait for this one would print that it died.
    if not is_fault_tolerant():
        abort_job(code)
    # All communicators are revoked, because each rank notices only on the communicator that it uses.
    for comm in filter(None, (*_revocable_comms, MPI.COMM_WORLD)):  # Some may have been freed.
        comm.Revoke()
    if departure.has_peer_left.is_set() or list_failed_ranks(MPI.COMM_WORLD):
        exit_at_once(code)
    finalize(code)


@contextmanager
def guard_collective_calls(comm: MPI.Intracomm) -> Iterator[None]:
    """Guard collective calls before round 0: if a rank dies or hangs in them, all exit with one error message."""
    try:
        with stalls.watch_for_stall():
            yield
    except MPI.Exception:
        if not is_fault_tolerant():
            raise
        dead_ranks = _wait_for_deaths(comm)
        if not dead_ranks:
            if comm.Is_revoked():
                raise RevokedError("another rank has failed and ended the job.") from None
            raise
        comm.Revoke()  # Otherwise ranks that have not seen the error would wait in the collective call.
        watchdog.exit_after_deaths(dead_ranks)


def confirm_start(comm: MPI.Intracomm) -> bool:
    """Wait at a barrier, and return whether all ranks are known to have left ``guard_collective_calls``.

    That context takes the end of any process for a death.
    """
    try:
        with stalls.watch_for_stall():
            comm.Barrier()
    except MPI.Exception:  # A rank has died or has finished already, and its neighbours will notice either.
        return False
    return True


def _wait_for_deaths(comm: MPI.Intracomm) -> list[int]:
    """Wait up to a second for MPI to report dead ranks, and return them. An error may come before that report.

    A rank that missed the report would call MPI_Finalize, and wait there for the dead ranks.
    """
    for _ in range(_DEATH_POLLS):
        if dead_ranks := list_failed_ranks(comm):
            return dead_ranks
        time.sleep(0.02)
        MPI.COMM_SELF.Iprobe()  # MPI learns of failures only during a call that communicates.
    return []


def find_majority_signal(notices: Notices) -> int:
    """Return the number of the signal that more than half of all ranks have reported, SIGXCPU if any has, or else 0."""
    latest_notices = (notices.own_notice, *notices.peer_notices.values())
    votes = Counter(
        notice.signal for notice in latest_notices if notice.status == Status.STOPS and notice.signal in SIGNALS
    )
    if signal.SIGXCPU in votes:  # The kernel sends it to one process at a time.
        return int(signal.SIGXCPU)
    return next((number for number, count in votes.items() if 2 * count > len(notices.other_ranks) + 1), 0)


def agree_on_stop_round(notices: Notices, max_lead: float, timeout: float) -> tuple[int, bool] | None:
    """Wait for the votes, and return the round before which this rank stops and whether all others stop too.

    Returns None if not all ranks have voted within ``timeout`` seconds. This rank must have sent its vote. No honest
    rank can be more than ``max_lead`` rounds ahead of it, so later votes are ignored. If most ranks got no signal and
    some run on, the result is this rank's own vote and False.
    """
    peer_notices = notices.peer_notices
    own_notice = notices.own_notice

    def has_voted(rank: int) -> bool:
        # Where most ranks stop, the others will.
        return bool(peer_notices[rank].status) or not find_majority_signal(notices)

    if notices.wait(notices.other_ranks, has_voted, longest=timeout):
        return None
    if not find_majority_signal(notices) and any(not notice.status for notice in peer_notices.values()):
        return own_notice.round, False
    votes = [notice.round for notice in peer_notices.values() if notice.status]
    return max([own_notice.round, *(vote for vote in votes if vote <= own_notice.round + max_lead)]), True


def wait_for_finish(
    notices: Notices,
    ranks: Iterable[int],
    patience: float,
    exchange: Exchange,
    *,
    with_lost: bool = False,
    begun: Iterable[int] = (),
) -> bool:
    """Wait until ``ranks`` have finished too, and return whether all of them have finished or are dead.

    The wait ends when the remaining ranks have been silent for ``patience`` seconds, where 0 means no limit. Ranks
    whose edges were given up are awaited only if ``with_lost`` is true. Ranks in ``begun`` need only send any notice,
    which shows that they have begun round 0.
    """
    required_ranks = set(ranks) if with_lost else set(ranks) - exchange.lost.keys()
    timeout = patience or inf
    return not notices.wait(
        required_ranks.union(begun),
        lambda rank: rank not in required_ranks or notices.peer_notices[rank].status >= Status.FINISHED,
        patience=timeout,
        longest=WAIT_FACTOR * timeout,
        progress=exchange.drain if exchange.lost else None,
    )


def wait_for_stragglers(notices: Notices, ranks: Iterable[int], patience: float, exchange: Exchange) -> set[int]:
    """Wait as long as any unfinished one of ``ranks`` answers, and return the living ones that have then not finished.

    Each gets the whole ``patience`` to answer, even if it was given up, since it may yet write its model.
    """
    notices.is_given_up = lambda rank: False
    return notices.wait(
        notices.find_unfinished_ranks().intersection(ranks),
        lambda rank: notices.peer_notices[rank].status >= Status.FINISHED,
        patience=patience or inf,
        progress=exchange.drain if exchange.lost else None,
    )


def wait_for_programs(notices: Notices, patience: float, exchange: Exchange) -> set[int]:
    """Wait at the exit of a user's program until all ranks have finished, or return the frozen ones.

    They are returned only once all other programs have come to their exit too, since these may still save their models.
    """

    def has_ended(rank: int) -> bool:
        return notices.peer_notices[rank].status >= Status.FAILED

    frozen_ranks = wait_for_stragglers(notices, notices.other_ranks, patience, exchange)
    other_ranks = notices.other_ranks - frozen_ranks
    if frozen_ranks:
        notices.publish_notice(notices.own_notice._replace(status=Status.ENDS), other_ranks)
    while frozen_ranks and notices.wait(other_ranks, has_ended, longest=2 * GRACE):
        frozen_ranks &= notices.find_unfinished_ranks()
    return frozen_ranks


def limit_exit() -> None:
    """Have this process killed if its exit takes too long. Python closes its files before MPI_Finalize waits."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_REAL, EXIT_TIMEOUT)


def wait_for_summary(notices: Notices, limit: float, patience: float, exchange: Exchange) -> bool:
    """Wait for the end of the first process, and return False if it has finished and then is silent for ``limit`` s."""
    wait_for_finish(notices, [0], patience, exchange)
    if 0 in notices.find_unfinished_ranks():
        return True
    return not notices.wait(
        [0],
        lambda rank: notices.peer_notices[rank].status >= Status.FAILED,
        patience=limit * 4 / 3,  # Its last answer may be a quarter of this older than the start of its summary.
        progress=exchange.drain if exchange.lost else None,
    )


def announce_end(notices: Notices, has_frozen_ranks: bool) -> None:
    """Tell the other processes that the first one exits. MPI does not report an exit with a code above 0."""
    status = Status.ENDS_WITH_FROZEN_RANKS if has_frozen_ranks else Status.ENDS
    notices.answers_always = False
    notices.publish_notice(notices.own_notice._replace(status=status), notices.other_ranks)
    notices.wait(notices.other_ranks - notices.find_unfinished_ranks(), lambda rank: True, longest=GRACE)


def finish_together(notices: Notices, neighbours: Iterable[int], patience: float, exchange: Exchange) -> bool:
    """Wait for the end of all ranks in a job without fault tolerance, and return whether all finished without a loss.

    A rank with a loss notifies all others before it enters the barrier, so all that leave the barrier know of it.
    """
    if not notices.has_reported_loss() and not wait_for_finish(notices, neighbours, patience, exchange, with_lost=True):
        notices.publish_notice(notices.own_notice._replace(status=Status.FINISHED_WITH_LOSS), ())
    if not notices.has_reported_loss():
        have_all_arrived = notices.wait_at_barrier(
            WAIT_FACTOR * (patience or inf), exchange.drain, until=notices.has_reported_loss
        )
        if not notices.has_reported_loss():
            return have_all_arrived
    wait_for_finish(notices, notices.other_ranks, patience, exchange, with_lost=True)
    return False


def die_by_signal(number: int) -> NoReturn:
    """End this process by the signal ``number``.

    Fault-tolerant MPI overlooks an exit code above 0, so after a normal exit the other ranks would wait.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    raise AssertionError("the signal is blocked")


def exit_at_once(code: int) -> None:
    """End this process without MPI_Finalize, which might wait for a dead rank."""
    sys.stdout.flush()  # ``os._exit`` flushes nothing.
    sys.stderr.flush()
    os._exit(code)


def finalize(code: int, limit: float = FINALIZE_TIMEOUT, warning: str = "") -> None:
    """Finalise MPI with all other ranks.

    After ``limit`` seconds without success, log ``warning`` and exit with ``code``.
    """

    def enforce_limit() -> None:
        start_time = read_waiting_clock()
        while not finish_event.wait(min(limit, LONGEST_GAP)):
            if read_waiting_clock() - start_time >= limit:
                if warning:
                    logging.getLogger("dmtl").warning("dmtl: warning: %s", warning)
                exit_at_once(code)

    watchdog.disarm()
    finish_event = Event()
    Thread(target=enforce_limit, daemon=True).start()
    if not MPI.Is_finalized():
        ctypes.CDLL(MPI.__file__).MPI_Finalize()
    finish_event.set()
