"""The time that a run spends so that other hosts can read its events, as a share of the whole command.

    python benchmarks/speed/flush_cost.py [--folder .] [--turns 5]

The timed calls are each flush of the events, the flush and close at the end, the first process's claim with its
collective call, and that process's wait for distant ranks. Their sum is an upper bound, because a later flush or wait
would have done some of this work. It is divided by the time from that process's start to its closing lines.
The runs write below ``--folder``, which should be on the disk in question.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

PROCESS = """
import json, os, time
from pathlib import Path
began, seconds = time.perf_counter(), []
from dmtl.__main__ import main
from dmtl.cli import _closing
from dmtl.formats.host_files import HostFiles
from dmtl.mpi.backend import MpiBackend
from dmtl.runtime.run_files import RunFiles

def time_calls(owner, name, is_timed):
    function = getattr(owner, name)
    def call(*arguments, **options):
        start, count = time.perf_counter(), len(seconds)
        result = function(*arguments, **options)
        if is_timed(*arguments):
            seconds[count:] = [time.perf_counter() - start]  # It includes any timed call within.
        return result
    setattr(owner, name, call)

def print_and_save(*arguments, print_lines=_closing.print_closing_lines):
    print_lines(*arguments)
    Path("cost.json").write_text(json.dumps([len(seconds), sum(seconds), time.perf_counter() - began]))

time_calls(HostFiles, "flush_events", lambda _: True)
time_calls(RunFiles, "flush", lambda _: True)
time_calls(MpiBackend, "together", lambda _, work: work.__name__ == "claim")

def time_wait_and_leave(backend, states, leave=MpiBackend.leave):
    from dmtl.mpi import shutdown  # It may be imported only once MPI has started.
    time_calls(shutdown, "wait_for_finish", lambda _, ranks, *__: not ranks & backend._neighbours)
    leave(backend, states)

MpiBackend.leave = time_wait_and_leave
_closing.print_closing_lines = print_and_save
main()
"""
RUN = ("run", "--data", "digits", "--algorithm", "diffusion", "--topology", "ring", "--ranks", "8", "--out", "run")
JOBS = {
    "300 rounds": (1, "--rounds 300"),
    "1,000 rounds, 20 checkpoints": (1, "--rounds 1000 --checkpoint-every 50"),
    "the same, every round evaluated": (1, "--rounds 1000 --checkpoint-every 50 --eval-every 1"),
    "100 rounds, each evaluated and saved": (1, "--rounds 100 --checkpoint-every 1 --eval-every 1"),
    "4 processes with ULFM, 1,000 rounds, 20 checkpoints": (4, "--rounds 1000 --checkpoint-every 50"),
}


def measure_job(parent: Path, processes: int, options: str) -> tuple[int, float, float]:
    """Run a job, and return the number of timed calls, their seconds, and the seconds of the first process."""
    arguments = ["-c", PROCESS, *RUN, *options.split()]
    command = [sys.executable, *arguments]
    if processes > 1:
        command = harness.mpi_job(processes, sys.executable, arguments, "--with-ft", "ulfm")
    with TemporaryDirectory(dir=parent) as folder:
        environment = os.environ | harness.ONE_THREAD
        subprocess.run(command, cwd=folder, env=environment, check=True, capture_output=True, timeout=1200)
        calls, seconds, total = json.loads(Path(folder, "cost.json").read_text("utf-8"))
    return calls, seconds, total


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--folder", type=Path, default=Path())
    parser.add_argument("--turns", type=int, default=5)
    options = parser.parse_args()
    print(harness.computer(harness.load()))
    rows = []
    for name, job in JOBS.items():
        harness.say(name)
        calls, seconds, totals = zip(*(measure_job(options.folder, *job) for _ in range(options.turns)), strict=True)
        shares = harness.spread([100 * part / total for part, total in zip(seconds, totals, strict=True)])
        rows.append([name, str(max(calls)), f"{1000 * median(seconds):.1f}", f"{median(totals):.1f}", shares])
    print(harness.table(["run", "calls", "their ms", "whole s", "share in %"], rows))


if __name__ == "__main__":
    main()
