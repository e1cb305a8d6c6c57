"""ChangingGraph graphs: identities with the static graph, exact averages, and the rounds that coverage counts."""

from __future__ import annotations

import tracemalloc
from dataclasses import dataclass

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import TimeVarying
from dmtl.network.generators.lattices import Exponential, Ring, Star
from dmtl.network.time_varying.activation import Activation
from dmtl.network.time_varying.changing_graph import ChangingGraph, Coverage, measure_coverage
from dmtl.network.time_varying.matching import Matching
from dmtl.network.time_varying.one_peer_exponential import OnePeerExponential
from dmtl.network.topology import Topology, compute_topology_facts
from dmtl.network.weights import max_degree, metropolis, uniform
from dmtl.runtime.simulated import run_nodes
from tests.support.changing_graphs import base
from tests.support.networks import Quadratic, network

STATIC = {"metropolis": metropolis, "max-degree": max_degree, "uniform": uniform}


@dataclass(frozen=True)
class Turns(TimeVarying):
    """Link number t mod m in round t and no other."""

    def active(self, links, ranks, round, seed):
        return np.arange(len(links)) == round % max(len(links), 1)


@dataclass(frozen=True)
class WithoutRank0(TimeVarying):
    """Every link but those of rank 0."""

    def active(self, links, ranks, round, seed):
        return (links != 0).all(axis=1)


@pytest.mark.parametrize("directed", [False, True])
def test_messages_are_counted_on_active_links_whichever_round_is_asked_for_next(directed):
    ways = ChangingGraph(nx.gnp_random_graph(7, 0.5, 1, directed), "uniform", Activation(0.4))
    for rounds in (5, 9, 2, 0, 9):
        used = sum((ways.matrix(round) * (1 - np.eye(7)) > 0 for round in range(rounds)), np.zeros((7, 7)))
        assert [ways.messages(rank, rounds) for rank in range(7)] == used.sum(axis=0).tolist()


def test_memory_does_not_grow_with_the_square_of_the_ranks():
    ring = nx.cycle_graph(5000)
    tracemalloc.start()
    try:
        ChangingGraph(ring, "metropolis", Activation(0.5))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 5000**2 / 4


# weights


