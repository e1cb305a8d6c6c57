"""Methods of one exact average: a common support ('dsml') and a common function ('dinuzzo')."""

from __future__ import annotations

from itertools import product

import networkx as nx
import numpy as np
import pytest
from scipy.stats import chi2, norm, t

from dmtl.algorithms.regularised._lasso import estimate_inverse_hessian, solve_lasso
from dmtl.algorithms.regularised.dinuzzo import Dinuzzo
from dmtl.algorithms.regularised.dsml import DSML
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.logistic import Logistic
from tests.support.networks import network
from tests.support.shortcuts import make_graph_info

SHAPES = {"ring": nx.cycle_graph(6), "star": nx.star_graph(5), "path": nx.path_graph(6), "alone": nx.empty_graph(1)}


def task_of(kind, x, y, classes=0, l2=0.0):
    none = np.zeros((0, x.shape[1]))
    return kind(l2=l2, bias=False).build(Dataset(x, y, none, np.zeros(0), none, np.zeros(0), classes=classes))


def sparse(tasks: int, n: int, p: int, s: int, seed: int = 0, classes: int = 0):
    """Tasks with a common support, correlated features and noise of 1; the support; the true models."""
    rng = np.random.default_rng(seed)
    factor = np.linalg.cholesky(0.5 ** np.abs(np.subtract.outer(np.arange(p), np.arange(p))))
    support, truth, sparse_tasks = rng.choice(p, s, replace=False), np.zeros((tasks, p)), []
    truth[:, support] = rng.uniform(0, 1, (tasks, s)) * (4 if classes else 1)
    for w in truth:
        x = rng.standard_normal((n, p)) @ factor.T
        noise = rng.logistic(size=n) if classes else rng.standard_normal(n)
        kind, y = (Logistic, (x @ w + noise > 0) * 1.0) if classes else (LeastSquares, x @ w + noise)
        sparse_tasks.append(task_of(kind, x, y, classes))
    return sparse_tasks, set(support.tolist()), truth.T


def lasso_of(task) -> np.ndarray:
    """The lasso of one task with the default strength."""
    spread = np.diag(task.curvature(np.zeros(task.dim))).mean()
    return solve_lasso(task, np.sqrt(2 * spread * np.log(task.dim) / task.training_rows), np.zeros(task.dim))


def squares_of(task, u, logistic: bool) -> np.ndarray:
    """The squared z-values of a task's estimates; those of a linear task have the p-values of the t-test."""
    if logistic:
        return u**2 / np.diag(np.linalg.inv(task.curvature(lasso_of(task)))) * task.training_rows
    x, y = task.parts.train
    dof = len(y) - len(u)
    variances = np.sum((y - x @ u) ** 2) / dof * np.diag(np.linalg.inv(x.T @ x))
    return norm.isf(t.sf(np.abs(u) / np.sqrt(variances), dof)) ** 2


def support(w) -> set[int]:
    return set(np.flatnonzero(w).tolist())


def f1(selected: set[int], truth: set[int]) -> float:
    return 2 * len(selected & truth) / (len(selected) + len(truth))


@pytest.mark.parametrize(("n", "classes", "strength"), [(30, 0, 0.05), (80, 2, 0.05), (30, 0, 0.2)])
def test_the_lasso_meets_its_optimality_conditions(n, classes, strength):
    (task, *_), _, _ = sparse(1, n, 40, 5, classes=classes)
    b = solve_lasso(task, strength, np.zeros(40))
    g, active = task.grad(b), b != 0
    assert 0 < active.sum() < 40
    np.testing.assert_allclose(g[active], -strength * np.sign(b[active]), rtol=0, atol=1e-8)
    assert np.abs(g[~active]).max() <= strength + 1e-8


def least_over_all_signs(h, c, strength) -> float:
    """The minimum of b'h b / 2 - c'b + strength |b|_1: the least value of a point that is stationary for its signs."""
    values = [0.0]
    for signs in np.array(list(product((-1, 0, 1), repeat=len(h)))):
        s = np.flatnonzero(signs)
        b = np.linalg.lstsq(h[np.ix_(s, s)], c[s] - strength * signs[s])[0]
        values.append(b @ h[np.ix_(s, s)] @ b / 2 - c[s] @ b + strength * np.abs(b).sum())
    return min(values)


