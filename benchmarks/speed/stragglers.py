"""Cost of waiting: synchronous and asynchronous rounds if one rank is slow, or all ranks are delayed at random.

    python benchmarks/speed/stragglers.py [--tasks 15] [--rounds 10] [--seeds 20]

Three tables with the layout of those of Baytas, Yan, Jain and Zhou, "Asynchronous multi-task learning", ICDM 2016, for
synthetic least squares (50 features, 100 rows per task) on a virtual clock. The same options print the same digits on
every machine. The gap is the joint objective minus its minimum, relative to that difference at the start.

1. One rank is k times slower: seconds until the gap is 0.001.
2. Every round takes a constant offset and a random part: seconds until every rank has done its rounds ('each'), or
   until all ranks together have done as many as synchronous ranks would have ('in all', as a server counts them).
3. The dynamic step of AMTL compared with the fixed one: the gap after the same number of rounds.
"""

from __future__ import annotations

import math
import sys
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import networkx as nx
import numpy as np

from dmtl.algorithms.coupled.amtl import AMTL
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core.channel import Age, Channel
from dmtl.core.node import Node, NodeState
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.synthetic import Synthetic
from dmtl.runtime.local.simulated_async import simulate_async, synchronous_times
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.tasks.least_squares import LeastSquares, LeastSquaresTask

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import metropolis, parser, table

FEATURES, ROWS = 50, 100
STRENGTH = 10.0
SPREAD = 4.0
"""longest random part of a round in the second table, in offsets. The paper gives none; ten rounds take 30 offsets"""
SLOW = 2
"""the slow rank of the first table"""


@dataclass(frozen=True)
class Slow:
    """Rounds of one second, and of ``factor`` seconds on the slow rank; messages take no time."""

    factor: float

    def cost(self, rank: int, round: int) -> float:
        return self.factor if rank == SLOW else 1.0

    def delay(self, round: int, source: int, target: int) -> float:
        return 0.0


@dataclass(frozen=True)
class Offset:
    """Rounds of ``offset`` (1 + spread u) seconds, u drawn from U[0, 1) for each rank and round."""

    offset: float
    spread: float
    seed: int

    def cost(self, rank: int, round: int) -> float:
        return self.offset * (1 + self.spread * stream(self.seed, Purpose.LINK, rank, round).random())

    def delay(self, round: int, source: int, target: int) -> float:
        return 0.0


class Problem:
    """Related least-squares tasks on a graph, and the exact minimiser of their joint objective."""

    def __init__(self, graph: nx.Graph, seed: int = 0) -> None:
        n = len(graph)
        pool = Synthetic(shape="low-rank", features=FEATURES, rows=ROWS).load(n, seed)
        self.topology = metropolis(graph)
        self.tasks = [_task(pool.x[pool.task == t], pool.y[pool.task == t]) for t in range(n)]
        self.hessian = STRENGTH * np.kron(np.eye(n) - self.topology.matrix, np.eye(FEATURES))
        for t, task in enumerate(self.tasks):
            block = slice(FEATURES * t, FEATURES * (t + 1))
            self.hessian[block, block] += task.vectors @ np.diag(task.values) @ task.vectors.T
        slope = np.concatenate([task.grad(np.zeros(FEATURES)) for task in self.tasks])
        self.minimiser = np.linalg.solve(self.hessian, -slope)
        self.first = self._excess(np.zeros(n * FEATURES))

    def nodes(self, algorithm: AMTL | Laplacian, age: Age | None = None, reach: int = 0) -> list[Node]:
        """Return the nodes of all ranks; ``age`` and ``reach`` as in ``Channel``."""
        made = []
        for rank, task in enumerate(self.tasks):
            view = self.topology.view(rank)
            channel = Channel(view, algorithm.message_shape(task), age=age, reach=reach) if age else None
            made.append(Node(view, task, algorithm, Average(), channel=channel))
        return made

    def gap(self, x: Mat) -> float:
        """Return the gap of the models ``x`` (n, d): the objective minus its minimum, 1 at the start."""
        return self._excess(x.ravel()) / self.first

    def _excess(self, x: Vec) -> float:
        error = x - self.minimiser
        return float(error @ self.hessian @ error) / 2


def _task(x: Mat, y: Vec) -> LeastSquaresTask:
    return LeastSquares(bias=False).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0]))


class FirstTime:
    """The first time at which the gap of all current models is below ``tolerance``; called after each round."""

    def __init__(self, problem: Problem, tolerance: float) -> None:
        self.problem, self.tolerance = problem, tolerance
        self.x = np.zeros((len(problem.tasks), FEATURES))
        self.time = math.inf

    def __call__(self, rank: int, state: NodeState, time: float | None = None) -> None:
        self.x[rank] = state.x
        if self.time == math.inf and self.problem.gap(self.x) < self.tolerance:
            self.time = state.view.round if time is None else time


def synchronous_rounds(problem: Problem, algorithm: AMTL | Laplacian, tolerance: float) -> int:
    """Return the rounds until the gap is below ``tolerance``; they do not depend on the times of the rounds."""
    first = FirstTime(problem, tolerance)
    run_nodes(problem.nodes(algorithm), 1000, first)
    return int(first.time)


