"""Processor time and peak memory of ``dmtl run`` and ``dmtl predict`` at ten times the rows and ten times the tasks.

    python benchmarks/speed/tables.py [--rows 100000] [--tasks 100] [--rounds 5]

The table has five columns of numbers, one of categories and an identifier. Each command is a process of its own, and
its start is included. The exit code is 1 if a figure grows more than twelve times.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

MOST = 12
BLOCK = 10_000
"""rows that are written at a time: the peak memory of a child is at least that of its parent"""


def write(path: Path, rows: int, tasks: int) -> None:
    rng = np.random.default_rng(0)
    with path.open("w") as file:
        file.write("id,task,ward,a,b,c,d,e,y\n")
        for start in range(0, rows, BLOCK):
            numbers = rng.standard_normal((min(BLOCK, rows - start), 6)).round(4).tolist()
            for row, cells in enumerate(numbers, start):
                file.write(f"P{row},site {row % tasks},{'uvw'[row % 3]},{','.join(map(str, cells))}\n")


def cost(*arguments: object) -> tuple[float, float]:
    """Return the processor seconds and the peak megabytes of a command."""
    with subprocess.Popen([sys.executable, "-m", "dmtl", *map(str, arguments)]) as child:
        _, status, used = os.wait4(child.pid, 0)
    if status:
        raise SystemExit(f"dmtl {arguments[0]} has failed")
    return used.ru_utime + used.ru_stime, used.ru_maxrss / (1e6 if sys.platform == "darwin" else 1e3)


def measured(rows: int, tasks: int, rounds: int) -> list[float]:
    with TemporaryDirectory() as name:
        table, run = Path(name, "rows.csv"), Path(name, "run")
        write(table, rows, tasks)
        data = f"{table},categories=onehot,drop=id"
        training = cost("run", "-q", "--data", data, "--algorithm", "laplacian", "--rounds", rounds, "--out", run)
        return [*training, *cost("predict", run, "--data", table, "--out", Path(name, "predicted.csv"))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--tasks", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=5)
    given = parser.parse_args()
    sizes = [(given.rows, given.tasks), (10 * given.rows, given.tasks), (given.rows, 10 * given.tasks)]
    print("| rows | tasks | run, s | run, MB | predict, s | predict, MB |\n|---|---|---|---|---|---|")
    results = []
    for rows, tasks in sizes:
        results.append(measured(rows, tasks, given.rounds))
        cells = [f"{value:.1f}" if index % 2 == 0 else f"{value:.0f}" for index, value in enumerate(results[-1])]
        print(f"| {rows:,} | {tasks:,} | {' | '.join(cells)} |", flush=True)
    growth = np.max(np.array(results[1:]) / results[0])
    print(f"\nlargest growth: {growth:.1f} times")
    sys.exit(int(growth > MOST))


if __name__ == "__main__":
    main()