@pytest.mark.parametrize("apart", [1e-1, 1e-5, 0.0])
@pytest.mark.parametrize("l2", [1e-3, 0.0])
def test_nearly_equal_features_do_not_keep_the_lasso_from_its_minimum(apart, l2):
    rng = np.random.default_rng(3)
    x = rng.standard_normal((12, 3))
    x = np.concatenate((x, x[:, :2] * (1, -1) + apart * rng.standard_normal((12, 2)), np.zeros((12, 1))), axis=1)
    y = x[:, 0] + 0.5 * x[:, 1] + 0.3 * rng.standard_normal(12)
    task = task_of(LeastSquares, x, y, l2=l2)
    h, c = task.curvature(np.zeros(6)), -task.grad(np.zeros(6))
    for strength in (0.01, 0.1, 0.5):
        for start in (np.zeros(6), rng.standard_normal(6)):
            b = solve_lasso(task, strength, start)
            value = b @ h @ b / 2 - c @ b + strength * np.abs(b).sum()
            assert value == pytest.approx(least_over_all_signs(h, c, strength), rel=0, abs=1e-12)
    if l2 and not apart:  # the ridge shares the weight between equal features
        assert b[0] == pytest.approx(b[3], rel=1e-6)


def test_the_nodewise_lasso_is_an_inverse_up_to_its_slack():
    (task, *_), _, _ = sparse(1, 30, 40, 5)
    h = task.curvature(np.zeros(40))
    m = estimate_inverse_hessian(h, 0.2, 30)
    assert (np.abs(m @ h - np.eye(40)) <= 0.2 * np.diag(m)[:, None] + 1e-7).all()
    assert np.abs(m @ h - np.eye(40)).max() > 0.01
    whole = h + 0.1 * np.eye(40)
    np.testing.assert_allclose(estimate_inverse_hessian(whole, 0.2, 41) @ whole, np.eye(40), rtol=0, atol=1e-12)
    h = h.copy()
    h[3] = h[:, 3] = 0  # a feature that is always zero
    assert not estimate_inverse_hessian(h, 0.2, 30)[3].any()


@pytest.mark.parametrize(("shape", "classes"), [("ring", 0), ("star", 2), ("alone", 0)])
def test_the_models_are_the_local_estimates_on_the_support_of_a_server(shape, classes):
    graph = SHAPES[shape]
    tasks, _, _ = sparse(len(graph), 400 if classes else 150, 30, 4, seed=1, classes=classes)
    for settings in ({}, {"threshold": 0.7, "lam": 0.05}):
        nodes = network(graph, DSML(**settings), tasks)
        starts = [node.start() for node in nodes]
        alone = np.array([start.model.u for start in starts])
        states = run_nodes(nodes, len(make_graph_info(graph).roots) + 3, states=starts)
        if settings:
            kept = np.linalg.norm(alone, axis=0) > 0.7
        else:
            squares = [squares_of(task, u, bool(classes)) for task, u in zip(tasks, alone, strict=True)]
            kept = np.sum(squares, axis=0) > chi2.isf(0.05 / 30, len(graph))
        assert 0 < kept.sum() < 30
        for state, u in zip(states, alone, strict=True):
            assert np.array_equal(state.x, np.where(kept, u, 0))


def test_with_more_rows_than_features_the_local_estimate_is_least_squares():
    tasks, _, _ = sparse(2, 60, 30, 4)
    for lam in (0.0, 0.3):
        for node, task in zip(network(nx.path_graph(2), DSML(lam=lam), tasks), tasks, strict=True):
            least = np.linalg.lstsq(task.parts.train.x, task.parts.train.y)[0]
            np.testing.assert_allclose(node.start().model.u, least, rtol=0, atol=1e-8)


def test_tasks_find_features_together_that_no_task_finds_locally():
    tasks, truth, w = sparse(8, 60, 100, 8)
    states = run_nodes(network(nx.cycle_graph(8), DSML(), tasks), 4)
    local = [solve_lasso(task, np.sqrt(2 * np.log(100) / 60), np.zeros(100)) for task in tasks]
    assert len({frozenset(support(state.x)) for state in states}) == 1
    assert f1(support(states[0].x), truth) > 0.9
    assert np.mean([f1(support(b), truth) for b in local]) < 0.75
    together = np.linalg.norm(np.array([state.x for state in states]).T - w)
    assert together < 0.8 * np.linalg.norm(np.array(local).T - w)