@pytest.mark.parametrize("weights", STATIC)
@pytest.mark.parametrize("graph", [base(), Star().graph(6, 0), nx.empty_graph(1)])
def test_with_all_links_active_the_weights_and_their_rate_are_those_of_the_base_graph(graph, weights):
    ways, static = ChangingGraph(graph, weights, Activation(1.0)), STATIC[weights](graph)
    topology = Topology(graph, static)
    np.testing.assert_array_equal(ways.matrix(2), static)
    for rank in graph:
        np.testing.assert_array_equal(ways.row(rank, 2).weights, topology.view(rank).weights)
    if weights != "uniform":
        rounds = compute_topology_facts(topology).rounds_to_1e6
        for examined in (rounds + 5, max(1, rounds // 3)):  # counted, and extrapolated
            assert measure_coverage(ways, examined) == Coverage(examined, 0 if len(graph) == 1 else 1, rounds)


def test_a_directed_graph_with_all_links_active_has_its_uniform_weights():
    graph = nx.DiGraph([(0, 1), (1, 2), (2, 0), (0, 2), (2, 2)])
    ways = ChangingGraph(graph, "uniform", Activation(1.0))
    assert ways.links.tolist() == [[0, 1], [0, 2], [1, 2], [2, 0]]
    np.testing.assert_array_equal(ways.matrix(0), uniform(graph))


@pytest.mark.parametrize("weights", ["metropolis", "uniform"])
def test_the_weights_of_a_round_are_those_of_the_graph_of_its_active_links(weights):
    ways = ChangingGraph(base(), weights, Activation(0.5), 3)
    for round in range(8):
        graph = nx.empty_graph(10)
        graph.add_edges_from(ways.links[ways.active(round)].tolist())
        np.testing.assert_array_equal(ways.matrix(round), STATIC[weights](graph))


def test_maximum_degree_weights_do_not_depend_on_the_degrees_of_the_round():
    ways = ChangingGraph(Star().graph(6, 0), "max-degree", Turns())
    for round in range(5):
        assert ways.row(1 + round, round).weights.tolist() == [1 - 1 / 6, 1 / 6]
        assert ways.row(1 + (round + 1) % 5, round).weights.tolist() == [1.0, 0.0]


def test_the_order_and_direction_of_undirected_links_do_not_matter():
    ways = ChangingGraph(nx.Graph([(3, 2), (3, 0), (2, 1), (1, 0)]), "metropolis", Matching(), seed=5)
    assert ways.links.tolist() == [[0, 1], [0, 3], [1, 2], [2, 3]]
    ring = ChangingGraph(Ring().graph(4, 0), "metropolis", Matching(), seed=5)
    np.testing.assert_array_equal(ways.matrix(3), ring.matrix(3))


def test_rounds_may_be_asked_for_in_any_order_and_are_read_only():
    one, two = (ChangingGraph(base(), "metropolis", Matching(), seed=1) for _ in range(2))
    forwards = [[one.row(rank, round).weights for rank in range(10)] for round in range(4)]
    for rank in range(10):
        for round in reversed(range(4)):
            np.testing.assert_array_equal(two.row(rank, round).weights, forwards[round][rank])
    other = ChangingGraph(base(), "metropolis", Matching(), seed=2)
    assert any(not np.array_equal(one.active(round), other.active(round)) for round in range(4))
    for array in (one.links, one.active(2)):
        with pytest.raises(ValueError, match="read-only"):
            array[0] = 0


def test_weights_and_components_that_do_not_fit_the_graph_are_refused():
    with pytest.raises(CompatibilityError, match=r"'laplacian'.*'uniform'"):
        ChangingGraph(base(), "laplacian", Matching())
    with pytest.raises(ConfigError, match=r"'metropolis'.*'uniform'"):
        ChangingGraph(base(directed=True), "metropolis", OnePeerExponential())
    with pytest.raises(ConfigError, match="exponential:directed=true"):
        ChangingGraph(Exponential().graph(8, 0), "uniform", OnePeerExponential())


# averages


@pytest.mark.parametrize(("ranks", "start"), [(1, 0), (2, 1), (16, 7)])
def test_one_peer_exponential_gives_the_exact_average_after_log2_n_rounds(ranks, start):
    ways = ChangingGraph(Exponential(directed=True).graph(ranks, 0), "uniform", OnePeerExponential())
    tau = ranks.bit_length() - 1
    product = np.eye(ranks)
    for round in range(start, start + tau):
        assert np.ptp(product) > 0
        product = ways.matrix(round) @ product
    np.testing.assert_array_equal(product, np.full((ranks, ranks), 1 / ranks))


def test_nodes_average_over_the_active_links():
    # With static maximum-degree weights a node adds the weight of a missing message to its self weight, which gives the
    # same matrices in another way.
    graph = base()
    ways = ChangingGraph(graph, "max-degree", Activation(0.5), 3)
    goals = np.random.default_rng(1).standard_normal((10, 2))
    tasks = [Quadratic(np.eye(2), goal) for goal in goals]
    x = np.zeros((10, 2))
    for round in range(30):
        x = ways.matrix(round) @ (x - 0.25 * (x - goals))
    states = run_nodes(network(graph, Diffusion(0.25), tasks, schedule=ways), 30)
    np.testing.assert_allclose([state.x for state in states], x, rtol=0, atol=1e-13)


# coverage


@pytest.mark.parametrize("links", [1, 5])
def test_a_star_is_connected_once_each_of_its_links_has_been_active(links):
    ways = ChangingGraph(Star().graph(links + 1, 0), "metropolis", Turns())
    assert measure_coverage(ways, 3 * links).connected_after == measure_coverage(ways, links).connected_after == links
    assert measure_coverage(ways, links - 1) == Coverage(links - 1, None, None)


def test_a_ring_is_connected_without_its_last_link_unless_it_is_directed():
    assert measure_coverage(ChangingGraph(Ring().graph(7, 0), "metropolis", Turns())).connected_after == 6
    cycle = nx.DiGraph([(i, (i + 1) % 7) for i in range(7)])
    assert measure_coverage(ChangingGraph(cycle, "uniform", Turns())).connected_after == 7


def test_a_rank_without_active_links_is_never_connected():
    assert measure_coverage(ChangingGraph(base(), "metropolis", WithoutRank0()), 50) == Coverage(50, None, None)


def test_the_counted_rounds_shrink_every_disagreement_a_millionfold_and_one_less_does_not():
    ways = ChangingGraph(base(), "metropolis", Matching(), seed=4)
    product, second = np.eye(10), [1.0]
    for round in range(measure_coverage(ways, 500).rounds_to_1e6):
        product = ways.matrix(round) @ product
        second.append(np.linalg.svd(product, compute_uv=False)[1])
    assert second[-1] <= 1e-6 < second[-2]


def test_the_rate_is_not_computed_above_200_ranks():
    reach = measure_coverage(ChangingGraph(Ring().graph(201, 0), "metropolis", Activation(0.5)), 30)
    assert reach.rounds_to_1e6 is None
    assert reach.connected_after is not None
