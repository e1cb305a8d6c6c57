"""What a run costs with many ranks: start, files, rounds, and a prediction for up to 16,384 of them.

    python benchmarks/speed/scaling.py --commands
        whole commands: seconds, processor time, memory, files
    python benchmarks/speed/scaling.py --start
        a rank until round 0: processor time, and files it opens
    python benchmarks/speed/scaling.py --growth
        what four times the ranks cost where the whole graph counts
    python benchmarks/speed/scaling.py [--ranks 2 4 8 .. 128]
        rounds on MPI ranks, measured and predicted
    python benchmarks/speed/scaling.py --weak
        weak scaling: a rank for each core, each with its own rows
    sbatch benchmarks/speed/scaling.sbatch
        the same from 1 to 1,024 ranks of a cluster

A round of a ring is one gradient step, and an average with two neighbours. The prediction takes three numbers: the time
of a rank's own work, from a run without neighbours; that of one message, from two ranks; and that of changing from one
rank to the next on a core, from eight ranks on each. Where ranks share cores each waits for the others, so all three
count once for each rank on a core. With a core for each rank the time does not depend on their number, but for the
slowest of them: the last rows add the expected largest of n draws from the measured times of a round. They are a floor,
since a network adds its own latency.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any

import numpy as np

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.node import Node
from dmtl.core.task import Smooth
from dmtl.core.types import Vec

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness
from benchmarks.harness import (
    GRAPHS,
    averaging,
    computer,
    line,
    load,
    parser,
    rounds_for,
    spread,
    start_of,
    table,
    timed,
)

RING = GRAPHS[0]
ROWS, NUMBERS = 1000, 300
"""work of a rank for weak scaling: rows, and parameters of the model"""
COMMANDS = {
    "1,024 simulated ranks, 20 rounds": (0, 1024, 20),
    "10,000 simulated ranks, 100 rounds": (0, 10_000, 100),
    "100,000 simulated ranks, 10 rounds": (0, 100_000, 10),
    "16 MPI ranks, 20 rounds": (16, 16, 20),
    "64 MPI ranks, 20 rounds": (64, 64, 20),
    "1,000 tasks on 4 MPI ranks, 20 rounds": (4, 1000, 20),
}
"""name -> MPI ranks, tasks and rounds"""
SIZES = (5000, 20_000)
RUN = "run --data synthetic:rows=5,features=3 --rounds 1 -q --out {folder}/run --topology"
GROWING = {
    "`dmtl topology ring`": "topology ring",
    "`dmtl check`": "check --data synthetic:rows=5,features=3 --topology small-world",
    "exact averages": f"{RUN} small-world --algorithm mean-regularised",
    "`--weights laplacian`": f"{RUN} torus --algorithm laplacian --weights laplacian",
    "a hundredth of the ranks attack by `spectral`": f"{RUN} small-world --byzantine {{few}} --attack spectral",
    "`pull:known=16`": f"{RUN} pull:s=4,known=16",
}
"""name -> arguments of dmtl that need something of the whole graph"""
STARTING = """
import sys, time
began = time.process_time()

def first(frame, event, _):
    if frame.f_code.co_name == "advance":
        sys.settrace(None)
        sys.stdout.write(f"{time.process_time() - began}\\n")

def loaded(event, arguments):
    if event == "import" and arguments[0] == "dmtl.runtime.mpi.sync":
        sys.settrace(first)

