"""Mixing weights, views and properties of graphs: closed forms where there are any, laws on random graphs elsewhere."""

import math

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose
from dmtl.network.generators.lattices import Complete, Exponential, Hypercube, Path, Ring, Star, Torus
from dmtl.network.topology import Topology, compute_topology_facts
from dmtl.network.weights import build_adjacency_matrix, laplacian, max_degree, metropolis, uniform

SYMMETRIC = [metropolis, max_degree, laplacian]
ALL = [*SYMMETRIC, uniform]
DIRECTED = nx.DiGraph([(0, 1), (1, 2), (2, 0), (0, 2)])


def by_name(function):
    return function.__name__


@st.composite
def connected(draw):
    """A random tree and some further links, a few of them self-loops."""
    n = draw(st.integers(1, 12))
    graph = nx.empty_graph(n)
    graph.add_edges_from((i, draw(st.integers(0, i - 1))) for i in range(1, n))
    ends = st.integers(0, n - 1)
    graph.add_edges_from(draw(st.lists(st.tuples(ends, ends), max_size=20)))
    return graph


@st.composite
def directed(draw):
    """A directed cycle and some further links."""
    n = draw(st.integers(1, 8))
    ends = st.integers(0, n - 1)
    graph = nx.DiGraph([(i, (i + 1) % n) for i in range(n)])
    graph.add_edges_from(draw(st.lists(st.tuples(ends, ends), max_size=20)))
    return graph


# weights


@settings(max_examples=40)
@given(connected())
def test_weights_are_positive_on_links_sum_to_one_exactly_and_contract(graph):
    links = build_adjacency_matrix(graph) | np.eye(len(graph), dtype=bool)
    for weights in ALL:
        matrix = weights(graph)
        np.testing.assert_array_equal(matrix > 0, links)
        assert [math.fsum(row) for row in matrix] == [1.0] * len(graph)
        if weights in SYMMETRIC:
            np.testing.assert_array_equal(matrix, matrix.T)
    assert np.sort(np.abs(np.linalg.eigvals(metropolis(graph))))[:-1].max(initial=0) < 1 - 1e-6


@settings(max_examples=40)
@given(connected())
def test_weights_are_those_of_their_formulas(graph):
    degree = {i: len(set(graph[i]) - {i}) for i in graph}
    for u, v in graph.edges:
        if u != v:
            assert metropolis(graph)[u, v] == 1 / (1 + max(degree[u], degree[v]))
            assert uniform(graph)[u, v] == 1 / (1 + degree[u])
            assert max_degree(graph)[u, v] == 1 / (1 + max(degree.values()))
    if len(graph) > 1:
        mu = np.linalg.eigvalsh(np.diag([float(degree[i]) for i in graph]) - build_adjacency_matrix(graph))
        best, cap = 2 / (mu[1] + mu[-1]), (1 - 1 / len(graph)) / max(degree.values())
        np.testing.assert_allclose(laplacian(graph)[build_adjacency_matrix(graph)], min(best, cap), rtol=0, atol=1e-11)


def test_the_best_constant_weights_have_the_known_rate():
    petersen = nx.petersen_graph()  # mu: 0, 2 five times, 5 four times; eps = 2/7, rate = 3/7
    assert compute_topology_facts(Topology(petersen, laplacian(petersen))).second_eigenvalue == pytest.approx(
        3 / 7, abs=1e-11
    )


@pytest.mark.parametrize("weights", ALL, ids=by_name)
def test_a_complete_graph_averages_in_one_round(weights):
    for n in (1, 2, 9):
        np.testing.assert_allclose(weights(Complete().graph(n, 0)), np.full((n, n), 1 / n), rtol=0, atol=1e-11)


@pytest.mark.parametrize("weights", ALL, ids=by_name)
def test_self_loops_and_the_weights_of_links_do_not_affect_mixing_weights(weights):
    graph = nx.cycle_graph(300)
    looped = nx.Graph([*graph.edges, *((i, int(str(i))) for i in range(300))])  # equal numbers that are not identical
    nx.set_edge_attributes(looped, 7.0, "weight")
    np.testing.assert_array_equal(weights(looped), weights(graph))
    view = Topology(looped, weights(looped)).view(299)
    assert view.sources == view.targets == (0, 298)


@pytest.mark.parametrize("weights", SYMMETRIC, ids=by_name)
def test_symmetric_weights_refuse_a_directed_graph(weights):
    with pytest.raises(ConfigError, match=rf"'{weights.__name__.replace('_', '-')}'.*'uniform'"):
        weights(DIRECTED)