def test_a_task_with_few_rows_adds_no_feature_and_hides_none():
    """Seven tasks have 400 rows and one has 12; a run keeps a feature without effect with a probability of 5 %."""
    false = 0
    for seed in range(20):
        tasks, rng = [], np.random.default_rng(seed)
        for n in (12, *[400] * 7):
            x = rng.standard_normal((n, 10))
            tasks.append(task_of(LeastSquares, x, x[:, 0] * 0.3 + rng.standard_normal(n)))
        state, *_ = run_nodes(network(nx.complete_graph(8), DSML(), tasks), 1)
        assert state.x[0]
        false += bool(state.x[1:].any())
    assert false <= 4  # more have a probability below 0.3 %


def rows(count: int, d: int = 5, seed: int = 0):
    """Least-squares tasks with different numbers of rows."""
    rng = np.random.default_rng(seed)
    sizes = rng.integers(4, 12, count)
    return [task_of(LeastSquares, rng.standard_normal((n, d)), rng.standard_normal(n)) for n in sizes]


def dense(tasks, strength: float, share: float) -> np.ndarray:
    """W (d, T) from (K + strength diag(n_t)) c = y over all rows of all tasks."""
    x = np.concatenate([task.parts.train.x for task in tasks])
    y = np.concatenate([task.parts.train.y for task in tasks])
    sizes = [len(task.parts.train.y) for task in tasks]
    owner = np.repeat(np.arange(len(tasks)), sizes)
    kernel = x @ x.T * (share + (1 - share) * np.equal.outer(owner, owner))
    c = np.linalg.solve(kernel + strength * np.diag(np.repeat(sizes, sizes)), y)
    return np.stack([share * x.T @ c + (1 - share) * x[owner == t].T @ c[owner == t] for t in range(len(tasks))])


@pytest.mark.parametrize(
    ("shape", "share", "steps"),
    [("ring", 0.0, 1), ("star", 0.3, 3), ("path", 0.9, 1), ("alone", 0.5, 1), ("ring", 1.0, 2)],
)
def test_one_average_gives_the_solution_of_the_kernel_equations(shape, share, steps):
    graph, tasks = SHAPES[shape], rows(len(SHAPES[shape]))
    method = Dinuzzo(0.2, share, steps)
    states = run_nodes(network(graph, method, tasks), steps * len(make_graph_info(graph).roots) + steps)
    np.testing.assert_allclose([state.x for state in states], dense(tasks, 0.2, share), rtol=0, atol=1e-10)


def test_for_other_losses_the_steps_converge_to_the_minimiser():
    tasks, _, _ = sparse(6, 40, 5, 3, classes=2)
    a, strength = 0.4, 0.3
    states = run_nodes(network(SHAPES["ring"], Dinuzzo(strength, a, 6), tasks), 6 * 3)
    slopes = np.array([task.grad(state.x) for task, state in zip(tasks, states, strict=True)])
    common = states[0].model.common
    np.testing.assert_allclose(slopes.sum(axis=0), -strength / a * common, rtol=0, atol=1e-10)
    for state, slope in zip(states, slopes, strict=True):
        np.testing.assert_allclose(slope, -strength / (1 - a) * (state.x - common), rtol=0, atol=1e-10)


@pytest.mark.parametrize(
    ("method", "setting", "value"),
    [
        (DSML, "lam", -1.0),
        (DSML, "threshold", np.inf),
        (DSML, "noise", 0.0),
        (Dinuzzo, "strength", 0.0),
        (Dinuzzo, "share", 1.1),
        (Dinuzzo, "steps", 0),
    ],
)
def test_a_setting_out_of_range_is_an_error(method, setting, value):
    with pytest.raises(ConfigError, match=f"'{method.__name__.lower()}' has {setting}={value}"):
        method(**{setting: value})


def test_a_task_of_a_few_rows_gets_no_model_that_is_worse_than_none():
    """Without its bias the lasso of one row has a huge noise; the support is that of the other tasks."""
    tasks, _, _ = sparse(6, 60, 8, 3)
    for seed in range(5):
        rng = np.random.default_rng(seed)
        few = [task_of(LeastSquares, rng.standard_normal((n, 8)), rng.standard_normal(n)) for n in (1, 2, 4)]
        states = run_nodes(network(nx.complete_graph(9), DSML(), [*few, *tasks]), 5)
        for task, state in zip(few, states, strict=False):
            assert task.loss(state.x) <= task.loss(np.zeros(8)) * (1 + 1e-9)
