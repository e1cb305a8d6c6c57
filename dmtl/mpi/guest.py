"""Runs dmtl inside the user's own MPI program: checks the user's communicator and keeps a private duplicate of it.

dmtl discards messages that it does not expect, because a Byzantine rank may send anything. So it works on a duplicate
of the program's communicator. The duplicate is kept as an attribute of the original, and freed with it: all calls of
dmtl share one duplicate, and messages that a call has left over never reach the user's program.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import TYPE_CHECKING, Any

from dmtl.core.errors import ConfigError

if TYPE_CHECKING:
    from mpi4py import MPI


def count_processes(comm: Any) -> int:
    """Return the size of the user's communicator. Raise ConfigError unless it is a valid intracommunicator."""
    module = sys.modules.get("mpi4py.MPI")
    if not (module and isinstance(comm, module.Comm) and comm and not comm.Is_inter()):
        is_null = module and isinstance(comm, module.Comm) and not comm
        raise ConfigError(
            f"comm is {'MPI.COMM_NULL' if is_null else f'of type {type(comm).__name__}'}. Give an intracommunicator of "
            f"mpi4py that has this process, such as MPI.COMM_WORLD, or MPI.COMM_SELF for a fit of its own."
        )
    return int(comm.size)


def is_in_pool() -> bool:
    """Return whether this process is a worker of ``mpi4py.futures``, or the process that submits work to them."""
    futures = sys.modules.get("mpi4py.futures")
    if futures is None:
        return False
    try:
        futures.get_comm_workers()
    except RuntimeError:
        # Under 'python -m mpi4py.futures' only this process runs the script, and mpi4py has no public sign of that.
        return getattr(sys.modules.get("mpi4py.futures._core"), "SharedPool", None) is not None
    return True


def get_private_comm(comm: MPI.Intracomm) -> MPI.Intracomm:
    """Return dmtl's private duplicate of a communicator. The first call creates it and is collective."""
    from dmtl.mpi.shutdown import guard_collective_calls, register_revocable

    private_comm: MPI.Intracomm | None = comm.Get_attr(_create_key())  # type: ignore[assignment]
    if private_comm is None:
        with guard_collective_calls(comm):
            private_comm = comm.Dup()
            comm.Barrier()  # A communicator may be revoked only once all ranks have it.
        register_revocable(private_comm, begins=False)
        comm.Set_attr(_create_key(), private_comm)
    return private_comm


@cache
def _create_key() -> int:
    """Return the key of the MPI attribute that holds the private duplicate and frees it with the original."""
    from mpi4py import MPI

    def free(original_comm: MPI.Comm, _: int, private_comm: MPI.Comm) -> None:
        if original_comm not in (MPI.COMM_WORLD, MPI.COMM_SELF):  # These two are freed during MPI_Finalize.
            private_comm.Free()

    return MPI.Comm.Create_keyval(delete_fn=free)