def test_uniform_weights_of_a_directed_graph_use_the_in_degree():
    third, half = 1 / 3, 1 / 2
    expected = [[half, 0, half], [half, half, 0], [third, third, third]]
    np.testing.assert_allclose(uniform(DIRECTED), expected, rtol=1e-15)


def test_nodes_that_are_not_numbered_from_0_are_refused():
    for graph in (nx.Graph([(0, 2)]), nx.DiGraph()):
        with pytest.raises(ConfigError, match="convert_node_labels_to_integers"):
            uniform(graph)


# topology and views


def test_weights_that_do_not_fit_the_graph_are_refused():
    graph = Path().graph(3, 0)
    for matrix, wrong in (
        (np.eye(2), r"shape \(2, 2\)"),
        (np.diag([1.0, 1.0, 0.5]), r"misses 1 by 0\.5"),
        (np.diag([1.0, 1.0, np.nan]), "misses 1 by nan"),
        (np.full((3, 3), 1 / 3), "rank 0 gives weight to rank 2"),
    ):
        with pytest.raises(ConfigError, match=wrong):
            Topology(graph, matrix)
    with pytest.raises(ConfigError, match="no rank 3 among 3"):
        Topology(graph, np.eye(3)).view(3)


@settings(max_examples=60)
@given(st.one_of(connected(), directed()), st.booleans())
def test_views_have_the_rows_of_the_weights_and_keep_the_mass_of_push_sum(graph, symmetric):
    topology = Topology(graph, (metropolis if symmetric and not graph.is_directed() else uniform)(graph))
    views = [topology.view(rank) for rank in range(topology.size)]
    both_ways = not graph.is_directed()
    links = {(u, v) for u, v in graph.edges if u != v} | {(v, u) for u, v in graph.edges if u != v and both_ways}
    assert [(j, view.rank) for view in views for j in view.sources] == sorted(links, key=lambda link: link[::-1])
    assert [(view.rank, j) for view in views for j in view.targets] == sorted(links)
    mass = np.zeros(topology.size)
    for view in views:
        np.testing.assert_array_equal(view.weights, topology.matrix[view.rank, [view.rank, *view.sources]])
        np.testing.assert_array_equal(view.trust, np.ones(len(view.sources)))
        assert (view.out_weights > 0).all()
        mass[[view.rank, *view.targets]] += (1.0 + view.rank) * view.out_weights
        if symmetric and both_ways:
            np.testing.assert_array_equal(view.out_weights, view.weights)
    assert mass.sum() == pytest.approx(sum(range(1, topology.size + 1)), rel=1e-13)


def test_couplings_are_the_weights_of_the_links_in_the_order_of_the_sources():
    graph = nx.Graph()
    graph.add_nodes_from(range(4))
    graph.add_weighted_edges_from([(3, 0, 3.0), (1, 0, 1.5)])
    graph.add_edge(0, 2)
    np.testing.assert_array_equal(Topology(graph, uniform(graph)).view(0).couplings, [1.5, 1.0, 3.0])
    one_way = nx.DiGraph()
    one_way.add_weighted_edges_from([(0, 1, 2.0), (1, 0, 5.0)])
    assert Topology(one_way, uniform(one_way)).view(0).couplings.tolist() == [5.0]


def test_a_view_has_the_settings_of_the_run_and_is_read_only():
    topology = Topology(Ring().graph(5, 0), metropolis(Ring().graph(5, 0)))
    view = topology.view(2, seed=9, stochastic=True, colluders=(1, 4))
    assert (view.rank, view.round, view.seed, view.stochastic, view.colluders) == (2, 0, 9, True, (1, 4))
    assert view.rng(Purpose.INIT).random() == topology.view(2, seed=9).rng(Purpose.INIT).random()
    for array in (view.weights, view.out_weights, view.couplings, view.trust):
        assert array.dtype == np.float64
        assert not array.flags.writeable
    assert topology.matrix.flags.writeable


# properties


