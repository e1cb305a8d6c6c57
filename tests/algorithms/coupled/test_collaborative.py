"""CL-ADMM: the joint minimiser, also with random edges, and the iterates of the published method."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.collaborative import Collaborative
from dmtl.core.errors import ConfigError
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import GRAPHS, network
from tests.support.peers import coupled, minimiser, models, similarity, sized, trusts


def lossy(round: int, source: int, target: int) -> int:
    """Three in eleven messages are lost, independently in both directions."""
    return -1 if (3 * round * round + 5 * source + 7 * target) % 11 < 3 else 0


@pytest.mark.parametrize(
    ("graph", "settings", "links"),
    [
        ("random", {}, {"age": lossy}),
        ("ring", {"gossip": True, "theta": 0.9}, {}),
        ("star", {"strength": 4.0, "full_rows": 10}, {}),
        ("pair", {"rho": 0.3, "theta": 0.9}, {}),
    ],
    ids=lambda value: value if isinstance(value, str) else ",".join(value),
)
def test_the_limit_is_the_joint_minimiser(graph, settings, links):
    here, tasks = coupled(graph), sized(len(GRAPHS[graph]))
    method = Collaborative(**settings)
    states = run_nodes(network(here, method, tasks, **links), 150)
    best = minimiser(here, tasks, method.strength, trusts(tasks, method.full_rows))
    assert np.allclose(models(states), best, rtol=0, atol=1e-5)
    for k, state in enumerate(states):
        for copy, neighbour in zip(state.model.copies, sorted(here[k]), strict=True):
            assert np.allclose(copy, states[neighbour].x, rtol=0, atol=1e-5)


class Paper:
    """CL-ADMM as published, with its copies, Z and Lambda; a local problem is one linear system."""

    def __init__(self, graph: nx.Graph, tasks, strength: float, c: np.ndarray, rho: float) -> None:
        self.graph, self.tasks, self.strength, self.c, self.rho = graph, tasks, strength, c, rho
        ends = [(k, edge, t) for edge in graph.edges for k in edge for t in edge]
        self.dual = {end: np.zeros(4) for end in ends}
        self.z = {(edge, t): np.zeros(4) for edge in graph.edges for t in edge}

    def solve(self, k: int) -> dict[int, np.ndarray]:
        """The minimiser over all copies at k."""
        s, near = similarity(self.graph), sorted(self.graph[k])
        members = [k, *near]
        matrix, right = np.zeros((4 * len(members), 4 * len(members))), np.zeros(4 * len(members))
        matrix[:4, :4] = s[k].sum() * self.c[k] * self.tasks[k].hessian
        right[:4] = matrix[:4, :4] @ self.tasks[k].b
        for index, j in enumerate(near, 1):
            block = slice(4 * index, 4 * index + 4)
            half = self.strength * s[k, j] / 2 * np.eye(4)
            edge = (min(k, j), max(k, j))
            matrix[:4, :4] += half + self.rho * np.eye(4)
            matrix[block, block] += half + self.rho * np.eye(4)
            matrix[:4, block] -= half
            matrix[block, :4] -= half
            right[:4] += self.rho * self.z[edge, k] - self.dual[k, edge, k]
            right[block] += self.rho * self.z[edge, j] - self.dual[k, edge, j]
        return dict(zip(members, np.linalg.solve(matrix, right).reshape(-1, 4), strict=True))

    def round(self) -> list[np.ndarray]:
        copies = [self.solve(k) for k in range(len(self.tasks))]
        for edge in self.graph.edges:
            u, v = edge
            for t in edge:
                duals = self.dual[u, edge, t] + self.dual[v, edge, t]
                self.z[edge, t] = (duals / self.rho + copies[u][t] + copies[v][t]) / 2
                for k in edge:
                    self.dual[k, edge, t] = self.dual[k, edge, t] + self.rho * (copies[k][t] - self.z[edge, t])
                assert np.allclose(self.dual[u, edge, t] + self.dual[v, edge, t], 0, atol=1e-12)
        return [copies[k][k] for k in range(len(self.tasks))]


def test_every_iterate_is_that_of_the_paper():
    graph, tasks = coupled("random"), sized(8)
    kept: list = []
    method = Collaborative(0.7, 10, rho=1.3)
    run_nodes(network(graph, method, tasks), 20, lambda rank, state: kept.append(state.x.copy()))
    paper = Paper(graph, tasks, 0.7, trusts(tasks, 10), 1.3)
    for ours in np.reshape(kept, (21, 8, 4)):
        assert np.allclose(ours, paper.round(), rtol=0, atol=1e-11)


@pytest.mark.parametrize(("setting", "value"), [("strength", -1.0), ("rho", 0.0), ("theta", 1.5), ("full_rows", -1)])
def test_a_setting_out_of_range_is_an_error(setting, value):
    with pytest.raises(ConfigError, match=f"'collaborative' has {setting}={value}"):
        Collaborative(**{setting: value})
