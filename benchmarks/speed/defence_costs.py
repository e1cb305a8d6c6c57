"""What personalising and empirical-bayes cost, and how that grows with the number of ranks.

    python benchmarks/speed/defence_costs.py [--parts personalising digits processes tasks floor] [--turns 5]

Both sides of a ratio run in turns, and are measured by processor time. The parts processes and tasks run once.
--baseline is a checkout of another release, which then runs the gossip of the part digits.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from argparse import Namespace
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness
from benchmarks.speed import lean_ranks

GOSSIP = f"--data synthetic --ranks 250 --topology {lean_ranks.GRAPH} --algorithm laplacian"
DIGITS = "--data digits --ranks 10"
SMALL_TASKS = f"--data synthetic:features=5,rows=30 --topology {lean_ranks.GRAPH} --algorithm empirical-bayes"

Turns = Sequence[Sequence[float]]
"""The seconds of both sides in each turn."""


def time_run(flags: str, source: Path = harness.ROOT) -> float:
    """Return the processor seconds of a whole ``dmtl run`` in all its processes, with the dmtl of that checkout."""
    command = [sys.executable, "-m", "dmtl", "run", *flags.split(), "--quiet"]
    environment = {**os.environ, **harness.ONE_THREAD, "PYTHONPATH": str(source.resolve())}
    before = os.times()
    with TemporaryDirectory() as folder:
        subprocess.run(command, cwd=folder, env=environment, timeout=lean_ranks.TIMEOUT, check=True)
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def time_rank(ranks: int, side: str, arguments: Sequence[str], folder: Path) -> float:
    """Return the processor seconds of the median rank of an MPI job, without its waits; ``side`` names its files."""
    command = harness.mpi_job(ranks, sys.executable, arguments)
    subprocess.run(command, cwd=folder, timeout=lean_ranks.TIMEOUT, check=True)
    return median(json.loads((folder / f"{side}-{rank}.json").read_text())["job"] for rank in range(ranks))


def time_dmtl_rank(ranks: int, command: str) -> float:
    """Return these seconds for a command of dmtl."""
    with TemporaryDirectory() as folder:
        arguments = [str(lean_ranks.HERE / "lean_ranks_probe.py"), ".", *command.split()]
        return time_rank(ranks, "dmtl", arguments, Path(folder))


def measure_personalising(options: Namespace) -> tuple[str, Turns]:
    """Run gossip with and without the last step."""
    automatic = partial(time_run, f"{GOSSIP} --screen auto")
    screened = partial(time_run, f"{GOSSIP} --screen anchored-median --no-personalise")
    label = "250 tasks with `--screen auto`, over its screen alone"
    return label, harness.alternated(options.turns, automatic, screened)


def measure_digits(options: Namespace) -> tuple[str, Turns]:
    """Run both methods on tasks with 650 parameters."""
    bayes = partial(time_run, f"{DIGITS} --algorithm empirical-bayes")
    gossip = partial(time_run, f"{DIGITS} --algorithm laplacian --screen auto", options.baseline)
    label = "`empirical-bayes` on digits with ten ranks, over `laplacian --screen auto`"
    return label, harness.alternated(options.turns, bayes, gossip)


def measure_processes(options: Namespace) -> tuple[str, Turns]:
    """Run one task in each MPI process."""
    seconds = [time_dmtl_rank(ranks, f"run {SMALL_TASKS} --quiet") for ranks in (40, 8)]
    return "`empirical-bayes`: one of 40 MPI processes, over one of 8", [seconds]


def measure_tasks(options: Namespace) -> tuple[str, Turns]:
    """Simulate many tasks."""
    seconds = [time_run(f"{SMALL_TASKS} --ranks {tasks}") / tasks for tasks in (10_000, 1000)]
    return "`empirical-bayes`: one of 10,000 simulated tasks, over one of 1,000", [seconds]


def measure_floor(options: Namespace) -> tuple[str, Turns]:
    """Run the job of ``lean_ranks.py`` and its floor."""
    job = partial(time_dmtl_rank, lean_ranks.RANKS, lean_ranks.README_JOB)
    with TemporaryDirectory() as folder:
        lean_ranks.prepare_floor(Path(folder))
        arguments = [str(lean_ranks.HERE / "lean_ranks_floor.py"), "."]
        floor = partial(time_rank, lean_ranks.RANKS, "floor", arguments, Path(folder))
        return "the screened job, over its floor", harness.alternated(options.turns, job, floor)


PARTS = {
    "personalising": measure_personalising,
    "digits": measure_digits,
    "processes": measure_processes,
    "tasks": measure_tasks,
    "floor": measure_floor,
}


def format_row(label: str, turns: Turns) -> tuple[str, str, str]:
    """Return the label, the ratio with its range, and the median seconds of both sides."""
    ratios = [first / second for first, second in turns]
    seconds = " and ".join(f"{median(side):.3g}" for side in zip(*turns, strict=True))
    return label, harness.spread(ratios) if len(ratios) > 1 else f"{ratios[0]:.2f}", seconds


def main() -> None:
    """Print the table."""
    parser = harness.parser(__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--baseline", type=Path, default=harness.ROOT, metavar="FOLDER")
    options = parser.parse_args()
    if not (options.baseline / "dmtl").is_dir():
        parser.error(f"--baseline {options.baseline} has no folder dmtl. Give the root of a checkout.")
    load = harness.load()
    rows = []
    for part in options.parts:
        rows.append(format_row(*PARTS[part](options)))
        harness.say("; ".join(rows[-1]))
    print(harness.table(("cost", "ratio", "processor seconds"), rows))
    print(f"\n{harness.computer(load)}")


if __name__ == "__main__":
    main()
