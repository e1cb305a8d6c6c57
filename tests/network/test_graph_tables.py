"""Tables of links and matrices as pandas and R write them."""

import networkx as nx
import pytest

from dmtl.core.errors import ConfigError
from dmtl.network.generators.files import File
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config


@pytest.fixture
def read(tmp_path):
    def read_text(text, **settings):
        (tmp_path / "links.csv").write_text(text)
        graph = File(str(tmp_path / "links.csv"), **settings).graph(None, 0)
        return nx.relabel_nodes(graph, dict(graph.nodes(data="label")))

    return read_text


def list_links(graph):
    return {frozenset(pair) for pair in graph.edges}


@pytest.mark.parametrize("name", ["weight", "Edge weight", "link_strength", "similarity", "value", "V3"])
def test_a_column_of_weights_is_known_by_its_name(name, read):
    assert read(f"source,target,{name}\na,b,2\nb,c,3\n").edges["b", "c"]["weight"] == 3


@pytest.mark.parametrize("name", ["distance_km", "minutes", "cost"])
def test_another_third_column_is_no_weight_and_is_named(name, read, tmp_path):
    text = f"source,target,{name}\na,b,0\nb,c,300\n"
    assert not nx.get_edge_attributes(read(text), "weight")
    topology = f"file:{tmp_path / 'links.csv'}"
    assert any(repr(name) in warning for warning in plan(parse_config({"topology": topology})).warnings)
    assert not any(
        name in warning for warning in plan(parse_config({"topology": f"{topology},weighted=false"})).warnings
    )


@pytest.mark.parametrize(
    "text",
    [
        'source,target\nLyon,Paris\nParis,"Paris, Texas"\n"Paris, Texas",Austin\n',
        'source,target\nLyon,Paris\nParis,"Paris, Texas"\nAustin,"Paris, Texas"\n',
        '"","from","to"\n"1","Lyon","Paris"\n"2","Paris","Paris, Texas"\n"3","Paris, Texas","Austin"\n',
        'Lyon,Paris\nParis,"Paris, Texas"\n"Paris, Texas",Austin\n',
        'Paris,Lyon\nParis,"Paris, Texas"\nAustin,"Paris, Texas"\n',
        "source;target\nLyon;Paris\nParis;Paris, Texas\nParis, Texas;Austin\n",
    ],
)
def test_a_name_may_have_a_comma(text, read):
    assert list_links(read(text)) == list_links(nx.path_graph(["Lyon", "Paris", "Paris, Texas", "Austin"]))


def test_a_quoted_list_of_neighbours_is_no_name(read):
    with pytest.raises(ConfigError, match="may be one node or several"):
        read('source,target\na,"b,c"\nb,d\nc,d\n')


def write_matrix(header, side, yes="1", no="0", diagonal="0", separator=","):
    """Return the matrix of a path of four nodes."""
    cells = [[diagonal if i == j else yes if abs(i - j) == 1 else no for j in range(4)] for i in range(4)]
    rows = [[f'"{name}"', *row] for name, row in zip(side, cells, strict=True)] if side else cells
    return "".join(separator.join(row) + "\n" for row in [[f'"{name}"' for name in header], *rows])


NUMBERS = ["104", "9", "101", "23"]
TOWNS = ["New York", "Paris, Texas", "Köln", "St-Lô"]
DEFAULTS = ["V1", "V2", "V3", "V4"]
COUNTED = ["1", "2", "3", "4"]


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        (write_matrix(["", "X104", "X9", "X101", "X23"], NUMBERS), NUMBERS),
        (write_matrix(["", "x104", "x9", "x101", "x23"], NUMBERS), NUMBERS),
        (write_matrix(["", "New.York", "Paris..Texas", "Köln", "St.Lô"], TOWNS), TOWNS),
        (write_matrix(["", *DEFAULTS], TOWNS), TOWNS),
        (write_matrix(["", *DEFAULTS], NUMBERS), NUMBERS),
        (write_matrix(["", "X1", "X2", "X3", "X4"], TOWNS), TOWNS),
        (write_matrix(DEFAULTS, TOWNS, separator=" "), TOWNS),
        (write_matrix(["", *DEFAULTS], COUNTED), COUNTED),
        (write_matrix(DEFAULTS, []), COUNTED),
        (write_matrix(["", *TOWNS], TOWNS, "TRUE", "FALSE", "FALSE"), TOWNS),
        (write_matrix(["", *TOWNS], TOWNS, "0,5", diagonal="NA", separator=";"), TOWNS),
        (write_matrix(TOWNS, [], diagonal="NA"), TOWNS),
    ],
)
def test_the_matrices_of_r_are_read(text, nodes, read):
    assert list_links(read(text)) == list_links(nx.path_graph(nodes))
