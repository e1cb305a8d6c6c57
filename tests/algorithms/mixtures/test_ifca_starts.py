"""Neural networks of 'ifca' get new starts if their tasks conflict, and only then."""

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.mixtures import ifca
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.mlp import MLP
from tests.support.networks import network

RANKS = 8


@pytest.fixture(autouse=True)
def useless_second_start(monkeypatch):
    monkeypatch.setattr(ifca, "make_initial_models", lambda x0, *_: np.array([x0, 4 * x0]))


def train(shift, seed):
    """Return the last states, where odd ranks add ``shift`` to their labels."""
    rng = np.random.default_rng(seed)
    centres = rng.standard_normal((3, 4))
    tasks = []
    for rank in range(RANKS):
        labels = rng.integers(3, size=60)
        x = centres[labels] + 0.7 * rng.standard_normal((60, 4))
        y = (labels + shift * (rank % 2)) % 3.0
        tasks.append(MLP(hidden="8").build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=3)))
    nodes = network(nx.complete_graph(RANKS), ifca.IFCA(2, step_size=0.3), tasks)
    return [state.model for state in run_nodes(nodes, 80)]


def test_conflicting_tasks_part_although_one_start_suits_all(monkeypatch):
    assert [state.cluster for state in train(1, 0)] in ([0, 1] * 4, [1, 0] * 4)
    monkeypatch.setattr(ifca, "_is_misfit", lambda *_: False)
    assert {state.cluster for state in train(1, 0)} == {0}


def test_equal_tasks_keep_one_model_which_a_restart_of_all_ranks_would_divide(monkeypatch):
    assert {state.cluster for state in train(0, 0)} == {0}
    monkeypatch.setattr(ifca, "_is_misfit", lambda *_: True)
    assert {state.cluster for state in train(0, 0)} == {0, 1}


def test_models_that_are_both_trained_are_not_restarted(monkeypatch):
    checked = []
    is_misfit = ifca._is_misfit
    monkeypatch.setattr(ifca, "_is_misfit", lambda *arguments: checked.append(1) or is_misfit(*arguments))
    train(1, 0)
    assert RANKS <= len(checked) <= 3 * RANKS


def test_a_gradient_along_which_the_model_has_moved_is_no_misfit():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(400, 3))
    y = x @ [2.0, -1.0, 1.0]
    task = MLP(hidden="4").build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0]))
    model = 0.3 * rng.normal(size=task.dim)
    assert ifca._is_misfit(model, model, task)
    assert not ifca._is_misfit(model, model + task.grad(model), task)
