"""Graphs that Byzantine ranks cut or could cut, and mixing matrices that are not used."""

import re
import warnings

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.network._cuts import find_small_cut
from dmtl.network.weights import to_links
from dmtl.planner.derived.cut_warnings import warn_of_cuts
from dmtl.settings.config import parse_config

ONE_WAY = nx.cycle_graph(12, nx.DiGraph)


def make_plan(ranks=12, **settings):
    return dmtl.plan(
        parse_config({"data": "synthetic:rows=10,features=2", "algorithm": "laplacian", **settings}), ranks
    )


def test_the_warning_names_the_ranks_that_are_cut_off_and_a_graph_with_six_neighbours_that_holds():
    faults = {"byzantine": [4, 5], "attack": "alie"}
    (warning,) = warn_of_cuts(make_plan(10, topology=nx.barbell_graph(5, 0), **faults))
    assert "honest ranks 6, 7, 8, 9. Try the topology random-regular:d=6." in warning
    recommended = re.search(r"topology (\S+)\.$", warning)[1]
    graph = make_plan(10, topology=recommended, **faults).topology.graph
    assert nx.is_connected(graph.subgraph(set(graph) - {4, 5}))
    assert nx.node_connectivity(graph) > 2


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, ""),
        ({"algorithm": "auto"}, ""),
        ({"topology": "star"}, ""),
        ({"topology": "star", "algorithm": "auto"}, ""),
        ({"topology": "star", "screen": "median"}, "if rank 0 were Byzantine, ranks 2, 3"),
        ({"topology": "ring", "byzantine": 1, "attack": "alie"}, "if ranks"),
        ({"data": "synthetic:shape=graph-smooth", "screen": "median"}, ""),
        ({"byzantine": "50%", "attack": "alie", "algorithm": "local"}, ""),
        ({"byzantine": 2, "attack": "alie", "topology": "torus"}, ""),
        ({"byzantine": 1, "attack": "alie", "topology": ONE_WAY, "algorithm": "diffusion"}, "the Byzantine ranks cut"),
    ],
)
def test_only_a_run_that_expects_an_attack_hears_of_cuts(settings, expected):
    text = "".join(warn_of_cuts(make_plan(**settings), is_check=True))
    assert text.startswith(expected)
    assert bool(text) == bool(expected)


@pytest.mark.parametrize("seed", range(12))
def test_a_small_cut_is_found_exactly_where_there_is_one(seed):
    graph = nx.connected_watts_strogatz_graph(14, 4, 0.4, seed=seed)
    connectivity = nx.node_connectivity(graph)
    assert len(find_small_cut(to_links(graph))) == (connectivity if connectivity <= 2 else 0)


@pytest.mark.parametrize(("graph", "size"), [(nx.ladder_graph(100), 2), (nx.barbell_graph(50, 1), 1)])
def test_a_small_cut_of_a_large_graph_is_found(graph, size):
    cut = find_small_cut(to_links(graph))
    assert len(cut) == size
    assert not nx.is_connected(graph.subgraph(set(graph) - set(cut)))


def test_honest_tasks_that_were_cut_off_are_not_flagged_and_count_in_the_error():
    rng = np.random.default_rng(0)
    x = rng.normal(size=200)
    frame = pd.DataFrame({"site": np.repeat(np.arange(10), 20), "x": x, "y": x + rng.normal(size=200)})
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        model = dmtl.fit(frame, target="y", task="site", folds=2, topology="ring", byzantine=[0, 3], attack="silent")
    summary = model.summary()
    assert [task.name for task in summary.tasks if task.cut_off] == ["1", "2"]
    assert [task.name for task in summary.flagged] == ["0", "3"]
    assert summary.validation.tasks == 8
    said = " ".join(str(warning.message) for warning in caught)
    assert "cut the graph, isolating honest ranks 1, 2." in said
    assert "tasks '1', '2' were cut off" in said
    assert "tasks '0', '3' are missing" in said


def test_a_simulation_shows_the_ranks_that_were_cut_off():
    with pytest.warns(UserWarning, match="cut the graph"):
        result = dmtl.simulate(
            "ring", data="synthetic", algorithm="diffusion", byzantine=[0, 2], attack="alie", rounds=3
        )
    assert "isolating honest rank 1." in repr(result)


def test_a_mixing_matrix_is_said_to_be_unused_and_the_remedy_uses_it(tmp_path):
    matrix = np.array([[0.9, 0.1, 0, 0], [0.1, 0.5, 0.4, 0], [0, 0.4, 0.5, 0.1], [0, 0, 0.1, 0.9]])
    np.savetxt(tmp_path / "mixing.csv", matrix, delimiter=",")
    np.savetxt(tmp_path / "couplings.csv", 3 * matrix, delimiter=",")
    (tmp_path / "own.py").write_text(f"def weigh(graph):\n    return {matrix.tolist()}\n")
    topology = f"file:{tmp_path / 'mixing.csv'}"
    assert "not used for mixing" in make_plan(4, topology=topology).warnings[0]
    assert not make_plan(4, topology=f"file:{tmp_path / 'couplings.csv'}").warnings
    mended = make_plan(4, topology=topology, weights=f"{tmp_path / 'own.py'}:weigh")
    assert not mended.warnings
    np.testing.assert_array_equal(mended.topology.matrix, matrix)


@pytest.mark.parametrize(
    ("topology", "ranks", "actual"),
    [
        ("torus", 23, "ring"),
        ("grid", 23, "path"),
        ("grid", 4, "ring"),
        ("torus", 6, ""),
        ("grid", 6, ""),
        ("torus:1x5", 5, ""),
    ],
)
def test_a_lattice_that_is_a_ring_or_a_path_says_so(topology, ranks, actual):
    plan = make_plan(ranks, topology=topology)
    assert re.findall(r"ranks is a (\w+)", " ".join(plan.warnings)) == [actual] * bool(actual)
    if actual:
        assert nx.is_isomorphic(plan.topology.graph, make_plan(ranks, topology=actual).topology.graph)
        assert make_plan(ranks, topology=re.search(r"use (\S+)\.$", plan.warnings[0])[1]).warnings == ()


@pytest.mark.parametrize("kind", [nx.Graph, nx.DiGraph])
@pytest.mark.parametrize("factor", [1, 3])
def test_a_mixing_matrix_in_a_networkx_graph_is_said_to_be_unused(kind, factor):
    matrix = np.array([[0.9, 0.1, 0, 0], [0.1, 0.5, 0.4, 0], [0, 0.4, 0.5, 0.1], [0, 0, 0.1, 0.9]])
    graph = nx.from_numpy_array(factor * matrix, create_using=kind)
    warnings = make_plan(4, topology=graph, algorithm="diffusion").warnings
    assert any("not used for mixing" in warning for warning in warnings) == (factor == 1)
