"""The jobs of scaling.py, their tables, and the measurement of one run."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import NamedTuple

import numpy as np
import pyarrow
from pyarrow import csv, parquet

from benchmarks.harness import mpi_job

CORES = int(os.environ.get("SLURM_NTASKS", 0)) or len(os.sched_getaffinity(0))
LONGEST = 1800
"""Seconds of one run."""
TIMED_OUT = 124
"""The exit code of the command ``timeout``."""
FEATURES = 5
PROCESS = str(Path(__file__).with_name("scaling_process.py"))
SLEEP_WHILE_WAITING = {
    "OMPI_MCA_mpi_yield_when_idle": "1",
    "OMPI_MCA_threads_pthreads_yield_strategy": "nanosleep",
    "OMPI_MCA_threads_pthreads_nanosleep_time": "2000000",
}
"""Settings of Open MPI 5 for processes that share cores. Otherwise waiting would count as work."""
COUNT_MESSAGES = {"OMPI_MCA_pml_monitoring_enable": "1", "OMPI_MCA_pml_monitoring_enable_output": "3"}


class Job(NamedTuple):
    """A command and the size of its table, which together take about 20 s on one core."""

    title: str
    suffix: str
    """Of the table; empty for a folder with a file for each task."""
    tasks: int
    task_rows: int

    def resize(self, scale: float) -> Job:
        """Return the job with ``scale`` times the work: more tasks, or else fewer of what it has most of."""
        if scale < 1 and self.task_rows > self.tasks:
            return self._replace(task_rows=round(scale * self.task_rows))
        return self._replace(tasks=round(scale * self.tasks))

    def describe(self) -> str:
        return f"{self.tasks:,} x {self.task_rows:,} rows"


JOBS = {
    "csv": Job("one CSV file", ".csv", 32, 200_000),
    "parquet": Job("one Parquet file", ".parquet", 32, 230_000),
    "files": Job("a file for each site", "", 32, 250_000),
    "many": Job("small tasks", ".csv", 3000, 50),
}


class Run(NamedTuple):
    """One measurement. Work, memory and reading are those of the process that has most of each."""

    job: str
    description: str
    tasks: int
    processes: int
    has_own_cores: bool
    clock_seconds: float
    work_seconds: float
    memory_bytes: float
    read_bytes: float
    sent_bytes: float | None
    """The mean of the processes; None if the MPI library does not count them."""
    stored_bytes: float
    table_bytes: float
    size: float = 1.0
    """Its share of the tasks of the whole job."""
    machine: str = ""

    @property
    def seconds(self) -> float:
        return self.clock_seconds if self.has_own_cores else self.work_seconds

    def compare_with(self, alone: Run) -> float:
        """Return the time of one process divided by that of this run, both measured in the same way."""
        return (alone.clock_seconds if self.has_own_cores else alone.work_seconds) / self.seconds


def write_table(job: Job, folder: Path) -> Path:
    """Draw rows with a random intercept and one random slope, unless the folder has them already."""
    path = folder / f"{job.tasks}x{job.task_rows}{job.suffix}"
    if path.exists():
        return path
    rng = np.random.default_rng(0)
    task = np.arange(job.tasks).repeat(job.task_rows)
    if job.suffix:
        rng.shuffle(task)
    x = rng.normal(size=(FEATURES, len(task))).round(5)
    y = np.linspace(0.5, -0.5, FEATURES) @ x + rng.normal(size=len(task))
    y += rng.normal(0, 0.7, job.tasks)[task] + rng.normal(0, 0.3, job.tasks)[task] * x[0]
    names = pyarrow.array([f"site{number}" for number in range(job.tasks)], pyarrow.large_string())
    rows = pyarrow.table({f"x{number}": column for number, column in enumerate(x)} | {"y": y.round(5)})
    if job.suffix == ".parquet":
        parquet.write_table(rows.add_column(0, "task", names.take(task)), path, row_group_size=2**16)
    elif job.suffix:
        csv.write_csv(rows.add_column(0, "task", names.take(task)), path)
    else:
        path.mkdir()
        for number, name in enumerate(names):
            csv.write_csv(rows.slice(number * job.task_rows, job.task_rows), path / f"{name}.csv")
    os.sync()  # Otherwise the first run would share the machine with the writing.
    return path


def measure(name: str, job: Job, processes: int, folder: Path, deadline: float) -> Run | None:
    """Run a fit; return None if it has not ended by the deadline."""
    table = write_table(job, folder)
    with TemporaryDirectory(dir=folder) as out:
        run = measure_command(name, ["fit", str(table), "--target", "y", "--out", out], processes, Path(out), deadline)
    return run and run._replace(description=job.describe(), tasks=job.tasks, table_bytes=count_stored_bytes(table))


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
            description="",
            tasks=0,
            processes=processes,
            has_own_cores=processes <= CORES,
            clock_seconds=round(clock_seconds, 2),
            work_seconds=round(work_seconds, 2),
            memory_bytes=memory_bytes,
            read_bytes=read_bytes,
            sent_bytes=(monitored_bytes + persistent_bytes) // processes if monitored_bytes else None,
            stored_bytes=count_stored_bytes(out),
            table_bytes=0,
        )


def count_sent_bytes(profile: Path) -> int:
    """Return the sum of Open MPI's lines 'E sender receiver N bytes', which include the parts of collective calls."""
    return sum(int(line.split()[3]) for line in profile.read_text("utf-8").splitlines() if line.startswith("E\t"))


def count_stored_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in (path, *path.rglob("*")) if file.is_file())
