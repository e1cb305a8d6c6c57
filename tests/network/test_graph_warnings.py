"""A file that may mean another graph is read with a warning or refused, and each way out gives the graph meant."""

import json
from pathlib import Path

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.core.errors import ConfigError
from dmtl.network.generators.files import File
from tests.support.commands import dmtl

RING = nx.cycle_graph([0, 2, 1, 3, 4])
HEADER_WARNING = "pandas writes such a header"
WEIGHTS = [[0, 1.5, 0.75, 0.5], [1.5, 0, 0.25, 1.25], [0.75, 0.25, 0, 2.5], [0.5, 1.25, 2.5, 0]]


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pd.DataFrame(RING.edges).to_csv("saved.csv", index=False)
    x, noise = np.random.default_rng(0).normal(size=(2, 60))
    pd.DataFrame({"site": np.arange(60) % 5, "x": x, "y": x + noise}).to_csv("rows.csv", index=False)


def read(text, **settings):
    """Return the links of the graph in a text, and its warnings."""
    Path("g.csv").write_text(text)
    graph = File("g.csv", **settings).graph(None, 0)
    labels = graph.nodes(data="label")
    return {frozenset((labels[u], labels[v])) for u, v in graph.edges}, " ".join(graph.graph["file_warnings"])


def list_links(graph):
    return {frozenset(map(str, link)) for link in graph.edges}


@pytest.mark.parametrize(
    "command",
    [
        "topology",
        "check --topology",
        "run --rounds 2 --topology",
        "fit rows.csv --target y --task site --out model --topology",
        "study --over screen=median --seeds 1 --jobs 1 --rounds 2 --topology",
        "study --over screen=median --seeds 1 --jobs 1 --rounds 2 --dry-run --topology",
        "slurm -- run --topology",
    ],
)
def test_every_command_warns_of_a_header_that_became_a_link(command):
    done = dmtl(*command.split(), "saved.csv")
    assert done.code == 0, done.stderr
    assert HEADER_WARNING in " ".join((done.stdout + done.stderr).split())


def join_ring():
    with package.join(topology="file:saved.csv") as peer:
        peer.average(np.ones(2))


@pytest.mark.parametrize(
    "call",
    [
        lambda: package.simulate("file:saved.csv", data="synthetic", rounds=2),
        lambda: package.fit("rows.csv", target="y", task="site", topology="file:saved.csv"),
        lambda: package.run_study({"screen": ["median"]}, seeds=1, rounds=2, topology="file:saved.csv"),
        lambda: package.spawn(join_ring, 5),
    ],
)
def test_python_warns_of_a_header_that_became_a_link(call):
    with pytest.warns(Warning) as warnings:  # noqa: PT030
        call()
    assert any(HEADER_WARNING in str(warning.message) for warning in warnings)


@pytest.mark.parametrize(("setting", "links"), [("header=true", 5), ("header=false", 6)])
def test_both_ways_out_of_the_warning_on_a_header_work(setting, links):
    assert f"file:PATH,{setting}" in dmtl("topology", "saved.csv").stderr
    done = dmtl("topology", f"file:saved.csv,{setting}", "--json")
    assert (json.loads(done.stdout)["edges"], done.stderr) == (links, "")


@pytest.mark.parametrize(
    ("text", "settings", "is_doubtful"),
    [
        ("0,1\n1,2\n2,0\n1,0\n", {}, False),
        ("0,1\n1,2\n2,0\n1,0\n", {"directed": True}, True),
        ("0,1\n0,1\n1,2\n", {}, False),
        ("0,1,2\n1,0,5\n1,2,3\n2,3,3\n3,0,3\n", {}, True),
        ("0\t1\n1\t2\n2\t0\n", {}, True),
        ("0 1\n1 2\n2 0\n", {}, False),
        (",0,1\n0,0,2\n1,2,1\n2,1,3\n3,3,0\n", {}, False),
    ],
)
def test_a_first_line_is_doubted_only_if_pandas_writes_it_and_it_changes_the_graph(text, settings, is_doubtful):
    assert (HEADER_WARNING in read(text, **settings)[1]) == is_doubtful


