"""Task relationships by a primal-dual method ('dmtrl') and by FISTA on the dual of all tasks ('pmtl')."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.penalties.spectral import Relationship
from dmtl.algorithms.regularised._replicated import Replicated
from dmtl.algorithms.regularised.dmtrl import DMTRL
from dmtl.algorithms.regularised.pmtl import PMTL
from dmtl.core.errors import ConfigError
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import network
from tests.support.related import SHAPES, Problem, excess, models, problem, solved, tasks
from tests.support.shortcuts import make_graph_info


def unreliable(round, source, target):
    """Messages up to seven rounds late, and three in ten of them lost."""
    age = (round * 5 + source * 3 + target) % 8
    return -1 if (round * 7 + source * 5 + target) % 10 < 3 else min(round, age)


@pytest.mark.parametrize(
    ("kind", "shape", "method", "rounds", "links"),
    [
        ("hinge", "star", DMTRL(), 300, {}),
        ("least-squares", "weighted", DMTRL(sigma=3.0), 400, {}),
        ("logistic", "grid", DMTRL(sigma=0.1), 150, {}),
        ("least-squares", "random", DMTRL(), 500, {"age": unreliable, "reach": 7}),
    ],
)
def test_dmtrl_converges_to_the_minimiser(kind, shape, method, rounds, links):
    graph, duals = SHAPES[shape], []
    ours = problem(kind, graph, 1.0, 0.1)

    def record(rank, state):
        if state.view.round % 50 == 1:
            duals.append(ours.tasks[rank].conjugate(state.model.alpha))

    states = run_nodes(network(graph, method, ours.tasks, **links), rounds, record)
    assert abs(excess(ours, models(states))) < 1e-7
    assert np.isfinite(duals).all(), "duals are feasible"
    assert min(duals) < -0.01


@pytest.mark.parametrize(("kind", "shape"), [("least-squares", "weighted"), ("logistic", "grid")])
def test_the_fast_solver_has_the_same_minimiser_and_a_valid_certificate(kind, shape):
    ours = problem(kind, SHAPES[shape], 1.0, 0.1)
    method = DMTRL(solver="fast")
    bounds = []
    for rounds in (5, 80):
        states = run_nodes(network(SHAPES[shape], method, ours.tasks), rounds)
        pairs = zip(states, ours.tasks, strict=True)
        bounds.append(sum(method.certificate(state.model, task, state.view) for state, task in pairs))
        assert excess(ours, np.array([state.model.sent for state in states])) <= bounds[-1] + 1e-12
    assert abs(bounds[-1]) < 1e-7


def test_correlated_features_cost_the_default_solver_few_rounds():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(120, 10)) + 2 * rng.normal(size=(120, 1))
    y = x[:, 0] - x[:, 1] + rng.normal(size=120)
    fast, slow = (
        dmtl.MultiTaskRegressor(method).fit(x, y, tasks=np.arange(120) % 4)
        for method in ("dmtrl", "dmtrl:solver=gradient")
    )
    assert np.allclose(fast.coef_, slow.coef_, atol=2e-3)
    assert 3 * fast.n_iter_ < slow.n_iter_


def test_dmtrl_converges_without_strong_convexity():
    """delta = 0 and l2 = 0: only the data determine the models."""
    bare, graph = tasks("least-squares", 8, l2=0.0), SHAPES["ring"]
    ours = Problem(bare, problem("least-squares", graph, 1.0, 0.0).coupling)
    assert abs(excess(ours, solved(ours, graph, DMTRL(delta=0.0), 500))) < 1e-7


@pytest.mark.parametrize(
    ("kind", "shape"), [("hinge", "random"), ("least-squares", "weighted"), ("hinge", "pair"), ("hinge", "alone")]
)
def test_every_iterate_of_pmtl_is_that_of_fista_on_the_dual_of_all_tasks(kind, shape):
    graph = SHAPES[shape]
    ours = problem(kind, graph, 0.7, 0.2)
    method = PMTL(0.7, 0.2).on_graph(make_graph_info(graph))
    each = max(1, len(method.values))
    kept: dict[int, list] = {}

    def record(rank, state):
        kept.setdefault(state.view.round, []).append(state.model)

    run_nodes(network(graph, method, ours.tasks), 20 * each, record)
    for step, (w, alphas) in enumerate(fista(ours, 0.7 * 0.2, 20), start=1):
        at_step = kept[step * each]
        assert np.allclose([state.x for state in at_step], w, rtol=0, atol=1e-11)
        for task, state, alpha in zip(ours.tasks, at_step, alphas, strict=True):
            assert np.allclose(state.alpha, alpha, rtol=0, atol=1e-11)
            assert np.isfinite(task.conjugate(state.alpha)), "duals are feasible"


def test_pmtl_is_accurate_on_a_large_graph_with_a_bad_condition():
    """20 eigenvalues, the largest 3600 times the smallest."""
    graph = nx.cycle_graph(40)
    ours, method = problem("least-squares", graph, 100.0, 1e-3), PMTL(100.0, 1e-3).on_graph(make_graph_info(graph))
    assert len(method.values) == 20
    w = solved(ours, graph, method, 5 * 20)
    assert np.allclose(w, fista(ours, 100.0 * 1e-3, 5)[-1][0], rtol=0, atol=1e-12)


def fista(ours: Problem, floor: float, steps: int):
    """W(alpha_k) and alpha_(k + 1) of each step of FISTA on the dual of all tasks, by a dense inverse."""
    ridge = ours.tasks[0].settings.l2
    inverse = np.linalg.inv(ours.coupling + ridge * np.eye(len(ours.tasks)))
    rows = [task.parts.train.x for task in ours.tasks]
    least = np.append(np.full(ours.tasks[0].dim - 1, floor + ridge), ridge)  # the last parameter is a free intercept
    curves = [np.linalg.eigvalsh(x / least @ x.T)[-1] / len(x) for x in rows]

    def solve(alphas):
        pull = np.stack([x.T @ alpha / len(x) for x, alpha in zip(rows, alphas, strict=True)])
        return np.column_stack([inverse @ pull[:, :-1], pull[:, -1] / ridge])

    alphas = ahead = [np.zeros(len(x)) for x in rows]
    t, overshoot, iterates = 1.0, 0.0, []
    for _ in range(steps):
        w, past = solve(ahead), alphas
        model = solve(past)
        alphas = [
            task.dual_steps(a, x @ column, q)
            for task, a, x, column, q in zip(ours.tasks, ahead, rows, w, curves, strict=True)
        ]
        t = 1.0 if overshoot > 1e-15 else t
        later = (1 + np.sqrt(1 + 4 * t * t)) / 2
        overshoot = sum(q / len(a) * (b - a) @ (a - c) for q, b, a, c in zip(curves, ahead, alphas, past, strict=True))
        ahead = [a + (t - 1) / later * (a - c) for a, c in zip(alphas, past, strict=True)]
        t = later
        iterates.append((model, alphas))
    return iterates


def test_learned_relations_are_optimal_for_the_models_and_the_models_for_them():
    graph, strength, delta = nx.path_graph(3), 0.01, 0.3  # weak: W keeps its rank, and Omega an inverse
    method, info = DMTRL(strength, delta, relations="learned"), make_graph_info(graph)
    assert method.on_graph(info) == Replicated(Relationship(strength, strength * delta), info)
    ours = tasks("least-squares", 3)
    w = solved(Problem(ours, np.zeros((3, 3))), graph, method, 700)
    slopes = np.stack([task.grad(own) for task, own in zip(ours, w, strict=True)])
    assert np.allclose(slopes[:, -1], 0, atol=1e-7), "intercepts are free"
    w, slopes = w[:, :-1], slopes[:, :-1]
    values, vectors = np.linalg.eigh(w @ w.T)
    root = (vectors * np.sqrt(values)) @ vectors.T
    omega = root / np.trace(root)
    assert np.allclose(slopes + strength * np.linalg.solve(omega, w) + strength * delta * w, 0, atol=1e-7)
    smallest = np.trace(np.linalg.solve(omega, w @ w.T))
    rng = np.random.default_rng(0)
    for _ in range(20):
        other = rng.standard_normal((3, 3))
        other = other @ other.T
        assert np.trace(np.linalg.solve(other / np.trace(other), w @ w.T)) >= smallest - 1e-12


def test_pmtl_needs_strong_convexity_and_edge_weights_above_zero():
    graph = nx.path_graph(2)
    with pytest.raises(ConfigError, match="a ridge"):
        run_nodes(network(graph, PMTL(delta=0.0), tasks("least-squares", 2, l2=0.0)), 1)
    graph.edges[0, 1]["weight"] = 0.0
    with pytest.raises(ConfigError, match="edge weights above 0"):
        PMTL().on_graph(make_graph_info(graph))


@pytest.mark.parametrize(
    ("method", "setting", "value"),
    [
        (DMTRL, "strength", -1.0),
        (DMTRL, "sigma", 0.0),
        (DMTRL, "relations", "other"),
        (PMTL, "delta", np.nan),
        (PMTL, "strength", -1.0),
    ],
)
def test_a_setting_out_of_range_is_an_error(method, setting, value):
    with pytest.raises(ConfigError, match=f"'{method.__name__.lower()}' has {setting}="):
        method(**{setting: value})
