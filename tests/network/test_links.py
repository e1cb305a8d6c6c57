"""Graphs as links alone: the same bits as graphs of networkx, which most ranks of an MPI job never load."""

from __future__ import annotations

import subprocess
import sys

import msgspec
import networkx as nx
import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.collective import Collective
from dmtl.network.generators.common import RuleGraph
from dmtl.network.topology import Topology
from dmtl.network.weights import as_text, compute_eccentricity, to_links, uniform
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from dmtl.settings.registry import find_component, list_component_names

RULES = [name for name in list_component_names("topology") if issubclass(find_component("topology", name), RuleGraph)]


@pytest.mark.parametrize("name", RULES)
def test_the_links_of_a_rule_are_those_of_its_graph_and_connected(name):
    generator = find_component("topology", name)()
    for ranks in (2, 16, 32):
        links, graph = generator.links(ranks), generator.graph(ranks, 0)
        assert all(np.array_equal(*pair) for pair in zip(links, to_links(graph), strict=True))
        assert as_text(links) == as_text(graph) == repr(sorted(map(repr, graph.edges(data=True))))
        assert nx.is_strongly_connected(graph.to_directed())
        assert compute_eccentricity(links, range(ranks)) == nx.diameter(graph)
        light, full = (Topology(given, uniform.on(given)) for given in (links, graph))
        assert nx.utils.graphs_equal(nx.node_link_graph(light.node_links, edges="edges"), light.graph)
        assert nx.utils.graphs_equal(light.graph, full.graph)


class Answered(Collective):
    """The collective of a rank that is told what two others have answered."""

    def __init__(self, rank: int, answers: dict[str, bytes]) -> None:
        super().__init__(rank, 12)
        self.answers = answers

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        said = self.answers.setdefault(topic, fact)
        return [self.answers.get(f"{rank}", said) if rank in (0, 6) else fact for rank in range(self.size)]


@pytest.mark.parametrize("topology", ["ring", "small-world", "base-k", "barabasi-albert:m=2,seed=3"])
def test_only_two_ranks_load_networkx_and_all_have_the_bits_of_a_run_without_it(topology, monkeypatch):
    config = parse_config({"data": "synthetic:rows=4,features=2", "topology": topology, "algorithm": "laplacian"})
    alone, answers = plan(config, 12), dict[str, bytes]()
    first = plan(config, 12, Answered(0, answers))
    monkeypatch.setitem(sys.modules, "networkx", None)  # any import of it fails
    other = plan(config, 12, Answered(5, answers))
    nodes = [each.node(5) for each in (alone, first, other)]
    assert first.data_identity == other.data_identity == alone.data_identity
    for node in nodes[1:]:
        for mine, expected in zip(node.view, nodes[0].view, strict=True):
            np.testing.assert_array_equal(mine, expected)


def test_a_rank_on_a_ring_loads_neither_networkx_nor_scipy():
    """Each would read hundreds of files, and a thousand ranks read them from one file system."""
    code = """
import sys
from dmtl.settings.config import parse_config
from dmtl.cli import start
start.plan_for_runner(parse_config({"data": "synthetic", "algorithm": "gradient-tracking"}), 4).node(1)
print(sorted({"networkx", "scipy", "rich", "pandas", "torch"} & set(sys.modules)))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("[]\n", "")


def test_a_graph_that_cannot_be_is_refused_on_each_rank_with_the_same_words():
    config, answers = parse_config({"data": "synthetic", "topology": "erdos-renyi:p=0.01"}), dict[str, bytes]()
    texts = set()
    for rank in (0, 1, 2):
        with pytest.raises(ConfigError, match="not connected") as error:
            plan(config, 12, Answered(rank, answers))
        texts.add(str(error.value))
    assert len(texts) == 1


def test_links_that_no_graph_can_have_are_refused():
    config = parse_config({"data": "synthetic", "topology": "small-world"})
    answer = msgspec.msgpack.encode((False, np.array([0, 12], np.int32).tobytes()))
    with pytest.raises(ConfigError, match="rank 0 says nothing intelligible"):
        plan(config, 12, Answered(1, {"graph of 12 ranks": answer}))


def test_a_rank_that_invents_a_graph_is_found_out():
    config, answers = parse_config({"data": "synthetic", "topology": "small-world"}), dict[str, bytes]()
    plan(config, 12, Answered(0, answers))
    invented = msgspec.msgpack.encode((False, np.array([[0, 1], [1, 2]], np.int32).tobytes()))
    with pytest.raises(ConfigError, match="ranks 0 and 6 have different graphs"):
        plan(config, 12, Answered(1, {**answers, "6": invented}))


def test_one_process_places_the_ranks_for_all(monkeypatch):
    config, answers = parse_config({"data": "synthetic:rows=4", "topology": "small-world:p=0.5"}), dict[str, bytes]()
    expected = plan(config, 40).divided(12)
    first = plan(config, 40, Answered(0, answers)).process
    monkeypatch.setitem(sys.modules, "scipy.sparse", None)  # any import of it fails
    np.testing.assert_array_equal(expected, first)
    np.testing.assert_array_equal(expected, plan(config, 40, Answered(3, answers)).process)
    with pytest.raises(ConfigError, match="process 0 gives ranks no places"):
        plan(config, 40, Answered(3, {**answers, "places of 40 ranks": msgspec.msgpack.encode([4] * 40)}))
