"""Starts an MPI job on this machine, with its command and its environment."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from threading import current_thread, main_thread
from typing import IO

from dmtl.core.errors import TransportError
from dmtl.inputs.variables import read_thread_count
from dmtl.mpi.world import find_mpirun
from dmtl.runtime._resources import count_cores

_ALLOW_ROOT_VARIABLES = {
    f"{prefix}_ALLOW_RUN_AS_ROOT{suffix}": "1" for prefix in ("OMPI", "PRTE") for suffix in ("", "_CONFIRM")
}
_ENDING_SECONDS = 30.0
"""The time in which a launcher must end its ranks, before it is killed."""


def build_mpirun_command(ranks: int, arguments: Sequence[str], outlives_ranks: bool = True) -> list[str]:
    """Return the command that starts this Python with ``arguments`` on that many ranks of this machine.

    Python does not add the working folder, which may be a received one, to the ranks' search path. Without
    ``outlives_ranks`` the failure of one rank ends the job.

    Raises TransportError if there is no mpirun.
    """
    program = find_mpirun()
    if not program:
        raise TransportError("there is no mpirun. Install one: pip install 'dmtl[mpi]'.")
    return [program, *_choose_mpirun_flags(program, outlives_ranks), "-n", str(ranks), sys.executable, "-P", *arguments]


def run_job(
    command: Sequence[str], environment: Mapping[str, str], output: IO[str] | None = None, timeout: float | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a launcher, and capture what it prints or write that to the file ``output``.

    If this process is interrupted or terminated, the launcher first ends its ranks. So it does after ``timeout``
    seconds, and ``subprocess.TimeoutExpired`` is then raised.
    """
    with ExitStack() as stack:
        if current_thread() is main_thread():
            former_handler = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
            stack.callback(signal.signal, signal.SIGTERM, former_handler)
        target = output or subprocess.PIPE
        process = subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=target,
            stderr=target,
            text=True,
            errors="replace",
        )
        try:
            stdout, stderr = process.communicate(timeout=timeout)
        except BaseException:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=_ENDING_SECONDS)
            process.kill()
            process.wait()
            raise
    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)


def build_job_environment() -> dict[str, str]:
    """Return the environment for a local MPI job, in which the ranks can import the same modules as this process."""
    paths = os.pathsep.join(map(os.path.abspath, sys.path))
    return {**os.environ, **(_ALLOW_ROOT_VARIABLES if os.getuid() == 0 else {}), "PYTHONPATH": paths}


def share_cores(ranks: int) -> dict[str, str]:
    """Return the variable OMP_NUM_THREADS: the user's thread count if one is set, or else the cores per rank."""
    threads = read_thread_count(default=max(1, count_cores() // ranks))
    return {"OMP_NUM_THREADS": os.environ.get("OMP_NUM_THREADS") or str(threads)}


@cache
def _choose_mpirun_flags(program: str, outlives_ranks: bool) -> tuple[str, ...]:
    """Return the flags that Open MPI needs to run more ranks than cores and to survive the death of a rank."""
    version = subprocess.run([program, "--version"], capture_output=True, text=True, timeout=60, check=False).stdout
    if "Open MPI" not in version:
        return ()
    info_program = Path(program).with_name("ompi_info")
    if not (outlives_ranks and info_program.exists()):
        return ("--oversubscribe",)
    build_info = subprocess.run([info_program], capture_output=True, text=True, timeout=60, check=False).stdout
    return ("--oversubscribe", *(("--with-ft", "ulfm") if "FT MPI support: yes" in build_info else ()))