def one_slow(tasks: int) -> str:
    """Return the first table."""
    problem, tolerance = Problem(nx.cycle_graph(tasks)), 1e-3
    views = [node.view for node in problem.nodes(Laplacian())]
    methods = (Laplacian(STRENGTH), AMTL(STRENGTH), AMTL(STRENGTH, relaxation=1.0))
    rounds = [synchronous_rounds(problem, method, tolerance) for method in methods]
    rows = []
    for factor in (1.0, 3.0, 10.0, 30.0):
        timing = Slow(factor)
        cells = [synchronous_times(views, count, timing)[-1].max() for count in rounds[:2]]
        for method in methods[1:]:
            first = FirstTime(problem, tolerance)
            simulate_async(problem.nodes(method), 10**9, timing, record=first, until=2 * factor * rounds[1])
            cells.append(first.time)
        mean = (tasks - 1 + factor) / tasks
        rows.append([f"{factor:g}", *(f"{cell:.0f}" for cell in cells), f"{cells[0] / cells[-1]:.1f}", f"{mean:.2f}"])
    head = ["k", "laplacian, sync", "amtl 0.9, sync", "amtl 0.9, async", "amtl 1, async", "gain", "mean cost"]
    return table(head, rows)


def all_random(rounds: int, seeds: int) -> str:
    """Return the second table, for complete graphs."""
    rows = []
    for offset in (5.0, 10.0, 30.0):
        for tasks in (5, 10, 15):
            problem = Problem(nx.complete_graph(tasks))
            results = [_both(problem, rounds, Offset(offset, SPREAD, seed)) for seed in range(seeds)]
            waiting, each, together, *gaps = np.mean(results, axis=0)
            seconds = [f"{time:.0f}" for time in (waiting, each, together)]
            gains = [f"{waiting / time:.2f}" for time in (each, together)]
            rows.append([f"{offset:g}", str(tasks), *seconds, *gains, *(f"{gap:.2f}" for gap in gaps)])
    head = ["offset", "tasks", "sync, s", "async, s: each", "in all", "gain: each", "in all"]
    return table([*head, "gap: sync", "each", "in all"], rows)


def _both(problem: Problem, rounds: int, timing: Offset) -> tuple[float, ...]:
    """Return times and gaps of synchronous ranks, and of asynchronous ones with as many rounds each, and in all."""
    nodes, n = problem.nodes(AMTL(STRENGTH, relaxation=1.0)), len(problem.tasks)
    waiting = synchronous_times([node.view for node in nodes], rounds, timing)[-1].max()
    synchronous = run_nodes(nodes, rounds)
    ends: list[float] = []
    each = simulate_async(nodes, rounds, timing, record=lambda rank, state, time: ends.append(time))
    times: list[float] = []
    simulate_async(nodes, 3 * rounds, timing, record=lambda rank, state, time: times.append(time))
    together = times[n + n * rounds - 1]  # the first n are those of time 0
    in_all = simulate_async(nodes, 3 * rounds, timing, until=together)
    gaps = [problem.gap(np.array([state.x for state in states])) for states in (synchronous, each, in_all)]
    return waiting, max(ends), together, *gaps


def dynamic_step(tasks: int, rounds: int) -> str:
    """Return the third table, for a complete graph."""
    problem = Problem(nx.complete_graph(tasks))
    rows = []
    for delay in (0, 5, 10, 20):
        for eta in (0.1, 0.3):
            gaps = []
            for method in (
                AMTL(STRENGTH, relaxation=eta),
                AMTL(STRENGTH, relaxation=eta, dynamic=True),
                AMTL(STRENGTH, relaxation=1.0),
            ):
                states = run_nodes(problem.nodes(method, _late(delay), 2 * delay), rounds)
                gaps.append(problem.gap(np.array([state.x for state in states])))
            rows.append([str(delay), f"{eta:g}", *(f"{gap:.2e}" for gap in gaps), f"{gaps[0] / gaps[1]:.2f}"])
    return table(["delay", "eta", "fixed", "dynamic", "full step", "fixed/dynamic"], rows)


def _late(delay: int) -> Age:
    """Return the age of the newest message received, if a message takes ``delay`` to 2 ``delay`` rounds at random."""

    @cache
    def duration(round: int, source: int, target: int) -> float:
        return delay * (1 + stream(round, Purpose.LINK, source, target).random())

    def age(round: int, source: int, target: int) -> int:
        return next((a for a in range(round + 1) if duration(round - a, source, target) < a + 1), -1)

    return age


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--tasks", type=int, default=15, help="ranks of the first and the third table")
    flags.add_argument("--rounds", type=int, default=10, help="rounds of every rank in the second table")
    flags.add_argument("--seeds", type=int, default=20, help="draws of the delays in the second table")
    given = flags.parse_args()
    print(f"Virtual seconds until the gap is 0.001, ring of {given.tasks}, rank {SLOW} k times slower:\n")
    print(one_slow(given.tasks), flush=True)
    print(f"\nVirtual seconds for {given.rounds} rounds of every rank, mean of {given.seeds} draws:\n")
    print(all_random(given.rounds, given.seeds), flush=True)
    print(f"\nGap after 40 rounds, messages delayed by 1 to 2 times 'delay' rounds at random, {given.tasks} tasks:\n")
    print(dynamic_step(given.tasks, 40), flush=True)


if __name__ == "__main__":
    main()