@pytest.mark.parametrize("n", [3, 8])
def test_the_properties_of_a_ring_are_its_closed_forms(n):
    graph = Ring().graph(n, 0)
    ring = compute_topology_facts(Topology(graph, metropolis(graph)))
    spectrum = np.sort(np.abs((1 + 2 * np.cos(2 * np.pi * np.arange(1, n) / n)) / 3))
    assert (ring.ranks, ring.edges, ring.least_degree, ring.greatest_degree, ring.mean_degree) == (n, n, 2, 2, 2.0)
    assert (ring.diameter, ring.vertex_connectivity, ring.directed) == (n // 2, 2, False)
    assert ring.doubly_stochastic
    assert ring.second_eigenvalue == pytest.approx(spectrum[-1], abs=1e-12)
    assert ring.spectral_gap == 1 - ring.second_eigenvalue
    assert ring.algebraic_connectivity == pytest.approx(2 - 2 * math.cos(2 * math.pi / n), abs=1e-12)


@pytest.mark.parametrize(
    ("graph", "mu", "second", "diameter", "connectivity"),
    [
        (Complete().graph(6, 0), 6.0, 0.0, 1, 5),
        (Hypercube().graph(8, 0), 2.0, 0.5, 3, 3),
        (Star().graph(6, 0), 1.0, 5 / 6, 2, 1),
    ],
)
def test_known_graphs_have_their_known_properties(graph, mu, second, diameter, connectivity):
    known = compute_topology_facts(Topology(graph, max_degree(graph)))
    assert known.algebraic_connectivity == pytest.approx(mu, abs=1e-12)
    assert known.second_eigenvalue == pytest.approx(second, abs=1e-12)
    assert (known.diameter, known.vertex_connectivity) == (diameter, connectivity)
    assert not compute_topology_facts(Topology(Star().graph(6, 0), uniform(Star().graph(6, 0)))).doubly_stochastic


@pytest.mark.parametrize("graph", [Path().graph(9, 0), Torus("3x5").graph(15, 0), Complete().graph(4, 0)])
def test_disagreement_shrinks_a_millionfold_in_the_rounds_given_and_not_in_one_less(graph):
    topology = Topology(graph, metropolis(graph))
    rounds = compute_topology_facts(topology).rounds_to_1e6
    centred = np.eye(topology.size) - 1 / topology.size
    for count, enough in ((rounds, True), (rounds - 1, False)):
        rest = np.linalg.norm(np.linalg.matrix_power(topology.matrix, count) @ centred, 2)
        assert (rest <= 1e-6 * (1 + 1e-9)) == enough


def test_a_bipartite_graph_without_self_weights_oscillates():
    graph = nx.cycle_graph(4)
    swap = nx.to_numpy_array(graph) / 2
    known = compute_topology_facts(Topology(graph, swap))
    assert known.bipartite_without_self_weight
    assert known.rounds_to_1e6 is None
    assert not compute_topology_facts(Topology(graph, metropolis(graph))).bipartite_without_self_weight
    assert (
        compute_topology_facts(Topology(nx.Graph([*graph.edges, (0, 0), (2, 2)]), swap)) == known
    )  # self-loops change nothing
    odd = nx.cycle_graph(5)
    assert not compute_topology_facts(Topology(odd, nx.to_numpy_array(odd) / 2)).bipartite_without_self_weight


def test_properties_of_directed_disconnected_and_tiny_graphs():
    ring = nx.DiGraph([(i, (i + 1) % 5) for i in range(5)])
    one_way = compute_topology_facts(Topology(ring, uniform(ring)))
    assert (one_way.edges, one_way.diameter, one_way.vertex_connectivity) == (5, 4, 1)
    assert one_way.directed
    assert one_way.doubly_stochastic
    assert one_way.second_eigenvalue == pytest.approx(math.cos(math.pi / 5), abs=1e-12)
    assert one_way.algebraic_connectivity == pytest.approx(2 - 2 * math.cos(2 * math.pi / 5), abs=1e-12)
    disconnected = compute_topology_facts(Topology(nx.empty_graph(3), np.eye(3)))
    figures = (disconnected.diameter, disconnected.rounds_to_1e6, disconnected.vertex_connectivity)
    assert figures == (None, None, 0)
    single = compute_topology_facts(Topology(nx.empty_graph(1), np.eye(1)))
    assert (single.edges, single.diameter, single.rounds_to_1e6, single.second_eigenvalue) == (0, 0, 1, 0.0)
    assert (single.algebraic_connectivity, single.vertex_connectivity) == (0.0, 0)


def test_the_vertex_connectivity_is_not_computed_above_200_ranks():
    graph = Exponential().graph(201, 0)
    assert compute_topology_facts(Topology(graph, metropolis(graph))).vertex_connectivity is None