sys.addaudithook(loaded)
from dmtl.__main__ import main
main()
"""
"""a rank that prints its processor time until round 0; it is traced only from when it opens its exchange"""
BARE = """
import sys, time
began = time.process_time()
import numpy.random
from mpi4py import MPI
MPI.COMM_WORLD.Barrier()
sys.stdout.write(f"{time.process_time() - began}\\n")
"""
"""the same for the least that a rank in Python needs"""


def settings(tasks: int, rounds: int, folder: str) -> list[str]:
    """Return the arguments of dmtl."""
    given = ["run", "--data", "synthetic:rows=20,features=29", "--ranks", str(tasks), "--topology", "ring", "-q"]
    return [*given, "--algorithm", "laplacian", "--rounds", str(rounds), "--out", f"{folder}/run"]


def spent(processes: int, arguments: list[str]) -> list[float]:
    """Run dmtl as a user does; return its seconds, its processor seconds, and the memory of its largest process."""
    command = ["-m", "dmtl", *arguments]
    started = harness.mpi_job(processes, sys.executable, command) if processes else [sys.executable, *command]
    start = perf_counter()
    job = subprocess.Popen(["timeout", "900", *started], stdout=subprocess.DEVNULL)
    _, status, used = os.wait4(job.pid, 0)
    seconds, job.returncode = perf_counter() - start, os.waitstatus_to_exitcode(status)
    if job.returncode:
        sys.exit(f"'{' '.join(command)}' ended with exit code {job.returncode}.")
    return [seconds, used.ru_utime + used.ru_stime, used.ru_maxrss / 1000]


def whole(processes: int, tasks: int, rounds: int) -> list[float]:
    """Return what a run has ``spent``, and the number of its files."""
    with tempfile.TemporaryDirectory() as folder:
        return [*spent(processes, settings(tasks, rounds, folder)), len(list(Path(folder, "run").iterdir()))]


def growth() -> str:
    """Return the table of processor time and memory: a cost in the square of the ranks would grow 16 times."""
    rows = []
    for name, command in GROWING.items():
        costs = []
        for ranks in SIZES:
            with tempfile.TemporaryDirectory() as folder:
                arguments = command.format(folder=folder, few=ranks // 100).split()
                costs.append(spent(0, [*arguments, "--ranks", str(ranks)])[1:])
        rows.append([name, *(f"{few:.0f}, {many:.0f}: x {many / few:.1f}" for few, many in zip(*costs, strict=True))])
    return table([" and ".join(f"{ranks:,}" for ranks in SIZES) + " ranks", "processor seconds", "MB"], rows)


def commands(repeats: int) -> str:
    """Return the table of whole commands, with medians. The longest are repeated less often."""
    whole(0, 2, 1)  # Python compiles modules at their first import
    rows = []
    for name, sizes in COMMANDS.items():
        costs: list[list[float]] = []
        while len(costs) < repeats and sum(seconds for seconds, *_ in costs) < 200:
            costs.append(whole(*sizes))
        seconds, processor, memory, files = map(median, zip(*costs, strict=True))
        rows.append([name, f"{seconds:.1f}", f"{processor:.1f}", f"{memory:.0f}", f"{files:.0f}"])
    return table(["command", "seconds", "processor seconds", "MB", "files"], rows)


def printed(command: list[str]) -> float:
    """Return the median of the numbers that the ranks of a job print."""
    job = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True)
    return median(map(float, job.stdout.split()))


def expected(ranks: int, folder: str) -> float:
    """Return the processor time that ``dmtl check`` predicts for the start of a rank."""
    _, *given = (argument for argument in settings(ranks, 1, folder) if argument != "-q")
    job = subprocess.run([sys.executable, "-m", "dmtl", "check", "--json", *given], capture_output=True, check=True)
    return float(next(part["of_a_rank"] for part in json.loads(job.stdout).values() if "of_a_rank" in part))


def start(ranks: int, repeats: int) -> str:
    """Return what a rank does until round 0, beside one that only loads numpy and starts MPI."""
    with tempfile.TemporaryDirectory() as folder:
        command = harness.mpi_job(ranks, sys.executable, ["-c", STARTING, *settings(ranks, 1, folder), "--overwrite"])
        bare = harness.mpi_job(ranks, sys.executable, ["-c", BARE])
        printed(command)  # Python compiles modules at their first import
        costs = [(printed(command), printed(bare), expected(ranks, folder)) for _ in range(repeats)]
        ours, least, checked = map(spread, zip(*costs, strict=True))
        times = f"{ours} s of processor time; numpy and MPI alone: {least} s; 'dmtl check' expects {checked} s."
        if not shutil.which("strace"):
            return f"{times}\nstrace would count the files."
        traced = ["strace", "-f", "-qq", "-e", "trace=open,openat", "-o", f"{folder}/opened", *command]
        subprocess.run(traced, capture_output=True, timeout=300)
        opened = len(re.findall(r"\) += \d", Path(folder, "opened").read_text("utf-8")))
        return f"{times}\n{opened / ranks:.0f} files opened in a run of one round (and a share of mpirun's)."


class Rows(Smooth):
    """Least squares on rows of this rank: work that does not depend on the number of ranks."""

    smoothness = 1.0

    def __init__(self, rank: int, rows: int, numbers: int) -> None:
        self.x = np.random.default_rng(rank).normal(size=(rows, numbers)) / np.sqrt(rows)
        self.dim = numbers

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        return 0.5 * float(np.sum((self.x @ w - 1.0) ** 2))

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        return (self.x @ w - 1.0) @ self.x


def worker(numbers: int, rows: int, seconds: float, apart: bool) -> None:
    """Measure a round on the ranks of this job: the median of single rounds, and their spread.

    Ranks that are ``apart`` have the same work and no neighbours.
    """
    from mpi4py import MPI

    from dmtl.core.loop import run
    from dmtl.runtime.mpi.sync import connect
    from dmtl.runtime.mpi.world import world

    comm = world()
    network = MPI.COMM_SELF if apart else comm
    node = averaging(network, RING, start_of(comm.rank, numbers))
    if rows:
        node = Node(node.view, Rows(comm.rank, rows, numbers), Diffusion(step_size=0.1), node.screen)
    exchange, state = connect(network, node), node.start()
    count = rounds_for(comm, lambda rounds: run(node, exchange, rounds), seconds)
    blocks = [timed(comm, partial(run, node, exchange, max(1, count // 20))) / max(1, count // 20) for _ in range(20)]
    every = comm.gather(blocks, root=0)
    del state
    if every:
        line(comm, {"ranks": comm.size, "median": float(np.median(every)), "deviation": float(np.std(every[0]))})
    exchange.close()


def measure(ranks: int, numbers: int, seconds: float, rows: int = 0, apart: bool = False) -> dict[str, Any]:
    """Return the result of a job whose ranks have ``rows``; 0: they only average."""
    arguments = [__file__, "--worker", json.dumps([numbers, rows, seconds, apart])]
    result: dict[str, Any] = harness.job(ranks, sys.executable, arguments, 300.0)[0]
    return result


def predictions(given: argparse.Namespace) -> str:
    """Return the table of rounds."""
    cores, rows = len(os.sched_getaffinity(0)), []
    for numbers in given.numbers:
        alone, two = (measure(ranks, numbers, given.seconds) for ranks in (1, 2))
        work, message = alone["median"], max(0.0, two["median"] - alone["median"])
        shared = measure(8 * cores, numbers, given.seconds)["median"]
        change = max(0.0, shared / 8 - work - 2 * message)
        for ranks in given.ranks:
            # Two ranks have one neighbour each, and a ring of more has two.
            predicted = work + (1 if ranks == 2 else 2) * message
            if ranks > cores:
                predicted = ranks / cores * (predicted + change)
            measured = measure(ranks, numbers, given.seconds)["median"]
            rows.append(
                [
                    f"{numbers:,}",
                    str(ranks),
                    f"{1e6 * measured:.0f}",
                    f"{1e6 * predicted:.0f}",
                    f"{predicted / measured:.2f}",
                ]
            )
        for ranks in (256, 1024, 4096, 16384):
            late = two["deviation"] * np.sqrt(2 * np.log(ranks))  # expected largest of so many normal draws
            rows.append(
                [f"{numbers:,}", f"{ranks:,}, a core for each", "", f"{1e6 * (work + 2 * message + late):.0f}", ""]
            )
    return table(["numbers", "ranks", "round, us", "predicted", "ratio"], rows)


def weak(given: argparse.Namespace) -> str:
    """Return the table of weak scaling: each rank has the same work, so a round should always take the same time.

    Ranks apart show what the computer allows: cores share its memory and caches, and virtual ones each other's time.
    """
    cores = int(os.environ.get("SLURM_NTASKS", 0)) or len(os.sched_getaffinity(0))
    jobs = [
        (2**power, apart) for power in range(cores.bit_length()) for apart in ((False, True) if power else (False,))
    ]
    # In turn, so that a drift of the load favours no number of ranks.
    seconds = np.array(
        [
            [measure(ranks, NUMBERS, given.seconds, ROWS, apart)["median"] for ranks, apart in jobs]
            for _ in range(given.repeats)
        ]
    )
    rows = [
        [
            f"{ranks:,}{' without messages' * apart}",
            f"{1e6 * np.median(times):.0f}",
            spread((seconds[:, 0] / times).tolist()),
        ]
        for (ranks, apart), times in zip(jobs, seconds.T, strict=True)
    ]
    return table(["ranks", "round, us", "time on one rank / time"], rows)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--commands", action="store_true", help="measure whole commands")
    flags.add_argument("--start", action="store_true", help="measure 16 ranks until round 0")
    flags.add_argument("--growth", action="store_true", help="measure commands with 5,000 and 20,000 ranks")
    flags.add_argument("--weak", action="store_true", help="measure weak scaling up to a rank for each core")
    flags.add_argument("--repeats", type=int, default=5, help="of --commands, --start and --weak")
    flags.add_argument("--ranks", type=int, nargs="+", default=[2, 32, 64, 128])
    flags.add_argument("--numbers", type=int, nargs="+", default=[30, 100_000], help="parameters of a model")
    flags.add_argument("--seconds", type=float, default=1.0, help="for each measurement")
    flags.add_argument("--worker", help=argparse.SUPPRESS)
    given = flags.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each rank would compile all modules
    if given.worker:
        worker(*json.loads(given.worker))
    elif given.commands:
        print(f"{computer(load())}\n\n{commands(given.repeats)}")
    elif given.start:
        print(f"{computer(load())}\n\n{start(16, given.repeats)}")
    elif given.growth:
        print(growth())
    elif given.weak:
        print(f"{computer(load())}\n\n{weak(given)}")
    else:
        print(predictions(given))


if __name__ == "__main__":
    main()
