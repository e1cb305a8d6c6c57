"""Time of a round: dmtl compared with bare MPI.

    python benchmarks/speed/round_cost.py [--ranks 2 4 8] [--dims 10 1000 100000 1000000]

Bare MPI is the minimum for one round of averaging in Python: persistent requests, one product, one copy. dmtl computes
the same round with its node, checks and states. Both run in one process, in turn and equally often, from the same
start, and must end with the same bits.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from dmtl.core.loop import run
from dmtl.core.types import Vec, View
from dmtl.runtime.memory import keep_freed_memory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness
from benchmarks.harness import alternated, label, line, rounds_for, spread, start_of, timed


def target(d: int) -> float:
    """Return the largest time that a round of dmtl may take, in rounds of bare MPI."""
    return 1.15 if d >= 100_000 else 1.5 if d >= 1000 else 2.5


class Bare:
    """Averaging by MPI and numpy alone."""

    def __init__(self, comm: Any, view: View, d: int) -> None:
        self.weights = view.weights
        self.block = np.zeros((1 + len(view.sources), d))
        self.requests = [comm.Recv_init(self.block[1 + row], source) for row, source in enumerate(view.sources)]
        self.requests += [comm.Send_init(self.block[0], target) for target in view.targets]

    def run(self, x0: Vec, rounds: int) -> Vec:
        from mpi4py import MPI

        start, wait = MPI.Prequest.Startall, MPI.Prequest.Waitall
        requests, weights, block = self.requests, self.weights, self.block
        out = np.empty_like(x0)
        block[0] = x0
        for _ in range(rounds):
            start(requests)
            wait(requests)
            np.dot(weights, block, out)
            block[0] = out
        return out

    def close(self) -> None:
        for request in self.requests:
            request.Free()


def measure(comm: Any, graph: str, d: int, options: argparse.Namespace) -> dict[str, Any]:
    """Measure one row of the table, on every rank of a job."""
    from dmtl.mpi.sync import connect

    x0, duplicate = start_of(comm.rank, d), comm.Dup()
    node = harness.averaging(comm, graph, x0)
    bare = Bare(duplicate, node.view, d)
    exchange = connect(comm, node)
    ends: dict[str, Vec] = {}

    def by_mpi(rounds: int) -> None:
        ends["bare"] = bare.run(x0, rounds)

    def by_dmtl(rounds: int) -> None:
        ends["dmtl"] = run(node, exchange, rounds, state=node.start(x0)).x

    def require_same_bits(rounds: int) -> None:
        equal = ends["bare"].tobytes() == ends["dmtl"].tobytes()
        harness.require(comm, equal, f"after {rounds} rounds on {graph} with d={d} dmtl and bare MPI differ")

    by_mpi(7)  # so few rounds that the models still differ, and an error in one row would show
    by_dmtl(7)
    require_same_bits(7)
    rounds = rounds_for(comm, by_mpi, options.seconds)
    both = [lambda: timed(comm, lambda: by_mpi(rounds)), lambda: timed(comm, lambda: by_dmtl(rounds))]
    seconds = alternated(options.repeats, *both)
    require_same_bits(rounds)
    exchange.close()
    bare.close()
    duplicate.Free()
    return {"graph": label(graph, comm.size), "ranks": comm.size, "d": d, "rounds": rounds, "seconds": seconds}


def worker(options: argparse.Namespace) -> None:
    """Measure all rows of one number of ranks."""
    from mpi4py import MPI

    keep_freed_memory()  # as the command line does; it also holds for bare MPI, which is in the same process
    comm = MPI.COMM_WORLD
    line(comm, {"facts": harness.facts()})
    for graph in options.graphs:
        for d in options.dims:
            line(comm, measure(comm, graph, d, options))


def cost_row(cell: dict[str, Any]) -> list[str]:
    """Return one row of the comparison with bare MPI as text."""
    ratios = [dmtl / bare for bare, dmtl in cell["seconds"]]
    bare, dmtl = (1e6 * median(column) / cell["rounds"] for column in zip(*cell["seconds"], strict=True))
    goal = target(cell["d"])
    return [
        str(cell["ranks"]),
        cell["graph"],
        f"{cell['d']:,}",
        f"{bare:,.1f}",
        f"{dmtl:,.1f}",
        spread(ratios),
        f"{goal:g}",
        "yes" if median(ratios) <= goal else "no",
    ]


def report(cells: list[dict[str, Any]], where: str) -> str:
    """Return the table as text; ``where`` describes the machine."""
    head = ["ranks", "graph", "d", "bare us/round", "dmtl us/round", "dmtl/bare (range)", "target", "met"]
    return f"{where}\n\n{harness.table(head, [cost_row(cell) for cell in cells])}"


def jobs(options: argparse.Namespace) -> list[dict[str, Any]]:
    """Run one MPI job for each number of ranks and graph; two ranks have one graph only."""
    dims = options.dims
    same = ["--repeats", str(options.repeats), "--seconds", str(options.seconds), "--dims", *map(str, dims)]
    results: list[dict[str, Any]] = []
    for ranks in options.ranks:
        # With large messages and many ranks a measurement takes longer than `seconds`: it has at least five rounds.
        timeout = 60 + 10 * (ranks + options.seconds) * len(dims) * (2 + options.repeats)
        for graph in options.graphs[: 1 if ranks == 2 else None]:
            harness.say(f"{ranks} ranks, {label(graph, ranks)} ...")
            results += harness.job(ranks, sys.executable, [__file__, "--worker", "--graphs", graph, *same], timeout)
    return results


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--ranks", type=int, nargs="+", default=[2, 4, 8])
    parser.add_argument("--dims", type=int, nargs="+", default=[10, 1000, 100_000, 1_000_000])
    parser.add_argument("--graphs", nargs="+", choices=harness.GRAPHS, default=list(harness.GRAPHS))
    parser.add_argument("--repeats", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.2, help="length of one measurement")
    parser.add_argument("--json", metavar="FILE", help="write all measured times to this file")
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        return worker(options)
    if min(options.ranks) < 2:
        parser.error("--ranks must be at least 2: one rank sends nothing")
    load = harness.load()
    results = jobs(options)
    cells = [cell for cell in results if "facts" not in cell]
    where = harness.machine(results[0]["facts"], load)
    print(report(cells, where))
    if options.json:
        text = json.dumps({"machine": where, "round_cost": cells}, indent=1)
        Path(options.json).write_text(text + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
