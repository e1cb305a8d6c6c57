"""Stall warnings and patience before round 0, where ranks wait inside collective calls.

Theory of operation
-------------------
The main thread cannot leave a collective call, so another one watches the clock while it is ``waiting``. When a warning
is due or the patience is over, that thread finds out who is missing (``roll_call``). A network cannot begin without one
of its ranks, so after the patience the job ends.

No rank can be asked while MPI starts, while the communicator of the user's program is duplicated, or where the user has
started MPI for one thread only. Then the lines name no rank.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from math import inf
from threading import Event, Thread
from typing import TYPE_CHECKING, Any, NoReturn

from dmtl.core.errors import TransportError
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links.failures import name_ranks
from dmtl.runtime.mpi import watchdog
from dmtl.runtime.mpi.launchers import launcher, local_rank

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = ["ask_on", "many_threads", "set_limits", "waiting"]

PAUSE = 0.25
"""Seconds between two looks."""
ANSWERS = 4
"""Looks within which a rank that waits too has answered."""
LEAST_PATIENCE = 20.0
"""Seconds: ranks load modules and read data here, which takes longer than any round."""
START = 600.0
"""The same while MPI starts; the environment variable DMTL_START_LIMIT takes the place of the patience there."""

_limits = {"stall_warn": 0.0, "patience": 0.0}
_comm: MPI.Intracomm | None = None


def ask_on(comm: MPI.Intracomm | None) -> None:
    """Name the communicator of the run, on which ranks are asked; None while dmtl has none of its own."""
    global _comm
    _comm = comm


def set_limits(settings: Mapping[str, Any]) -> None:
    """Take ``stall_warn`` and ``patience`` from settings that are not checked yet; a wrong value is refused later."""
    from dmtl.experiment.config import Config

    for key in _limits:
        _limits[key] = getattr(Config(), key)
        with suppress(KeyError, TypeError, ValueError):
            _limits[key] = max(0.0, float(settings[key]))


def many_threads() -> bool:
    """Return whether MPI has started, and any thread may call it at any time."""
    module = sys.modules.get("mpi4py.MPI")
    running = module and module.Is_initialized() and not module.Is_finalized()
    return bool(module and running and module.Query_thread() == module.THREAD_MULTIPLE)


@contextmanager
def waiting(starts: bool = False) -> Iterator[None]:
    """Watch a wait for all other ranks; ``starts``: that of MPI_Init."""
    over = Event()
    watch = Thread(target=_watch, args=(over, starts), daemon=True)
    watch.start()
    try:
        yield
    finally:
        over.set()
        watch.join()


def _watch(over: Event, starts: bool) -> None:
    since = read_waiting_clock()
    warning = _limits["stall_warn"] or inf
    longest = max(_limits["patience"] or inf, START if starts else LEAST_PATIENCE)
    if starts:
        longest = float(os.environ.get("DMTL_START_LIMIT", longest))
    if over.wait(PAUSE):  # This is the usual case.
        return
    call = None
    rank = launcher().rank
    if not starts:
        from dmtl.runtime.mpi.roll_call import RollCall

        if _comm and many_threads():
            call = RollCall(_comm)
            rank = _comm.rank

    def goes_on(looks: int) -> bool:
        for _ in range(looks):
            if call:
                call.listen()
            if over.wait(PAUSE):
                return False
        return True

    while goes_on(1):
        ends = read_waiting_clock() - since > longest
        if not ends and read_waiting_clock() - since < warning:
            continue
        whom = "other ranks to start MPI" if starts else "other ranks"
        if call:
            call.ask()
            if not goes_on(ANSWERS):
                return
            whom = name_ranks(missing) if (missing := call.missing()) else ""
        waited = read_waiting_clock() - since
        text = f"rank {rank} has waited {waited:.0f} s for {whom or 'other ranks'} before round 0"
        # The rank that can name the missing one may have begun to wait later, or never.
        if ends and (whom or waited > 2 * longest):
            way_out = "DMTL_START_LIMIT=SECONDS" if starts else "a larger --patience"
            _end(f"{text}, and the job ends. If nothing hangs, give {way_out}.", not starts and many_threads())
        # Two of each machine do it, because one of them may be the missing one.
        if whom and (call or local_rank() < 2):
            logging.getLogger("dmtl").warning("dmtl: %s.", text)
        warning *= 2


def _end(reason: str, by_mpi: bool) -> NoReturn:
    """End the job, also for a rank that is frozen."""
    if watchdog.is_first("end"):
        logging.getLogger("dmtl").error("dmtl: error: %s", reason)
    if by_mpi:
        from dmtl.runtime.mpi._abort import abort_job

        abort_job(TransportError.exit_code)
    os._exit(TransportError.exit_code)
