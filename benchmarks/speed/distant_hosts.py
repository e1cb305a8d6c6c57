"""Flights, bytes and seconds of real processes on three hosts with delayed links.

    python benchmarks/speed/distant_hosts.py [--delay 0.1] [--only TEXT]

The hosts are the network namespaces of tests/mpi/hosts.py, so it needs Linux and Open MPI 5. It takes five minutes,
and an idle machine. benchmarks/speed.md explains the table.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import mpi_job, parser, say, table
from benchmarks.speed import distant_hosts_agent, distant_hosts_floor
from tests.mpi import hosts

RANKS = 6
SPECIAL_RANK = 3
"""The rank that is slow or Byzantine in some jobs. No error or round counts it."""
COMMON = "--data synthetic:clusters=1,rows=60,features=20 --test 0.6 --topology complete --eval-every 1 --quiet"
GOSSIP = "--algorithm laplacian:strength=auto"
ATTACKED = f"{GOSSIP} --screen median --byzantine {SPECIAL_RANK}, --attack sign-flip"
SLOW = f"--algorithm empirical-bayes --pace 0.1 --slow {SPECIAL_RANK}:10x"
ASYNC = " --transport async"
JOBS = (
    ("mpirun", "mpi4py", ""),
    ("mpirun", "auto", "--algorithm auto"),
    ("launch", "auto", "--algorithm auto"),
    ("mpirun", "gossip", GOSSIP),
    ("launch", "gossip", GOSSIP),
    ("mpirun", "gossip, asynchronous", GOSSIP + ASYNC),
    ("mpirun", "gossip, attacked", ATTACKED),
    ("launch", "gossip, attacked", ATTACKED),
    ("mpirun", "slow rank", SLOW),
    ("mpirun", "slow rank, asynchronous", SLOW + ASYNC),
)
HEAD = ("job", "launcher", "flights of the start", "flights of a round", "kB", "test error", "seconds to within 1 %")
SLEEPING_MPI = {
    "OMPI_MCA_threads_pthreads_yield_strategy": "nanosleep",
    "OMPI_MCA_threads_pthreads_nanosleep_time": "100000",
}
"""The ranks share a few cores, so they must sleep inside MPI's own waits too."""


def run_job(launcher: str, options: str, delay: float, folder: Path) -> None:
    """Run a job, which leaves its events and the log of its traffic in the folder."""
    arguments = [*f"{COMMON} {options}".split(), "--out", str(folder / "out")]
    program = ["-m", "dmtl", "run", *arguments] if options else [distant_hosts_floor.__file__, arguments[-1]]
    command = mpi_job(RANKS, sys.executable, program, *hosts.PLACES)
    if launcher == "launch":
        agent = shlex.join([sys.executable, distant_hosts_agent.__file__, str(delay)])
        command = [sys.executable, "-m", "dmtl", "launch", "--hosts", hosts.PLACES[1], "--agent", agent, "--"]
        command += arguments
    environment = os.environ | SLEEPING_MPI | {"TRAFFIC": str(folder / "traffic")}
    subprocess.run([*hosts.across(delay), *command], env=environment, stdout=sys.stderr, check=True, timeout=600)


def read_curves(folder: Path) -> np.ndarray:
    """Return the times and the test errors, of shape (2, ranks, rounds + 1)."""
    curves = defaultdict(dict)
    for path in folder.glob("out/*.jsonl"):
        for event in map(json.loads, filter(str.strip, path.read_text().splitlines())):
            if event["event"] == "round" and event["rank"] != SPECIAL_RANK:
                curves[event["rank"]][event["round"]] = event["time"], event.get("test_rmse", np.nan)
    return np.array([[*curve.values()] for curve in curves.values()]).transpose(2, 0, 1)


def format_time_to_reach(times: np.ndarray, errors: np.ndarray, max_error: float) -> str:
    """Return the seconds from round 0 until the mean error of the ranks stays below a limit."""
    moments = np.unique(times[times >= times[:, 0].max()])
    rounds = np.array([np.searchsorted(rank_times, moments, "right") - 1 for rank_times in times])
    is_above = np.take_along_axis(errors, rounds, axis=1).mean(axis=0) > max_error
    return "never" if is_above[-1] else f"{moments[np.flatnonzero(is_above).max(initial=-1) + 1] - moments[0]:.1f}"


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--delay", type=float, default=0.1, help="the seconds of a flight")
    flags.add_argument("--only", default="", help="a part of the names of the jobs to run")
    given = flags.parse_args()
    final_errors = {}
    rows = []
    for launcher, name, options in (job for job in JOBS if given.only in job[1]):
        with TemporaryDirectory() as folder:
            run_job(launcher, options, given.delay, Path(folder))
            times, errors = read_curves(Path(folder))
            send_times, sizes = np.loadtxt(Path(folder, "traffic")).T
        # Only the time with data on its way counts for the start, and so not that of loading modules.
        gaps = np.diff(np.sort(send_times[send_times < times[:, 0].max()]))
        start_flights = 1 + np.minimum(gaps / given.delay, 1).sum()
        round_flights = np.diff(times).mean() / given.delay
        row = [name, launcher, f"{start_flights:.0f}", f"{round_flights:.1f}", f"{sizes.sum() / 1e3:.0f}"]
        error = errors[:, -1].mean()
        synchronous_error = final_errors.setdefault(options.removesuffix(ASYNC), error)
        row += [f"{error:.3f}", format_time_to_reach(times, errors, 1.01 * synchronous_error)] if options else ["", ""]
        say(" | ".join(row))
        rows.append(row)
    print(table(HEAD, rows))


if __name__ == "__main__":
    main()
