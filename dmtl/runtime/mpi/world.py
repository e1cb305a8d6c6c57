"""Start MPI: which launcher started this process, and the communicator of all ranks."""

from __future__ import annotations

import ctypes
import logging
import os
import shutil
import socket
import sys
import traceback
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, NamedTuple

from dmtl.core.errors import DmtlError, RevokedError, TransportError
from dmtl.legacy import former_names
from dmtl.runtime.mpi import watchdog

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = [
    "Launch",
    "find_mpirun",
    "guard",
    "launcher",
    "local_rank",
    "mismatch",
    "started",
    "without_fabrics",
    "world",
]

_LAUNCHERS = (
    ("Open MPI", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"),
    ("MPICH or Intel MPI", "PMI_RANK", "PMI_SIZE"),
    ("MVAPICH", "MV2_COMM_WORLD_RANK", "MV2_COMM_WORLD_SIZE"),
    ("Slurm", "SLURM_PROCID", "SLURM_STEP_NUM_TASKS"),
)

_LOCAL = (
    "OMPI_COMM_WORLD_LOCAL_RANK",
    "MPI_LOCALRANKID",
    "PMI_LOCAL_RANK",
    "MV2_COMM_WORLD_LOCAL_RANK",
    "SLURM_LOCALID",
)


class Launch(NamedTuple):
    """How this process was started, as far as the environment shows."""

    name: str
    """the launcher; empty where there is none"""
    rank: int
    size: int

    @property
    def parallel(self) -> bool:
        """Whether this is a job of MPI ranks; the single step of a batch script itself is none."""
        return self.size > 1 or self.name not in ("", "Slurm")


def launcher(environment: Mapping[str, str] = os.environ) -> Launch:
    """Return the launcher that the environment shows, without importing MPI."""
    # A job inside a batch script has the variables of both; MPI's own launcher decides.
    for name, rank, size in _LAUNCHERS:
        if rank in environment and size in environment:
            return Launch(name, int(environment[rank]), int(environment[size]))
    return Launch("", 0, 1)


def local_rank(environment: Mapping[str, str] = os.environ) -> int:
    """Return the number of this process among the ranks of its machine; its rank where the launcher does not set it."""
    number = next((environment[name] for name in _LOCAL if name in environment), "")
    return int(number) if number.isdecimal() else launcher(environment).rank


def without_fabrics(environment: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the variable that keeps Open MPI from looking for fast networks, if all ranks are on one machine.

    Such ranks use shared memory, the search takes a second where it finds nothing, and TCP would open a port on every
    interface. A choice of the user stays.
    """
    here, size = (environment.get(f"OMPI_COMM_WORLD_{name}") for name in ("LOCAL_SIZE", "SIZE"))
    if not size or here != size or "OMPI_MCA_btl" in environment:
        return {}
    return {"OMPI_MCA_btl": "^ofi,openib,tcp,uct,usnic"}


def started() -> bool:
    """Return whether this process is one of several that MPI has connected; imports nothing."""
    module = sys.modules.get("mpi4py.MPI")
    return bool(module and module.Is_initialized() and not module.Is_finalized() and module.COMM_WORLD.size > 1)


def find_mpirun() -> str:
    """Return the mpirun that a shell would start, else the one beside this Python; empty if there is none."""
    return shutil.which("mpirun") or shutil.which("mpirun", path=str(Path(sys.executable).parent)) or ""


def world(finalize: bool = True) -> MPI.Intracomm:
    """Start MPI and return the communicator of all ranks; an uncaught exception then ends the whole job.

    ``finalize``: whether MPI is finalised at the end of the process; with fault tolerance it never needs to be.
    Raises TransportError where MPI cannot be loaded, or where the launcher is of another MPI than the one loaded.
    """
    watchdog.arm()
    try:
        _load(finalize)
    except (ImportError, RuntimeError) as error:
        raise TransportError(
            f"MPI cannot be loaded: {str(error).splitlines()[0]}. "
            f"Install one with: pip install 'dmtl[mpi]', or use --transport simulated."
        ) from error
    from mpi4py import MPI

    comm = MPI.COMM_WORLD
    launched = launcher()
    # Each process would run the whole network by itself, and all would write the same files.
    if launched.size > 1 and comm.size == 1:
        raise TransportError(mismatch(launched, MPI.Get_library_version()))
    guard()
    return comm


def _load(finalize: bool) -> None:
    """Load MPI and start it, if that has not happened, while the other threads of this process run."""
    import mpi4py

    os.environ.update(without_fabrics())
    # mpi4py would start MPI with Python's global lock held, and then nothing could bound the time that this takes.
    if "mpi4py.MPI" not in sys.modules and mpi4py.rc.initialize:
        mpi4py.rc.initialize, mpi4py.rc.finalize = False, finalize
    from mpi4py import MPI

    if not MPI.Is_initialized():
        library = ctypes.CDLL(MPI.__file__)
        if library.MPI_Init_thread(None, None, MPI.THREAD_MULTIPLE, ctypes.byref(ctypes.c_int())):
            raise RuntimeError("MPI_Init_thread failed")
        for comm in (MPI.COMM_SELF, MPI.COMM_WORLD):  # as mpi4py does
            comm.Set_errhandler(MPI.ERRORS_RETURN)
    watchdog.mpi_has_started()


def guard() -> None:
    """Have an uncaught exception on this rank end the whole job: the other ranks would wait for ever."""
    if started():
        sys.excepthook = _abort_job


def mismatch(launched: Launch, library: str) -> str:
    """Return the error message for a launcher of another MPI, under which every process sees itself as rank 0 of 1."""
    loaded = library.split(",")[0].strip().splitlines()[0]
    return (
        f"{launched.name} started {launched.size} processes, but the MPI library that was loaded is {loaded} and "
        f"sees 1 rank in each. Start with that library's own mpirun, or install the MPI that your launcher belongs to; "
        f"'dmtl doctor' shows both."
    )


def _abort_job(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    """Log an uncaught exception and end the job."""
    from mpi4py import MPI

    from dmtl.runtime.mpi.shutdown import bring_down

    rank = MPI.COMM_WORLD.rank
    code = 1
    if isinstance(error, RevokedError):
        pass  # the rank that failed has printed the reason
    elif isinstance(error, DmtlError):
        logging.getLogger("dmtl").error("dmtl: error: %s", error)
        code = error.exit_code
    else:
        text = "".join(traceback.format_exception(kind, error, trace))
        logging.getLogger("dmtl").error("dmtl: rank %d on %s failed:\n%s", rank, socket.gethostname(), text)
    bring_down(code)


if not TYPE_CHECKING:
    __getattr__ = former_names(__name__, launch="launcher")
