"""Clusters of ranks ('ifca') and of rows ('fedspd'), against their updates written as plain loops."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.local import Local
from dmtl.algorithms.mixtures.fedspd import FedSPD
from dmtl.algorithms.mixtures.ifca import IFCA
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.errors import ConfigError
from dmtl.core.random import NETWORK, Purpose, make_rng
from dmtl.data.pool import Dataset
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.logistic import Logistic
from dmtl.tasks.softmax import Softmax
from tests.algorithms.mixtures.test_fedem import mixed
from tests.support.networks import GRAPHS, network
from tests.support.small_data import data

MODEL, D = Logistic(l2=1e-3, bias=False), 10


def clusters(ranks, rows=40, seed=0):
    """Tasks of two kinds, each with too few rows for a good model."""
    rng = np.random.default_rng(seed)
    rules, tasks = 3 * rng.standard_normal((2, D)), []
    for rank in range(ranks):
        x = rng.standard_normal((rows + 300, D))
        y = (x @ rules[rank % 2] > 0).astype(float)
        tasks.append(MODEL.build(Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], classes=2)))
    return tasks


def gradient(task, w, weights=1.0):
    x, sign = task.parts.train
    return -x.T @ (weights * sign / (1 + np.exp(sign * (x @ w)))) / len(x) + MODEL.l2 * w


def row_losses(task, thetas):
    x, sign = task.parts.train
    return np.log1p(np.exp(-sign * (thetas @ x.T)))


def starts():
    """The initial models of three clusters."""
    drawn = [0.3 / np.sqrt(D) * make_rng(0, Purpose.START, NETWORK, m).standard_normal(D) for m in (1, 2)]
    return np.array([np.zeros(D), *drawn])


def error(tasks, states):
    return np.mean([task.evaluate(state.x)["test_error"] for task, state in zip(tasks, states, strict=True)])


def test_on_a_complete_graph_ifca_is_that_of_a_server_that_averages_gradients():
    tasks = clusters(6)
    states = run_nodes(network(nx.complete_graph(6), IFCA(3, step_size=0.5), tasks), 40)
    thetas = starts()
    for _ in range(40):
        after = thetas.copy()
        for task in tasks:
            chosen = row_losses(task, thetas).mean(axis=1).argmin()
            after[chosen] -= 0.5 / 6 * gradient(task, thetas[chosen])
        thetas = after
    for task, state in zip(tasks, states, strict=True):
        chosen = row_losses(task, thetas).mean(axis=1).argmin()
        assert state.model.cluster == chosen
        assert np.allclose(state.x, thetas[chosen], atol=1e-12)


def test_ifca_finds_the_clusters_and_beats_local_models_and_a_common_one():
    tasks = clusters(12)
    graph = nx.gnp_random_graph(12, 0.5, seed=2)
    states = run_nodes(network(graph, IFCA(2, step_size=2.0), tasks), 60)
    assigned = np.array([state.model.cluster for state in states])
    assert np.array_equal(assigned, assigned[np.arange(12) % 2])
    assert assigned[0] != assigned[1]
    others = [error(tasks, run_nodes(network(graph, method, tasks), 60)) for method in (Local(), Diffusion())]
    assert error(tasks, states) < min(others) - 0.05


@pytest.mark.parametrize("method", [IFCA(1, step_size=0.2), FedSPD(1, step_size=0.2, local_steps=0)])
def test_one_cluster_is_diffusion(method):
    tasks = [Softmax(l2=0.01).build(data(seed=rank)) for rank in range(8)]
    ours, theirs = (run_nodes(network(GRAPHS["random"], each, tasks), 10) for each in (method, Diffusion(0.2)))
    assert all(np.array_equal(one.x, other.x) for one, other in zip(ours, theirs, strict=True))


def test_fedspd_is_its_update_as_a_plain_loop():
    tasks, *_ = mixed(8, d=D, components=3)
    states = run_nodes(network(GRAPHS["random"], FedSPD(3, step_size=0.5, local_steps=4), tasks), 30)
    weights = metropolis(GRAPHS["random"])
    thetas = np.repeat(starts()[None], 8, axis=0)
    x = None
    for round in range(31):
        cluster = int(make_rng(0, Purpose.WAKE, NETWORK, round).integers(3))
        shares, merged, psi = [], [], thetas.copy()
        for rank, task in enumerate(tasks):
            nearest = row_losses(task, thetas[rank]).argmin(axis=0)
            shares.append(np.bincount(nearest, minlength=3) / len(nearest))
            merged.append(shares[-1] @ thetas[rank])
            psi[rank, cluster] -= 0.5 * gradient(task, thetas[rank, cluster], nearest == cluster)
        everything = [x if x is None else gradient(task, x[rank]) for rank, task in enumerate(tasks)]
        x = np.array(merged) if x is None else x - 0.5 * np.array(everything) + (np.array(merged) - x) / 4
        thetas = psi.copy()
        thetas[:, cluster] = weights @ psi[:, cluster]
    for rank, state in enumerate(states):
        assert np.allclose(state.model.psi, psi[rank], atol=1e-12)
        assert np.allclose(state.model.share, shares[rank])
        assert np.allclose(state.x, x[rank], atol=1e-12)
    assert np.ptp(shares, axis=0).max() > 0.2


def test_fedspd_gains_by_training_merged_models_locally():
    tasks = clusters(12)
    graph = nx.gnp_random_graph(12, 0.5, seed=2)
    merged, trained = (
        run_nodes(network(graph, FedSPD(2, step_size=2.0, local_steps=steps), tasks), 60) for steps in (0, 3)
    )
    common = error(tasks, run_nodes(network(graph, Diffusion(), tasks), 60))
    assert error(tasks, trained) < min(error(tasks, merged), common) - 0.05


@pytest.mark.parametrize(
    ("method", "setting", "value"),
    [(IFCA, "components", 0), (FedSPD, "components", 0), (FedSPD, "local_steps", -1), (FedSPD, "spread", 0.0)],
)
def test_a_setting_out_of_range_is_an_error(method, setting, value):
    with pytest.raises(ConfigError, match=f"'{method.__name__.lower()}' has {setting}={value}"):
        method(**{setting: value})
