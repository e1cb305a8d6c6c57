"""Detects the MPI launcher of this process from environment variables, without loading MPI.

Theory of operation
-------------------
Most launchers name rank and size in a pair of variables. Others only set variables by which MPI finds rank and size:
these are a hint, and ``world.is_rank`` asks MPI. Where a job runs inside another one, as that of mpirun in a batch job,
the variables of both are there, and the order of ``_LAUNCHERS`` decides.

A process that a rank starts inherits the variables and is no rank: if it started MPI, the launcher would take it for
its parent, and end the job. Such a process is recognised by the mark that ``world`` leaves in the environment, by an
ancestor that has the same variables and has loaded mpi4py, or as a worker of ``multiprocessing``. A shell, a profiler
or any other program around a rank has none of these.

``srun -n 4 --pty bash`` gives the shell the variables of the first of four tasks, but nobody types into the other
three. So a command that is typed there has no launcher either.
"""

from __future__ import annotations

import hashlib
import os
import re
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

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
"""The variables that reveal a launcher which sets none of the rank variables in ``_LAUNCHERS``."""
_SCHEDULERS = ("Slurm", "Flux")
"""The launchers that start every command of a batch job, and not only MPI programs."""
_PROGRAMS = ("hydra_pmi_proxy", "mpiexec", "mpirun", "orted", "orterun", "prte", "slurmstepd")
"""The prefixes of the names of programs whose child processes are ranks."""
_MARK = "DMTL_RANK"
"""The environment variable that holds the ID of the process that has started MPI, and a digest of its job."""

_LOCAL_SIZE_VARIABLES = (
    "OMPI_COMM_WORLD_LOCAL_SIZE",
    "MPI_LOCALNRANKS",
    "MV2_COMM_WORLD_LOCAL_SIZE",
    "SLURM_STEP_TASKS_PER_NODE",
)
_LOCAL_RANK_VARIABLES = (
    "OMPI_COMM_WORLD_LOCAL_RANK",
    "MPI_LOCALRANKID",
    "PMI_LOCAL_RANK",
    "MV2_COMM_WORLD_LOCAL_RANK",
    "FLUX_TASK_LOCAL_ID",
    "PALS_LOCAL_RANKID",
    "SLURM_LOCALID",
)


class Launch(NamedTuple):
    """The launcher, rank and job size of this process, as far as the environment shows them."""

    name: str
    """The name of the launcher, or an empty string if there is none."""
    rank: int
    size: int
    """The number of ranks, or 0 if only MPI knows it."""

    @property
    def is_parallel(self) -> bool:
        """Whether this may be a job of MPI ranks. The single step of a batch script itself is not such a job."""
        return self.size != 1 or self.name not in ("", *_SCHEDULERS)


_NO_LAUNCHER = Launch("", 0, 1)


def detect_launcher(environment: Mapping[str, str] = os.environ) -> Launch:
    """Return the launch that the environment shows. A rank's child, or a command in srun's shell, has none."""
    launch = _read_launch(environment)
    is_inherited = launch.name and environment is os.environ and (is_child_of_rank() or _is_typed_in_srun_shell())
    return _NO_LAUNCHER if is_inherited else launch


def _is_typed_in_srun_shell() -> bool:
    """Return whether this is a command of the interactive shell of ``srun --pty``, with no launcher in between.

    Such a shell leads the session of its terminal and has job control, for which it ignores SIGTSTP.
    """
    if "SLURM_PTY_PORT" in os.environ:  # An srun that is typed there inherits this variable too.
        leader = os.getsid(0)
        with suppress(OSError, IndexError):
            ignored_signals = int(Path(f"/proc/{leader}/status").read_bytes().partition(b"SigIgn:")[2].split()[0], 16)
            has_job_control = bool(ignored_signals >> (signal.SIGTSTP - 1) & 1)
            return has_job_control and _hash_job(read_process_environment(leader)) == _hash_job(os.environ)
    return False


