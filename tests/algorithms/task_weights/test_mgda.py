"""Multiple-gradient descent without a server: the weights of an independent solver, on all ranks, bit for bit."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest
from scipy.optimize import nnls

from dmtl.algorithms.task_weights._min_norm import solve_min_norm
from dmtl.algorithms.task_weights._sketch import compute_sketch_gram, sketch_gradient
from dmtl.algorithms.task_weights.mgda import MGDA, MGDAUB
from dmtl.algorithms.wrappers.personal import Personal
from dmtl.core.errors import ConfigError
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from dmtl.tasks.mlp import MLP
from tests.support.networks import GRAPHS, Quadratic, network, quadratics
from tests.support.shortcuts import make_graph_info
from tests.support.small_data import data

STAR = nx.star_graph(4)


def shortest(vectors) -> np.ndarray:
    """The weights by non-negative least squares: min |sum a_t g_t|^2 + (1'a - 1)^2 has the same a but for its scale."""
    scale = np.linalg.norm(vectors, axis=1).min()
    a = nnls(np.vstack([vectors.T / scale, np.ones(len(vectors))]), np.append(np.zeros(vectors.shape[1]), 1.0))[0]
    return a / a.sum()


@pytest.mark.parametrize(("t", "d"), [(1, 3), (2, 5), (3, 2), (9, 4), (20, 30)])
def test_the_shortest_convex_combination_is_that_of_an_independent_solver(t, d):
    for seed in range(12):
        rng = np.random.default_rng(seed)
        vectors = rng.standard_normal((t, d)) + (seed % 3 > 0) * rng.standard_normal(d)
        if seed % 4 == 1:  # linearly dependent
            vectors = np.concatenate((vectors, vectors[:1], vectors.mean(axis=0, keepdims=True)))
        if seed % 4 == 2:
            vectors[0] *= 1e-6
        alpha = solve_min_norm(vectors @ vectors.T)
        u, lengths = alpha @ vectors, np.linalg.norm(vectors, axis=1)
        assert alpha.min() >= 0
        assert alpha.sum() == pytest.approx(1, abs=1e-14)
        assert np.linalg.norm(u - shortest(vectors) @ vectors) < 1e-9 * lengths.max()
        assert (vectors @ u >= u @ u - 1e-12 * lengths * lengths.max()).all()
    assert np.allclose(solve_min_norm(np.ones((2, 2))), 0.5)


def steps(graph, method, tasks, rounds):
    """The states of all ranks after each of their steps."""
    nodes, states, history = network(graph, method, tasks), None, []
    for round in range(1, rounds + 1):
        states = run_nodes(nodes, round, states=states)
        counts = {state.model.steps for state in states}
        assert len(counts) == 1
        if counts == {len(history) + 1}:
            history.append([state.model for state in states])
    return history


def scaled(tasks, x, normalise):
    """The gradients (T, d) at ``x``, and their divisors (T,)."""
    g = np.array([task.grad(x) for task in tasks])
    c = np.linalg.norm(g, axis=1) if normalise in ("l2", "loss+") else np.ones(len(g))
    return g, c * [task.loss(x) for task in tasks] if "loss" in normalise else c


@pytest.mark.parametrize(
    ("form", "normalise", "near"),
    [("exact", "none", 1e-9), ("exact", "loss+", 1e-7), ("sketch", "none", 1e-4), ("sketch", "l2", 1e-4)],
)
def test_every_step_has_the_weights_of_all_gradients_in_one_place(form, normalise, near):
    """And so <g_t, u> >= 0 for all tasks. All ranks have the same bits of the weights."""
    tasks, x = quadratics(5, 6), np.zeros(6)
    history = steps(STAR, MGDA(form, 0.05, normalise=normalise), tasks, 60)
    for states in history:
        g, c = scaled(tasks, x, normalise)
        alpha, ours = shortest(g / c[:, None]) / c, states[0].alpha
        assert np.allclose(ours, alpha / alpha.sum(), rtol=0, atol=near)
        assert all(np.array_equal(state.alpha, ours) for state in states)
        assert (g @ (ours @ g) > 0).all()
        assert states[0].length == pytest.approx(np.linalg.norm(ours @ g), rel=1e-9)
        assert np.allclose(states[0].x, x - 0.05 * ours @ g, atol=1e-12)
        assert all(np.allclose(state.x, states[0].x, rtol=0, atol=0 if form == "exact" else 1e-12) for state in states)
        x = states[0].x
    assert len(history) >= 5


@pytest.mark.parametrize("form", ["exact", "sketch"])
def test_it_ends_at_a_pareto_stationary_point(form):
    """With the default step x becomes the minimiser of sum alpha_t f_t for its own alpha."""
    tasks = quadratics(4, 5)
    (state, *_) = run_nodes(network(nx.complete_graph(4), MGDA(form), tasks), 300)
    weighted = [a * task.hessian for a, task in zip(state.model.alpha, tasks, strict=True)]
    right = sum(h @ task.b for h, task in zip(weighted, tasks, strict=True))
    assert state.model.length < 1e-5
    assert np.allclose(state.x, np.linalg.solve(sum(weighted), right), atol=1e-4)


def test_a_model_at_the_minimum_of_one_task_does_not_move():
    tasks = [Quadratic(np.eye(3), np.zeros(3)), *quadratics(4, 3)]
    for form in ("exact", "sketch"):
        states = run_nodes(network(STAR, MGDA(form, tolerance=0), tasks), 20)
        assert not any(state.x.any() for state in states)
        assert states[0].model.alpha.tolist() == [1, 0, 0, 0, 0]
        assert states[0].model.steps > 1


@pytest.mark.parametrize("form", ["exact", "sketch"])
def test_a_solved_task_does_not_stop_the_others_and_the_limit_is_pareto_stationary(form):
    """The first task is at its minimum from the start, on a plane that the others reach together."""
    goal, tasks = np.array([0.0, 1.0, -2.0]), [Quadratic(np.diag([1, 1e-3, 1e-3]), np.zeros(3))]
    tasks += [Quadratic(task.hessian, goal) for task in quadratics(4, 3)]
    (state, *_) = run_nodes(network(STAR, MGDA(form), tasks), 500)
    assert np.allclose(state.x, goal, rtol=0, atol=0.05)


def test_only_the_gradients_that_matter_are_flooded():
    """Six tasks of which two oppose each other: a step takes about three floods and not six."""
    rng = np.random.default_rng(0)
    ends = [np.array([1.0, 0, 0]), np.array([-1.0, 0, 0])]
    ends += [np.array([rng.uniform(-0.5, 0.5), 9.0, 0]) for _ in range(4)]
    history = steps(
        nx.complete_graph(6), MGDA(step_size=0.01, tolerance=0), [Quadratic(np.eye(3), end) for end in ends], 30
    )
    assert 30 / len(history) <= 3.5


def test_sketches_grow_until_the_direction_is_one_of_descent_for_all_tasks():
    """With two numbers of a gradient of 40 the first sketch misleads."""
    tasks, graph = quadratics(6, 40), nx.complete_graph(6)
    short = steps(graph, MGDA("sketch", 0.05, m=2, sketches=1), tasks, 25)
    grown = steps(graph, MGDA("sketch", 0.05, m=2, sketches=32), tasks, 80)
    assert not all(states[0].common for states in short)
    assert all(states[0].common for states in grown)
    for history in (short, grown):
        x = np.zeros(40)
        for states in history:
            g = np.array([task.grad(x) for task in tasks])
            assert states[0].common == ((g @ (states[0].alpha @ g)).min() >= 0)
            x = states[0].x


def test_sketches_are_parts_of_one_rotation_that_all_ranks_draw():
    nodes = network(GRAPHS["pair"], MGDA("sketch"), quadratics(2, 40))
    a, b = np.random.default_rng(0).standard_normal((2, 40))
    one, other = (
        np.concatenate([sketch_gradient(g, 10, number, node.view, 3) for number in range(7)])
        for g, node in zip((a, b), nodes, strict=True)
    )
    assert np.linalg.norm(one) == pytest.approx(np.linalg.norm(a))
    assert one @ other == pytest.approx(a @ b)
    assert not np.allclose(one[:10], sketch_gradient(a, 10, 0, nodes[0].view, 4))


def test_inner_products_of_sketches_have_the_same_bits_in_any_order():
    rows = np.random.default_rng(0).standard_normal((7, 1 + 300)) * np.logspace(-8, 8, 7)[:, None]
    products, order = compute_sketch_gram(rows), np.random.default_rng(1).permutation(300)
    assert np.array_equal(products, compute_sketch_gram(rows[:, np.append(0, 1 + order)]))
    lengths = np.linalg.norm(rows[:, 1:], axis=1)
    assert abs((products - rows[:, 1:] @ rows[:, 1:].T) / np.outer(lengths, lengths)).max() < 1e-6


def test_on_a_complete_graph_the_neighbourhood_form_takes_the_steps_of_the_exact_one():
    tasks, graph = quadratics(4, 5), nx.complete_graph(4)
    history = steps(graph, MGDA(step_size=0.1), tasks, 30)
    states = run_nodes(network(graph, MGDA("neighbourhood", 0.1), tasks), len(history))
    assert all(np.allclose(state.x, history[-1][0].x, rtol=0, atol=1e-9) for state in states)


def test_a_neighbourhoods_direction_never_raises_the_local_loss_whatever_is_sent():
    node = network(GRAPHS["ring"], MGDA("neighbourhood", 0.1), quadratics(8, 5), Median())[0]
    state, box = node.start(), node.mailbox()
    g = node.task.grad(state.x)
    for seed in range(20):
        box.clear()
        box.post(node.send(state, state.inbox)[0])
        box.received[:] = 0
        box.received[:, 1] = np.random.default_rng(seed).standard_normal((2, 5)) * 10.0 ** (seed % 7 - 3)
        direction = -node.step(state, box.open()).x / 0.1
        assert np.linalg.norm(direction) <= np.linalg.norm(g) * (1 + 1e-12)
        assert g @ direction >= direction @ direction - 1e-12
    box.received[:, 1] = -g  # as the exposure says
    assert np.allclose(node.step(state, box.open()).x, 0, atol=1e-15)


def perceptrons(n=4):
    return [MLP(hidden="6x5", activation="tanh", l2=0.01).build(data(seed=seed)) for seed in range(n)]


@pytest.mark.parametrize(("last", "m"), [("", 256), ("hidden1", 256), ("", 8)])
def test_the_upper_bound_weighs_by_one_layer_and_leaves_private_heads_out(last, m):
    tasks, graph = perceptrons(), nx.cycle_graph(4)
    nodes = network(graph, Personal(MGDAUB(last, 0.1, m).on_graph(make_graph_info(graph)), ("head",)), tasks)
    before, after = ([state.model for state in run_nodes(nodes, rounds)] for rounds in (0, 4))
    g, alpha = np.array([state.inner.g for state in before]), after[0].inner.alpha
    h = g[:, tasks[0].layers[last or "hidden2"].where]
    assert all(np.array_equal(state.inner.alpha, alpha) for state in after)
    assert np.linalg.norm(alpha @ h) <= (1 + 1e-6 if m == 256 else 3) * np.linalg.norm(shortest(h) @ h)
    for old, new, task in zip(before, after, tasks, strict=True):
        shared = task.layers["head"].where.start
        assert np.allclose(new.x[:shared], old.x[:shared] - 0.1 * alpha @ g, atol=1e-12)


@pytest.mark.parametrize(("normalise", "published", "smooth"), [("loss+", True, 0.0), ("loss", False, 0.8)])
def test_published_weights_and_running_means_of_weights(normalise, published, smooth):
    tasks, x, weights = quadratics(5, 6), np.zeros(6), np.full(5, 0.2)
    method = MGDAUB(step_size=0.05, normalise=normalise, published=published, smooth=smooth)
    history = steps(STAR, method, tasks, 40)
    for states in history:
        g, c = scaled(tasks, x, normalise)
        alpha = shortest(g / c[:, None]) / (1 if published else c)
        weights = smooth * weights + (1 - smooth) * alpha / alpha.sum()
        assert np.allclose(states[0].alpha, weights, atol=1e-4)
        assert np.allclose(states[0].x, x - 0.05 * states[0].alpha @ g, atol=1e-12)
        x, weights = states[0].x, states[0].alpha
    assert len(history) >= 5


def test_an_unknown_layer_is_refused():
    for last, tasks in (("hidden1", quadratics(2)), ("tail", perceptrons(2))):
        with pytest.raises(ConfigError, match=last):
            network(GRAPHS["pair"], MGDAUB(last), tasks)
