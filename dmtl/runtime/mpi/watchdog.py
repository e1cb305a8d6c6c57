"""Notice before round 0 that a rank has died, where MPI cannot notice it yet.

Theory of operation
-------------------
MPI_Init waits for all ranks. A launcher with fault tolerance does not end a job that has lost one, and MPI reports a
death only to ranks that have left MPI_Init. So a thread watches the other ranks of this machine from before MPI is
loaded until round 0. It finds the launcher, which is the first ancestor without the variables of this job, and its
children, which are the ranks or the shells around them. A rank is dead

* if a child that was there has ended: ranks that leave an unfinished start together call MPI_Finalize, which ends the
  watch on all of them before the first one leaves;
* or if a child was never there and no other one has come for ``LOOKS`` looks. On a busy machine a look takes longer
  too.

The death of a rank on another machine is noticed by MPI after MPI_Init; in there only ``stalls`` bounds the wait. The
first rank of a machine to notice a death prints it and leaves with the exit code. The others leave with 0, because MPI
reports no process that ends with another one.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from pathlib import Path
from threading import Event, Thread
from typing import NoReturn

from dmtl.core.errors import TransportError
from dmtl.runtime.links._processes import ProcessWatch, watch_process
from dmtl.runtime.links.failures import fault_tolerant, name_ranks
from dmtl.runtime.mpi.launchers import parent_of, program_of, variables_of

__all__ = ["Siblings", "arm", "disarm", "give_up", "is_first"]

PAUSE = 0.25
"""Seconds between two looks."""
LOOKS = 20
"""Looks without a new process after which a rank that was never there is dead."""

_over = Event()


def arm() -> None:
    """Begin to watch, where the launcher would not end the job by itself."""
    if fault_tolerant() and not _over.is_set():
        Thread(target=_watch, daemon=True).start()


def disarm() -> None:
    """End the watch: round 0 begins, or all ranks leave."""
    _over.set()


def give_up(dead: Iterable[int]) -> NoReturn:
    """Leave because ranks have died before round 0; the first rank of this machine prints which."""
    ranks = sorted(rank for rank in dead if rank >= 0)
    _leave(f"{name_ranks(ranks) if ranks else 'a rank'} died before round 0. Start the job again.")


def is_first(what: str) -> bool:
    """Return whether this is the first rank of this machine to ask for ``what`` in this job."""
    # The launcher deletes this folder when the job ends.
    folder = os.environ.get("PMIX_SERVER_TMPDIR")
    job = os.environ.get("PMIX_NAMESPACE", "")
    try:
        os.close(os.open(Path(folder or os.devnull, f"dmtl-{what}-{job}"), os.O_CREAT | os.O_EXCL))
    except FileExistsError:
        return False
    except OSError:  # It is better said twice than never.
        return True
    return True


def _leave(reason: str) -> NoReturn:
    first = is_first("end")
    if first:
        logging.getLogger("dmtl").error("dmtl: error: %s", reason)
    os._exit(TransportError.exit_code if first else 0)  # Neither MPI_Finalize nor a thread inside MPI would ever end.


def _watch() -> None:
    siblings = Siblings()
    suspects = set[int]()
    while not _over.wait(PAUSE):
        # Twice, because this rank may be the last one to learn that round 0 has begun.
        dead = siblings.dead()
        if dead & suspects:
            give_up(dead)
        suspects = dead
    siblings.close()


class Siblings:
    """The ranks of this machine, as children of their launcher."""

    def __init__(self) -> None:
        self._job = os.environ.get("PMIX_NAMESPACE", "")
        self._number = int(os.environ.get("OMPI_COMM_WORLD_LOCAL_SIZE", 0))
        self._all = set(range(int(os.environ.get("OMPI_COMM_WORLD_SIZE", 0))))
        self._launcher = os.getpid()
        while self._launcher and _rank(variables_of(self._launcher), self._job) is not None:
            self._launcher = parent_of(self._launcher)
        self._program = program_of(self._launcher)
        self._seen: dict[ProcessWatch, int] = {}
        """process -> its rank"""
        self._others: set[int] = set()
        """processes that need no other look"""
        self._looks = 0
        """since the last change"""

    def dead(self) -> set[int]:
        """Return the ranks of this machine that have died, as far as is known; -1 for one of unknown number."""
        if not self._launcher:  # It is in a name space of its own.
            return set()
        if len(self._seen) < self._number:
            self._looks = 0 if self._find() else self._looks + 1
        gone = {rank for process, rank in self._seen.items() if process.has_ended()}
        if not gone and self._looks >= LOOKS:
            # The numbers of ranks on other machines are unknown here.
            return self._all - set(self._seen.values()) if len(self._all) == self._number else {-1}
        return gone

    def close(self) -> None:
        """Close the handles."""
        for process in self._seen:
            process.close()

    def _find(self) -> bool:
        """Look for new children of the launcher; return whether there are any, or one is about to become a rank."""
        pids = {int(name) for name in os.listdir("/proc") if name.isdecimal()}
        self._others &= pids
        has_new = False
        for pid in pids - self._others:
            if parent_of(pid) == self._launcher:
                variables = variables_of(pid)
                if not variables or program_of(pid) == self._program:
                    has_new = True  # Its own program has not begun yet.
                    continue
                rank = _rank(variables, self._job)
                if rank is not None and (process := watch_process(pid)):
                    self._seen[process] = rank
                    has_new = True
            self._others.add(pid)
        return has_new


def _rank(variables: dict[str, str], job: str) -> int | None:
    """Return the rank that these variables make of a process; None if it is no part of the job."""
    return int(variables.get("PMIX_RANK", -1)) if variables.get("PMIX_NAMESPACE") == job else None
