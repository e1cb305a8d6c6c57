"""PDMM with a cap on its duals: the network lasso's limit, and the plain method where no dual reaches the cap."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.core.types import Attack
from dmtl.network.conditions import Conditions, Link
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import GRAPHS, Quadratic, network, quadratics

TASKS = quadratics(8)
WEIGHTED = nx.Graph()
WEIGHTED.add_weighted_edges_from((i, j, 0.5 + (3 * i + j) % 5 / 4) for i, j in GRAPHS["random"].edges)


def models(states) -> np.ndarray:
    return np.array([state.x for state in states])


def test_a_cap_that_no_dual_reaches_is_the_plain_method_bit_for_bit():
    plain = run_nodes(network(GRAPHS["random"], PDMM(theta=0.3), TASKS), 20)
    for cap in (np.inf, 1e12):
        capped = run_nodes(network(GRAPHS["random"], PDMM(theta=0.3, cap=cap), TASKS), 20)
        for ours, theirs in zip(capped, plain, strict=True):
            assert np.array_equal(ours.model.x, theirs.model.x)
            assert np.array_equal(ours.model.z, theirs.model.z)


def test_its_limit_is_that_of_the_network_lasso_with_lost_messages_too():
    lasso = models(run_nodes(network(WEIGHTED, NetworkLasso(0.3, sigma=1.0), TASKS), 500))
    assert np.ptp(lasso, axis=0).max() > 0.1
    lossy = {"age": Conditions(3, Link(drop=0.3)).find_age}
    for method, links in ((PDMM(cap=0.3), {}), (PDMM(0.5, 0.3, 0.3), {}), (PDMM(cap=0.3), lossy)):
        capped = models(run_nodes(network(WEIGHTED, method, TASKS, **links), 250))
        assert np.allclose(capped, lasso, rtol=0, atol=1e-8)


@pytest.mark.parametrize("cap", [0.4, 1.0, 2.0])
def test_two_ranks_end_at_the_closed_form(cap):
    """f_i = (x - a_i)^2 / 2: x_1 = a_1 + min((a_2 - a_1) / 2, cap); the network lasso has the same limit."""
    tasks, move = [Quadratic(np.eye(1), np.array([a])) for a in (0.0, 3.0)], min(1.5, cap)
    for method in (PDMM(cap=cap), NetworkLasso(cap)):
        states = run_nodes(network(GRAPHS["pair"], method, tasks), 100)
        assert np.allclose(models(states).ravel(), [move, 3.0 - move], rtol=0, atol=1e-9)


class FalseDual(Attack):
    """The honest message plus a constant: its model is true, and its dual is false."""

    def __call__(self, outbox, inbox, memory, task, view):
        return outbox + 1.0, ()


def test_a_repeated_false_dual_makes_duals_grow_without_bound_around_a_cycle_and_not_with_a_cap():
    def largest(method, rounds):
        states = run_nodes(network(GRAPHS["ring"], method, TASKS, byzantine={1: FalseDual()}), rounds)
        return max(np.abs(state.model.z).max() for state in states)

    first, second, third = (largest(PDMM(), rounds) for rounds in (100, 200, 400))
    assert third - second == pytest.approx(2 * (second - first), rel=1e-2)
    assert largest(PDMM(cap=0.3), 200) == pytest.approx(largest(PDMM(cap=0.3), 150))
