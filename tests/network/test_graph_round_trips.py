"""A random graph from networkx, igraph, SciPy, pandas or R is read back equal, or refused with a way out."""

import csv
import itertools
import json
from contextlib import suppress
from urllib.parse import quote

import networkx as nx
import numpy as np
import pytest
from scipy.io import mmwrite

from dmtl.core.errors import ConfigError
from dmtl.network.generators.files import File

pandas = pytest.importorskip("pandas", reason="the tables are written by the optional package pandas")

NAMES = (range(9), range(1, 10), range(101, 190, 7), ["Oslo", "Rome", "Bern", "Riga", "Kyiv", "Lima", "Doha", "Baku"])
AS_R = {"sep": " ", "quoting": csv.QUOTE_NONNUMERIC, "index_label": False}


def draw_graph(seed):
    rng = np.random.default_rng(seed)
    size = int(rng.integers(3, 8))
    graph = nx.compose(nx.random_labeled_tree(size, seed=seed), nx.gnp_random_graph(size, rng.random(), seed))
    for link in graph.edges if seed % 3 else ():
        graph.edges[link]["weight"] = int(rng.integers(1, 6)) if seed % 3 == 1 else round(rng.uniform(0.1, 3), 2)
    return nx.relabel_nodes(graph, dict(enumerate(NAMES[seed % 4])))


def list_links(graph, labels):
    links = graph.edges(data="weight", default=1)
    return {(*sorted([str(labels[u]), str(labels[v])]), weight) for u, v, weight in links}


def write_tables(graph):
    """Yield the name and text of each form, the settings that describe it, and whether it names the nodes."""
    links = nx.to_pandas_edgelist(graph)
    matrix = nx.to_pandas_adjacency(graph, dtype=links["weight"].dtype if "weight" in links else int)
    for header, index in itertools.product([True, False], repeat=2):
        margins = {"header": header, "index": index}
        for names in (links.columns, [0, 1, 2], ["V1", "V2", "V3"]):
            table = links.set_axis(names[: links.shape[1]], axis=1)
            yield "g.csv", table.to_csv(**margins), {"form": "links", **margins}, True
            if names[0]:
                table.index = [str(row + 1) for row in table.index]
                yield "g.txt", table.to_csv(**margins, **AS_R), {"form": "links", **margins}, True
        for name, style in (("g.csv", {}), ("g.tsv", {"sep": "\t"}), ("g.txt", AS_R), ("g.adj", AS_R), ("g.adj", {})):
            yield name, matrix.to_csv(**margins, **style), {"form": "matrix"}, header or index
    yield "g.json", json.dumps(matrix.to_numpy().tolist()), {"form": "matrix"}, False
    yield "g.json", json.dumps(nx.node_link_data(graph, edges="edges")), {}, True
    for suffix in ("graphml", "gml", "gexf", "edgelist", *(() if "weight" in links else ("adjlist",))):
        text = "\n".join(getattr(nx, f"generate_{suffix}")(graph))
        yield f"g.{suffix}", text, {"form": "links", "header": False, "index": False} if "edge" in suffix else {}, True


@pytest.mark.parametrize("seed", range(24))
def test_a_graph_is_read_back_equal_or_refused_until_its_form_is_given(seed, tmp_path):
    graph = draw_graph(seed)
    for name, text, settings, has_names in write_tables(graph):
        expected = list_links(graph, {node: node if has_names else number for number, node in enumerate(graph)})
        path = tmp_path / name
        path.write_text(text)
        told = File(str(path), **settings).graph(None, 0)
        assert list_links(told, told.nodes(data="label")) == expected, (name, text)
        try:
            read = File(str(path)).graph(None, 0)
        except ConfigError:
            assert not text.startswith(("source", ",source"))
            continue
        # The header 0,1 above numbered nodes has the very bytes of a first link, so the run can only point it out.
        if not (settings.get("header") and "header=true" in "".join(read.graph["file_warnings"])):
            assert list_links(read, read.nodes(data="label")) == expected, (name, text)


ODD_NAMES = ["ward#1", "ward#2", "Zürich", "St.Gallen", "a-b", "R&D", "lab_3", "host:80"]


def draw_named_graph(seed):
    """Return a graph with awkward names, which is directed for every other seed."""
    graph = nx.convert_node_labels_to_integers(draw_graph(seed))
    if seed % 2:
        graph = graph.to_directed()
        graph.remove_edge(*next(iter(graph.edges)))
    return nx.relabel_nodes(graph, dict(enumerate(np.random.default_rng(seed).permutation(ODD_NAMES).tolist())))


