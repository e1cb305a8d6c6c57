"""Posterior means by random features, and stumps: against the dense formulas, and in a network."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.dada import Dada
from dmtl.algorithms.one_model.gradient_tracking import GradientTracking
from dmtl.core.errors import ConfigError
from dmtl.data.features import RBF, map_features
from dmtl.data.pool import Dataset
from dmtl.data.stumps import Stumps
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks.gp_features import GPFeatures
from dmtl.tasks.logistic import Logistic
from tests.support.networks import network

SIGNAL, NOISE, WIDTH = 1.5, 0.2, 0.8


def waves(seed=0, rows=60, dtype=np.float64):
    rng = np.random.default_rng(seed)
    x = rng.uniform(-2, 2, (rows + 40, 2))
    y = np.sin(2 * x[:, 0]) + x[:, 1] ** 2 / 2 + NOISE * rng.standard_normal(rows + 40)
    parts = (x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:])
    return Dataset(*(part.astype(dtype) for part in parts))


def build(data, count=200, **more):
    return GPFeatures(count, WIDTH, SIGNAL, NOISE, **more).build(data)


def minimiser(task):
    return task.prox(np.zeros(task.dim), 1e-12)


def kernel(x, z):
    return SIGNAL**2 * np.exp(-((x[:, None] - z[None]) ** 2).sum(axis=2) / (2 * WIDTH**2))


def test_the_minimiser_is_the_posterior_mean():
    """For the features' own kernel to rounding, and closer to that of the exact kernel with more features."""
    data, errors = waves(), []
    exact = kernel(data.test_x, data.x) @ np.linalg.solve(kernel(data.x, data.x) + NOISE**2 * np.eye(60), data.y)
    for count in (200, 10_000):
        phi = SIGNAL * RBF(count, WIDTH).drawn(2, 0)(np.concatenate([data.x, data.test_x]))
        train, test = phi[:60], phi[60:]
        mean = test @ train.T @ np.linalg.solve(train @ train.T + NOISE**2 * np.eye(60), data.y)
        if count == 200:
            task = build(data)
            np.testing.assert_allclose(test @ minimiser(task), mean, atol=1e-8)
            assert task.evaluate(minimiser(task))["test_rmse"] < 0.4
        errors.append(np.abs(mean - exact).mean())
    assert errors[1] < min(errors[0] / 3, 0.03)


def test_all_ranks_have_the_same_features_in_their_own_precision():
    features = RBF(200, WIDTH).drawn(2, 0)
    for seed in range(2):
        assert np.array_equal(features(waves(seed).x) * SIGNAL, build(waves(seed)).parts.train.x)
    assert not np.array_equal(build(waves(), draw=1).parts.train.x, build(waves()).parts.train.x)
    assert build(waves(dtype=np.float32)).parts.train.x.dtype == np.float32


def test_ranks_that_agree_have_the_posterior_mean_of_all_rows():
    tasks = [GPFeatures(20, WIDTH, SIGNAL, 1.0).build(waves(seed)) for seed in range(3)]
    states = run_nodes(network(nx.complete_graph(3), GradientTracking(step_size=0.3), tasks), 1500)
    phi = np.concatenate([task.parts.train.x for task in tasks])
    y = np.concatenate([waves(seed).y for seed in range(3)])
    pooled = np.linalg.solve(phi.T @ phi + 3 * np.eye(20), phi.T @ y)  # the prior counts once for each rank
    test = tasks[0].parts.test.x
    assert np.abs(test @ np.mean([state.x for state in states], axis=0) - test @ pooled).max() < 1e-3


@pytest.mark.parametrize(
    ("made", "wrong"),
    [
        *((GPFeatures, wrong) for wrong in ({"count": 3}, {"width": 0.0}, {"signal": 0.0}, {"noise": float("nan")})),
        *((GPFeatures, {"draw": -1}), (Stumps, {"per_column": 0}), (Stumps, {"reach": 0.0})),
    ],
)
def test_a_wrong_setting_is_refused_with_its_name(made, wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        made(**wrong)


def test_stumps_are_signs_on_two_sides_of_thresholds():
    x = np.array([[-3.0, 0.4], [0.0, 3.0], [0.5, -0.1]])
    features = Stumps(per_column=3, reach=2.0).drawn(2, 7)(x) * np.sqrt(6)
    np.testing.assert_allclose(features, [[-1, -1, -1, 1, 1, -1], [1, 1, -1, 1, 1, 1], [1, 1, -1, 1, -1, -1]])


def bands(seed, inside=True, rows=200):
    """Labels that no line separates: the middle of the first column against both ends."""
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((rows, 3))
    y = (np.abs(x[:, 0]) < 0.67) == inside
    return Dataset(x[:16], y[:16] * 1.0, x[:0], x[:0, 0], x[16:], y[16:] * 1.0, classes=2)


def test_peers_learn_with_stumps_what_no_line_separates_and_find_the_ranks_with_their_task():
    features = Stumps(per_column=8).drawn(3, 0)
    data = [bands(seed, inside=seed < 3) for seed in range(6)]
    tasks = [Logistic(l2=1e-4).build(map_features(each, features)) for each in data]
    states = run_nodes(network(nx.complete_graph(6), Dada(strength=0.02, pace=2, warm_up=60), tasks), 300)
    together = np.mean([task.evaluate(state.x)["test_error"] for task, state in zip(tasks, states, strict=True)])
    local = np.mean([task.evaluate(minimiser(task))["test_error"] for task in tasks])
    lines = [Logistic(l2=1e-4).build(each) for each in data]
    assert np.mean([line.evaluate(minimiser(line))["test_error"] for line in lines]) > 0.35
    assert together < local < 0.3
    assert states[0].model.weights[:2].min() > 3 * states[0].model.weights[2:].max()


def test_stumps_are_a_setting_of_a_run():
    raw = {"data": "synthetic:rows=30,features=4,classes=2", "features": "stumps:per_column=5", "ranks": 3}
    assert plan(parse_config(raw)).node(0).task.dim == 4 * 5 + 1
