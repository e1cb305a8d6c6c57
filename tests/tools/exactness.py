"""Convergence of every convex method to the minimum: five graphs, three losses, and 2, 8 and 20 tasks.

    python tests/tools/exactness.py [--tasks 2 8 20] [--methods joint-sparse mocha] [--rounds 20000] [--jobs 2]

Synthetic tasks with 4 features and a bias: least squares, logistic, and hinge if a method accepts it. The minimum is
that of a central solver which shares no code with the methods: proximal Newton for penalties, Newton's method on all
variables for smooth objectives, and for the hinge loss the best lower bound from the duals of 'dmtrl'. The objective is
evaluated every 50 rounds, and a run ends when it is within a relative 1e-8 of the minimum. A cell shows on how many
graphs and losses that happened and the largest number of rounds; for all others it shows the gap.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import networkx as nx
import numpy as np

import dmtl
from dmtl.algorithms.lifts.lifted import Lifted
from dmtl.algorithms.penalties.network import Fused
from dmtl.algorithms.penalties.norms import Peaks, Rows
from dmtl.algorithms.penalties.quadratic import Mean
from dmtl.algorithms.penalties.spectral import Clustered, LowRank, Relationship, SquaredNuclear
from dmtl.algorithms.penalties.sums import Dirty, Robust, RobustFeatures
from dmtl.algorithms.penalties.tree import Tree
from dmtl.algorithms.regularised._replicated import Replicated
from dmtl.algorithms.regularised.central import make_problem
from dmtl.algorithms.regularised.central_pnopt import CentralPNOPT
from dmtl.algorithms.wrappers.certified import Certified
from dmtl.core.node import Node, NodeState
from dmtl.core.task import Curved
from dmtl.network.topology import Topology
from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, planned, say, table

TOLERANCE, EVERY = 1e-8, 50
LOSSES = {
    "least-squares": ("least-squares:l2=0.05", 0),
    "logistic": ("logistic:l2=0.05", 2),
    "hinge": ("hinge:l2=0.05", 2),
}
SMOOTH, ALL = ("least-squares", "logistic"), tuple(LOSSES)
"""task and number of classes"""
Objective = Callable[[Sequence[NodeState]], float]
"""from the states of all ranks"""
Builder = Callable[[dmtl.Plan, Sequence[Node]], tuple[Objective, float]]
"""from a run and its nodes to its objective and the minimum"""
Coupling = Callable[[Topology], tuple[float | np.ndarray, np.ndarray]]
"""from a graph to c and Q of ``Coupled``"""


def graphs(tasks: int) -> list[str]:
    """Return five graphs; with two tasks there is only one."""
    if tasks == 2:
        return ["ring"]
    return ["ring", "star", f"grid:{tasks // 4}x4", "small-world:k=4,p=0.3,seed=1", "erdos-renyi:p=0.5,seed=3"]


class Coupled(NamedTuple):
    """The objective sum_t c_t f_t(w_t) + 1/2 tr(W Q W'), W without intercepts where these are free."""

    tasks: Sequence[Any]
    shares: np.ndarray
    """(T,) c"""
    coupling: np.ndarray
    """(T, T) Q"""
    free: int = 0
    """number of intercepts of a task that are not coupled"""

    def pull(self, w: np.ndarray) -> np.ndarray:
        """Return the gradient (T, d) of the coupling."""
        gradient = self.coupling @ w
        gradient[:, w.shape[1] - self.free :] = 0
        return gradient

    def objective(self, w: np.ndarray) -> float:
        """Return the objective of the models ``w`` (T, d)."""
        fit = sum(c * task.loss(row) for c, task, row in zip(self.shares, self.tasks, w, strict=True))
        return fit + float(np.sum(w * self.pull(w))) / 2

    def minimum(self) -> float:
        """Return the minimum by Newton's method on all variables."""
        n, d = len(self.tasks), self.tasks[0].dim
        w = np.zeros((n, d))
        for _ in range(50):
            slope, hessian = self.pull(w), np.kron(self.coupling, np.diag(np.arange(d) < d - self.free))
            for t, task in enumerate(self.tasks):
                slope[t] += self.shares[t] * task.grad(w[t])
                hessian[t * d : t * d + d, t * d : t * d + d] += self.shares[t] * task.curvature(w[t])
            w = w - np.linalg.solve(hessian, slope.ravel()).reshape(n, d)
        return self.objective(w)


def penalised(penalty: Any, plan: dmtl.Plan, nodes: Sequence[Node]) -> tuple[Objective, float]:
    """Return objective and minimum with a penalty on the matrix of all models, or of their parts."""
    central = make_problem([node.task for node in nodes], penalty, plan.info)
    solver = CentralPNOPT(central.penalty)
    state = solver.begin(central, np.zeros((central.penalty.copies * nodes[0].task.dim, len(nodes))))
    values = [np.inf]
    for _ in range(200):
        state = solver.move(central, state)
        values.append(central.objective(state.w))
        if values[-2] - values[-1] <= 1e-15 * abs(values[-1]):
            break
    return lambda states: central.objective(variables(nodes, states)), min(values)


def variables(nodes: Sequence[Node], states: Sequence[NodeState]) -> np.ndarray:
    """Return the variables W (D, T) of a penalty: the models, or both parts of each if the penalty divides them."""
    columns = []
    for node, state in zip(nodes, states, strict=True):
        if isinstance(node.algorithm, Lifted):
            columns.append(node.algorithm.extract_column(state.model, node.task))
        else:
            columns.append(state.model.w if isinstance(node.algorithm, Replicated) else state.x)
    return np.stack(columns, axis=1)


def coupled(form: Coupling, plan: dmtl.Plan, nodes: Sequence[Node]) -> tuple[Objective, float]:
    """Return objective and minimum of models that are coupled by a matrix."""
    shares, matrix = form(plan.topology)
    free = nodes[0].task.intercepts if form is graph_relations else 0
    whole = Coupled([node.task for node in nodes], np.broadcast_to(shares, len(nodes)), matrix, free)
    minimum = whole.minimum() if isinstance(nodes[0].task, Curved) else lower_bound(plan, whole)
    return lambda states: whole.objective(np.stack([state.x for state in states])), minimum


def lower_bound(plan: dmtl.Plan, whole: Coupled) -> float:
    """Return the best lower bound from the duals of 'dmtrl' with the same coupling, to a hundredth of TOLERANCE."""
    delta = float(whole.coupling.sum() / len(whole.coupling))
    same = {"topology": plan.config.topology, "task": plan.config.task, "data": plan.config.data}
    _, nodes = planned(
        {
            **same,
            "seed": 1,
            "standardise": "own",
            "algorithm": f"dmtrl:strength=1.0,delta={delta!r}",
            "ranks": plan.topology.size,
        }
    )
    states, best = None, -np.inf
    for rounds in range(500, 60_001, 500):
        states, models, gap = run_nodes(nodes, rounds, states=states), [], 0.0
        for node, state in zip(nodes, states, strict=True):
            assert isinstance(node.algorithm, Certified)
            models.append(node.algorithm.certified_model(state.model))
            gap += node.algorithm.certificate(state.model, node.task, node.view)
        value = whole.objective(np.stack(models))
        best = max(best, value - gap)
        if gap <= TOLERANCE / 100 * value:
            break
    return best


def common(plan: dmtl.Plan, nodes: Sequence[Node]) -> tuple[Objective, float]:
    """Return objective and minimum of one common model; the objective is that of the worst rank's model."""
    whole = Coupled([node.task for node in nodes], np.ones(len(nodes)), np.zeros((len(nodes), len(nodes))))
    x = np.zeros(nodes[0].task.dim)
    for _ in range(50):
        slope = np.sum([task.grad(x) for task in whole.tasks], axis=0)
        x = x - np.linalg.solve(np.sum([task.curvature(x) for task in whole.tasks], axis=0), slope)

    def worst(states: Sequence[NodeState]) -> float:
        return max(whole.objective(np.tile(state.x, (len(nodes), 1))) for state in states)

    return worst, whole.objective(np.tile(x, (len(nodes), 1)))


def laplacian(topology: Topology) -> np.ndarray:
    """Return the Laplacian (T, T) with unit weights."""
    return np.asarray(nx.laplacian_matrix(topology.graph, weight=None).todense(), float)


def mixing_distance(topology: Topology) -> tuple[float, np.ndarray]:
    """Return the coupling 0.5 (I - M), M the mixing weights."""
    return 1.0, 0.5 * (np.eye(topology.size) - topology.matrix)


def graph_relations(topology: Topology) -> tuple[float, np.ndarray]:
    """Return the coupling L + 0.1 I, L the Laplacian."""
    return 1.0, laplacian(topology) + 0.1 * np.eye(topology.size)


def mixed_effect_kernel(topology: Topology) -> tuple[float, np.ndarray]:
    """Return 0.1 times the inverse of a kernel that is half common to all tasks and half individual."""
    n = topology.size
    return 1.0, 0.1 * np.linalg.inv(0.5 * np.ones((n, n)) + 0.5 * np.eye(n))


def collaborative(topology: Topology) -> tuple[np.ndarray, np.ndarray]:
    """Return the coupling 0.5 L, with losses weighted by degree."""
    return np.diag(laplacian(topology)), 0.5 * laplacian(topology)


_PENALTIES = {
    "l21:strength=0.05": Rows(0.05),
    "l1inf:strength=0.05": Peaks(0.05),
    "nuclear:strength=0.05": LowRank(0.05),
    "squared-nuclear:strength=0.01": SquaredNuclear(0.01),
    "mtrl:strength=0.01,ridge=0.1": Relationship(0.01, 0.1),
    "clustered:k=2,strength=0.1,eta=0.5": Clustered(2, 0.1, 0.5),
    "mean:strength=0.5": Mean(0.5),
    "dirty:shared=0.1,own=0.03": Dirty(0.1, 0.03),
    "robust:low_rank=0.05,outliers=0.05": Robust(0.05, 0.05),
    "robust-features:features=0.05,outliers=0.05": RobustFeatures(0.05, 0.05),
}
METHODS: dict[str, tuple[Builder, tuple[str, ...]]] = {
    "joint-sparse:strength=0.05": (partial(penalised, Rows(0.05)), SMOOTH),
    "trace-norm:strength=0.05": (partial(penalised, LowRank(0.05)), SMOOTH),
    "robust-mtl:low_rank=0.05,outliers=0.05": (partial(penalised, Robust(0.05, 0.05)), SMOOTH),
    "rmtfl:features=0.05,outliers=0.05": (partial(penalised, RobustFeatures(0.05, 0.05)), SMOOTH),
    "clustered:k=2,strength=0.1,eta=0.5": (partial(penalised, Clustered(2, 0.1, 0.5)), SMOOTH),
    "relationship:strength=0.01,ridge=0.1": (partial(penalised, Relationship(0.01, 0.1)), SMOOTH),
    "hierarchical:groups=0|1": (partial(penalised, Tree("0|1")), SMOOTH),
    "smtl:penalty=(nuclear:strength=0.05),accelerate=true": (partial(penalised, LowRank(0.05)), SMOOTH),
    "mean-regularised:strength=0.5": (partial(penalised, Mean(0.5)), SMOOTH),
    "dirty:shared=0.1,own=0.03": (partial(penalised, Dirty(0.1, 0.03)), SMOOTH),
    "network-lasso:strength=0.05": (partial(penalised, Fused(0.05)), SMOOTH),
    "pdmm:cap=0.05": (partial(penalised, Fused(0.05)), SMOOTH),
    "laplacian:strength=0.5": (partial(coupled, mixing_distance), SMOOTH),
    "amtl:strength=0.5": (partial(coupled, mixing_distance), SMOOTH),
    "dinuzzo:strength=0.1,share=0.5,steps=12": (partial(coupled, mixed_effect_kernel), SMOOTH),
    "mocha:strength=1.0,delta=0.1": (partial(coupled, graph_relations), ALL),
    "dmtrl:strength=1.0,delta=0.1": (partial(coupled, graph_relations), ALL),
    "pmtl:strength=1.0,delta=0.1": (partial(coupled, graph_relations), ALL),
    "private-coordinate-descent:strength=0.5": (partial(coupled, collaborative), SMOOTH),
    "collaborative:strength=0.5": (partial(coupled, collaborative), SMOOTH),
    "pdmm": (common, SMOOTH),
    "gradient-tracking": (common, SMOOTH),
    **dict.fromkeys(("nids", "extra", "pg-extra", "dadmm"), (common, SMOOTH)),
    **{
        f"{engine}:penalty=({spec})": (partial(penalised, penalty), SMOOTH)
        for spec, penalty in _PENALTIES.items()
        for engine in ("nids", "pg-extra", "dadmm")
    },
}


def run(rounds: int, spec: str, tasks: int, loss: str, graph: str) -> tuple[int, float]:
    """Run a method until it is within TOLERANCE of the minimum, and return the rounds and the relative gap."""
    task, classes = LOSSES[loss]
    data = f"synthetic:shape=clustered,clusters=2,features=4,rows=40,classes={classes}"
    plan, nodes = planned(
        {
            "seed": 1,
            "standardise": "own",
            "data": data,
            "task": task,
            "topology": graph,
            "ranks": tasks,
            "algorithm": spec,
        }
    )
    states, (objective, minimum) = None, METHODS[spec][0](plan, nodes)
    for done in range(EVERY, rounds + 1, EVERY):
        states = run_nodes(nodes, done, states=states)
        gap = (objective(states) - minimum) / abs(minimum)
        if gap <= TOLERANCE:
            break
    return done, gap


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--tasks", nargs="+", type=int, default=[2, 8, 20])
    flags.add_argument("--methods", nargs="+", default=[], help="beginnings of their names; by default all")
    flags.add_argument("--rounds", type=int, default=20_000)
    flags.add_argument("--jobs", type=int, default=1)
    given = flags.parse_args()
    specs = [spec for spec in METHODS if not given.methods or spec.startswith(tuple(given.methods))]
    rows = []
    with ProcessPoolExecutor(given.jobs) as pool:
        for spec in specs:
            cells = []
            for tasks in given.tasks:
                cases = [(loss, graph) for loss in METHODS[spec][1] for graph in graphs(tasks)]
                results = list(pool.map(partial(run, given.rounds, spec, tasks), *zip(*cases, strict=True)))
                misses = [
                    f"; {loss}, {graph}: {gap:.0e}"
                    for (loss, graph), (_, gap) in zip(cases, results, strict=True)
                    if not abs(gap) <= TOLERANCE
                ]
                most = max(done for done, _ in results)
                cells.append(f"{len(results) - len(misses)} of {len(results)}, {most}" + "".join(misses))
                say(f"{spec}, {tasks} tasks: {cells[-1]}")
            rows.append([f"`{spec}`", *cells])
    print(table(["method", *(f"{tasks} tasks" for tasks in given.tasks)], rows))


if __name__ == "__main__":
    main()
