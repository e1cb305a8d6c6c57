"""Relationship networks: the metric of flip-flop in one place, and steps down the prior as it is written."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.coupled.relationship_network import RelationshipNetwork, _list_layers, compute_scaled_precision
from dmtl.algorithms.wrappers.personal import Shared
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import CNN
from dmtl.tasks.mlp import MLP
from tests.support.networks import network, quadratics
from tests.support.small_data import data, differences

MU, DELTA = 0.1, 0.3
GRAPH = nx.star_graph(3)
BETWEEN = np.eye(4) - metropolis(GRAPH) + DELTA * np.eye(4)
"""S3^-1"""


def perceptrons():
    return [MLP(hidden="4x3", activation="tanh", l2=0.01).build(data(seed=seed)) for seed in range(4)]


def test_with_both_covariances_at_the_identity_it_is_laplacian():
    tasks = quadratics(4)
    plain = run_nodes(network(GRAPH, Laplacian(0.7, MU), tasks), 30)
    for settings in ({"period": 1000}, {"period": 7, "eps": 1e13}):
        ours = run_nodes(network(GRAPH, RelationshipNetwork(0.7, 0.0, step_size=MU, **settings), tasks), 30)
        assert all(np.allclose(one.x, other.x, rtol=0, atol=1e-11) for one, other in zip(ours, plain, strict=True))


def test_a_step_lowers_the_loss_and_the_kronecker_form_of_the_prior():
    """vec(W)'(S1 x S2 x S3)^-1 vec(W) over all layers; the gradient by finite differences."""
    tasks = perceptrons()
    nodes = network(GRAPH, RelationshipNetwork(0.7, DELTA, period=3, step_size=MU), tasks)
    before = run_nodes(nodes, 20)
    after, models = run_nodes(nodes, 21, states=before), np.array([state.x for state in before])
    metrics = before[0].model.left, before[0].model.right
    assert all(np.linalg.eigvalsh(metric)[0] < 0.4 for metric in (*metrics[0], *metrics[1]))

    def objective(w):
        total, moved = 0.0, np.concatenate((w[None], models[1:]))
        for layer, left, right in zip(tasks[0].layers.values(), *metrics, strict=True):
            whole = np.stack([model[layer.where].reshape(layer.shape) for model in moved], axis=2).ravel()
            total += whole @ np.kron(np.kron(left, right), BETWEEN) @ whole
        return tasks[0].loss(w) + 0.7 / 2 * total

    assert np.allclose(after[0].x, models[0] - MU * differences(objective, models[0]), atol=1e-8)


def flip(models, tasks, others, rows):
    """S^-1 of the rows or columns of every layer, from all models and all pairs of tasks."""
    metrics = []
    for layer, other in zip(tasks[0].layers.values(), others, strict=True):
        w = [model[layer.where].reshape(layer.shape) for model in models]
        w = w if rows else [part.T for part in w]
        a = sum(BETWEEN[s, t] * w[s] @ other @ w[t].T for s in range(len(w)) for t in range(len(w)))
        inverse = np.linalg.inv(a * len(a) / np.trace(a) + 0.2 * np.eye(len(a)))
        metrics.append(inverse / np.linalg.eigvalsh(inverse)[-1])
    return metrics


@pytest.mark.parametrize("period", [1, 7])
def test_the_metric_is_that_of_flip_flop_in_one_place(period):
    tasks = perceptrons()
    nodes = network(GRAPH, RelationshipNetwork(0.7, DELTA, 0.2, period, MU), tasks)
    states, snapshot, turns = run_nodes(nodes, 0), None, -1
    left = [np.eye(layer.shape[0]) for layer in tasks[0].layers.values()]
    right = [np.eye(layer.shape[1]) for layer in tasks[0].layers.values()]
    for round in range(30):
        models = [state.x for state in states]
        states = run_nodes(nodes, round + 1, states=states)
        if states[0].model.turns == turns:
            continue
        turns = states[0].model.turns
        if turns % 2 == 1:
            left = flip(snapshot, tasks, right, True)
        elif turns:
            right = flip(snapshot, tasks, left, False)
        snapshot = models
        for state in states:
            for ours, theirs in zip((*state.model.left, *state.model.right), (*left, *right), strict=True):
                assert np.allclose(ours, theirs, atol=1e-9)
    assert turns >= 3


def test_the_precision_of_zero_and_of_an_indefinite_matrix_is_positive_definite():
    assert np.array_equal(compute_scaled_precision(np.zeros((3, 3)), 0.1), np.eye(3))
    values = np.linalg.eigvalsh(compute_scaled_precision(np.diag([-5.0, 1, 4]), 0.1))
    assert values[0] > 0
    assert values[-1] == pytest.approx(1)


def build_cnn():
    pytest.importorskip("torch")
    x = np.zeros((10, 784))
    y = np.arange(10.0)
    return CNN().build(Dataset(x, y, x[:0], y[:0], x, y, 10))


def test_a_layer_of_pytorch_is_a_matrix_of_inputs_and_bias_by_outputs():
    task = build_cnn()
    w = task.start(np.random.default_rng(0))
    task.loss(w)  # This loads the parameters into the module.
    tensors = [tensor.detach().numpy() for tensor in task.network.module.parameters()]
    for layer, weight, bias in zip(_list_layers(task), tensors[::2], tensors[1::2], strict=True):
        assert np.array_equal(layer.extract_matrix(w), np.vstack((weight.reshape(len(bias), -1).T, bias)))
    shared = Shared(task, ("conv1",), w[:208])
    for layer, whole in zip(_list_layers(shared), _list_layers(task)[1:], strict=True):
        assert np.array_equal(layer.extract_matrix(w[208:]), whole.extract_matrix(w))


def test_a_layer_with_too_long_rows_is_refused(monkeypatch):
    monkeypatch.setattr("dmtl.algorithms.coupled.relationship_network._LONGEST_SIDE", 10)
    with pytest.raises(ConfigError, match=r"covariance of [\d,]+ inputs or outputs"):
        network(GRAPH, RelationshipNetwork(step_size=MU), [build_cnn()] * 4)[0].start()
