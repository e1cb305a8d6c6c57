"""Why an edge was given up, and which ranks MPI knows to be dead."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from dmtl._inputs.kinds import Kind, mark
from dmtl.core.types import LostEdge

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = [
    "DIED",
    "DROPPED",
    "FLOODS",
    "TOO_LONG",
    "OnLoss",
    "describe_silence",
    "failed_ranks",
    "fault_tolerant",
    "log_stall",
    "name_ranks",
    "pid_space",
]

DIED = mark(Kind.DIED, "died")
DROPPED = mark(Kind.SILENCE, "has given up the edge")
FLOODS = "sent more than it was asked for"
TOO_LONG = "sent a message that is too long"

OnLoss = Callable[[int, LostEdge], None]
"""Called with a neighbour whose edge was given up."""


def describe_silence(seconds: float) -> str:
    """Return why an edge is given up whose other end has not answered for so long."""
    return mark(Kind.SILENCE, f"did not answer for {seconds:.0f} s")


def fault_tolerant(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether this job was started so that it outlives its ranks (``mpirun --with-ft ulfm``)."""
    return environment.get("OMPI_MCA_mpi_ft_enable", "0").lower() in ("1", "true", "yes")


def failed_ranks(comm: MPI.Intracomm) -> list[int]:
    """Return the ranks of ``comm`` that this process knows to be dead; local, and empty where MPI cannot tell.

    MPI learns of a death while it passes messages, so a process that never communicates never knows.
    """
    try:
        failed = comm.Get_failed()
    except RuntimeError:  # MPI.Exception and NotImplementedError both derive from it.
        return []
    ranks: list[int] = []
    if failed.size:
        # MPI numbers the members of a group anew, so they are translated to ranks of the communicator.
        members = comm.Get_group()
        ranks = sorted(failed.Translate_ranks(None, members))
        members.Free()
    failed.Free()
    return ranks


def pid_space() -> int:
    """Return the name space of this process's number: ranks in containers have one each."""
    try:
        return os.stat("/proc/self/ns/pid").st_ino
    except OSError:  # Only Linux has this.
        return 0


def name_ranks(ranks: Iterable[int]) -> str:
    """Return "rank 3" or "ranks 3, 5" for a message."""
    numbers = [str(rank) for rank in ranks]
    return f"rank {numbers[0]}" if len(numbers) == 1 else f"ranks {', '.join(numbers)}"


def log_stall(rank: int, seconds: float, late: Sequence[int], round: int) -> None:
    """Log which ranks this one waits for, so that a person sees which rank hangs."""
    whom = name_ranks(late) if late else "its messages to be received"
    logging.getLogger("dmtl").warning("dmtl: rank %d has waited %.0f s for %s in round %d.", rank, seconds, whom, round)
