"""Local epochs between two averages: against diffusion, a server, closed-form fixed points and drawn batches."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.local_steps.fedavg_gossip import FedAvgGossip
from dmtl.algorithms.local_steps.fedprox_gossip import FedProxGossip
from dmtl.algorithms.local_steps.steps import count_local_steps
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.wrappers.personal import Shared
from dmtl.attacks.sign_flip import SignFlip
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.mlp import MLP
from tests.support.networks import GRAPHS, Quadratic, network, quadratics
from tests.support.peers import models

COMPLETE = nx.complete_graph(8)
EYE = np.eye(4)


def data(rows: int, classes: int = 0, seed: int = 0) -> Dataset:
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((rows, 4)) + 0.5
    y = np.arange(rows) % classes + 0.0 if classes else x @ rng.standard_normal(4)
    return Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=classes)


def pooled(tasks) -> np.ndarray:
    """The minimiser of sum f_k."""
    return np.linalg.solve(sum(task.hessian for task in tasks), sum(task.hessian @ task.b for task in tasks))


def affine(task: Quadratic, mu: float, steps: int, strength: float = 0.0) -> tuple[np.ndarray, np.ndarray]:
    """(A, c): local training maps x to A x + c."""
    curved = task.hessian + strength * EYE
    shrink = np.linalg.matrix_power(EYE - mu * curved, steps)
    toward = np.linalg.inv(curved)  # w* = toward (H b + strength x), and x - w* shrinks to shrink (x - w*)
    return shrink + (EYE - shrink) @ toward * strength, (EYE - shrink) @ toward @ task.hessian @ task.b


def fixed_point(graph: nx.Graph, tasks, mu: float, steps: int, strength: float = 0.0) -> np.ndarray:
    """X = W train(X), as one linear system."""
    n, maps = len(tasks), [affine(task, mu, steps, strength) for task in tasks]
    train, push = np.zeros((4 * n, 4 * n)), np.concatenate([c for _, c in maps])
    for k, (a, _) in enumerate(maps):
        train[4 * k : 4 * k + 4, 4 * k : 4 * k + 4] = a
    mix = np.kron(metropolis(graph), EYE)
    return np.linalg.solve(np.eye(4 * n) - mix @ train, mix @ push).reshape(n, 4)


@pytest.mark.parametrize("method", [FedAvgGossip(steps=1), FedProxGossip(3.0, steps=1, step_size="0.3/sqrt(t)")])
def test_with_one_local_step_it_is_diffusion(method):
    tasks, graph = quadratics(8), GRAPHS["random"]
    ours = run_nodes(network(graph, method, tasks, stochastic=True), 10)
    theirs = run_nodes(network(graph, Diffusion(step_size=method.step_size), tasks, stochastic=True), 10)
    for one, other in zip(ours, theirs, strict=True):
        assert np.array_equal(one.x, other.x)
        assert np.array_equal(one.model.psi, other.model.psi)


def test_without_strength_fedprox_is_fedavg():
    settings = {"steps": 4, "momentum": 0.5, "weight_decay": 0.1, "step_size": 0.05}
    made = (FedProxGossip(0.0, **settings), FedAvgGossip(**settings), FedProxGossip(1.0, **settings))
    ours, theirs, proximal = (
        models(run_nodes(network(GRAPHS["ring"], method, quadratics(8), stochastic=True), 10)) for method in made
    )
    assert np.array_equal(ours, theirs)
    assert not np.allclose(proximal, theirs, atol=1e-3)


def test_on_a_complete_graph_it_is_federated_averaging_with_a_server():
    """The server sends x, ranks take heavy-ball steps on f_k + decay / 2 |w|^2 from rest, the server averages."""
    tasks, mu, beta, decay = quadratics(8), 0.1, 0.6, 0.2
    x = np.zeros(4)
    for _ in range(12):
        ends = []
        for task in tasks:
            w, v = x, np.zeros(4)
            for _ in range(5):
                v = beta * v + task.hessian @ (w - task.b) + decay * w
                w = w - mu * v
            ends.append(w)
        x = np.mean(ends, axis=0)
    method = FedAvgGossip(steps=5, momentum=beta, weight_decay=decay, step_size=mu)
    assert np.allclose(models(run_nodes(network(COMPLETE, method, tasks), 12)), x, rtol=0, atol=1e-13)


@pytest.mark.parametrize(("graph", "strength"), [("star", 0.0), ("random", 2.0)])
def test_the_limit_is_the_fixed_point_of_training_and_averaging(graph, strength):
    tasks = quadratics(8)
    limits = models(run_nodes(network(GRAPHS[graph], FedProxGossip(strength, steps=4, step_size=0.1), tasks), 150))
    assert np.allclose(limits, fixed_point(GRAPHS[graph], tasks, 0.1, 4, strength), rtol=0, atol=1e-9)


def test_many_steps_drift_to_the_mean_of_the_local_minimisers_and_the_proximal_term_limits_that():
    tasks = quadratics(8)
    best, mean = pooled(tasks), np.mean([task.b for task in tasks], axis=0)
    drift = [np.linalg.norm(fixed_point(COMPLETE, tasks, 0.1, steps)[0] - best) for steps in (1, 4, 16, 150)]
    assert drift[0] < 1e-12
    assert drift == sorted(drift)
    assert drift[-1] == pytest.approx(np.linalg.norm(mean - best), abs=1e-6)
    limited = []
    for strength in (0.5, 3.0, 18.0):
        method = FedProxGossip(strength, steps=40, step_size=1 / (3 + strength))
        x = run_nodes(network(COMPLETE, method, tasks), int(12 * (1 + strength)))[0].x
        assert np.linalg.norm(sum(task.prox(x, strength) - x for task in tasks)) * strength < 1e-4
        limited.append(np.linalg.norm(x - best))
    assert limited[0] < drift[-1]
    assert limited[1] < 0.5 * limited[0]
    assert limited[2] < 0.27 * limited[1]


def test_a_falling_step_removes_the_drift():
    tasks = quadratics(8)
    error = [
        np.linalg.norm(models(run_nodes(network(COMPLETE, FedAvgGossip(step_size=step, steps=4), tasks), 200)) - best)
        for best in [pooled(tasks)]
        for step in ("0.5/t", 0.1)
    ]
    assert error[0] < 0.05 * error[1]


def test_an_epoch_draws_its_batches_from_one_stream():
    """Ten rows in batches of three are four steps an epoch."""
    every = [LeastSquares(l2=0.1, batch=3).build(data(rows=10, seed=rank)) for rank in range(3)]
    nodes = network(nx.cycle_graph(3), FedAvgGossip(epochs=2, step_size=0.05), every, stochastic=True)
    state = nodes[1].start()
    rng, w, drawn = state.view.batch(), np.zeros(every[1].dim), []
    for _ in range(8):
        rows = np.sort(rng.choice(10, 3, replace=False, shuffle=False))
        x, y = every[1].parts.train.x[rows], every[1].parts.train.y[rows]
        w = w - 0.05 * (x.T @ (x @ w - y) / 3 + 0.1 * w)
        drawn.append(tuple(rows))
    assert np.array_equal(state.model.psi, w)
    assert len(set(drawn)) > 4
    assert count_local_steps(every[1], state.view, 2, None) == 8
    assert count_local_steps(every[1], state.view, 2, 3) == 3
    assert count_local_steps(every[1], state.view._replace(stochastic=False), 2, None) == 2  # all rows in one step


def test_private_layers_do_not_change_the_number_of_batches():
    task = MLP(hidden="3", batch=7).build(data(rows=20, classes=2))
    assert Shared(task, ("head",), np.zeros(8)).batches == task.batches == 3


def test_a_screen_replaces_the_average():
    """A trimmed coordinate is between honest ones, whatever one Byzantine rank sends; a plain average is not."""
    tasks, method, inside = quadratics(8), FedAvgGossip(steps=4, step_size=0.1), []
    for screen in (None, TrimmedMean(b=1)):
        nodes = network(COMPLETE, method, tasks, screen, {3: SignFlip(1e4)})
        states = run_nodes(nodes, 5)
        before = np.array([state.model.psi for rank, state in enumerate(states) if rank != 3])
        after = np.array([state.x for rank, state in enumerate(run_nodes(nodes, 6, states=states)) if rank != 3])
        inside.append(((before.min(axis=0) <= after) & (after <= before.max(axis=0))).all())
    assert inside == [False, True]


@pytest.mark.parametrize(
    ("setting", "value"),
    [("epochs", 0), ("steps", 0), ("momentum", 1.0), ("weight_decay", -1.0), ("step_size", "fast")],
)
def test_a_setting_out_of_range_is_an_error(setting, value):
    for method, name in ((FedAvgGossip, "fedavg-gossip"), (FedProxGossip, "fedprox-gossip")):
        with pytest.raises(ConfigError, match=f"'{name}'.*{setting}.*{value}"):
            method(**{setting: value})


@pytest.mark.parametrize("strength", [-1.0, float("nan"), float("inf")])
def test_a_strength_out_of_range_is_an_error(strength):
    with pytest.raises(ConfigError, match=f"strength={strength}"):
        FedProxGossip(strength)
