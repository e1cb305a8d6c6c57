"""What a rank costs when each MPI process has one task: time against plain mpi4py, modules, and memory.

    python benchmarks/speed/lean_ranks.py --data FOLDER [--parts job memory planning personalising] [--turns 3]

The parts memory and personalising need MNIST in the folder. --python measures the dmtl of another environment.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from functools import partial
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
README_JOB = (
    f"run --data produc --tasks 0-9 --test 0.7 --algorithm laplacian --rounds 100 --topology {GRAPH} "
    "--byzantine 20% --attack sign-flip --screen auto --quiet"
)
PERSONALISED_JOB = (
    "-m dmtl run --data tasks.npz --algorithm laplacian --topology complete --byzantine 1 --screen trimmed-mean:b=1 "
    "--rounds 100 --quiet"
)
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
    """Run the screened job and the floor in turns."""
    prepare_floor(folder)
    turns = []
    for turn in range(options.turns):
        probe = [str(HERE / "lean_ranks_probe.py"), ".", *README_JOB.split(), "--out", f"run-{turn}"]
        floor = [str(HERE / "lean_ranks_floor.py"), "."]
        for arguments in (floor, probe) if turn % 2 else (probe, floor):
            run(harness.mpi_job(RANKS, options.python, arguments), folder)
        turns.append((read_median_rank(folder, "dmtl"), read_median_rank(folder, "floor")))
    for label, name, floor_name in (
        ("the screened job", "job", "job"),
        ("a round", "round", "round"),
        ("a round with twin and evaluations", "whole round", "round"),
    ):
        floor_seconds = median(floor[floor_name] for _, floor in turns)
        ratios = [ours[name] / floor[floor_name] for ours, floor in turns]
        yield f"{label}, over the floor's {1e3 * floor_seconds:.3g} ms", harness.spread(ratios, 1)
    yield "modules of dmtl that a rank loads", f"{turns[0][0]['modules']:.0f}"


def measure_share(options: Namespace, folder: Path, ranks: int, settings: dict[str, str]) -> str:
    """Return the peak memory of one of so many ranks."""
    arguments = [str(HERE / "lean_ranks_share.py"), str(ranks), json.dumps(GOSSIP | settings)]
    return f"{run([options.python, *arguments], folder).strip()} MB"


def read_mnist(options: Namespace) -> tuple[np.ndarray, np.ndarray]:
    """Return the pixels of all images as rows, and their digits."""
    with np.load(harness.mnist(options.data)) as images:
        return images["X"].reshape(-1, 784), images["y"]


def measure_memory(options: Namespace, folder: Path) -> Iterator[Row]:
    """Divide MNIST among 100 ranks."""
    pixels, digits = read_mnist(options)
    np.savez(folder / "pool.npz", X=pixels, y=digits)
    settings = {"data": "pool.npz", "partition": "iid"}
    yield "memory of a rank, MNIST on 100 ranks", measure_share(options, folder, 100, settings)


def measure_planning(options: Namespace, folder: Path) -> Iterator[Row]:
    """Plan a job whose ranks agree on the scale of many features."""
    settings = {"data": "synthetic:rows=100,features=784", "standardise": "common"}
    yield "planning one of 10,000 ranks with 784 features", measure_share(options, folder, 10_000, settings)


def measure_personalising(options: Namespace, folder: Path) -> Iterator[Row]:
    """Run four tasks of 700 images in one process, with and without the last step in turns."""
    pixels, digits = read_mnist(options)
    np.savez(folder / "tasks.npz", X=pixels[::25], y=digits[::25], task=np.arange(len(digits[::25])) % 4)

    def time_job(flag: str) -> float:
        before = os.times()
        with TemporaryDirectory(dir=folder) as out:
            run([options.python, *PERSONALISED_JOB.split(), flag, "--out", out], folder)
        after = os.times()
        return after.children_user + after.children_system - before.children_user - before.children_system

    turns = harness.alternated(options.turns, partial(time_job, "--personalise"), partial(time_job, "--no-personalise"))
    ratios = [personalised / plain for personalised, plain in turns]
    yield "a personalised job on MNIST over a plain one", harness.spread(ratios, 1)


PARTS = {
    "job": measure_job,
    "memory": measure_memory,
    "planning": measure_planning,
    "personalising": measure_personalising,
}


def main() -> None:
    """Print the table."""
    parser = harness.parser(__doc__, data=True)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose dmtl is measured")
    options = parser.parse_args()
    if {"memory", "personalising"} & set(options.parts):
        harness.require_data(parser, options)
    load = harness.load()
    with TemporaryDirectory() as folder:
        rows = [row for part in options.parts for row in PARTS[part](options, Path(folder))]
    print(harness.table(("cost", "measured"), rows))
    print(f"\n{harness.computer(load)}")


if __name__ == "__main__":
    main()
