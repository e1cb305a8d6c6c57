"""Graphs as people and other programs write them."""

import pytest

from dmtl.core.errors import ConfigError
from dmtl.network.generators.files import File


def links(folder, name, text, **settings):
    (folder / name).write_bytes(text if isinstance(text, bytes) else text.encode())
    graph = File(str(folder / name), **settings).graph(None, 0)
    label = dict(graph.nodes(data="label"))
    order = tuple if graph.is_directed() else sorted
    return {"-".join(order((label[u], label[v]))): weight for u, v, weight in graph.edges(data="weight", default=1)}


PATH, NAMED, WEIGHED = {"0-1": 1, "1-2": 1}, {"Boston-New York": 1, "Boston-Zürich": 1}, {"a-b": 1.5, "b-c": 2000}
GRAPHML = """<graphml xmlns="http://graphml.graphdrawing.org/xmlns"><key id="p" for="node" attr.name="at"
attr.type="vector_float"/><key id="w" for="edge" attr.name="weight"/>
<key id="n" for="edge" attr.name="n" attr.type="int"/>
<graph edgedefault="undirected"><node id="a"><data key="p">1, 2</data></node><node id="b"/><node id="c"/>
<edge source="a" target="b"><data key="w">1.5</data><data key="n">?</data></edge>
<edge source="b" target="c"><data key="w">2e3</data></edge></graph></graphml>"""
GML = """Creator "x [" graph [ node [ id 0 label "Boston" graphics [ x 1.5E+3 ] ]
node [ id 1 label "New York" long_name NaN ]
node [ id 2 label "Zürich" ] edge [ source 0 target 1 key 0 ] edge [ source 0 target 1 key 0 ]
edge [ source 0 target 2 ] ]"""
FORMS = [
    ("g.csv", ",source,target\n0,0,1\n1,1,2\n", PATH),
    ("g.csv", "id,a,b\n7,0,1\n8,1,2\n", PATH),
    ("g.csv", "Target,Type,Id,Source\n0,Undirected,7,1\n1,Undirected,8,2\n", PATH),
    ("g.csv", "from,to,year\n0,1,1999\n1,2,2001\n", PATH),
    ("g.txt", "0.000000e+00 1.000000e+00\n1.000000e+00 2.000000e+00\n", PATH),
    ("g.csv", "from,to\n-,-\n0E+00,1\n1E+00,\uff12\n", PATH),
    ("g.csv", ",a,b,km,year\n0,0,1,5,1999\n1,0,2,7,2001\n2,0,3,7,2001\n", {"0-1": 1, "0-2": 1, "0-3": 1}),
    ("g.csv", ",A,B,C\n,-,-,-\na,0,1.5,0\nb,1.5,0,2000\nc,0,2000,0\n", WEIGHED),
    ("g.edges", "3\n0 1\n1 2\n", PATH),
    ("g.edges", "0 1 {'colour': <Colour.RED>}\n1 2 {}\n", PATH),
    ("g.edges", "0\t1 # first\n1, 2\n", PATH),
    ("g.csv", "0,1,0\n1,0,1\n0,1,0\n", PATH),
    ("g.csv", "1,1,0\n1,1,1\n0,1,1\n", PATH),
    ("g.csv", ",0,1,2\n0,0,1,0\n1,1,0,1\n2,0,1,0\n", PATH),
    ("g.csv", "0,1,2\n0,1,0\n1,0,1\n0,1,0\n", PATH),
    ("g.json", "[[0,1,0],[1,0,1],[0,1,0]]", PATH),
    ("g.json", "[[0,1],[1,2]]", PATH),
    ("g.csv", "0.75,0.25,0\n0.25,0.5,0.25\n0,0.25,0.75\n", {"0-1": 0.25, "1-2": 0.25}),
    ("g.csv", "0,1,2\n1,2,3\n2,0,4\n", {"0-1": 2, "1-2": 3, "0-2": 4}),
    ("g.csv", "site_a,site_b\nNew York,Boston\nBoston,Zürich\n", NAMED),
    ("g.csv", "New York,Boston\nBoston,Zürich\n".encode("utf-16"), NAMED),
    ("g.csv", "sep=;\nOur links;\n;\nvon;nach\nNew York;Boston\nBoston;Zürich\n", NAMED),
    ("g.csv", 'no,note,city1,city2\n1,"x, y",New York,Boston\n2,z,Boston,Zürich\n', NAMED),
    ("g.edges", '"New York" Boston\nBoston Zürich\n', NAMED),
    ("g.csv", "site,Zürich,Boston,New York\nBoston,1,,1\nNew York,,1,\nZürich,,1,\n", NAMED),
    ("g.csv", 'from,to\n"New\nYork",Boston\nBoston,Zürich\n', NAMED),
    ("g.gml", GML, NAMED),
    ("g.csv", '"from","to","weight"\n"a","b","1.5"\n"b","c","2,000"\nTotal,,2001.5\n', WEIGHED),
    ("g.csv", "a;b;1,5\nb;c;2.000\n", WEIGHED),
    ("g.txt", '"a" "b" "c"\n"a" 0 1.5 0\n"b" 1.5 0 2000\n"c" 0 2000 0\n', WEIGHED),
    ("g.edges", "a b {'weight': np.float64(1.5)}\nb c {'k': 1, 'weight': 2000}\n", WEIGHED),
    ("g.txt", '"from" "to" "weight"\n"1" 1 2 0.5\n"4" 1 3 2\n', {"1-2": 0.5, "1-3": 2}),
    ("g.csv", "0,1\nNew York,Boston\nBoston,Zürich\n", NAMED),
    ("g.csv", "1,2,3\n0,1,0\n1,0,1\n0,1,0\n", {"1-2": 1, "2-3": 1}),
    ("g.csv", '"","a","b","c"\n"1",0,1.5,0\n"2",1.5,0,2000\n"3",0,2000,0\n', WEIGHED),
    ("g.adj", "0 1 0\n1 0 1\n0 1 0\n", PATH),
    ("g.adj", "0: 1\n1: 0, 2\n", PATH),
    ("g.edges", "0 1 2\n1 2 3\n2 3 1\n3 0 1\n", {"0-1": 2, "1-2": 3, "2-3": 1, "0-3": 1}),
    ("g.csv", "from,to,value,type\na,b,1.5,road\nb,c,2000,rail\n", WEIGHED),
    ("g.graphml", GRAPHML, WEIGHED),
    ("g.mtx", "%%MatrixMarket matrix array real symmetric\n3 3\n0\n1\n0\n0\n2\n0\n", {"1-2": 1, "2-3": 2}),
]


