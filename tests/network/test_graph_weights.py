"""Every format of graphs finds the weights under the names that a table may give them."""

import json

import networkx as nx
import pytest

from dmtl.core.errors import ConfigError
from tests.network.test_graph_files import links

WRITERS = {
    "g.graphml": lambda graph: "\n".join(nx.generate_graphml(graph)),
    "g.gexf": lambda graph: "\n".join(nx.generate_gexf(graph)),
    "g.gml": lambda graph: "\n".join(nx.generate_gml(graph)),
    "g.json": lambda graph: json.dumps(nx.node_link_data(graph, edges="links")),
}


def write(file, **columns):
    graph = nx.path_graph("abc")
    for name, values in columns.items():
        nx.set_edge_attributes(graph, dict(zip(graph.edges, values, strict=True)), name)
    return WRITERS[file](graph)


@pytest.mark.parametrize("file", WRITERS)
@pytest.mark.parametrize("name", ["Weight", "value", "strength", "edge_weight"])
def test_an_attribute_gives_the_weights_that_its_column_gives(file, name, tmp_path):
    table = links(tmp_path, "g.csv", f"source,target,{name}\na,b,50\nb,c,1e-05\n")
    assert links(tmp_path, file, write(file, **{name: [50.0, 1e-5]})) == table == {"a-b": 50, "b-c": 1e-5}


@pytest.mark.parametrize("file", WRITERS)
@pytest.mark.parametrize("name", ["weight_limit_kg", "signal_strength"])
def test_an_attribute_whose_name_only_contains_such_a_word_is_no_weight(file, name, tmp_path):
    assert links(tmp_path, file, write(file, **{name: [40000.0, -60.0]})) == {"a-b": 1, "b-c": 1}


@pytest.mark.parametrize("file", WRITERS)
def test_other_attributes_are_no_weights(file, tmp_path):
    assert links(tmp_path, file, write(file, value=[0, 0], Weight=[2, 3])) == {"a-b": 2, "b-c": 3}
    assert links(tmp_path, file, write(file, value=["road", "rail"], km=[2, 3])) == {"a-b": 1, "b-c": 1}


@pytest.mark.parametrize("file", WRITERS)
def test_a_value_that_cannot_be_a_weight_is_refused_with_a_way_out(file, tmp_path):
    text = write(file, value=[1, -1])
    with pytest.raises(ConfigError, match=r"has value '?-1.*weighted=false"):
        links(tmp_path, file, text)
    assert links(tmp_path, file, text, weighted=False) == {"a-b": 1, "b-c": 1}


@pytest.mark.parametrize(
    "namespace", ["www.gexf.net/1.3", "gexf.net/1.3", "www.gexf.net/1.1draft", "www.gephi.org/gexf"]
)
def test_gexf_is_read_in_every_namespace_of_gephi(namespace, tmp_path):
    text = f"""<gexf xmlns="http://{namespace}"><graph defaultedgetype="undirected">
    <nodes><node id="0" label="a"/><node id="1" label="b"/></nodes>
    <edges><edge id="0" source="0" target="1" weight="2.5"/></edges></graph></gexf>"""
    assert links(tmp_path, "g.gexf", text) == {"a-b": 2.5}


@pytest.mark.parametrize(
    ("symmetry", "entries"),
    [("symmetric", "2 1 5\n3 2 1\n2 1 7\n1 2 9\n3 2 1"), ("general", "2 1 5\n1 2 5\n3 2 1\n2 3 1\n2 1 7")],
)
def test_matrix_market_keeps_the_first_of_a_repeated_entry(symmetry, entries, tmp_path):
    text = f"%%MatrixMarket matrix coordinate real {symmetry}\n3 3 5\n{entries}\n"
    assert links(tmp_path, "g.mtx", text) == {"1-2": 5, "2-3": 1}
