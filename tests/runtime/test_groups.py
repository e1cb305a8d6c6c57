"""Several ranks in one process: the bits of a process for each rank, whoever shares one."""

from __future__ import annotations

import ctypes
import sys

import networkx as nx
import numpy as np
import pytest

from dmtl.network.weights import to_links
from dmtl.planner.common.placement import place_by_costs, place_by_rows
from dmtl.planner.plan import plan
from dmtl.runtime._node_batches import form_batches
from dmtl.runtime.groups import Group, place_ranks
from dmtl.runtime.local.forked import Fork, SharedExchange, run_in_processes
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl
from tests.support.runs import check_equal

ROUNDS = 6
KINDS = {
    "one message for all": {"topology": "torus:3x3"},
    "a message for each neighbour": {"algorithm": "pdmm"},
    "no message": {"algorithm": "local"},
    "attackers that send first": {"byzantine": [{"ranks": [1, 4], "attack": "two-faced"}]},
    "rushing attackers": {"topology": "torus:3x3", "byzantine": [{"ranks": [0, 1, 4, 7], "attack": "alie"}]},
    "equal messages for each neighbour": {"algorithm": "mixed-model", "topology": "complete"},
    "compressed": {"compressor": "top-k", "dtype": "float32"},
    "lost": {"link": "drop=0.2", "time_varying": "activation:p=0.5"},
    "directed": {"topology": "exponential:directed=true", "weights": "uniform"},
}
BATCHED = {
    "one message for all": {"algorithm": "laplacian:strength=1", "screen": "median"},
    "a message for each neighbour": {"algorithm": "pdmm"},
    "no message": {"algorithm": "local"},
    "attackers that send first": KINDS["attackers that send first"],
    "rushing attackers": {"byzantine": [{"ranks": [0, 1, 4, 7], "attack": "alie"}]},
}


@pytest.mark.parametrize("kind", KINDS)
def test_processes_that_share_the_ranks_have_the_models_of_a_single_one(kind, tmp_path):
    check_bits(KINDS[kind], np.array([0, 1, 2, 1, 1, 0, 2, 0, 1]), tmp_path)


@pytest.mark.parametrize("kind", BATCHED)
def test_node_batches_of_several_processes_have_the_models_of_a_single_one(kind, tmp_path):
    process = np.random.default_rng(0).permutation(np.repeat([0, 1, 2], [16, 16, 4]))
    batches = check_bits({"topology": "torus:6x6", **BATCHED[kind]}, process, tmp_path)
    assert batches == [1, 1, 0]


def check_bits(settings, process_of_rank, tmp_path):
    """Compare three processes with one, and return the number of node batches in each."""
    ranks = len(process_of_rank)
    planned = plan(parse_config({"data": "synthetic:rows=20,features=3", "rounds": ROUNDS, "ranks": ranks, **settings}))
    places = place_ranks(planned, 3)._replace(process=process_of_rank)
    shared = Fork(places, 3, *planned.node(0).message_format)

    def part(process: int) -> None:
        group = Group([planned.node(rank) for rank in places.list_ranks(process)], places, process)
        exchange = SharedExchange(shared, group)
        states = group.run(exchange, ROUNDS, None, 1, [node.start() for node in group.nodes.values()], None)
        exchange.close()
        for node in states:
            np.save(tmp_path / f"{node.view.rank}.npy", node.x)

    run_in_processes(3, part)
    for rank, state in enumerate(run_nodes([planned.node(rank) for rank in range(ranks)], ROUNDS)):
        assert np.load(tmp_path / f"{rank}.npy").tobytes() == state.x.tobytes()
    return [len(form_batches(map(planned.node, places.list_ranks(process)))) for process in range(3)]


def test_neighbours_are_together_and_no_process_has_much_more_to_do_than_others():
    grid = nx.grid_2d_graph(4, 50)
    links = to_links(nx.relabel_nodes(grid, {node: index * 37 % 200 for index, node in enumerate(grid)}))
    costs = np.random.default_rng(0).integers(1, 10, 200).astype(float)
    process = place_by_costs(costs.tolist(), links, 5)
    loads = np.bincount(process, costs, 5)
    assert loads.max() < 1.1 * loads.mean()
    apart = process[links.source] != process[links.target]
    assert apart.sum() / 2 <= 32  # of 346 links; a straight cut has four, and there are four cuts
    assert set(place_by_costs([1000.0, 1, 1, 1], to_links(nx.path_graph(4)), 4)) == {0, 1, 2, 3}


@pytest.mark.parametrize(
    ("graph", "share"), [(nx.balanced_tree(2, 9), 0.05), (nx.grid_graph((8, 8, 8), periodic=True), 1.5 * 0.25)]
)
def test_few_links_cross_processes_whatever_the_numbering(graph, share):
    pytest.importorskip("pymetis")
    numbers = np.random.default_rng(0).permutation(len(graph)).tolist()
    links = to_links(nx.relabel_nodes(graph, dict(zip(graph, numbers, strict=True))))
    process = place_by_costs([1.0] * len(graph), links, 8)
    assert (process[links.source] != process[links.target]).mean() <= share
    assert np.bincount(process).max() <= 1.05 * len(graph) / 8


@pytest.mark.parametrize("has_metis", [True, False])
def test_no_process_is_empty_and_nothing_is_printed_on_odd_graphs(has_metis, monkeypatch, capfd):
    if not has_metis:
        monkeypatch.setitem(sys.modules, "pymetis", None)
    rng = np.random.default_rng(0)
    for seed in range(300):
        ranks = int(rng.integers(3, 80))
        processes = int(rng.integers(2, ranks))
        graph = (
            nx.gnm_random_graph(ranks, ranks * (seed % 4), seed, seed % 3 == 0)
            if seed % 4
            else nx.star_graph(ranks - 1)
        )
        rows = np.ceil(rng.lognormal(2, seed % 5, ranks)).astype(int).tolist()
        assert set(place_by_rows(rows, to_links(graph), processes)) == set(range(processes))
    ctypes.CDLL(None).fflush(None)
    assert capfd.readouterr() == ("", "")


def test_a_large_simulation_uses_several_processes_with_the_files_of_one(tmp_path, monkeypatch):
    given = ["run", "-q", "--data", "synthetic:rows=9,features=3", "--ranks", "12", "--topology", "ring"]
    monkeypatch.setattr("dmtl.runtime.local.forked.choose_process_count", lambda _: 3)
    assert dmtl(*given, "--rounds", "8", "--checkpoint-every", "3", "--out", str(tmp_path / "three")).code == 0
    assert dmtl("run", "-q", "--resume", str(tmp_path / "three"), "--rounds", "14").code == 0
    wrong = dmtl(*given, "--rounds", "900", "--algorithm", "diffusion:step_size=90", "--out", str(tmp_path / "wrong"))
    assert (wrong.code, "diverged in round" in wrong.stderr) == (3, True)
    monkeypatch.setattr("dmtl.runtime.local.forked.choose_process_count", lambda _: 1)
    assert dmtl(*given, "--rounds", "14", "--out", str(tmp_path / "one")).code == 0
    check_equal(tmp_path / "three", tmp_path / "one", 12)