@pytest.mark.parametrize(("name", "text", "expected"), FORMS, ids=range(len(FORMS)))
def test_a_form_gives_the_graph_that_it_means(name, text, expected, tmp_path):
    assert links(tmp_path, name, text) == expected


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("0,1,0\n0,0,1\n1,0,0\n", "links 0 to 1 and not back.*directed=true"),
        ('a,b,"1,234"\n', "'1,234' may be 1234 or 1.234"),
        ("Rome,Boston\nboston,Paris\nParis,Rome\n", "'Boston' and 'boston'"),
        ("0,0,1\n1,0,2\n2,2,3\n", "index=true or index=false"),
        ("0,1,2\n1,2,0.5\n2,3,1.5\n4,1,0.5\n", "header=true or header=false"),
        ("1,2\n0,1\n1,0\n", "form=matrix or form=links"),
        ("2\n0,1\n1,5\n", "says 2 nodes"),
        ("source,weight\na,1.5\nb,2\n", "one column of nodes"),
        (",N,S,E,W\nnorth,0,1,0,1\nsouth,1,0,1,0\neast,0,1,0,1\nwest,1,0,1,0\n", "looks like a matrix;"),
        ("d,c,b,a,\n7,0,2,0,a\n0,3,0,2,b\n5,0,3,0,c\n0,5,0,7,d\n", "looks like a matrix"),
        (",a,b,c,d\na,0,1,0,1\nb,1,0,x,0\nc,0,1,0,1\nd,1,0,1,0\n", "has the entry 'x'"),
    ],
)
def test_what_could_mean_two_graphs_is_refused(text, named, tmp_path):
    with pytest.raises(ConfigError, match=named):
        links(tmp_path, "g.csv", text)


def test_another_encoding_is_refused_with_the_name_of_the_file(tmp_path):
    with pytest.raises(ConfigError, match=r"g\.csv' is not in UTF-8"):
        links(tmp_path, "g.csv", "Boston,Zürich\n".encode("cp1252"))


def test_a_matrix_links_rows_to_columns_if_asked(tmp_path):
    assert links(tmp_path, "g.csv", "0,1,0\n0,0,1\n1,0,0\n", directed=True) == {"0-1": 1, "1-2": 1, "2-0": 1}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("g.edges", "".join(f"{node} 0\n" for node in range(1, 40_000))),
        ("g.csv", "from,to,weight\n" + "".join(f"{node},0,1\n" for node in range(1, 40_000))),
        ("g.adj", " ".join(map(str, range(40_000)))),
        ("g.graphml", "<graphml><graph>" + "".join(f'<edge source="{node}" target="0"/>' for node in range(40_000))),
        ("g.csv", "".join(f"n{node},hub,1\n" for node in range(40_000))),
        ("g.json", str([[node, 0] for node in range(1, 40_000)])),
    ],
    ids=range(6),
)
def test_too_many_nodes_are_refused_before_all_are_read(name, text, tmp_path, monkeypatch):
    monkeypatch.setenv("DMTL_MAX_NODES", "10")
    with pytest.raises(ConfigError, match=r"it has (1\d,\d{3}|\d,\d{3}|\d\d) or more"):
        links(tmp_path, name, text)
