"""Primal-dual methods with a bounded dual on each edge: limits, the bound, the screen's trust, and the guard."""

from __future__ import annotations

from dataclasses import dataclass, replace

import networkx as nx
import numpy as np
import pytest
from scipy.optimize import minimize

import dmtl
from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.one_model.dadmm import DADMM
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.algorithms.penalties.norms import Rows
from dmtl.algorithms.regularised.mocha import MOCHA
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mixed, Screen
from dmtl.data.pool import Dataset
from dmtl.tasks.least_squares import LeastSquares

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")  # the result has them too

CAP = 0.2
METHODS = [PDMM(cap=CAP), DADMM(cap=CAP), MOCHA(strength=1.0, delta=0.0, cap=CAP), NetworkLasso(CAP, guard=0)]
every = pytest.mark.parametrize("method", METHODS, ids=lambda method: type(method).__name__)
GRAPH = nx.wheel_graph(5)


def tasks(rows=30, features=3, l2=0.1, bias=False, spread=0.5):
    rng = np.random.default_rng(0)
    common, made = rng.standard_normal(features), []
    for _ in range(5):
        x = rng.standard_normal((rows, features))
        y = x @ (common + spread * rng.standard_normal(features))
        made.append(LeastSquares(l2=l2, bias=bias).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0])))
    return made


TASKS = tasks()
ALONE = np.array([np.linalg.solve(task.curvature(np.zeros(3)), -task.grad(np.zeros(3))) for task in TASKS])


def models(method, rounds=300, of=TASKS, **more):
    return dmtl.simulate(GRAPH, of, method, rounds=rounds, curves=False, **more).models


@dataclass(frozen=True)
class Trusting(Screen):
    share: float = 1.0

    def __call__(self, rows, weights, memory, task, view):
        return Mixed(rows[0], np.full(len(rows) - 1, self.share))


def test_dadmm_with_a_cap_has_the_limit_of_the_network_lasso():
    lasso = models(NetworkLasso(CAP))
    assert np.ptp(lasso, axis=0).max() > 0.1
    np.testing.assert_allclose(models(DADMM(cap=CAP)), lasso, atol=1e-7)


@pytest.mark.parametrize("penalty", [None, pytest.param(Rows(0.4), marks=pytest.mark.slow)])
def test_dadmm_with_a_cap_that_no_dual_reaches_has_the_limit_of_the_plain_method(penalty):
    np.testing.assert_allclose(models(DADMM(penalty, cap=1e9)), models(DADMM(penalty)), atol=1e-6)


def test_mocha_with_a_cap_minimises_hubers_function_of_the_differences():
    def objective(flat):
        w = flat.reshape(5, 3)
        apart = np.array([np.linalg.norm(w[t] - w[s]) for t, s in GRAPH.edges])
        huber = np.where(apart <= CAP, apart**2 / 2, CAP * (apart - CAP / 2))
        return sum(task.loss(x) for task, x in zip(TASKS, w, strict=True)) + huber.sum()

    best = minimize(objective, ALONE.ravel(), tol=1e-12).x.reshape(5, 3)
    np.testing.assert_allclose(models(MOCHA(strength=1.0, delta=0.0, cap=CAP), 150), best, atol=1e-5)


@every
@pytest.mark.parametrize("attack", ["constant:value=1e9", "push:scale=100"])
def test_models_rest_within_force_over_curvature_of_the_local_baseline(method, attack):
    moved = np.linalg.norm(models(method, 100, byzantine={0: attack, 2: attack, 4: attack}) - ALONE, axis=1)
    for rank in (1, 3):  # all their neighbours are Byzantine
        reach = method.force(np.ones(3)) / method.curvature(TASKS[rank])
        assert moved[rank] <= reach * (1 + 1e-6)
        assert moved[rank] > reach / 4 or attack.startswith("constant")  # whose forces may cancel


@pytest.mark.quick
@every
def test_trust_scales_the_cap(method):
    halved = replace(method, **{method.limit: CAP / 2})
    np.testing.assert_allclose(models(method, 30, screen=Trusting(0.5)), models(halved, 30), atol=1e-12)
    np.testing.assert_allclose(models(method, 200, screen=Trusting(0.0)), ALONE, atol=1e-6)


@every
def test_a_screen_that_rejects_the_attacker_takes_its_force_away(method):
    """Its edges then act as if they were not there."""
    limits = models(method, 200, screen="balance:gamma=5", byzantine={0: "constant:value=1e3"})
    rim = dmtl.simulate(nx.cycle_graph(4), TASKS[1:], method, rounds=200, curves=False).models
    np.testing.assert_allclose(limits[1:], rim, atol=1e-4)


def test_the_screen_of_pdmm_sees_the_models_of_the_neighbours():
    seen = {}

    class Looking(Trusting):
        def __call__(self, rows, weights, memory, task, view):
            seen[view.rank] = rows.copy()
            return super().__call__(rows, weights, memory, task, view)

    limits = models(PDMM(rho=0.7, cap=CAP), screen=Looking())
    for rank in GRAPH:
        np.testing.assert_allclose(seen[rank], limits[[rank, *sorted(GRAPH[rank])]], atol=1e-7)


def test_the_guard_holds_a_model_in_the_directions_that_its_rows_leave_open():
    few, attack = tasks(rows=4, features=10, l2=1e-4), dict.fromkeys((0, 2, 4), "push")
    free, held = (models(NetworkLasso(guard=guard), of=few, byzantine=attack)[[1, 3]] for guard in (0, 4))
    length = np.linalg.norm(models("local", of=few)[[1, 3]], axis=1)
    assert (np.linalg.norm(free, axis=1) > 4 * length).all()
    assert (np.linalg.norm(held, axis=1) < 1.5 * length).all()


@pytest.mark.parametrize("make", [lambda: MOCHA(cap=-1.0), lambda: DADMM(cap=np.nan), lambda: NetworkLasso(guard=-1)])
def test_a_negative_bound_is_refused(make):
    with pytest.raises(ConfigError, match="at least 0"):
        make()
