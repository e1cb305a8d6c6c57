"""Methods with a common factor: the trace norm in factorised form, and a shared subspace by diffusion."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.penalties.spectral import LowRank
from dmtl.algorithms.regularised._factorised import Factorised
from dmtl.algorithms.regularised.central import make_problem
from dmtl.algorithms.regularised.shared_subspace import SharedSubspace
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.tasks.least_squares import LeastSquares
from tests.support.commands import dmtl
from tests.support.networks import network, quadratics
from tests.support.shortcuts import make_graph_info

COMPLETE = nx.complete_graph(8)


@pytest.mark.parametrize("step", [0.2, None])
def test_the_factorised_form_meets_the_optimality_conditions_of_the_trace_norm(step):
    """|G|_2 <= strength and <G, W> = -strength |W|_*, G the gradients; and the trackers sum to those of the factors."""
    tasks, graph, strength = quadratics(5, 4), nx.star_graph(4), 2.5
    states = run_nodes(network(graph, Factorised(5, strength, 3, step), tasks), 400)
    trackers, gradients = (sum(getattr(state.model, name) for state in states) for name in "yg")
    assert np.allclose(trackers, gradients, rtol=0, atol=1e-12)
    w = np.stack([state.x for state in states], axis=1)
    whole = make_problem(tasks, LowRank(strength), make_graph_info(graph))
    assert np.linalg.matrix_rank(w, 1e-3) == 3
    assert np.linalg.norm(whole.grad(w), 2) <= strength * (1 + 1e-5)
    assert np.sum(whole.grad(w) * w) == pytest.approx(-strength * np.linalg.norm(w, "nuc"), rel=1e-5)


def low_rank(tasks: int, n: int, d: int = 6):
    """Least-squares tasks whose models are in one subspace of two dimensions; the subspace."""
    rng, none = np.random.default_rng(0), np.zeros((0, d))
    basis, made = np.linalg.qr(rng.standard_normal((d, 2)))[0], []
    for _ in range(tasks):
        x, w = rng.standard_normal((n, d)), basis @ rng.standard_normal(2)
        data = Dataset(x, x @ w, none, np.zeros(0), none, np.zeros(0), classes=0)
        made.append(LeastSquares(l2=0.0, bias=False).build(data))
    return made, basis


def distance(states, basis) -> float:
    """The largest sine of an angle between a rank's subspace and ``basis``."""
    each = [state.model.basis for state in states]
    return max(float(np.linalg.norm(local - basis @ (basis.T @ local), 2)) for local in each)


@pytest.mark.parametrize("screen", [None, TrimmedMean(1)])
def test_a_noiseless_subspace_is_found_exactly(screen):
    tasks, basis = low_rank(8, 20)
    states = run_nodes(network(COMPLETE, SharedSubspace(2, warm_up=20), tasks, screen), 150)
    assert distance(states, basis) < 1e-5
    for state, task in zip(states, tasks, strict=True):
        assert task.loss(state.x) < 1e-10
        assert np.allclose(state.model.basis.T @ state.model.basis, np.eye(2), rtol=0, atol=1e-12)


def test_the_warm_up_finds_the_leading_subspace_of_the_first_gradients():
    tasks, _ = low_rank(8, 20)
    states = run_nodes(network(COMPLETE, SharedSubspace(2, warm_up=100), tasks), 100)
    top = np.linalg.svd(np.stack([task.grad(np.zeros(6)) for task in tasks], axis=1))[0][:, :2]
    assert distance(states, top) < 1e-6


def test_slow_progress_of_the_subspace_is_not_taken_for_convergence(tmp_path):
    """The mean loss falls by less than 1 % between the first two checks, although it is far from its limit."""
    options = ["--data", "produc", "--tasks", "0-9", "--test", "0.7", "--stop", "settled=0.01%", "--rounds", "260"]
    result = dmtl("run", *options, "--algorithm", "shared-subspace", "--out", str(tmp_path))
    assert "did not terminate" in result.stderr
