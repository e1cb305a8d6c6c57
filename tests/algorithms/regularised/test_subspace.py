"""Greedy subspace pursuit and Frank-Wolfe without a server, against the central algorithms."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.common.power import draw_common_direction
from dmtl.algorithms.common.refit import refit_on_subspace
from dmtl.algorithms.regularised.frank_wolfe import FrankWolfe
from dmtl.algorithms.regularised.pursuit import DGSP, DNSP
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import network, quadratics
from tests.support.related import tasks as related
from tests.support.shortcuts import make_graph_info

D, RANK = 6, 3


def grads(tasks, w) -> np.ndarray:
    return np.stack([task.grad(column) for task, column in zip(tasks, w.T, strict=True)], axis=1)


def central(tasks, damping: float | None):
    """Basis, models and spectral norm of the gradients of the central pursuit of quadratic tasks."""
    basis, w = np.zeros((D, 0)), np.zeros((D, len(tasks)))
    for _ in range(RANK):
        g = grads(tasks, w)
        if damping is not None:
            for t, task in enumerate(tasks):
                g[:, t] = np.linalg.solve(task.hessian + damping * task.smoothness * np.eye(D), g[:, t])
        basis = np.linalg.qr(np.concatenate([basis, np.linalg.svd(g)[0][:, :1]], axis=1))[0]
        each = [np.linalg.solve(basis.T @ task.hessian @ basis, basis.T @ task.hessian @ task.b) for task in tasks]
        w = basis @ np.stack(each, axis=1)
    return basis, w, np.linalg.norm(grads(tasks, w), 2)


@pytest.mark.parametrize(("kind", "damping"), [(DGSP, None), (DNSP, 1e-3)])
def test_the_subspace_is_that_of_a_server_that_sees_all_gradients(kind, damping):
    tasks, steps, graph = quadratics(6, D), 150, nx.star_graph(5)
    basis, w, norm = central(tasks, damping)
    rounds = len(make_graph_info(graph).roots) * steps * (RANK + 1)
    nodes = network(graph, kind(RANK, steps), tasks)
    states = run_nodes(nodes, rounds)
    for t, state in enumerate(states):
        local = state.model.basis
        assert np.allclose(local.T @ local, np.eye(RANK), rtol=0, atol=1e-12)
        assert np.linalg.norm(local - basis @ (basis.T @ local), 2) < 1e-6
        assert np.allclose(state.x, w[:, t], rtol=0, atol=1e-5)
        assert np.isclose(state.model.norm, norm, rtol=1e-6)
    later = run_nodes(nodes, rounds + 3, states=states)
    assert all(np.array_equal(one.x, other.x) for one, other in zip(states, later, strict=True))


def test_a_network_without_anything_to_learn_stays_at_zero():
    tasks = [type(task)(task.hessian, np.zeros(D)) for task in quadratics(4, D)]
    states = run_nodes(network(nx.complete_graph(4), DGSP(2, 3), tasks), 9)
    assert not any(state.x.any() or state.model.basis.any() or state.model.norm for state in states)


@pytest.mark.parametrize("ridge", [0.0, 0.3])
def test_a_refit_is_stationary_on_the_subspace_even_with_columns_of_zero(ridge):
    rng = np.random.default_rng(1)
    for task in (*quadratics(2, 4), *related("logistic", 2)):
        basis = np.linalg.qr(rng.standard_normal((4, 3)))[0]
        basis[:, -1] = 0
        v = refit_on_subspace(task, basis, rng.standard_normal(3) * [30, 30, 0], ridge)
        assert np.allclose(basis.T @ task.grad(basis @ v), -ridge * v, rtol=0, atol=1e-12)


def test_frank_wolfe_has_the_iterates_and_the_bound_of_the_central_method():
    """With the same power steps; the bound is the Frank-Wolfe gap with the power iteration's norm."""
    tasks, radius, graph, kept = quadratics(6, D), 4.0, nx.star_graph(5), dict[int, list]()
    method, every = FrankWolfe(radius, 4), 4 * len(make_graph_info(graph).roots)
    nodes = network(graph, method, tasks)
    run_nodes(nodes, 10 * every, lambda rank, state: kept.setdefault(state.view.round, []).append(state.model))
    w, warm = np.zeros((D, 6)), draw_common_direction(np.zeros(D), nodes[0].view, 0)
    for k in range(10):
        g = grads(tasks, w)
        for _ in range(3):
            warm = g @ (g.T @ warm)
            warm /= np.linalg.norm(warm)
        c = g.T @ warm
        gap = float(np.sum(g * w)) + radius * np.linalg.norm(g @ c) / np.linalg.norm(c)
        w = (1 - 2 / (k + 2)) * w - 2 / (k + 2) * radius * np.outer(warm, c) / np.linalg.norm(c)
        warm = g @ c / np.linalg.norm(g @ c)
        models = kept[(k + 1) * every]
        assert np.allclose([model.x for model in models], w.T, rtol=0, atol=1e-9)
        assert np.isclose(models[0].gap, gap, rtol=0, atol=1e-9)
