"""Methods with a dual variable or a copy on each edge, beside a neighbour that sends nothing."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

import dmtl
from tests.algorithms.test_bounded_duals import GRAPH, TASKS

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

FALLS_SILENT = "sleeper:t0=2,inner=silent"


def learn_beside(method, attack, rounds=250, **settings):
    result = dmtl.simulate(GRAPH, TASKS, method, rounds=rounds, curves=False, byzantine={4: attack}, **settings)
    return result.models[:4]


@pytest.mark.parametrize("attack", ["silent", FALLS_SILENT])
@pytest.mark.parametrize("method", ["pdmm", "pdmm:theta=1", "pdmm:cap=0.2", "mocha", "mocha:cap=0.2"])
def test_the_limit_is_that_of_the_graph_without_the_silent_rank(method, attack):
    without = dmtl.simulate(nx.Graph(GRAPH.subgraph(range(4))), TASKS[:4], method, rounds=250, curves=False)
    np.testing.assert_allclose(learn_beside(method, attack), without.models, atol=1e-6)


@pytest.mark.parametrize("attack", ["silent", FALLS_SILENT])
@pytest.mark.parametrize("method", ["collaborative:strength=1", "private-coordinate-descent"])
def test_the_edges_of_a_silent_rank_leave_the_objective(method, attack):
    models = learn_beside(method, attack)
    slopes = [GRAPH.degree[rank] * TASKS[rank].grad(models[rank]) for rank in range(4)]
    pulls = nx.laplacian_matrix(GRAPH.subgraph(range(4))) @ models
    np.testing.assert_allclose(slopes + pulls, 0, atol=1e-6)


@pytest.mark.parametrize("method", ["pdmm", "mocha"])
def test_a_message_that_the_screen_rejects_acts_as_silence_from_the_first_round(method):
    screen = "balance:gamma=100"
    rejected = learn_beside(method, "constant:1e6", rounds=3, screen=screen)
    np.testing.assert_allclose(rejected, learn_beside(method, "silent", rounds=3, screen=screen), atol=1e-9)
