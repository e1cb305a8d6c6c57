"""Small networks with known answers, for tests: quadratic tasks on a graph."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache

import networkx as nx
import numpy as np

from dmtl.algorithms._relay.schedule import count_passes, plan_schedule
from dmtl.algorithms._relay.selection import Selection
from dmtl.algorithms.auto.mixed_model.gossip import Gossip
from dmtl.algorithms.auto.mixed_model.method import MixedModel
from dmtl.algorithms.auto.mixed_model.records import Codec
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.algorithms.common.slopes import resolve_method_strengths
from dmtl.algorithms.consensus.graph_info import CentralMethod, GraphMethod
from dmtl.core._observations import Observations
from dmtl.core.channel import Channel
from dmtl.core.likelihood import Expansion, Likelihood
from dmtl.core.mixing import Mixer
from dmtl.core.node import Node, NodeState
from dmtl.core.random import Purpose, make_rng
from dmtl.core.task import Curved, Dual, Proximable, Smooth, Weighted, as_task
from dmtl.core.types import Attack, Inbox, Screen
from dmtl.network.conditions import Conditions
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.screens.average import Average
from dmtl.stats.mixed.summary import Design
from tests.support.shortcuts import make_graph_info

GRAPHS = {
    "ring": nx.cycle_graph(8),
    "star": nx.star_graph(7),
    "random": nx.gnp_random_graph(8, 0.5, seed=3),
    "pair": nx.path_graph(2),
    "alone": nx.empty_graph(1),
}


@dataclass(frozen=True)
class Quadratic(Smooth, Proximable, Curved, Dual, Weighted, Likelihood):
    """loss(w) = (w - b) . H (w - b) / 2; minimiser b."""

    hessian: np.ndarray
    b: np.ndarray
    training_rows: int = 100
    values: np.ndarray = field(init=False)
    rows: np.ndarray = field(init=False)
    """(d, d) X: loss(w) = |X w - y|^2 / (2 d) + ridge / 2 |w|^2 + constant"""
    ridge: float = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "values", np.linalg.eigvalsh(self.hessian))
        object.__setattr__(self, "ridge", float(self.values[0]) / 2)
        bare = self.dim * (self.hessian - self.ridge * np.eye(self.dim))
        object.__setattr__(self, "rows", np.linalg.cholesky(bare).T)

    @property
    def dim(self) -> int:
        return len(self.b)

    @property
    def smoothness(self) -> float:
        return float(self.values[-1])

    def loss(self, w, rng=None):
        return float((w - self.b) @ self.hessian @ (w - self.b)) / 2

    def grad(self, w, rng=None):
        g = self.hessian @ (w - self.b)
        return g if rng is None else g + rng.standard_normal(self.dim)

    def curvature(self, w):
        return self.hessian

    def misfit(self, w):
        return self.loss(w)

    def expansion(self, w):
        return Expansion(self.grad(w), self.hessian, np.ones((1, 1)))

    def _get_observations(self, keeps_sparse=False):
        # Repeated rows show that there is no noise, so that the evidence chooses no ridge.
        x = np.tile(np.linalg.cholesky(self.hessian).T / 2, (4, 1))
        return Observations("gaussian", x, x @ self.b, np.ones(len(x)), np.zeros(len(x)))

    def alone(self):
        return self.b, 1.0

    @property
    def held_out_rows(self) -> int:
        return self.dim

    def held_out_losses(self, models):
        return ((models - self.b) @ np.linalg.cholesky(self.hessian)) ** 2 / 2

    def prox(self, v, rho):
        left = self.hessian + rho * np.eye(self.dim)
        return np.linalg.solve(left, self.hessian @ self.b + rho * v)

    @property
    def targets(self):
        """(d,) y."""
        return np.linalg.solve(self.rows.T, self.dim * self.hessian @ self.b)

    def conjugate(self, alpha):
        y = self.targets
        constant = self.b @ self.hessian @ self.b / 2 - y @ y / (2 * self.dim)
        return float(np.mean(alpha * (alpha / 2 - y))) - constant

    def dual_step(self, row, alpha, z, q):
        return alpha + (float(self.targets[row]) - z - alpha) / (1 + q)

    def dual_steps(self, alpha, z, q):
        return alpha + (self.targets - z - alpha) / (1 + q)

    def row_losses(self, models):
        return np.repeat([[self.loss(w)] for w in models], self.training_rows, axis=1)

    def weighted_grad(self, w, weights, rng=None):
        return weights.mean() * self.grad(w, rng)

    def blend(self, models, shares):
        return self.evaluate(shares @ models)

    def evaluate(self, w):
        return {"distance": float(np.linalg.norm(w - self.b))}


def quadratics(n: int, d: int = 4, seed: int = 0) -> list[Quadratic]:
    """n tasks with eigenvalues between 1 and 3."""
    rng = np.random.default_rng(seed)
    tasks = []
    for _ in range(n):
        q, _ = np.linalg.qr(rng.standard_normal((d, d)))
        tasks.append(Quadratic((q * rng.uniform(1, 3, d)) @ q.T, rng.standard_normal(d)))
    return tasks


def sealed_gossip(topology: Topology, tasks: Sequence, dtype=np.float64) -> Gossip:
    """The algorithm of 'mixed-model' for least squares, as the planner would set it up."""
    design = Design("gaussian", tasks[0].dim, 1, bool(tasks[0].intercepts))
    codec = Codec(design, dtype)
    links = topology.mixing.links
    selection = Selection(links, links.size)
    session = Session(
        codec, plan_schedule(selection, count_passes(design), codec.record_bytes, Conditions(), False), selection
    )
    session.prepare_tasks(dict(enumerate(tasks)))
    session.accept_announcements([session.seal_first_summaries(rank) for rank in range(len(tasks))])
    return Gossip(session)


def network(
    graph: nx.Graph,
    algorithm,
    tasks: Sequence,
    screen: Screen | None = None,
    byzantine: Mapping[int, Attack] | None = None,
    stochastic: bool = False,
    joins: Mapping[int, int] | None = None,
    **links,
) -> list[Node]:
    """A node per vertex, Metropolis weights; ``links`` are settings of its channel: age, reach, schedule."""
    attacks = dict(byzantine or {})
    topology = Topology(graph, metropolis(graph))
    rushing = [rank for rank, attack in attacks.items() if attack.rushing]
    info = make_graph_info(graph)
    algorithm = resolve_method_strengths(algorithm, lambda function: list(map(function, tasks)))
    if isinstance(algorithm, GraphMethod):
        algorithm = algorithm.on_graph(info)
    if isinstance(algorithm, MixedModel):
        algorithm = sealed_gossip(topology, tasks)
    central = isinstance(algorithm, CentralMethod)
    each = algorithm.with_tasks(tasks, info) if central else [algorithm] * len(graph)
    nodes = []
    for rank in range(len(graph)):
        view = topology.view(rank, 0, stochastic, tuple(sorted(attacks)) if rank in attacks else ())
        channel = None
        if links or joins or rank in rushing:
            shape = each[rank].message_shape(as_task(tasks[rank]))
            late = (joins or {}).get(rank, 0)
            damped = each[rank].consensus and not (screen and screen.anchored)
            channel = Channel(view, shape, rushing=rushing, joins=late, consensus=damped, **links)
        nodes.append(Node(view, tasks[rank], each[rank], screen or Average(), attacks.get(rank), channel))
    return nodes


def mixer(node: Node, state: NodeState, inbox: Inbox) -> Mixer:
    """The ``mix`` with which a method averages these messages."""
    return Mixer(node.rule, state.view, state.model, state.memory, inbox)


def joint(graph: nx.Graph, tasks: Sequence[Quadratic], strength: float) -> tuple[np.ndarray, np.ndarray]:
    """Minimiser (n, d) and second derivative (n d, n d) of sum f_k(x_k) + strength / 4 sum w_kl |x_k - x_l|^2."""
    n, d = len(tasks), tasks[0].dim
    matrix = strength * np.kron(np.eye(n) - metropolis(graph), np.eye(d))
    for rank, task in enumerate(tasks):
        matrix[d * rank : d * rank + d, d * rank : d * rank + d] += task.hessian
    right = np.concatenate([task.hessian @ task.b for task in tasks])
    return np.linalg.solve(matrix, right).reshape(n, d), matrix


@dataclass(frozen=True)
class Drawn:
    """Computing times and delays drawn for each round and message; equal calls give equal values."""

    seed: int = 0
    slow: Mapping[int, float] = field(default_factory=dict)
    longest: float = 20.0
    loss: float = 0.1

    def cost(self, rank: int, round: int) -> float:
        return self.slow.get(rank, 1.0) * make_rng(self.seed, Purpose.LINK, rank, round).uniform(0.5, 1.5)

    def delay(self, round: int, source: int, target: int) -> float:
        lost, late = make_rng(self.seed, Purpose.LINK, 1000 * (source + 1) + target, round).random(2)
        return np.inf if lost < self.loss else self.longest * late

    def link(self):
        """The same delays in rounds, as ``age`` of ``network``: the age of the newest message that has arrived."""
        delay = cache(self.delay)

        def age(round: int, source: int, target: int) -> int:
            arrived = (age for age in range(round + 1) if delay(round - age, source, target) < age + 1)
            return next(arrived, -1)

        return age
