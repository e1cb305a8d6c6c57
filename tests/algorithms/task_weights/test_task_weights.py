"""Weights for the tasks of one model: the defining property of each method, a global view, losses of any scale."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl import simulate
from dmtl.algorithms.task_weights._min_norm import solve_min_norm
from dmtl.algorithms.task_weights.aligned_mtl import AlignedMTL, compute_aligned_weights, compute_balance_matrix
from dmtl.algorithms.task_weights.cagrad import CAGrad, compute_cagrad_weights
from dmtl.algorithms.task_weights.famo import FAMO
from dmtl.algorithms.task_weights.nash_mtl import NashMTL, compute_nash_weights
from dmtl.algorithms.task_weights.upgrad import UPGrad, compute_upgrad_weights
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.least_squares import LeastSquares
from tests.algorithms.local_steps.test_fed_gossip import data
from tests.algorithms.task_weights.test_mgda import STAR, steps
from tests.algorithms.task_weights.test_uncertainty_weighted import Raised
from tests.support.networks import Quadratic, network, quadratics

PAIR = np.array([[-4.0, 1, 1], [6, 1, 1]])
"""two gradients in conflict"""
METHODS = {"upgrad": UPGrad, "cagrad": CAGrad, "nash-mtl": NashMTL, "aligned-mtl": AlignedMTL}
RULES = {
    "upgrad": compute_upgrad_weights,
    "cagrad": lambda gram: compute_cagrad_weights(gram, 0.4),
    "nash-mtl": compute_nash_weights,
    "aligned-mtl": compute_aligned_weights,
}


def gradients():
    """Gradients (T, d) in conflict, of lengths from 1e-3 to 1e3, and more of them than dimensions."""
    for t, d, seed in [(2, 3, 0), (3, 5, 1), (5, 5, 2), (7, 30, 3), (9, 4, 4)]:
        rng = np.random.default_rng(seed)
        vectors = rng.standard_normal((t, d)) + 1.5 * rng.standard_normal(d)
        yield vectors * 10 ** rng.uniform(-3, 3, (t, 1)) if seed % 2 else vectors


def onto_dual_cone(vector, vectors):
    """The closest v with <g, v> >= 0 for all ``vectors`` g, by Dykstra's alternating projections."""
    units, v = vectors / np.linalg.norm(vectors, axis=1, keepdims=True), vector
    corrections = np.zeros_like(vectors)
    for _ in range(1000):
        for s, g in enumerate(units):
            moved = v + corrections[s]
            v = moved - min(g @ moved, 0) * g
            corrections[s] = moved - v
    return v


def test_upgrad_is_the_mean_of_the_projections_onto_the_dual_cone():
    for vectors in gradients():
        u, lengths = compute_upgrad_weights(vectors @ vectors.T) @ vectors, np.linalg.norm(vectors, axis=1)
        each = np.mean([onto_dual_cone(g, vectors) for g in vectors], axis=0)
        assert np.allclose(u, each, rtol=0, atol=1e-7 * lengths.max())
        assert (vectors @ u >= -1e-9 * lengths * lengths.max()).all()
    g, h = PAIR
    by_hand = (g - (g @ h) / (h @ h) * h + h - (g @ h) / (g @ g) * g) / 2
    assert np.allclose(compute_upgrad_weights(PAIR @ PAIR.T) @ PAIR, by_hand, rtol=1e-12)


def test_nash_weights_solve_the_bargaining_equation():
    for vectors in gradients():
        gram = vectors @ vectors.T
        alpha = compute_nash_weights(gram)
        assert alpha.min() > 0
        assert np.allclose(alpha * (gram @ alpha), 1, rtol=0, atol=1e-6)
    lengths = np.linalg.norm(PAIR, axis=1)
    equal = 1 / np.sqrt(1 + PAIR[0] @ PAIR[1] / lengths.prod())
    assert np.allclose(compute_nash_weights(PAIR @ PAIR.T) * lengths, equal, rtol=1e-10)


@pytest.mark.parametrize("c", [0.1, 0.4, 0.9])
def test_cagrad_attains_the_bound_of_the_dual_problem(c):
    """min_t <g_t, u> <= <g_w, g> + c |g| |g_w| for every u near g and every w, so equality proves both best."""
    for vectors in gradients():
        gram, mean = vectors @ vectors.T, vectors.mean(axis=0)
        alpha = compute_cagrad_weights(gram, c)
        u, w = alpha @ vectors, alpha - 1 / len(alpha)
        mixed = w @ vectors / w.sum()
        radius = c * np.linalg.norm(mean)
        assert w.min() >= 0
        assert np.linalg.norm(u - mean) <= radius * (1 + 1e-9)
        assert (vectors @ u).min() >= mixed @ mean + radius * np.linalg.norm(mixed) - 1e-9 * np.diag(gram).max()
        assert (vectors @ u).min() >= (vectors @ mean).min()
        assert compute_cagrad_weights(gram, 0.0).tolist() == [1 / len(alpha)] * len(alpha)


def test_aligned_gradients_have_the_condition_number_1():
    for vectors in gradients():
        b = compute_balance_matrix(vectors @ vectors.T)
        before, after = (np.linalg.svd(g, compute_uv=False) for g in (vectors, b @ vectors))
        assert np.allclose(after, before.min(), rtol=1e-5)
    apart = np.diag([1.0, 100.0])  # squared lengths 1 and 100: the second gradient becomes as short as the first
    assert np.allclose(compute_aligned_weights(apart), [0.5, 0.05])


