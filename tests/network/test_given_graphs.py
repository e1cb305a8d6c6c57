"""The digests and the weights of a graph that is given as an object of networkx."""

from types import SimpleNamespace

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.network.generators.given import GivenGraph
from dmtl.planner.stages.network import broadcast_links
from dmtl.settings.config import parse_config

LINKS = [(0, 1), (1, 2), (2, 0)]


def plan(graph, **settings):
    return dmtl.plan(parse_config({"topology": graph, "rounds": 2, **settings}))


@pytest.mark.parametrize("first", [0, 9])
def test_the_order_of_the_links_does_not_matter(first):
    links = [(source + first, target + first) for source, target in LINKS]
    assert len({plan(nx.Graph(links[start:] + links[:start])).job_identity for start in range(3)}) == 1
    assert plan(nx.Graph(links[:2])).job_identity != plan(nx.Graph(links[1:])).job_identity


def test_processes_send_the_same_links_for_equal_graphs():
    collective = SimpleNamespace(broadcast=lambda topic, noun, encode, *_: encode())
    for start in range(3):
        generator = GivenGraph(nx.Graph(LINKS[start:] + LINKS[:start]))
        assert broadcast_links(generator, 3, dmtl.Config(), collective).pairs.tolist() == [[0, 1], [0, 2], [1, 2]]


def test_the_order_of_named_nodes_still_tells_graphs_apart():
    assert plan(nx.Graph(["ab", "bc"])).config.topology != plan(nx.Graph(["bc", "ab"])).config.topology


@pytest.mark.parametrize("weight", [np.nan, np.inf, None, "heavy", -3.0])
def test_a_bad_weight_is_named_with_its_link(weight):
    graph = nx.Graph(["ab", "bc"])
    graph.edges["b", "c"]["weight"] = weight
    if isinstance(weight, float):  # Methods that do not couple tasks run with any number.
        assert any(f"b - c has weight {weight}" in warning for warning in plan(graph).warnings)
    else:
        with pytest.raises(dmtl.ConfigError, match=f"b - c has weight {weight}"):
            plan(graph)
