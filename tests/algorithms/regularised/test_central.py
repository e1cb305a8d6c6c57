"""The central methods: four ways to one minimiser, and the rate and descent that each of them promises."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.penalties.norms import Rows
from dmtl.algorithms.penalties.spectral import LowRank
from dmtl.algorithms.penalties.sums import Dirty, Robust
from dmtl.algorithms.regularised.central import CentralFISTA, CentralISTA, make_problem
from dmtl.algorithms.regularised.central_pnopt import CentralPNOPT, build_bfgs
from dmtl.algorithms.regularised.central_sparsa import CentralSpaRSA
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.settings.registry import find_component
from tests.support.networks import Quadratic, network, quadratics
from tests.support.shortcuts import make_graph_info

TASKS = 4
INFO = make_graph_info(nx.cycle_graph(TASKS))


def tasks(name: str, condition: float = 2.0, rows: int = 30, d: int = 4, l2: float = 0.05) -> list:
    """Regression or two classes, with features of sizes up to ``condition``."""
    rng = np.random.default_rng(5)
    shared, made = rng.standard_normal((d, 2)), []
    for _ in range(TASKS):
        x = rng.standard_normal((rows, d)) * np.geomspace(1, condition, d)
        scores = x @ (shared @ rng.standard_normal(2)) / condition + 0.3 * rng.standard_normal(rows)
        y = scores if name == "least-squares" else (scores > 0).astype(float)
        empty = (x[:0], y[:0])
        data = Dataset(x, y, *empty, *empty, classes=0 if name == "least-squares" else 2)
        made.append(find_component("task", name)(l2=l2, bias=False).build(data))
    return made


def walk(method, ours, count: int) -> list:
    """The states of ``count`` steps from 0, the start included."""
    d = ours.tasks[0].dim
    states = [method.begin(ours, np.zeros((ours.penalty.copies * d, len(ours.tasks))))]
    for _ in range(count):
        states.append(method.move(ours, states[-1]))
    return states


def steps_to(method, ours, value: float, most: int) -> int:
    """The number of steps to an objective within 1e-8 of ``value``, relatively."""
    state = method.begin(ours, np.zeros((ours.penalty.copies * ours.tasks[0].dim, len(ours.tasks))))
    for step in range(most):
        gap = ours.objective(state.w) / value - 1
        assert gap > -1e-12
        if gap <= 1e-8:
            return step
        state = method.move(ours, state)
    raise AssertionError(f"{method} is at {gap} after {most} steps")


def count_gradients(monkeypatch, kind) -> Counter:
    """Count the gradients of each task of a class, by its id."""
    counts, grad = Counter(), kind.grad

    def counting(task, w, rng=None):
        counts[id(task)] += 1
        return grad(task, w, rng)

    monkeypatch.setattr(kind, "grad", counting)
    return counts


@pytest.mark.parametrize(("task", "penalty"), [("least-squares", Robust(0.1, 0.08)), ("logistic", Rows(0.05))])
def test_all_methods_converge_to_the_same_minimiser(task, penalty):
    ours = make_problem(tasks(task), penalty, INFO)
    best = walk(CentralPNOPT(), ours, 15)[-1]
    step, value = 1 / ours.smoothness, ours.objective(best.w)
    point = ours.penalty.prox(best.w - step * ours.grad(best.w), step)
    assert np.allclose(point, best.w, rtol=0, atol=1e-9), "a minimiser is a fixed point of the proximal gradient step"
    for method, most in [(CentralFISTA(), 400), (CentralISTA(), 2500), (CentralSpaRSA(), 600)]:
        steps_to(method, ours, value, most)
    steps_to(CentralPNOPT(exact=False), ours, value, 40)


@pytest.mark.parametrize(("memory", "penalty"), [(0, Dirty(0.06, 0.03)), (5, LowRank(0.05))])
def test_the_objective_of_sparsa_never_exceeds_its_recent_values(memory, penalty):
    ours = make_problem(tasks("logistic", 10.0), penalty, INFO)
    states = walk(CentralSpaRSA(memory=memory), ours, 60)
    values = [ours.objective(state.w) for state in states]
    for k, (early, late) in enumerate(pairwise(states)):
        square = float(np.sum((late.w - early.w) ** 2))
        ceiling = max(values[max(0, k - memory) : k + 1]) - 0.005 * late.used * square
        assert values[k + 1] <= ceiling + 1e-14
        assert 0 < late.used <= ours.smoothness
        assert np.isclose(late.recent[-1], values[k + 1], rtol=1e-14)
        assert 0 < late.alpha <= ours.smoothness
    if memory:
        assert values[-1] < values[0]


def test_sparsa_is_faster_than_ista_by_steps_that_raise_the_objective_now_and_then():
    ours = make_problem(tasks("least-squares", 30.0), Rows(0.05), INFO)
    values = [ours.objective(state.w) for state in walk(CentralSpaRSA(), ours, 80)]
    assert any(late > early for early, late in pairwise(values))
    ista = ours.objective(walk(CentralISTA(), ours, 80)[-1].w)
    best = ours.objective(walk(CentralPNOPT(), ours, 20)[-1].w)
    assert values[-1] - best < 0.1 * (ista - best)


def test_newton_steps_need_far_fewer_gradients_than_ista(monkeypatch):
    ours = make_problem(tasks("logistic", 10.0), LowRank(0.05), INFO)
    best = ours.objective(walk(CentralPNOPT(), ours, 20)[-1].w)
    gradients, counts = count_gradients(monkeypatch, type(ours.tasks[0])), []
    for method in (CentralPNOPT(), CentralPNOPT(exact=False), CentralISTA()):
        gradients.clear()
        steps_to(method, ours, best, 3000)
        counts.append(gradients[id(ours.tasks[0])])
    exact, approximate, ista = counts
    assert exact < approximate < ista / 8
    assert exact < ista / 20


@pytest.mark.parametrize("exact", [True, False])
def test_newton_steps_never_raise_the_objective(exact):
    ours = make_problem(tasks("logistic", 10.0), LowRank(0.05), INFO)
    values = [ours.objective(state.w) for state in walk(CentralPNOPT(exact=exact), ours, 25)]
    assert all(late <= early + 1e-14 for early, late in pairwise(values))


def test_exact_newton_steps_converge_superlinearly():
    ours = make_problem(tasks("logistic", 4.0, l2=0.1), Rows(0.02), INFO)
    residuals = [state.residual for state in walk(CentralPNOPT(), ours, 9)][1:]
    shares = [late / early for early, late in pairwise(residuals) if early > 1e-11]
    assert min(shares) < 1e-3
    assert residuals[-1] < 1e-11


def test_bfgs_from_enough_steps_on_a_quadratic_is_its_hessian_along_them():
    rng = np.random.default_rng(0)
    hessians = [task.hessian for task in quadratics(3)]
    steps = rng.standard_normal((4, 4, 3))
    changes = np.stack([np.stack([h @ s for h, s in zip(hessians, step.T, strict=True)], axis=1) for step in steps])
    matrices = build_bfgs(steps, changes, np.ones(3))
    assert np.allclose(matrices.multiply_hessian(steps[-1]), changes[-1], rtol=0, atol=1e-12)
    dense = np.stack([matrices.multiply_hessian(np.repeat(e[:, None], 3, axis=1)) for e in np.eye(4)])
    eigenvalues = [np.linalg.eigvalsh(dense[..., t]) for t in range(3)]
    assert np.isclose(matrices.smoothness, max(values[-1] for values in eigenvalues), rtol=1e-12)
    assert min(values[0] for values in eigenvalues) > 0


def test_bfgs_ignores_steps_without_curvature():
    steps, changes = np.zeros((2, 4, 3)), np.zeros((2, 4, 3))
    steps[0, 0] = changes[0, 1] = 1.0
    matrices = build_bfgs(steps, changes, np.array([1.0, 2.0, 3.0]))
    p = np.random.default_rng(0).standard_normal((4, 3))
    assert np.array_equal(matrices.multiply_hessian(p), np.array([1.0, 2.0, 3.0]) * p)
    assert matrices.smoothness == 3


@pytest.mark.parametrize(
    ("method", "setting", "value"),
    [(CentralSpaRSA, "memory", -1), (CentralSpaRSA, "decrease", 1.0), (CentralPNOPT, "memory", 0)],
)
def test_a_setting_out_of_range_is_an_error(method, setting, value):
    with pytest.raises(ConfigError, match=f"has {setting}={value}"):
        method(**{setting: value})


@pytest.mark.parametrize("method", [CentralSpaRSA(penalty=Rows(0.1)), CentralPNOPT(penalty=Rows(0.1))])
def test_all_ranks_of_a_process_share_one_step(method, monkeypatch):
    ours, gradients = quadratics(8), count_gradients(monkeypatch, Quadratic)
    nodes = network(nx.cycle_graph(8), method, ours)
    states = [node.start() for node in nodes]
    states = [node.step(state, state.inbox) for node, state in zip(nodes, states, strict=True)]
    assert set(gradients.values()) == {2}  # at both ends of the step
    assert all(state.model.whole is states[0].model.whole for state in states)
