"""Methods that couple neighbours, on weighted graphs: each ends at the minimiser of its problem."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.amtl import AMTL
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.coupled.laplacian_diffusion import LaplacianDiffusion
from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.coupled.relationship_network import RelationshipNetwork
from dmtl.algorithms.penalties import Fused
from dmtl.algorithms.penalties import Laplacian as Distances
from dmtl.algorithms.regularised.central import CentralFISTA
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.trimmed_mean import TrimmedMean
from tests.support.networks import network, quadratics
from tests.support.peers import coupled, models, similarity

STRENGTH = 0.7


def laplacian(graph: nx.Graph) -> np.ndarray:
    """L (n, n): x'L x = sum_{edges kl} w_kl a_kl (x_k - x_l)^2."""
    pull = metropolis(graph) * similarity(graph)
    return np.diag(pull.sum(axis=1)) - pull


def minimiser(graph: nx.Graph, tasks) -> np.ndarray:
    """The models (n, d) with the least sum_k f_k(x_k) + STRENGTH / 2 <X, L X>."""
    n, d = len(tasks), tasks[0].dim
    matrix = STRENGTH * np.kron(laplacian(graph), np.eye(d))
    for k, task in enumerate(tasks):
        matrix[d * k : d * k + d, d * k : d * k + d] += task.hessian
    return np.linalg.solve(matrix, np.concatenate([task.hessian @ task.b for task in tasks])).reshape(n, d)


@pytest.mark.parametrize("shape", ["ring", "star", "random"])
@pytest.mark.parametrize(
    "method",
    [
        Laplacian(STRENGTH),
        AMTL(STRENGTH),
        RelationshipNetwork(STRENGTH, 0.0, period=10**6),
        CentralFISTA(Distances(STRENGTH)),
    ],
    ids=lambda method: type(method).__name__,
)
def test_methods_with_mixing_weights_multiply_them_by_the_edge_weights(method, shape):
    graph, tasks = coupled(shape), quadratics(8)
    limits = models(run_nodes(network(graph, method, tasks), 250))
    assert np.allclose(limits, minimiser(graph, tasks), rtol=0, atol=1e-9)


def test_every_hop_of_laplacian_diffusion_does_so():
    graph, tasks, mu = coupled("random"), quadratics(8), 0.05
    limits = models(run_nodes(network(graph, LaplacianDiffusion(STRENGTH, "0.5 0.3", mu), tasks), 800))
    psi = limits - mu * np.array([task.grad(x) for task, x in zip(tasks, limits, strict=True)])
    smooth = laplacian(graph)
    step = np.eye(8) - mu * STRENGTH * (0.5 * smooth + 0.3 * smooth @ smooth)
    assert np.allclose(limits, step @ psi, rtol=0, atol=1e-12)


def test_network_lasso_and_the_central_solver_with_its_penalty_agree():
    graph, tasks = coupled("random"), quadratics(8)
    ours, theirs = (
        models(run_nodes(network(graph, method, tasks), rounds))
        for method, rounds in ((NetworkLasso(0.3), 1500), (CentralFISTA(Fused(0.3)), 60))
    )
    assert np.allclose(ours, theirs, rtol=0, atol=1e-6)


def test_a_screen_gets_an_average_whatever_the_edge_weights():
    """With equal tasks all messages agree, so a trimmed mean leaves the minimiser where it is."""
    graph, task = nx.complete_graph(8), quadratics(1)[0]
    for s, t in graph.edges:
        graph.edges[s, t]["weight"] = 10.0 ** ((s + t) % 5 - 2)
    limits = models(run_nodes(network(graph, Laplacian(STRENGTH), [task] * 8, TrimmedMean(1)), 2000))
    assert np.allclose(limits, task.b, rtol=0, atol=1e-9)