@pytest.mark.parametrize("words", [("True", "False"), ("TRUE", "FALSE"), ("yes", "no"), ("1", "0"), ("1", "")])
@pytest.mark.parametrize("query", ["source >= 0", "source < target"])
def test_a_table_of_all_pairs_warns_and_its_true_rows_are_the_graph(words, query):
    is_linked = nx.to_pandas_adjacency(RING, dtype=bool).stack().rename_axis(["source", "target"])
    pairs = is_linked.map({True: words[0], False: words[1]}).rename("linked").reset_index().query(query)
    pairs.insert(2, "km", 2.5)
    links, warning = read(pairs.to_csv(index=False))
    assert len(links) == 10
    assert "column 'linked' is not used, so the graph is complete" in warning
    assert read(pairs[pairs.linked == words[0]].to_csv(index=False)) == (list_links(RING), "")
    assert read(pairs.drop(columns="linked").to_csv(index=False), weighted=False) == (links, "")


def test_links_with_a_truth_value_get_no_warning():
    assert not read("source,target,fibre\na,b,True\nb,c,False\nc,d,True\nd,a,True\n")[1]
    complete = nx.to_pandas_adjacency(nx.complete_graph(4), dtype=bool).stack().rename_axis(["source", "target"])
    assert not read(complete.rename("linked").to_csv())[1]


@pytest.mark.parametrize("has_header", [True, False])
@pytest.mark.parametrize("has_index", [True, False])
@pytest.mark.parametrize(("row", "column"), [(0, 2), (1, 0), (1, 3), (2, 2), (3, 2)])
def test_one_bad_cell_of_a_weighted_matrix_is_named(has_header, has_index, row, column):
    matrix = pd.DataFrame(WEIGHTS, [*"abcd"], [*"abcd"], object)
    assert len(read(matrix.to_csv(header=has_header, index=has_index))[0]) == 6
    matrix.iloc[row, column] = "1..5"
    try:
        text = read(matrix.to_csv(header=has_header, index=has_index))[1]
    except ConfigError as error:
        text = str(error)
    assert "'1..5'" in text or "give form=matrix" in text
    with pytest.raises(ConfigError, match=r"'1\.\.5'"):
        read(matrix.to_csv(header=has_header, index=has_index), form="matrix")


def test_a_matrix_that_passes_for_links_is_refused_unless_its_form_is_given():
    text = "a,b,c\n0.0,1.04,x\n1.04,0.0,0.92\n1.17,0.92,0.0\n"
    with pytest.raises(ConfigError, match=r"matrix, but has the entry 'x'.*form=links"):
        read(text)
    assert "matrix" not in read(text, form="links")[1]
    assert len(read(text.replace("x", "1.17"))[0]) == 3


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (pd.DataFrame(WEIGHTS, ["a", "bb", "c", "d"], [*"abcd"]).to_csv(), "matrix, but has the entry 'bb'"),
        ("site,x,y\na,1.5,2.5\nb,3.5,4.5\nc,5.5,6.5\n", "coordinates"),
        ("site,lat,lon,height\na,1.5,2.5,3\nb,3.5,4.5,n/a\nc,5.5,6.5,7\nd,7.5,8.5,9\n", "coordinates"),
    ],
)
def test_a_faulty_matrix_is_told_from_coordinates(text, reason):
    with pytest.raises(ConfigError, match=reason):
        read(text)


@pytest.mark.parametrize("graph", [RING, RING.to_directed(), nx.star_graph(4), nx.cycle_graph("abcde")])
def test_links_in_two_rows_are_refused_until_they_are_transposed(graph):
    links = pd.DataFrame(list(graph.edges))
    with pytest.raises(ConfigError, match="transpose it"):
        read(links.T.to_csv(header=False, index=False))
    assert read(links.to_csv(header=False, index=False))[0] == list_links(graph)


def test_a_drawn_graph_has_no_fonts_of_type_3():
    assert dmtl("topology", "ring", "--draw", "ring.pdf").code == 0
    assert b"/FontFile2" in Path("ring.pdf").read_bytes()
    assert b"/Type3" not in Path("ring.pdf").read_bytes()
