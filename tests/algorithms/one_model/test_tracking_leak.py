"""Gradient tracking with a leak and a cap: the bias without attacks, and what attacks on trackers can do."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.gradient_tracking import GradientTracking
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.types import Attack
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import GRAPHS, network, quadratics

TASKS = quadratics(8)
GRAPH = GRAPHS["random"]
W = metropolis(GRAPH)
BYZANTINE = 3


def models(states) -> np.ndarray:
    return np.array([state.x for state in states])


@dataclass(frozen=True)
class FalseTracker(Attack):
    """The honest model and another tracker: ``change`` (view, tracker) -> tracker."""

    change: object

    def __call__(self, outbox, inbox, memory, task, view):
        malicious = outbox.copy()
        for message in malicious:
            message[1] = self.change(view, message[1])
        return malicious, ()


def attacked(method, change, rounds, **run):
    return run_nodes(network(GRAPH, method, TASKS, byzantine={BYZANTINE: FalseTracker(change)}), rounds, **run)


def error(states) -> np.ndarray:
    """The trackers' sum minus that of the gradients."""
    return sum(state.model.y - state.model.g for state in states)


def test_without_a_leak_and_with_an_infinite_cap_it_is_the_plain_method_bit_for_bit():
    plain, other = (
        run_nodes(network(GRAPH, GradientTracking(0.1, cap=cap), TASKS, stochastic=True), 20) for cap in (None, np.inf)
    )
    for ours, theirs in zip(other, plain, strict=True):
        assert all(np.array_equal(a, b) for a, b in zip(ours.model, theirs.model, strict=True))


@pytest.mark.parametrize("method", [GradientTracking(0.1, leak=1.0), GradientTracking(0.1, cap=0.0)])
def test_a_full_leak_and_a_cap_of_zero_are_diffusion(method):
    theirs = models(run_nodes(network(GRAPH, Diffusion(0.1), TASKS), 30))
    assert np.allclose(models(run_nodes(network(GRAPH, method, TASKS), 30)), theirs, rtol=0, atol=1e-13)


def test_the_leak_keeps_the_invariant_and_its_limit_solves_a_linear_system():
    """x = W (x - mu y), y = beta (I - (1 - beta) W)^-1 g, g = H (x - b)."""
    leak, mu = 0.1, 0.1
    states = run_nodes(network(GRAPH, GradientTracking(mu, leak=leak), TASKS), 400)
    mixed = mu * W @ (leak * np.linalg.inv(np.eye(8) - (1 - leak) * W))
    left = np.kron(np.eye(8) - W, np.eye(4))
    for j, task in enumerate(TASKS):
        left[:, 4 * j : 4 * j + 4] += np.kron(mixed[:, j : j + 1], task.hessian)
    right = mixed @ np.array([task.hessian @ task.b for task in TASKS])
    assert np.allclose(models(states), np.linalg.solve(left, right.ravel()).reshape(8, 4), rtol=0, atol=1e-9)
    assert np.allclose(error(states), 0, rtol=0, atol=1e-12)


@pytest.mark.parametrize("leak", [0.0, 0.3])
def test_a_repeated_attack_on_trackers_changes_their_sum_by_a_geometric_series(leak):
    """Each round adds w v and keeps 1 - beta: without a leak w v t after t rounds, with one at most w v / beta."""
    v, w = np.array([1.0, -2.0, 0.5, 0.0]), W[:, BYZANTINE].sum() - W[BYZANTINE, BYZANTINE]
    for t in (1, 5, 40):
        states = attacked(GradientTracking(0.02, leak=leak), lambda view, y: y + v, t)
        total = t if not leak else (1 - leak) * (1 - (1 - leak) ** t) / leak
        assert np.allclose(error(states), w * total * v, rtol=1e-9, atol=1e-12)


@settings(max_examples=8)
@given(seed=st.integers(0, 2**32 - 1), cap=st.floats(0.0, 5.0), leak=st.sampled_from([0.0, 0.1]))
def test_with_a_cap_no_attack_on_trackers_moves_a_model_out_of_its_ball_in_any_round(seed, cap, leak):
    """|x - p| <= (max |grad f_k(p)| + cap) / m for any point p, once the start is forgotten at the rate 1 - mu m."""
    rng = np.random.default_rng(seed)
    p, m, mu = rng.standard_normal(4), min(task.values[0] for task in TASKS), 0.05
    radius = (np.linalg.norm([task.grad(p) for task in TASKS], axis=1).max() + cap) / m

    def anything(view, y):
        kind = rng.integers(5)
        if kind < 2:
            return y + 10.0 ** rng.uniform(-3, 30) * rng.standard_normal(4)
        return np.full(4, (10.0 ** rng.uniform(0, 99), np.nan, make_silence_marker(np.float64))[kind - 2])

    def check(rank, state):
        start = (1 - mu * m) ** state.view.round * max(0.0, np.linalg.norm(p) - radius)
        assert np.linalg.norm(state.x - p) <= (radius + start) * (1 + 1e-9)
        assert np.linalg.norm(state.model.y - state.model.g) <= cap + 1e-9

    attacked(GradientTracking(mu, leak=leak, cap=cap), anything, 30, record=check)


def test_the_remedy_for_a_broken_sum_is_a_leak_and_a_cap():
    assert "leak=0.1,cap=1" in GradientTracking().broken_sum()
    assert not GradientTracking(leak=0.1).broken_sum()
    assert "cap" in GradientTracking(leak=0.1).exposure()
    assert not GradientTracking(leak=0.1, cap=1.0).exposure()
