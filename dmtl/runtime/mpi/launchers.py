"""What the environment says of the launcher of this process; MPI is not loaded for it.

Theory of operation
-------------------
Most launchers name rank and size in a pair of variables. Others only say where MPI finds them: that is a hint, and
``world.is_rank`` asks MPI. Where a job runs inside another one, as that of mpirun in a batch job, the variables of both
are there, and the order of ``_LAUNCHERS`` decides.

A process that a rank starts inherits the variables and is no rank: if it started MPI, the launcher would take it for
its parent, and end the job. It is known by the mark that ``world`` leaves in the environment, by an ancestor that has
the same variables and has loaded mpi4py, or as a worker of ``multiprocessing``. A shell, a profiler or any other
program around a rank has none of these.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

__all__ = ["Launch", "is_child", "launcher", "local_rank", "mark_rank", "parent_of", "program_of", "variables_of"]

_LAUNCHERS = (  # Each has a name, the variable of the rank, and that of the size if there is one.
    ("Open MPI", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"),
    ("MPICH or Intel MPI", "PMI_RANK", "PMI_SIZE"),
    ("MVAPICH", "MV2_COMM_WORLD_RANK", "MV2_COMM_WORLD_SIZE"),
    ("MPICH or Intel MPI", "PMI_ID", ""),
    ("Flux", "FLUX_TASK_RANK", "FLUX_JOB_SIZE"),
    ("PALS", "PALS_RANKID", ""),
    ("ALPS", "ALPS_APP_PE", ""),
    ("a PMIx launcher", "PMIX_RANK", ""),
    ("Slurm", "SLURM_PROCID", "SLURM_STEP_NUM_TASKS"),
)
_HINTS = ("PMI_FD", "PMI_PORT", "PMI_SIZE", "PMI_JOBID", "PMIX_NAMESPACE", "OMPI_COMM_WORLD_SIZE", "MPIRUN_RANK")
"""variables of a launcher that names no rank in one of the above"""
_SCHEDULERS = ("Slurm", "Flux")
"""launchers that start every command of a job, and not only MPI's"""
_PROGRAMS = ("hydra_pmi_proxy", "mpiexec", "mpirun", "orted", "orterun", "prte", "slurmstepd")
"""beginnings of the names of programs whose children are ranks"""
_MARK = "DMTL_RANK"
"""variable with the process that has started MPI, and its job"""

_LOCAL = (
    "OMPI_COMM_WORLD_LOCAL_RANK",
    "MPI_LOCALRANKID",
    "PMI_LOCAL_RANK",
    "MV2_COMM_WORLD_LOCAL_RANK",
    "FLUX_TASK_LOCAL_ID",
    "PALS_LOCAL_RANKID",
    "SLURM_LOCALID",
)


class Launch(NamedTuple):
    """How this process was started, as far as the environment shows."""

    name: str
    """the launcher; empty where there is none"""
    rank: int
    size: int
    """0: only MPI knows"""

    @property
    def parallel(self) -> bool:
        """Whether this may be a job of MPI ranks; the single step of a batch script itself is none."""
        return self.size != 1 or self.name not in ("", *_SCHEDULERS)


_NONE = Launch("", 0, 1)


def launcher(environment: Mapping[str, str] = os.environ) -> Launch:
    """Return the launcher that the environment shows; none for a child of a rank."""
    launch = _read_launch(environment)
    return _NONE if launch.name and environment is os.environ and is_child() else launch


def _read_launch(environment: Mapping[str, str]) -> Launch:
    by_slurm = environment.get("PMIX_NAMESPACE", "").startswith("slurm.")
    for name, rank, size in _LAUNCHERS:
        number = environment.get(rank, "")
        count = environment.get(size, "")
        if number.isdecimal() and not (by_slurm and rank == "PMIX_RANK"):
            if count.isdecimal():
                return Launch(name, int(number), int(count))
            if name not in _SCHEDULERS:
                return Launch(name, int(number), 0)
    hint = next((name for name in _HINTS if environment.get(name)), "")
    return Launch(f"the launcher that sets {hint}", 0, 0) if hint else _NONE


def local_rank(environment: Mapping[str, str] = os.environ) -> int:
    """Return the number of this process among the ranks of its machine; its rank where the launcher does not set it."""
    number = next((environment[name] for name in _LOCAL if name in environment), "")
    return int(number) if number.isdecimal() else _read_launch(environment).rank


def mark_rank() -> None:
    """Let the processes that this one starts know that they are no ranks."""
    os.environ[_MARK] = f"{os.getpid()} {_job(os.environ)}"


def is_child() -> bool:
    """Return whether a rank has started this process, with no launcher in between."""
    process, _, job = os.environ.get(_MARK, "").partition(" ")
    if process == str(os.getpid()):
        return False
    if not _read_launch(os.environ).name:
        return False
    workers = sys.modules.get("multiprocessing.process")
    # A worker that is still importing the script has no parent yet.
    if workers and (workers.parent_process() or getattr(workers.current_process(), "_inheriting", False)):
        return True
    ancestor = os.getpid()
    mine = _job(os.environ)
    while ancestor := parent_of(ancestor):
        variables = variables_of(ancestor)
        if Path(program_of(ancestor)).name.startswith(_PROGRAMS):
            # MPICH has no name for a job: one that a rank has started may have the same variables.
            return job == mine and _MARK not in variables
        if _job(variables) != mine:
            break
        with suppress(OSError):
            if b"/mpi4py/MPI." in Path(f"/proc/{ancestor}/maps").read_bytes():
                return True
    return job == mine


def _job(variables: Mapping[str, str]) -> str:
    """Return a digest of the variables that make a process a certain rank of a certain job."""
    names = (*(rank for _, rank, _ in _LAUNCHERS), *_HINTS, "SLURM_JOB_ID", "SLURM_STEP_ID")
    return hashlib.sha256(repr([variables.get(name) for name in names]).encode()).hexdigest()[:16]


def program_of(pid: int) -> str:
    """Return the file that a process runs; empty if that is secret."""
    with suppress(OSError):
        return os.readlink(f"/proc/{pid}/exe")
    return ""


def parent_of(pid: int) -> int:
    """Return the parent of a process; 0 if there is none."""
    with suppress(OSError):
        # The name of the program comes first and may hold anything.
        return int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
    return 0


def variables_of(pid: int) -> dict[str, str]:
    """Return the environment that a process was started with; empty if it is secret or not there yet."""
    with suppress(OSError):
        lines = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
        return dict(line.partition("=")[::2] for line in lines)
    return {}
