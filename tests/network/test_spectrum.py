"""Graphs of thousands of ranks: the same numbers as from their matrices, and no such matrix."""

from __future__ import annotations

import tracemalloc

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.consensus import roots
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.network import spectrum, topology
from dmtl.network.generators.changing import Epidemic, Pull
from dmtl.network.spectrum import Laplacian
from dmtl.network.topology import Topology, compute_topology_facts
from dmtl.network.weights import metropolis, to_links, uniform
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.support.shortcuts import make_graph_info

GRAPHS = {
    "ring": nx.cycle_graph(500),
    "wheel": nx.wheel_graph(300),
    "tree": nx.barabasi_albert_graph(400, 1, seed=0),
    "grid": nx.grid_2d_graph(17, 20),
    "expander": nx.random_regular_graph(3, 400, seed=0),
    "hypercube": nx.hypercube_graph(8),
    "apart": nx.disjoint_union(nx.cycle_graph(200), nx.star_graph(100)),
}
GRAPHS = {name: nx.convert_node_labels_to_integers(graph) for name, graph in GRAPHS.items()}


@pytest.fixture
def large(monkeypatch):
    """Let graphs count as large whose matrices are still cheap, and let the ring need its inverse."""
    for module in (spectrum, topology):
        monkeypatch.setattr(module, "MAX_DENSE_RANKS", 100)
    monkeypatch.setattr(spectrum, "_MOST", 200)


def matrix(graph: nx.Graph) -> np.ndarray:
    return nx.laplacian_matrix(graph, range(len(graph))).toarray()


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("name", GRAPHS)
def test_the_ends_of_the_spectrum_and_the_slowest_mode_are_those_of_the_matrix(name):
    graph = GRAPHS[name]
    edges = to_links(graph).pairs
    laplacian = Laplacian(len(graph), edges, np.ones(len(edges)))
    second, largest = np.linalg.eigvalsh(matrix(graph))[[1, -1]]
    assert laplacian.extreme_values == (pytest.approx(second, rel=1e-4, abs=1e-12), pytest.approx(largest, rel=1e-3))
    assert 0.98 * second - 1e-12 <= laplacian.bounds[0] <= max(second, 0.0)
    assert largest < laplacian.bounds[1] < 1.03 * largest
    value, vector = laplacian.slowest_mode
    assert (vector.sum(), vector @ vector) == pytest.approx((0, 1), abs=1e-9)
    assert np.linalg.norm(matrix(graph) @ vector - value * vector) <= 2e-4 * second + 1e-12


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("name", [name for name in GRAPHS if name != "apart"])
def test_averages_are_exact_without_the_eigenvalues(name, monkeypatch):
    monkeypatch.setattr(roots, "_ORDERED", 1000)  # ring and tree get doubled roots
    laplacian, chosen_roots = matrix(GRAPHS[name]).astype(float), make_graph_info(GRAPHS[name]).roots
    x = start = np.random.default_rng(0).normal(3, 2, len(laplacian))
    for root in chosen_roots:
        x = x - laplacian @ x / root
    assert np.allclose(x, start.mean(), rtol=0, atol=1e-10)
    assert name != "hypercube" or len(chosen_roots) == 8


@pytest.mark.usefixtures("large")
def test_no_average_is_tried_on_a_large_graph_in_two_parts():
    with pytest.raises(CompatibilityError, match="not connected"):
        _ = make_graph_info(GRAPHS["apart"]).roots


@pytest.mark.parametrize("name", ["grid", "tree", "apart"])
def test_the_facts_of_a_large_graph_are_those_of_its_matrix(name, request):
    graph = GRAPHS[name]
    exact = compute_topology_facts(Topology(graph, metropolis(graph)))
    request.getfixturevalue("large")
    estimated = compute_topology_facts(Topology(graph, metropolis(graph)))
    assert estimated.diameter == exact.diameter  # the bound is exact on grids and trees
    assert estimated.spectral_gap == pytest.approx(exact.spectral_gap, rel=1e-3, abs=1e-12)
    assert compute_topology_facts(Topology(graph, uniform(graph))).spectral_gap is None


LARGE_RUNS = {
    "exact averages": {"algorithm": "mean-regularised", "weights": "laplacian", "topology": "erdos-renyi:p=0.004"},
    "spectral": {"byzantine": [{"count": 400, "attack": "spectral"}], "topology": "near:radius=0.11"},
    "isolation": {"byzantine": [{"count": 400, "attack": "isolation"}], "topology": "pull:s=2,known=4"},
    **{name: {"algorithm": name} for name in ("diffusion", "gradient-tracking", "nids")},
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.slow] * (index > 0)) for index, name in enumerate(LARGE_RUNS)]
)
def test_nothing_before_round_0_takes_a_number_for_each_pair_of_ranks(name):
    ranks, data = 4000, {"data": "synthetic:rows=3,features=1", "standardise": "none", "rounds": 1}
    tracemalloc.start()
    try:
        planned = plan(
            parse_config({"algorithm": "diffusion:step_size=0.1", "ranks": ranks, **data, **LARGE_RUNS[name]})
        )
        planned.node(next(iter(planned.byzantine), 0)).start()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 4 * ranks**2


@pytest.mark.parametrize("kind", [Epidemic, Pull])
def test_ranks_that_know_few_others_all_know_as_many_and_reach_each_other(kind):
    graph = kind(2, known=5).graph(60, 1)
    assert {degree for _, degree in (*graph.in_degree, *graph.out_degree)} == {5}
    assert nx.is_strongly_connected(graph)
    assert set(kind(2, known=5).graph(4, 1).edges) == set(kind(2).graph(4, 1).edges)
    with pytest.raises(ConfigError, match="known=1"):
        kind(2, known=1)
    with pytest.raises(ConfigError, match="known=32"):
        kind().graph(5000, 0)
