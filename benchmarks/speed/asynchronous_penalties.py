"""The trace norm and joint sparsity on asynchronous ranks: how exact they are, and how soon they are near the minimum.

    python benchmarks/speed/asynchronous_penalties.py [--seeds 3] [--rounds 800]

The excess is the objective of the ranks' current models over the central minimum, minus 1. Time is virtual: a round
takes one tick, and ten on rank 3. The synchronous method is the default one, ADMM with exact averages.
"""

from __future__ import annotations

import math
import sys
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np

import dmtl
from dmtl.algorithms.penalties.intercepts import free
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat
from dmtl.network.conditions import TICK
from dmtl.runtime.local.simulated_async import simulate_async, synchronous_times
from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, planned, table

PROBLEMS: dict[str, dict[str, Any]] = {
    "synthetic, 6 tasks": {"data": "synthetic", "ranks": 6},
    "low rank, 20 rows, 30 features": {"data": "synthetic:shape=low-rank,features=30,rows=20", "ranks": 10},
    "logistic, 8 tasks": {"data": "synthetic:shape=low-rank,classes=2", "task": "logistic", "ranks": 8},
    "hsb82, 12 schools": {"data": "hsb82", "tasks": "0-11"},
}
METHODS = ("trace-norm", "joint-sparse")
GRAPHS = ("complete", "ring")
SLOW = {"slow": "3:10x"}
ASYNCHRONOUS = {**SLOW, "transport": "simulated-async"}
BAD_LINKS = {"link": f"jitter={20 * TICK},drop=0.2"}
"""Messages are up to 20 ticks late, and a fifth of them is lost."""
NEAR = 0.01
CENTRAL_TOLERANCE = 1e-9


class Problem:
    """The objective of a method on some data, and its minimum by FISTA on all data in one place."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self.settings = settings
        _, nodes = self.plan({"topology": "complete"})
        self.tasks = [node.task for node in nodes]
        self.penalty = free(nodes[0].algorithm.penalty, self.tasks[0].intercepts)
        self.minimum = self.objective(self._solve_centrally())

    def plan(self, more: dict[str, Any]) -> tuple[dmtl.Plan, list[Node]]:
        return planned({**self.settings, **more})

    def objective(self, models: Mat) -> float:
        losses = sum(task.loss(model) for task, model in zip(self.tasks, models, strict=True))
        return losses + self.penalty.value(models.T)

    def excess(self, states: list[NodeState]) -> float:
        return self.objective(np.array([state.x for state in states])) / self.minimum - 1

    def _solve_centrally(self) -> Mat:
        step = 1 / max(task.smoothness for task in self.tasks)
        models = extrapolated = np.zeros((len(self.tasks), self.tasks[0].dim))
        since_restart = 0
        while True:
            gradients = np.array([task.grad(model) for task, model in zip(self.tasks, extrapolated, strict=True)])
            following = self.penalty.prox((extrapolated - step * gradients).T, step).T
            if np.linalg.norm(following - extrapolated) <= CENTRAL_TOLERANCE * np.linalg.norm(following):
                return following
            since_restart = 0 if np.vdot(extrapolated - following, following - models) > 0 else since_restart + 1
            extrapolated = following + since_restart / (since_restart + 3) * (following - models)
            models = following


def measure_excess(problem: Problem, graph: str, rounds: int) -> float:
    """Return the excess after every rank has done its rounds, with a slow rank and bad links."""
    plan, nodes = problem.plan({"topology": graph, **ASYNCHRONOUS, **BAD_LINKS})
    return problem.excess(simulate_async(nodes, rounds, plan.conditions))


def time_synchronous(problem: Problem, graph: str) -> float:
    """Return the ticks until the excess is first below 1 %."""
    plan, nodes = problem.plan({"topology": graph, **SLOW})
    rounds = 1
    states = run_nodes(nodes, rounds)
    while problem.excess(states) > NEAR:
        rounds += 1
        states = run_nodes(nodes, rounds, states=states)
    return synchronous_times([node.view for node in nodes], rounds, plan.conditions)[-1].max() / TICK


def time_asynchronous(problem: Problem, graph: str, ticks: float) -> float:
    """Return the ticks from which on the excess stays below 1 %, in a run of that length; else infinity."""
    plan, nodes = problem.plan({"topology": graph, **ASYNCHRONOUS})
    current: dict[int, NodeState] = {}
    near_since = math.inf

    def record(rank: int, state: NodeState, time: float) -> None:
        nonlocal near_since
        current[rank] = state
        if time and rank == 0:  # once in each tick, which rounds the result up
            is_near = problem.excess(list(current.values())) <= NEAR
            near_since = min(near_since, time / TICK) if is_near else math.inf

    simulate_async(nodes, sys.maxsize, plan.conditions, record=record, until=ticks * TICK)
    return near_since


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=3, help="draws of the data, the split and the delays")
    flags.add_argument("--rounds", type=int, default=800, help="rounds of every rank under bad links")
    given = flags.parse_args()
    rows = []
    for (name, settings), method in product(PROBLEMS.items(), METHODS):
        problems = [Problem({**settings, "algorithm": method, "seed": seed}) for seed in range(given.seeds)]
        for graph in GRAPHS:
            excess = max(measure_excess(problem, graph, given.rounds) for problem in problems)
            waiting = np.array([time_synchronous(problem, graph) for problem in problems])
            not_waiting = np.array([time_asynchronous(problem, graph, waiting.max()) for problem in problems])
            times = [f"{waiting.mean():.0f}", f"{not_waiting.mean():.0f}", f"{(not_waiting / waiting).max():.2f}"]
            rows.append([name, method, graph, f"{excess:.0e}", *times])
    head = ["data", "method", "graph", "largest excess", "ticks, synchronous", "asynchronous", "largest ratio"]
    print(table(head, rows))


if __name__ == "__main__":
    main()
