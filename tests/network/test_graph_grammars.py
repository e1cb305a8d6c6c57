"""Each form of a graph file has a grammar, and a line that does not fit it is refused."""

import json

import pytest

from dmtl.core.errors import ConfigError
from dmtl.network.generators.files import File
from dmtl.planner.stages.seating import Seating
from tests.network.test_graph_files import links

PAJEK = '*Network test\n*Vertices 3\n1 "a" 0.1 0.2 ic Red\n2 b\n'
MARKET = "%%MatrixMarket matrix coordinate real general\n"
RING = "0,1,4\n1,0,2\n2,1,3\n3,2,4\n4,3,0\n"
NODES = '<node id="a"/><node id="b"/>'
MEANINGS = [
    ("g.net", PAJEK + "*Arcs\n*Edges\n% a path\n2 1\n2 3 1 c Blue\n", "a-b 3-b"),
    ("g.net", PAJEK + "*Edgeslist\n1 2 3\n", "a-b 3-a"),
    ("g.net", PAJEK + '*Arcs :1 "road"\n2 1\n*Edges :2 "rail"\n2 3\n', "b-a b-3 3-b"),
    ("g.net", PAJEK + "*Matrix\n0 1 0\n0 0 1\n1 0 0\n", "a-b b-3 3-a"),
    ("g.mtx", MARKET + "3 3 5\n1 2 1\n1 2 0.5\n2 3 1\n3 1 1\n1 3 0\n", "1-2 2-3 3-1"),
    ("g.adj", "a: b c\nb: a\nc:\n", "a-b a-c"),
    ("g.adj", "a:b,c\nb:c\n", "a-b a-c b-c"),
    ("g.adj", "node neighbours\na b c # the hub\n", "a-b a-c"),
    ("g.adj", 'a,"b,c"\nb,a\nc,a\n', "a-b a-c"),
    ("g.adj", "Our sites,,\nsite,neighbour1,neighbour2\na,b,c\n", "a-b a-c"),
    ("g.adj", "0\t1 2\n1\t2\n", "0-1 0-2 1-2"),
    ("g.edges", 'a b#1 #first\na\t"#2"\n', "a-b#1 #2-a"),
    ("g.csv", "row,col,value\n0,1,1\n0,2,1\n2,3,1\n3,4,1\n", "0-1 0-2 2-3 3-4"),
    ("g.csv", "node1,node2,node3\n0,1,0\n1,0,1\n0,1,0\n", "node1-node2 node2-node3"),
    ("g.csv", "site,neighbour\na,b\na,c\n", "a-b a-c"),
    ("g.json", '{"nodes": [{"name": "a"}, {"name": "b"}], "links": [{"source": 0, "target": 1}]}', "a-b"),
    (
        "g.json",
        '{"nodes": [{"id": "a", "x": NaN}, {"id": "NaN"}], "links": [{"source": "a", "target": "NaN"}]}',
        "NaN-a",
    ),
]
FAULTS = [
    ("g.net", PAJEK + "*Edges\n1 4\n", "line 6.*from 1 to 3"),
    ("g.net", PAJEK + "*Edges\n1 2 3 1\n", "line 6"),
    ("g.net", PAJEK + "3 New York\n", "line 5.*in quotes"),
    ("g.net", PAJEK + "*Edges\n1 2\n" + PAJEK, "line 7"),
    ("g.mtx", MARKET + "3 4 1\n1 2 1\n", "square"),
    ("g.mtx", MARKET + "3 3 3\n1 2 1\n2 1 1\n", "2 entries"),
    ("g.mtx", MARKET + "3 3 2\n1 2 1\n2 3 1\n", "one triangle"),
    ("g.mtx", MARKET.replace("general", "skew-symmetric") + "2 2 1\n2 1 1\n", "banner"),
    ("g.mtx", MARKET + "2 2 2\n1 2 1,5\n2 1 1,5\n", "'1,5'"),
    ("g.mtx", MARKET.replace("real", "integer") + "2 2 2\n1 2 1.5\n2 1 1.5\n", "'1.5'"),
    ("g.mtx", MARKET.replace("real", "pattern") + "2 2 2\n1 2 3\n2 1 3\n", "2 numbers in each line"),
    ("g.net", PAJEK + "*Matrix\n0 1 0\n0 0 1\n", r"\*matrix"),
    ("g.adj", "a -> b c\nb -> c\n", "'->'"),
    ("g.adj", "a: [b, c]\nb: [a]\nc: [a]\n", "no single node"),
    ("g.adj", "a b:2 c:1\nb c:3\nc\n", "'b:2'"),
    ("g.adj", "a: b c\nb c\n", "line 'b c' lacks the colon"),
    ("g.adj", "3\n0 1\n1 2\n2 0\n", "counts"),
    ("g.adj", "Ort Nachbarn\na b c\n", "header=true"),
    ("g.adj", "Oslo Rome\nROME Oslo\n", "differ only in case"),
    ("g.adj", "a,b\n,a,c\n", "first cell is empty"),
    ("g.adj", "0,a,b,c\n1,b,c\n", "index=true"),
    ("g.txt", "a b c d\nb\nc\nd\n", "form=neighbours"),
    ("g.txt", "site links\na c;b\nb a;d\nc a;d\nd b;c\n", "both ' ' and ';'"),
    ("g.csv", "site,n1,n2\na,b,c\nb\nc\n", "form=links"),
    ("g.csv", "id,first,second\n1,2,3\n2\n3\n", "may hold nodes"),
    ("g.txt", "Our links\nparent child\n0 2\n0 3\n", "a link or a header"),
    ("g.csv", RING, "form=neighbours"),
    ("g.csv", "id,left,right\n" + RING, "form=neighbours"),
    ("g.csv", "site,first,second\na,b,c\nb,c,d\nc,d,e\nd,e,a\n", "holds nodes too"),
    ("g.csv", "site,neighbours\na,b,c\nb,c\n", "more cells than the header"),
    ("g.csv", "site,neighbours\na,b c\nb,a\nc,a\n", "one node or several"),
    ("g.csv", "a b\nb,c\nc,d\nd,a\n", "not the separator"),
    ("g.csv", 'a,b\nb,"c\nc,d\n', "not closed"),
    ("g.csv", "a,#1\n#1,b\na,b\n", "is a comment"),
    ("g.csv", "from,to\n1,2\n2,NA\n", "missing value"),
    ("g.csv", "Source,Target,Type\na,b,Directed\n", "directed=true"),
    ("g.csv", "0,1,5\n2,0,1\n5,1,0\n", "two weights"),
    ("g.txt", "0 1 2\n1 3\n2 3\n", "form=neighbours"),
    ("g.txt", "a: b\nb: c\n", "is no name"),
    ("g.txt", "4 3\n1 2\n2 3\n3 4\n", "may count"),
    ("g.edges", "hub ward #1\nhub ward #2\n", "may begin a comment"),
    ("g.json", "[[1,3],[0,2],[1,3],[0,2]]", "neighbours"),
    ("g.json", "[[1,2],[2,3],[3,NaN]]", "a row has null, NaN"),
    ("g.json", '{"nodes": [{"id": 0}, {"id": 1}], "links": [{"source": 0, "target": 1, "weight": NaN}]}', "finite"),
    ("g.json", '{"rounds": 3, "network": {"nodes": [], "links": []}}', "its top level"),
    ("g.json", '{"rounds": 3, "nodes": 2, "links": [[0, 1]]}', "its top level"),
    ("g.json", '{"nodes": [{"id": "a"}, {"id": "b"}], "links": [{"source": 0, "target": 1}]}', "not among its nodes"),
    ("g.graphml", f"<graphml><graph>{NODES}</graph><graph/></graphml>", "several graphs"),
    ("g.graphml", f'<graphml><graph>{NODES}<edge source="a" target="B"/></graph></graphml>', "not among its nodes"),
]


