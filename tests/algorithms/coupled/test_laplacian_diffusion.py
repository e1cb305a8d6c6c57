"""Multitask diffusion: its fixed point in closed form, hop by hop, and the screen in place of every sum."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.laplacian_diffusion import LaplacianDiffusion
from dmtl.attacks.sign_flip import SignFlip
from dmtl.core.schedules import evaluate_schedule
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.trimmed_mean import TrimmedMean
from tests.support.networks import GRAPHS, joint, network, quadratics
from tests.support.peers import models

GRAPH = GRAPHS["random"]


def smoother(polynomial: str) -> np.ndarray:
    """r(L) (n, n), by powers of the matrix."""
    laplacian = np.eye(8) - metropolis(GRAPH)
    values = map(float, polynomial.split())
    return sum(value * np.linalg.matrix_power(laplacian, power) for power, value in enumerate(values, 1))


def fixed_point(tasks, strength: float, polynomial: str, mu: float) -> np.ndarray:
    """X = A (X - mu grad f(X)), A = I - mu strength r(L), as one linear system."""
    a, bent = np.eye(32) - mu * strength * np.kron(smoother(polynomial), np.eye(4)), np.zeros((32, 32))
    for k, task in enumerate(tasks):
        bent[4 * k : 4 * k + 4, 4 * k : 4 * k + 4] = task.hessian
    right = bent @ np.concatenate([task.b for task in tasks])
    return np.linalg.solve(np.eye(32) - a @ (np.eye(32) - mu * bent), mu * a @ right).reshape(8, 4)


@pytest.mark.parametrize("polynomial", ["1", "0.5 0 0.3"])
def test_it_ends_at_its_fixed_point(polynomial):
    tasks, mu = quadratics(8), 0.1
    states = run_nodes(network(GRAPH, LaplacianDiffusion(0.8, polynomial, mu), tasks), 200 * len(polynomial.split()))
    assert np.allclose(models(states), fixed_point(tasks, 0.8, polynomial, mu), rtol=0, atol=1e-8)


def test_with_the_first_power_its_bias_towards_laplacian_is_in_proportion_to_the_step():
    tasks = quadratics(8)
    best, _ = joint(GRAPH, tasks, 0.7)
    far, near = (np.linalg.norm(fixed_point(tasks, 0.7, "1", mu) - best) for mu in (0.04, 0.02))
    assert far / near == pytest.approx(2, rel=0.1)


def test_the_default_step_is_the_largest_stable_one():
    """1 / (L_f + strength r(2)) with r(2) = 0.5 * 2 + 0.3 * 8."""
    tasks = quadratics(8)
    (state, *_) = run_nodes(network(GRAPH, LaplacianDiffusion(2.0, "0.5 0 0.3"), tasks), 0)
    assert np.allclose(state.model.psi, -tasks[0].grad(np.zeros(4)) / (tasks[0].smoothness + 2 * 3.4))


@pytest.mark.parametrize(("polynomial", "step"), [("0.5 0.2 0.1", 0.05), ("1", "0.1/t")])
def test_a_step_of_several_hops_is_one_step_of_the_matrix_form(polynomial, step):
    tasks, hops, kept = quadratics(8), len(polynomial.split()), dict[int, list]()
    nodes = network(GRAPH, LaplacianDiffusion(0.9, polynomial, step), tasks)
    run_nodes(nodes, 6, lambda rank, state: kept.setdefault(state.view.round, []).append(state.x))
    for round in range(hops, 7, hops):
        before, mu = np.array(kept[round - hops]), evaluate_schedule(step, round - 1)
        assert np.array_equal(before, kept[round - 1])
        psi = before - mu * np.array([task.grad(x) for task, x in zip(tasks, before, strict=True)])
        assert np.allclose(kept[round], (np.eye(8) - mu * 0.9 * smoother(polynomial)) @ psi, rtol=0, atol=1e-14)


def test_the_screen_computes_the_sum_of_every_hop():
    tasks = [type(task)(task.hessian, 1 + 0.1 * task.b) for task in quadratics(8)]
    errors = []
    for screen in (None, TrimmedMean(1)):
        method, byzantine = LaplacianDiffusion(1.0, "0 1", 0.1), {3: SignFlip(scale=30.0)}
        states = run_nodes(network(nx.complete_graph(8), method, tasks, screen, byzantine), 150)
        errors.append(max(np.linalg.norm(states[k].x - tasks[k].b) for k in range(8) if k != 3))
    assert errors[1] < 0.5
    assert errors[0] > 2 * errors[1]
