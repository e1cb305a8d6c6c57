"""Cost of methods without a server: rounds and bytes per edge until the objective is near its minimum.

    python benchmarks/speed/costs.py [--rounds 6000] [--graphs ring torus small-world] [--blocks "trace norm"]

Least squares with 10 features and 30 rows per task, related by a matrix of rank 3; a ring of 20, a torus of 4 x 4 and a
small world of 32. All methods of a block solve the same problem, one of ``exactness.py``, which computes the minimum. A
strength that is not in the name is a tenth of the smallest one that makes all models 0. A cell shows the rounds, and
the kilobytes per edge and direction, until the objective of all models is within a thousandth and a millionth of its
minimum and stays there. The objective is evaluated in every round; a run ends after 100 rounds within a millionth. The
rounds of central solvers are iterations, and their bytes are those that a task would exchange with a server: d numbers
up and as many down.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from time import perf_counter
from typing import Any

import numpy as np

import dmtl
from dmtl.algorithms.regularised.central import CentralFISTA, CentralISTA, Problem
from dmtl.core.loop import Stop
from dmtl.core.node import Node, NodeState
from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, planned, save_csv, say, table
from benchmarks.speed.costs_problems import BLOCKS, Block, central, missing
from tests.tools.exactness import Builder

GRAPHS = {"ring": ("ring", 20), "torus": ("torus:4x4", 16), "small-world": ("small-world:k=4,p=0.3,seed=1", 32)}
TOLERANCES = (1e-3, 1e-6)
CONVERGED_ROUNDS = 100
"""rounds within the last tolerance after which a run ends: three steps of the replicated form on the small world"""


def run(graph: str, algorithm: str) -> tuple[dmtl.Plan, list[Node]]:
    """Return the run of a method and its nodes."""
    topology, ranks = GRAPHS[graph]
    data = "synthetic:shape=low-rank,features=10,rows=30"
    settings = {"data": data, "standardise": "own", "topology": topology, "ranks": ranks}
    return planned({**settings, "algorithm": algorithm, "seed": 1})


class Gaps:
    """The relative gap to the minimum, round by round."""

    def __init__(self, minimum: float) -> None:
        self.minimum, self.gaps, self.converged_for = minimum, [], 0

    def add(self, objective: float) -> bool:
        """Add a round and return whether the run can end."""
        self.gaps.append((objective - self.minimum) / abs(self.minimum))
        self.converged_for = self.converged_for + 1 if self.gaps[-1] <= TOLERANCES[-1] else 0
        return self.converged_for > CONVERGED_ROUNDS

    def cells(self, numbers: int) -> list[str]:
        """Return the rounds after which each tolerance is kept, and kB per edge and direction; "-" if it is not."""
        texts = []
        for tolerance in TOLERANCES:
            above = np.flatnonzero(~(np.array(self.gaps) <= tolerance))
            count = int(above[-1]) + 1 if len(above) else 0
            reached = count < len(self.gaps)
            texts.append(f"{count} ({count * numbers * 8 / 1000:.3g} kB)" if reached else "-")
        return texts


def central_cells(problem: Problem, solver: Any, minimum: float, most: int = 20_000) -> list[str]:
    """Return the cells of a central solver."""
    gaps, shape = Gaps(minimum), (problem.penalty.copies * problem.tasks[0].dim, len(problem.tasks))
    state = solver.begin(problem, np.zeros(shape))
    for _ in range(most):
        if gaps.add(problem.objective(state.w)):
            break
        state = solver.move(problem, state)
    return gaps.cells(problem.tasks[0].dim)


def network_cells(plan: dmtl.Plan, nodes: list[Node], builder: Builder, rounds: int) -> tuple[list[str], float]:
    """Return the cells of a method on the network, and the minimum."""
    objective, minimum = builder(plan, nodes)
    gaps, stop, states = Gaps(minimum), Stop(rounds), []

    def record(rank: int, state: NodeState) -> None:
        states.append(state)
        if len(states) == len(nodes):
            if gaps.add(objective(states)):
                stop.round = 0
            states.clear()

    run_nodes(nodes, rounds, record, stop=stop)
    f, d = nodes[0].message_shape
    return gaps.cells(f * d), minimum


def label(spec: str) -> str:
    """Return a method's specification without settings that depend on data or graph."""
    return re.sub(r"[:,](?=\)|$)", "", re.sub(r"\w+=\{\w+\},?", "", spec))


def block_rows(graph: str, block: Block, rounds: int) -> dict[str, list[str]]:
    """Return the cells of each method of a block on one graph."""
    plan, nodes = run(graph, "local")
    tasks = [node.task for node in nodes]
    values = block.fill(tasks)
    builder = block.problem(values)
    rows, minimum = {}, np.nan
    for spec in block.methods:
        start = perf_counter()
        cells, minimum = network_cells(*run(graph, spec.format(**values)), builder, rounds)
        rows[f"`{label(spec)}`"] = cells
        say(f"{graph} {label(spec)}: {', '.join(cells)}; {perf_counter() - start:.1f} s")
    problem, solvers = central(builder, plan, tasks), {}
    for title, solver in (("ISTA", CentralISTA), ("FISTA", CentralFISTA)):
        start = perf_counter()
        solvers[f"{block.title}: central {title}"] = cells = central_cells(problem, solver(problem.penalty), minimum)
        say(f"{graph} {block.title}, central {title}: {', '.join(cells)}; {perf_counter() - start:.1f} s")
    return solvers | rows


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--rounds", type=int, default=6000)
    flags.add_argument("--graphs", nargs="+", default=list(GRAPHS), choices=GRAPHS)
    titles = [block.title for block in BLOCKS]
    flags.add_argument("--blocks", nargs="+", default=titles, choices=titles, metavar="BLOCK", help=", ".join(titles))
    flags.add_argument("--csv", type=Path, help="write the table into this file too")
    given = flags.parse_args()
    if missing():
        say(f"methods of exactness.py that are in no block: {', '.join(missing())}")
    rows: dict[tuple[str, str], list[str]] = {}
    for graph in given.graphs:
        for block in BLOCKS:
            if block.title in given.blocks:
                for name, cells in block_rows(graph, block, given.rounds).items():
                    rows.setdefault((block.title, name), []).extend(cells)
    head = ["method", *(f"{graph}, {tolerance:g}" for graph in given.graphs for tolerance in TOLERANCES)]
    lines = [[name, *cells] for (_, name), cells in rows.items()]
    print(table(head, lines))
    save_csv(given.csv, head, lines)


if __name__ == "__main__":
    main()