@pytest.mark.parametrize(("name", "text", "expected"), MEANINGS, ids=range(len(MEANINGS)))
def test_a_file_gives_the_graph_that_it_means(name, text, expected, tmp_path):
    assert links(tmp_path, name, text) == dict.fromkeys(expected.split(), 1)


@pytest.mark.parametrize(("name", "text", "named"), FAULTS, ids=range(len(FAULTS)))
def test_what_does_not_fit_is_refused(name, text, named, tmp_path):
    with pytest.raises(ConfigError, match=f"{name}.*{named}"):
        links(tmp_path, name, text)


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        (RING, {"form": "neighbours"}),
        ("site,neighbour1,neighbour2\n0,1,4.0\n1,2,\n2,3,\n3,4,\n4,,\n", {"form": "neighbours"}),
        ("id,left,right\n" + RING, {"form": "neighbours", "header": True}),
        ("5 5\n0 1\n1 2\n2 3\n3 4\n4 0\n", {"header": True}),
    ],
)
def test_the_advised_setting_settles_a_doubt(text, settings, tmp_path):
    assert [*links(tmp_path, "g.csv", text, **settings)] == ["0-1", "0-4", "1-2", "2-3", "3-4"]


def test_tasks_are_seated_by_whichever_attribute_has_their_names(tmp_path):
    nodes = [{"id": name * 2, "name": name, "label": name.upper()} for name in "bca"]
    (tmp_path / "g.json").write_text(json.dumps({"nodes": nodes, "links": []}))
    file = File(str(tmp_path / "g.json"))
    seating = Seating(file, lambda ranks: file.graph(ranks, 0), 0, has_own_tasks=True)
    for tasks in ("a b c", "A B C", "aa bb cc"):
        assert seating.assign_tasks(tasks.split(), 3, ()).order == [1, 2, 0]
