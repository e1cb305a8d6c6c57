"""What a rank costs when each MPI process has one task: its time over that of plain mpi4py, and its modules.

    python benchmarks/speed/lean_ranks.py [--turns 3]

--python measures the dmtl of another environment.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks import harness

HERE = Path(__file__).resolve().parent
TIMEOUT = 900
RANKS = 10
GRAPH = "random-regular:d=6"
JOB = f"run --data produc --tasks 0-9 --test 0.7 --rounds 100 --topology {GRAPH} --byzantine 20% --attack sign-flip -q"
SCREENED_JOB = f"{JOB} --algorithm laplacian --screen auto"
PLAIN_JOB = f"{JOB} --algorithm laplacian:solver=gradient,strength=1 --screen trimmed-mean:b=1 --force"
"""The job whose update is that of the floor."""
GOSSIP = {"algorithm": "laplacian:solver=gradient", "rounds": 100}

Row = tuple[str, str]


def run(command: list[str], folder: Path) -> str:
    """Run a command in a folder, on the dmtl of its own interpreter, and return its output."""
    environment = {**os.environ, **harness.ONE_THREAD, "PYTHONPATH": ""}
    done = subprocess.run(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, check=True
    )
    return done.stdout


def prepare_floor(folder: Path) -> None:
    """Write the rows and the neighbours of each rank of the screened job."""
    plan = dmtl.plan(dmtl.load({"data": "produc", "tasks": "0-9", "test": 0.7, "topology": GRAPH, **GOSSIP}))
    for rank in range(RANKS):
        rows = plan.dataset(rank)
        features = np.insert(rows.x, 0, 1.0, axis=1)
        neighbours = plan.topology.sources(rank)
        np.savez(folder / f"input-{rank}.npz", features=features, targets=rows.y, neighbours=neighbours)


def read_median_rank(folder: Path, side: str) -> dict[str, float]:
    """Return the median over the ranks of each cost."""
    ranks = [json.loads((folder / f"{side}-{rank}.json").read_text()) for rank in range(RANKS)]
    return {name: median(costs[name] for costs in ranks) for name in ranks[0]}


def measure_job(options: Namespace, folder: Path) -> Iterator[Row]:
    """Run both jobs and the floor in turns."""
    prepare_floor(folder)
    turns = []
    for turn in range(options.turns):
        probe = [str(HERE / "lean_ranks_probe.py"), "."]
        jobs = [
            ("screened", "dmtl", [*probe, *SCREENED_JOB.split(), "--out", f"screened-{turn}"]),
            ("floor", "floor", [str(HERE / "lean_ranks_floor.py"), "."]),
            ("plain", "dmtl", [*probe, *PLAIN_JOB.split(), "--out", f"plain-{turn}"]),
        ]
        costs = {}
        for name, side, arguments in reversed(jobs) if turn % 2 else jobs:
            run(harness.mpi_job(RANKS, options.python, arguments), folder)
            costs[name] = read_median_rank(folder, side)
        turns.append((costs["screened"] | {"plain round": costs["plain"]["round"]}, costs["floor"]))
    for label, name, floor_name in (
        ("the screened job", "job", "job"),
        ("a round of the floor's algorithm", "plain round", "round"),
        ("the median round with a learnt strength", "round", "round"),
        ("the mean round with a learnt strength", "mean round", "round"),
        ("the median round with twin and evaluations", "whole round", "round"),
    ):
        floor_seconds = median(floor[floor_name] for _, floor in turns)
        ratios = [ours[name] / floor[floor_name] for ours, floor in turns]
        yield f"{label}, over the floor's {1e3 * floor_seconds:.3g} ms", harness.spread(ratios, 1)
    yield "modules of dmtl that a rank loads", f"{turns[0][0]['modules']:.0f}"


def main() -> None:
    """Print the table."""
    parser = harness.parser(__doc__)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose dmtl is measured")
    options = parser.parse_args()
    load = harness.load()
    with TemporaryDirectory() as folder:
        rows = [*measure_job(options, Path(folder))]
    print(harness.table(("cost", "measured"), rows))
    print(f"\n{harness.computer(load)}")


if __name__ == "__main__":
    main()
