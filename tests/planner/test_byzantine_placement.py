"""Byzantine ranks as a share of all, and their places in the graph."""

from itertools import combinations

import networkx as nx
import pytest

from dmtl.core.errors import ConfigError
from dmtl.planner.stages.network import build_network
from dmtl.settings.byzantine_count import find_ranks
from dmtl.settings.config import hash_config, parse_config


def make_network(byzantine, ranks=20, topology="ring", seed=0):
    return build_network(
        parse_config({"byzantine": byzantine, "attack": "silent", "topology": topology, "seed": seed}), ranks
    )


def measure_largest_part(graph, removed):
    return max(map(len, nx.connected_components(graph.subgraph(set(graph) - set(removed)))))


@pytest.mark.parametrize("share", ["20%", " 20 % ", "20%@random", 0.2, "0.2", "4@random", [{"count": "20%"}]])
def test_a_share_is_the_same_run_as_its_number(share):
    assert hash_config(make_network(share).config) == hash_config(make_network(4).config)


@pytest.mark.parametrize(
    ("share", "ranks", "count"), [("0%", 8, 0), ("1%", 8, 1), ("20%", 8, 2), ("15%", 8, 1), ("35%", 10, 4)]
)
def test_a_share_is_rounded_to_the_nearest_number_but_not_to_none(share, ranks, count):
    assert len(make_network(share, ranks).byzantine) == count


@pytest.mark.parametrize("given", ["120%", "-5%", "%", "nan%", "2@edge", "2@", "3,7@hubs", 1.5, [{"count": "many"}]])
def test_a_wrong_share_or_place_is_refused(given):
    with pytest.raises(ConfigError, match="--byzantine is"):
        make_network(given)


def test_hubs_are_the_ranks_with_the_most_neighbours():
    graph = nx.barabasi_albert_graph(40, 2, seed=1)
    hubs = make_network("10%@hubs", 40, graph).byzantine
    assert sorted(graph.degree[rank] for rank in hubs) == sorted(degree for _, degree in graph.degree)[-4:]


@pytest.mark.parametrize(
    ("graph", "count"),
    [
        (nx.cycle_graph(12), 4),
        (nx.path_graph(9), 1),
        (nx.star_graph(7), 1),
        (nx.barbell_graph(5, 0), 2),
        (nx.ring_of_cliques(4, 4), 2),
        (nx.convert_node_labels_to_integers(nx.grid_2d_graph(3, 5)), 3),
        (nx.petersen_graph(), 3),
        (nx.complete_graph(6), 5),
    ],
)
def test_the_cut_is_as_bad_as_the_worst_of_all_choices(graph, count):
    cut = make_network(f"{count}@cut", len(graph), graph).byzantine
    assert len(cut) == count
    worst = min(measure_largest_part(graph, removed) for removed in combinations(graph, count))
    assert measure_largest_part(graph, cut) == worst


def test_ranks_too_few_for_a_cut_surround_one_rank():
    network = make_network("4@cut", 60, "random-regular:d=6")
    assert any(set(network.byzantine) <= set(network.topology.sources(rank)) for rank in range(60))


def test_the_cut_is_no_milder_than_the_hubs():
    graph = nx.barabasi_albert_graph(300, 2, seed=1)
    cut, hubs = (make_network(f"20%@{where}", 300, graph).byzantine for where in ("cut", "hubs"))
    assert measure_largest_part(graph, cut) <= measure_largest_part(graph, hubs)


@pytest.mark.parametrize(("text", "form"), [("hubs:2", "2@hubs"), ("20%:cut", "20%@cut")])
def test_a_misspelt_placement_is_refused_with_the_form_that_works(text, form):
    with pytest.raises(ConfigError, match=form):
        find_ranks([text], ["north", "south"])
