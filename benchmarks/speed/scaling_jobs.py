"""The time, memory and bytes of one job, for growth.py and scaling_gossip.py."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import NamedTuple

from benchmarks.harness import mpi_job

CORES = int(os.environ.get("SLURM_NTASKS", 0)) or len(os.sched_getaffinity(0))
LONGEST = 1800
"""Seconds of one run."""
TIMED_OUT = 124
"""The exit code of the command ``timeout``."""
PROCESS = str(Path(__file__).with_name("scaling_process.py"))
SLEEP_WHILE_WAITING = {
    "OMPI_MCA_mpi_yield_when_idle": "1",
    "OMPI_MCA_threads_pthreads_yield_strategy": "nanosleep",
    "OMPI_MCA_threads_pthreads_nanosleep_time": "2000000",
}
"""Settings of Open MPI 5 for processes that share cores. Otherwise waiting would count as work."""
COUNT_MESSAGES = {"OMPI_MCA_pml_monitoring_enable": "1", "OMPI_MCA_pml_monitoring_enable_output": "3"}


class Run(NamedTuple):
    """One measurement. Work, memory and reading are those of the process that has most of each."""

    job: str
    processes: int
    clock_seconds: float
    work_seconds: float
    memory_bytes: float
    read_bytes: float
    sent_bytes: float | None
    """The mean of the processes; None if the MPI library does not count them."""
    stored_bytes: float


def measure_command(name: str, given: list[str], processes: int, out: Path, deadline: float) -> Run | None:
    """Run a command of dmtl or a script as a user does, on one process without mpirun; ``out`` is where it writes."""
    with TemporaryDirectory(dir=out.parent) as temporary:
        scratch = Path(temporary)
        arguments = ["-P", PROCESS, temporary, str(processes), *given]
        launch = mpi_job(processes, sys.executable, arguments)
        limit = min(max(deadline - monotonic(), 1), LONGEST)
        # A second signal, to its group, would end mpirun before it has ended its processes.
        on_mpi = ["timeout", "--foreground", f"{limit:.0f}", *launch]
        command = on_mpi if processes > 1 else ["timeout", f"{limit:.0f}", sys.executable, *arguments]
        environment = os.environ | COUNT_MESSAGES | {"OMPI_MCA_pml_monitoring_filename": str(scratch / "messages")}
        environment |= SLEEP_WHILE_WAITING if processes > CORES else {}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # Each process would compile all modules.
        began = monotonic()
        ended = subprocess.run(command, env=environment, capture_output=True, text=True)
        clock_seconds = monotonic() - began
        if ended.returncode == TIMED_OUT:
            return None
        if ended.returncode:
            sys.exit(f"{name} on {processes} processes ended with exit code {ended.returncode}:\n{ended.stderr}")
        usages = [json.loads(file.read_text("ascii")) for file in scratch.glob("*.usage")]
        work_seconds, memory_bytes, read_bytes, _ = map(max, zip(*usages, strict=True))
        monitored_bytes = sum(map(count_sent_bytes, scratch.glob("messages.*.prof")))
        persistent_bytes = sum(usage[-1] for usage in usages)
        return Run(
            job=name,
            processes=processes,
            clock_seconds=round(clock_seconds, 2),
            work_seconds=round(work_seconds, 2),
            memory_bytes=memory_bytes,
            read_bytes=read_bytes,
            sent_bytes=(monitored_bytes + persistent_bytes) // processes if monitored_bytes else None,
            stored_bytes=count_stored_bytes(out),
        )


def count_sent_bytes(profile: Path) -> int:
    """Return the sum of Open MPI's lines 'E sender receiver N bytes', which include the parts of collective calls."""
    return sum(int(line.split()[3]) for line in profile.read_text("utf-8").splitlines() if line.startswith("E\t"))


def count_stored_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in (path, *path.rglob("*")) if file.is_file())