def assert_read_back(path, graph, weight="weight", **settings):
    read = File(str(path), **settings).graph(None, 0)
    read = nx.relabel_nodes(read, dict(read.nodes(data="label")))
    assert (read.is_directed(), len(read)) == (graph.is_directed(), len(graph)), path.read_text()
    matrix = nx.to_numpy_array(read, [*map(str, graph)])
    np.testing.assert_array_equal(matrix, nx.to_numpy_array(graph, weight=weight), path.read_text())


@pytest.mark.parametrize("seed", range(18))
def test_a_graph_of_networkx_comes_back_equal(seed, tmp_path):
    graph = draw_named_graph(seed)
    with_blanks = nx.relabel_nodes(graph, lambda name: name.replace("#", " #").replace(".", ". "))
    for suffix, write in {"net": nx.write_pajek, "gml": nx.write_gml, "graphml": nx.write_graphml}.items():
        write(with_blanks, tmp_path / f"g.{suffix}")
        assert_read_back(tmp_path / f"g.{suffix}", with_blanks)
    for delimiter in " ,;\t":
        written = graph if delimiter == " " else with_blanks
        nx.write_adjlist(written, tmp_path / "g.adjlist", delimiter=delimiter)
        assert_read_back(tmp_path / "g.adjlist", written, None, directed=graph.is_directed())
        for write in (nx.write_edgelist, nx.write_weighted_edgelist):
            write(written, tmp_path / "g.edges", delimiter=delimiter)
            assert_read_back(tmp_path / "g.edges", written, directed=graph.is_directed())


@pytest.mark.parametrize("seed", range(24))
def test_lists_of_neighbours_never_give_another_graph(seed, tmp_path):
    graph = nx.relabel_nodes(draw_graph(seed), str)
    lists = [[node, *graph[node]] for node in graph]
    header = ["site", *(f"n{number}" for number in range(1, max(map(len, lists))))]
    for sign, name in itertools.product(" ,\t", ["g.csv", "g.adj"]):
        for lines in (
            map(sign.join, lists),
            map(sign.join, [header, *lists]),
            nx.generate_adjlist(graph, sign),
            (f"{node}: {sign.join(others)}" for node, *others in lists),
            (node + sign + ";".join(others) for node, *others in [["site", "links"], *lists]),
        ):
            (tmp_path / name).write_text("\n".join(lines))
            with suppress(ConfigError):
                assert_read_back(tmp_path / name, graph, None)
        (tmp_path / name).write_text("\n".join(map(sign.join, [header, *lists])))
        assert_read_back(tmp_path / name, graph, None, form="neighbours", header=True)


@pytest.mark.parametrize("seed", range(18))
def test_a_graph_of_igraph_comes_back_equal(seed, tmp_path):
    igraph = pytest.importorskip("igraph", reason="these files are written by the optional package igraph")
    graph = draw_named_graph(seed)
    written = igraph.Graph.from_networkx(graph, vertex_attr_hashable="name")
    unnamed = written.copy()
    del unnamed.vs["name"]
    for name, first in (("g.gml", 0), ("g.graphml", 0), ("g.net", 1)):
        written.write(str(tmp_path / name))
        assert_read_back(tmp_path / name, graph)
        unnamed.write(str(tmp_path / name))
        assert_read_back(tmp_path / name, nx.convert_node_labels_to_integers(graph, first))
    written.vs["name"] = [*map(quote, graph)]  # igraph writes lists only in ASCII.
    written.write_ncol(str(tmp_path / "g.txt"), weights="weight" if written.is_weighted() else None)
    assert_read_back(tmp_path / "g.txt", nx.relabel_nodes(graph, quote), directed=graph.is_directed())


@pytest.mark.parametrize("seed", range(18))
def test_a_matrix_of_scipy_comes_back_equal(seed, tmp_path):
    graph = nx.convert_node_labels_to_integers(draw_named_graph(seed), 1)
    sparse = nx.to_scipy_sparse_array(graph)
    for matrix, symmetry in itertools.product([sparse, sparse.toarray()], ["general", None]):
        mmwrite(tmp_path / "g.mtx", matrix, comment="a graph", symmetry=symmetry)
        assert_read_back(tmp_path / "g.mtx", graph)
    mmwrite(tmp_path / "g.mtx", sparse, field="pattern")
    assert_read_back(tmp_path / "g.mtx", graph, None)