@pytest.mark.parametrize("name", METHODS)
def test_every_step_has_the_weights_of_all_gradients_in_one_place(name):
    """All ranks have the same bits of the weights, and the mean relative loss falls as the docstring says."""
    tasks = quadratics(5, 6)
    tasks[0] = Quadratic(tasks[0].hessian, tasks[0].b / 30)  # the model 0 is nearly its best, by chance
    x, c = np.zeros(6), np.array([task.loss(np.zeros(6)) for task in tasks])
    squares = np.array([task.grad(x) @ task.grad(x) for task in tasks]) / c**2
    assert squares[0] > 100 * np.median(squares)
    c[0] *= squares[0] / (10 * np.median(squares))
    c *= np.mean(1 / c)
    rate = 1 / max(task.smoothness / unit for task, unit in zip(tasks, c, strict=True))
    history = steps(STAR, METHODS[name](), tasks, 60)
    for states in history:
        h = np.array([task.grad(x) for task in tasks]) / c[:, None]
        alpha, ours = RULES[name](h @ h.T), states[0].alpha
        u = alpha @ h
        u *= h.mean(axis=0) @ u / (u @ u)
        assert all(np.array_equal(state.alpha, ours) for state in states)
        assert np.allclose(ours @ h, u, rtol=0, atol=1e-4 * np.linalg.norm(h, axis=1).max())
        assert all(np.allclose(state.x, x - rate * ours @ h, rtol=0, atol=1e-6) for state in states)
        before, x = x, states[0].x
        fall = np.mean([(task.loss(before) - task.loss(x)) / unit for task, unit in zip(tasks, c, strict=True)])
        assert fall >= rate / 2 * u @ u - 1e-6
    assert len(history) >= 10


@pytest.mark.parametrize("name", METHODS)
def test_it_ends_where_the_method_says(name):
    """'upgrad' and 'nash-mtl' at a Pareto stationary point, the others at the minimum of the mean relative loss."""
    tasks = quadratics(4, 5)
    (state, *_) = run_nodes(network(nx.complete_graph(4), METHODS[name](), tasks), 400)
    c = np.array([task.loss(np.zeros(5)) for task in tasks])
    if name in ("upgrad", "nash-mtl"):
        h = np.array([task.grad(state.x) for task in tasks]) / c[:, None]
        assert np.linalg.norm(solve_min_norm(h @ h.T) @ h) < 1e-4 * np.linalg.norm(h, axis=1).max()
    else:
        each = [task.hessian / unit for task, unit in zip(tasks, c, strict=True)]
        best = np.linalg.solve(sum(each), sum(h @ task.b for h, task in zip(each, tasks, strict=True)))
        reached, least = (
            sum(task.loss(x) / unit for task, unit in zip(tasks, c, strict=True)) for x in (state.x, best)
        )
        assert reached < (1 + 2e-3) * least


def test_famo_takes_the_steps_of_the_paper_with_sums_over_ranks():
    """Against a global view of all losses; a fall enters the logits one step later than in the paper."""
    tasks = [
        Raised(task, *pair)
        for task, *pair in zip(quadratics(5), np.linspace(0.5, 2, 5), (1, 9, 1, 1, 0.1), strict=True)
    ]
    beta, gamma, mu = 5 * 1.5, 0.2 / 5, 0.05
    history = steps(STAR, FAMO(1.5, 0.2, step_size=mu), tasks, 60)
    x, xi, fall, losses = np.zeros(4), np.zeros(5), np.zeros(5), np.array([task.loss(np.zeros(4)) for task in tasks])
    for states in history:
        z = np.exp(xi) / np.exp(xi).sum()
        w = z / losses / (z / losses).sum()
        x = x - mu * w @ [task.grad(x) for task in tasks]
        xi = xi - beta * ((np.diag(z) - np.outer(z, z)) @ fall + gamma * xi)
        before, losses = losses, np.array([task.loss(x) for task in tasks])
        fall = np.log(before / losses)
        assert np.allclose([state.weight for state in states], w, rtol=1e-6)
        assert np.allclose([state.xi for state in states], xi, rtol=0, atol=1e-6)
        assert np.allclose([state.x for state in states], x, rtol=0, atol=1e-7)
    assert len(history) >= 20
    assert np.ptp(xi) > 0.1


def test_the_noise_of_batches_does_not_move_the_weights_of_famo():
    """Two tasks with the same rows. By the losses of single batches one of them gets nearly all of the weight."""
    tasks = [LeastSquares(l2=0.1, batch=4).build(data(60)) for _ in range(2)]
    made = (FAMO(memory=memory, step_size=0.1) for memory in (0.9, 0.0))
    kept, lost = (run_nodes(network(nx.path_graph(2), famo, tasks, stochastic=True), 300) for famo in made)
    assert abs(kept[0].model.xi) < 0.1
    assert abs(lost[0].model.xi) > 1


def specialists():
    """Each task sees its own parameter, and hardly any other; its loss has a scale of its own, from 1e-3 to 1e2."""
    b = np.array([1.0, -2, 0.5, -1, 2, -0.7])
    return [Raised(Quadratic(np.diag(np.eye(6)[t] + 1e-5), b), 0.1, 10.0 ** (t - 3)) for t in range(6)]


def test_no_task_is_left_behind_on_losses_of_very_different_scale():
    """By the bare name, while the sum of all losses has its smallest tasks where they started."""
    worst = {}
    for name in ("diffusion", "famo", *METHODS):
        models = simulate(nx.complete_graph(6), specialists(), name, rounds=200).models
        pairs = zip(specialists(), models, strict=True)
        worst[name] = max(task.inner.loss(x) / task.inner.loss(0 * x) for task, x in pairs)
    assert worst.pop("diffusion") > 0.9
    assert max(worst.values()) < 0.2, worst
