"""A ring with one slow rank on a virtual clock, for the figure of waiting in figures/how_it_works.py.

The tasks are generated least-squares problems. The gap is the joint objective minus its minimum, relative to that
difference at the start.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import networkx as nx
import numpy as np

from benchmarks.harness import metropolis
from dmtl.algorithms.coupled.amtl import AMTL
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.synthetic import Synthetic
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.tasks.least_squares import LeastSquares, LeastSquaresTask

FEATURES, ROWS = 50, 100
STRENGTH = 10.0
SLOW = 2
"""The slow rank."""


@dataclass(frozen=True)
class Slow:
    """Rounds of one second, and of ``factor`` seconds on the slow rank; messages take no time."""

    factor: float

    def cost(self, rank: int, round: int) -> float:
        return self.factor if rank == SLOW else 1.0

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

    def nodes(self, algorithm: AMTL | Laplacian) -> list[Node]:
        """Return the nodes of all ranks."""
        return [Node(self.topology.view(rank), task, algorithm, Average()) for rank, task in enumerate(self.tasks)]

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