def _read_launch(environment: Mapping[str, str]) -> Launch:
    """Return the launch that the first matching variables describe, even if this process has only inherited them."""
    is_slurm = environment.get("PMIX_NAMESPACE", "").startswith("slurm.")
    for name, rank_variable, size_variable in _LAUNCHERS:
        rank_text = environment.get(rank_variable, "")
        size_text = environment.get(size_variable, "")
        if rank_text.isdecimal() and not (is_slurm and rank_variable == "PMIX_RANK"):
            if size_text.isdecimal():
                return Launch(name, int(rank_text), int(size_text))
            if name not in _SCHEDULERS:
                return Launch(name, int(rank_text), 0)
    hint = next((name for name in _HINTS if environment.get(name)), "")
    return Launch(f"the launcher that sets {hint}", 0, 0) if hint else _NO_LAUNCHER


def get_local_rank(environment: Mapping[str, str] = os.environ) -> int:
    """Return the index of this process among the ranks of its machine, or its rank if the launcher sets no index."""
    number = next((environment[name] for name in _LOCAL_RANK_VARIABLES if name in environment), "")
    return int(number) if number.isdecimal() else _read_launch(environment).rank


def count_local_ranks(environment: Mapping[str, str]) -> int:
    """Return the number of ranks on this machine, or 1 if unknown. Under Slurm it is the maximum over all machines."""
    for key in _LOCAL_SIZE_VARIABLES:
        counts = [int(count) for count in re.findall(r"(?<![x\d])\d+", environment.get(key, ""))]
        if counts:
            return max(counts)
    return 1


def mark_rank() -> None:
    """Mark this process as a rank in the environment, so that its child processes know that they are not ranks."""
    os.environ[_MARK] = f"{os.getpid()} {_hash_job(os.environ)}"


def is_child_of_launcher() -> bool:
    """Return whether the launcher itself has started this process, so that no later program needs its rank."""
    return Path(read_program_path(os.getppid())).name.startswith(_PROGRAMS)


def is_child_of_rank() -> bool:
    """Return whether a rank has started this process, with no launcher in between."""
    marked_pid, _, marked_job = os.environ.get(_MARK, "").partition(" ")
    if marked_pid == str(os.getpid()):
        return False
    if not _read_launch(os.environ).name:
        return False
    process_module = sys.modules.get("multiprocessing.process")
    # A worker that is still importing the script has no parent yet.
    if process_module and (
        process_module.parent_process() or getattr(process_module.current_process(), "_inheriting", False)
    ):
        return True
    ancestor = os.getpid()
    current_job = _hash_job(os.environ)
    while ancestor := read_parent_pid(ancestor):
        variables = read_process_environment(ancestor)
        if Path(read_program_path(ancestor)).name.startswith(_PROGRAMS):
            # MPICH has no name for a job: one that a rank has started may have the same variables.
            return marked_job == current_job and _MARK not in variables
        if _hash_job(variables) != current_job:
            break
        with suppress(OSError):
            if b"/mpi4py/MPI." in Path(f"/proc/{ancestor}/maps").read_bytes():
                return True
    return marked_job == current_job


def _hash_job(variables: Mapping[str, str]) -> str:
    """Return a digest of the variables that make a process a certain rank of a certain job."""
    names = (*(rank for _, rank, _ in _LAUNCHERS), *_HINTS, "SLURM_JOB_ID", "SLURM_STEP_ID")
    return hashlib.sha256(repr([variables.get(name) for name in names]).encode()).hexdigest()[:16]


def read_program_path(pid: int) -> str:
    """Return the path of the executable that a process runs, or an empty string if it cannot be read."""
    with suppress(OSError):
        return os.readlink(f"/proc/{pid}/exe")
    return ""


def read_parent_pid(pid: int) -> int:
    """Return the ID of a process's parent, or 0 if there is none."""
    with suppress(OSError):
        # The name of the program comes first and may contain any character.
        return int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
    return 0


def read_process_environment(pid: int) -> dict[str, str]:
    """Return the environment that a process was started with. It is empty if it is unreadable or not set up yet."""
    with suppress(OSError):
        lines = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
        return dict(line.partition("=")[::2] for line in lines)
    return {}
