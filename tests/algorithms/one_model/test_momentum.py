"""Diffusion with momentum: its formula, its limit, and the variance of honest messages."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.alie import ALIE
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, make_rng
from dmtl.core.schedules import compute_step_size
from dmtl.core.types import Algorithm
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from tests.support.networks import GRAPHS, network, quadratics

TASKS = quadratics(8)


class PlainState(NamedTuple):
    x: Any
    psi: Any


@dataclass(frozen=True)
class Plain(Algorithm[PlainState]):
    """Adapt-then-combine diffusion without momentum."""

    mu: float | str | None

    def init(self, x0, task, view):
        return self.adapted(x0, task, view, 0)

    def send(self, state, view):
        return (state.psi,)

    def step(self, state, inbox, mix, task, view):
        return self.adapted(mix(), task, view, 1)

    def adapted(self, x, task, view, ahead):
        return PlainState(x, x - compute_step_size(self.mu, view.round + ahead, task) * task.grad(x, view.batch(ahead)))


@pytest.mark.parametrize(("mu", "screen"), [(0.1, None), ("0.5/sqrt(t)", Median()), (None, None)])
def test_without_momentum_it_is_plain_diffusion(mu, screen):
    run = {"screen": screen, "byzantine": {2: ALIE()}, "stochastic": True}
    ours = run_nodes(network(GRAPHS["random"], Diffusion(mu, momentum=0.0), TASKS, **run), 10)
    theirs = run_nodes(network(GRAPHS["random"], Plain(mu), TASKS, **run), 10)
    for a, b in zip(ours, theirs, strict=True):
        assert np.array_equal(a.model.x, b.model.x)
        assert np.array_equal(a.model.psi, b.model.psi)


@pytest.mark.parametrize("beta", [0.1, 0.9])
def test_it_is_the_loop_of_its_formula(beta):
    """m = g at the start, m+ = beta m + (1 - beta) g, x+ = W (x - mu m), all ranks at once."""
    w, mu, rounds = metropolis(GRAPHS["random"]), 0.1, 15
    states = run_nodes(network(GRAPHS["random"], Diffusion(mu, beta), TASKS, stochastic=True), rounds)

    def slopes(x, round):
        noise = [make_rng(0, Purpose.BATCH, rank, round).standard_normal(4) for rank in range(8)]
        exact = np.array([task.hessian @ (row - task.b) for task, row in zip(TASKS, x, strict=True)])
        return exact + np.array(noise)

    x = np.zeros((8, 4))
    m = slopes(x, 0)
    for round in range(rounds):
        x = w @ (x - mu * m)
        m = beta * m + (1 - beta) * slopes(x, round + 1)
    np.testing.assert_allclose([state.x for state in states], x, rtol=0, atol=1e-12)
    np.testing.assert_allclose([state.model.m for state in states], m, rtol=0, atol=1e-12)


def test_without_noise_momentum_does_not_change_the_limit():
    ends = [
        np.array([state.x for state in run_nodes(network(GRAPHS["ring"], Diffusion(0.1, beta), TASKS), 250)])
        for beta in (0.0, 0.5)
    ]
    np.testing.assert_allclose(ends[1], ends[0], rtol=0, atol=1e-8)


def spread(beta, rounds=400, burn=50):
    """Mean variance of a coordinate among honest messages, and mean distance of the attack from their mean.

    All ranks have one task on a complete graph, so they have one model, and their messages differ only in m.
    """
    nodes = network(
        nx.complete_graph(9), Diffusion(0.1, beta), TASKS[:1] * 9, byzantine={8: ALIE(z=1.0)}, stochastic=True
    )
    variance, distance = [], []

    def record(rank, state):
        if rank == 0 and state.view.round > burn:
            honest = state.inbox.messages[:7, 0]
            variance.append(honest.var(axis=0, ddof=1).mean())
            distance.append(np.linalg.norm(state.inbox.messages[7, 0] - honest.mean(axis=0)))

    run_nodes(nodes, rounds, record)
    return np.mean(variance), np.mean(distance)


def test_momentum_reduces_the_variance_of_honest_messages_and_the_room_for_attacks():
    """The variance of an average with weights (1 - beta) beta^s is (1 - beta) / (1 + beta) times that of its terms."""
    plain, quiet, factor = spread(0.0), spread(0.5), 1 / 3
    assert plain[0] == pytest.approx(0.1**2, rel=0.1)  # mu^2 times the noise of a gradient
    assert quiet[0] / plain[0] == pytest.approx(factor, rel=0.2)
    assert quiet[1] / plain[1] == pytest.approx(np.sqrt(factor), rel=0.2)


@pytest.mark.parametrize("beta", [-0.1, 1.0, float("nan")])
def test_a_momentum_out_of_range_is_an_error(beta):
    with pytest.raises(ConfigError, match=f"'diffusion' has momentum={beta}"):
        Diffusion(momentum=beta)
