"""Graph generators and graph files: closed forms, distributions, and refusals."""

import math
import re
from dataclasses import replace
from itertools import product

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.network.generators.cliques import Barbell, Dumbbell, Octopus, TwoCastles
from dmtl.network.generators.common import check_connected
from dmtl.network.generators.drawn import BarabasiAlbert, ErdosRenyi, RandomRegular, SmallWorld
from dmtl.network.generators.files import READERS, File, find_bundled_graphs, read_bundled_sources
from dmtl.network.generators.lattices import Complete, Exponential, Grid, Hypercube, Path, Ring, Star, Torus
from dmtl.settings.config import parse_config
from dmtl.settings.specs import make_from_spec

ANY_SIZE = [Ring(), Path(), Star(), Complete(), Grid(), Torus(), Exponential(), ErdosRenyi(1.0)]
DRAWN = [ErdosRenyi(0.4), RandomRegular(4), SmallWorld(4, 0.3), BarabasiAlbert(2)]


def laplacian(graph):
    return nx.laplacian_matrix(graph, nodelist=range(len(graph)), weight=None).toarray().astype(float)


def file(tmp_path, name, text):
    path = tmp_path / name
    path.write_text(text, encoding="utf-8")
    return File(str(path))


# generators


@pytest.mark.parametrize("generator", ANY_SIZE, ids=lambda generator: type(generator).__name__)
def test_every_rule_gives_a_connected_simple_graph_of_any_size(generator):
    for n in (1, 2, 3, 7, 12):
        graph = generator.graph(n, 0)
        assert list(graph) == list(range(n))
        assert nx.is_connected(graph)
        assert nx.number_of_selfloops(graph) == 0
        assert type(graph) is nx.Graph


def test_rings_paths_stars_and_complete_graphs_have_their_known_links():
    for n in (3, 9):
        ring = {tuple(sorted((i, (i + 1) % n))) for i in range(n)}
        assert {tuple(sorted(link)) for link in Ring().graph(n, 0).edges} == ring
        assert set(Path().graph(n, 0).edges) == ring - {(0, n - 1)}
        assert set(Star().graph(n, 0).edges) == {(0, i) for i in range(1, n)}
        assert Complete().graph(n, 0).size() == n * (n - 1) // 2


def test_a_hypercube_links_numbers_that_differ_in_one_bit():
    for n in (1, 2, 16):
        graph = Hypercube().graph(n, 0)
        assert all(graph.has_edge(i, j) == ((i ^ j).bit_count() == 1) for i, j in product(range(n), repeat=2))


@pytest.mark.parametrize("n", [1, 2, 6, 8, 13])
def test_an_exponential_graph_links_ranks_a_power_of_two_apart(n):
    directed = Exponential(directed=True).graph(n, 0)
    assert set(directed.edges) == {(i, (i + 2**j) % n) for i in range(n) for j in range(10) if 2**j < n}
    assert nx.utils.graphs_equal(directed.to_undirected(), Exponential().graph(n, 0))
    check_connected(directed, "here")


@pytest.mark.parametrize("sides", [(3, 4), (1, 5), (2, 2), (2, 3, 4)])
def test_lattices_are_products_of_paths_and_of_rings(sides):
    shape, n = "x".join(map(str, sides)), math.prod(sides)
    for generator, lattice in ((Path, Grid(shape).graph(None, 0)), (Ring, Torus(shape).graph(n, 0))):
        expected = np.zeros((n, n))
        for axis, side in enumerate(sides):
            before, after = math.prod(sides[:axis]), math.prod(sides[axis + 1 :])
            expected += np.kron(np.kron(np.eye(before), laplacian(generator().graph(side, 0))), np.eye(after))
        np.testing.assert_array_equal(laplacian(lattice), expected)


def test_without_a_shape_a_lattice_is_the_most_square_rectangle():
    assert nx.utils.graphs_equal(Torus().graph(12, 0), Torus("3x4").graph(None, 0))
    assert nx.utils.graphs_equal(Grid().graph(36, 0), Grid("6x6").graph(None, 0))
    assert nx.utils.graphs_equal(Torus().graph(7, 0), Ring().graph(7, 0))


def test_a_dumbbell_has_the_given_number_of_bridges():
    one, three = Dumbbell().graph(10, 0), Dumbbell(3).graph(10, 0)
    assert list(nx.bridges(one)) == [(0, 5)]
    assert three.size() - one.size() == 2
    assert nx.node_connectivity(three) == 3


@pytest.mark.parametrize(("half", "across"), [(6, None), (13, 8), (1, None)])
def test_two_castles_have_equal_degrees_and_the_eigenvalue_of_their_cut(half, across):
    graph = TwoCastles(across).graph(2 * half, 0)
    links = max(half - 1, 1) if across is None else across
    assert {degree for _, degree in graph.degree} == {half - 1 + links}
    cut = np.repeat([1.0, -1.0], half)
    np.testing.assert_array_equal(laplacian(graph) @ cut, 2 * links * cut)


@pytest.mark.parametrize(("n", "hands"), [(12, 1), (15, 4)])
def test_an_octopus_is_a_clique_with_leaves(n, hands):
    graph, head = Octopus(hands).graph(n, 0), n // (1 + hands)
    assert nx.density(graph.subgraph(range(head))) == 1.0
    assert all(list(graph[rank]) == [rank % head] for rank in range(head, n))
    assert {graph.degree(rank) for rank in range(head)} == {head - 1 + hands}


def test_a_barbell_is_two_cliques_and_a_path():
    for n, path in ((10, 0), (9, 3)):
        assert nx.utils.graphs_equal(Barbell(path).graph(n, 0), nx.barbell_graph((n - path) // 2, path))


@pytest.mark.parametrize("generator", DRAWN, ids=lambda generator: type(generator).__name__)
def test_a_random_graph_depends_on_the_seed_only(generator):
    graph = generator.graph(20, 5)
    assert list(graph) == list(range(20))
    assert nx.utils.graphs_equal(graph, generator.graph(20, 5))
    assert nx.utils.graphs_equal(graph, replace(generator, seed=5).graph(20, 1))
    assert any(not nx.utils.graphs_equal(graph, generator.graph(20, other)) for other in (6, 7))


@settings(max_examples=10)
@given(st.integers(5, 30), st.integers(0, 2**32))
def test_random_graphs_have_the_degrees_and_sizes_that_do_not_vary(n, seed):
    assert {degree for _, degree in RandomRegular(4).graph(n, seed).degree} == {4}
    assert BarabasiAlbert(2).graph(n, seed).size() == 2 * (n - 2)
    assert SmallWorld(4, 0.0).graph(n, seed).size() == 2 * n


def test_an_erdos_renyi_graph_has_the_share_p_of_all_links():
    pairs = 200 * 199 / 2
    assert abs(ErdosRenyi(0.2).graph(200, 3).size() - 0.2 * pairs) < 5 * math.sqrt(pairs * 0.2 * 0.8)


REFUSED = [
    (lambda: Ring().graph(None, 0), "'ring'.*--ranks N"),
    (lambda: Path().graph(0, 0), "'path' got 0 ranks"),
    (lambda: Torus("2x4").graph(10, 0), "'torus:2x4' has 8 nodes, got 10 ranks"),
    (lambda: Grid("3x0"), "shape='3x0'"),
    (lambda: Torus("three"), "shape='three'"),
    (lambda: Hypercube().graph(6, 0), "got 6 ranks. Use 4 or 8"),
    (lambda: Dumbbell().graph(7, 0), "got 7 ranks. Use 6 or 8"),
    (lambda: Dumbbell().graph(1, 0), "got 1 ranks. Use 2"),
    (lambda: Dumbbell(0), "bridges=0"),
    (lambda: Dumbbell(6).graph(10, 0), "bridges=6.* 5 ranks"),
    (lambda: TwoCastles(0), "across=0"),
    (lambda: TwoCastles(7).graph(12, 0), "across=7.* 6 ranks"),
    (lambda: Octopus(2).graph(10, 0), "got 10 ranks. Use 9 or 12"),
    (lambda: Octopus(0), "hands=0"),
    (lambda: Barbell(-1), "path=-1"),
    (lambda: Barbell(3).graph(10, 0), "got 10 ranks. Use 9 or 11"),
    (lambda: Barbell(3).graph(2, 0), "got 2 ranks. Use 5"),
    (lambda: ErdosRenyi(1.5), "p=1.5"),
    (lambda: ErdosRenyi(math.nan), "p=nan"),
    (lambda: ErdosRenyi(0.5, -1), "seed=-1"),
    (lambda: ErdosRenyi(0.0).graph(9, 0), r"9 components.*log\(n\)/n = 0.244"),
    (lambda: RandomRegular(0), "d=0"),
    (lambda: RandomRegular(3).graph(7, 0), "got 7. Use 8"),
    (lambda: RandomRegular(4).graph(4, 0), "d=4 needs at least 5 ranks, got 4"),
    (lambda: RandomRegular(1).graph(6, 0), "3 components"),
    (lambda: SmallWorld(3), "k=3"),
    (lambda: SmallWorld(4).graph(4, 0), "k=4 needs at least 5 ranks, got 4"),
    (lambda: SmallWorld(2, 1.0).graph(400, 0), "'small-world' with k=2, p=1.0 and 400 ranks is not connected"),
    (lambda: BarabasiAlbert(0), "m=0"),
    (lambda: BarabasiAlbert(5).graph(5, 0), "m=5 needs at least 6 ranks, got 5"),
]


@pytest.mark.parametrize(("make", "named"), REFUSED, ids=[named for _, named in REFUSED])
def test_settings_and_sizes_that_do_not_fit_are_refused_with_the_numbers(make, named):
    with pytest.raises(ConfigError, match=named):
        make()


def test_a_graph_that_is_not_connected_is_refused_with_its_components():
    graph = nx.disjoint_union(nx.path_graph(9), nx.empty_graph(6))
    with pytest.raises(ConfigError, match=r"7 components, \{0, 1, 2, 3, \.\.\., 8\}, \{9\}, \{10\}, \{11\} and more"):
        check_connected(graph, "here")
    with pytest.raises(ConfigError, match=r"strongly connected.*3 components, \{0\}, \{1\}, \{2\}"):
        check_connected(nx.DiGraph([(0, 1), (1, 2)]), "here")


# bundled graphs

COUNTS = {
    "abilene": (11, 14),
    "dumbbell-10": (10, 21),
    "florentine": (15, 20),
    "geant": (22, 36),
    "karate": (34, 78),
    "nsfnet": (14, 21),
    "octopus-12": (12, 21),
    "ring-lattice-16": (16, 32),
    "star-8": (8, 7),
    "two-castles-12": (12, 60),
    "two-worlds-26": (26, 260),
}


def test_every_bundled_graph_is_connected_and_has_its_known_size_and_a_source():
    assert set(find_bundled_graphs()) == set(COUNTS)
    assert {path.suffix for path in find_bundled_graphs().values()} >= {".graphml", ".gml", ".edges", ".adj", ".json"}
    for name, source in read_bundled_sources().items():
        graph = File(name).graph(None, 0)
        assert (len(graph), graph.size()) == COUNTS[name]
        assert list(graph) == list(range(len(graph)))
        check_connected(graph, name)
        assert source == graph.graph["source"]
        assert source[30:].endswith(".")
        assert len({label for _, label in graph.nodes(data="label")}) == len(graph)


def test_the_folder_of_graphs_lists_each_with_its_size_and_a_path_gives_the_graph_of_the_name():
    folder = find_bundled_graphs()["geant"].parent
    rows = re.findall(r"^\| `(\S+)` \| (\d+) \| (\d+) \|", (folder / "README.md").read_text("utf-8"), re.MULTILINE)
    assert {file: (int(n), int(m)) for file, n, m in rows} == {
        path.name: COUNTS[path.stem] for path in find_bundled_graphs().values()
    }
    for name, path in find_bundled_graphs().items():
        assert list(
            make_from_spec("topology", parse_config({"topology": str(path)}).topology).graph(None, 0).edges
        ) == list(File(name).graph(None, 0).edges)


def test_bundled_graphs_are_those_of_networkx_and_of_the_generators():
    karate, ours = nx.karate_club_graph(), File("karate").graph(34, 0)
    assert {(*sorted(e), w) for *e, w in karate.edges(data="weight")} == {
        (*sorted(e), w) for *e, w in ours.edges(data="weight")
    }
    florentine = File("florentine").graph(None, 0)
    named = nx.relabel_nodes(florentine, dict(florentine.nodes(data="label")))
    assert nx.utils.edges_equal(named.edges, nx.florentine_families_graph().edges)
    for name, graph in {
        "two-castles-12": TwoCastles().graph(12, 0),
        "two-worlds-26": TwoCastles(8).graph(26, 0),
        "octopus-12": Octopus().graph(12, 0),
        "dumbbell-10": Dumbbell().graph(10, 0),
        "star-8": Star().graph(8, 0),
        "ring-lattice-16": SmallWorld(4, 0.0).graph(16, 0),
    }.items():
        assert nx.utils.edges_equal(File(name).graph(None, 0).edges, graph.edges)


# files

WRITERS = {
    ".graphml": nx.generate_graphml,
    ".gml": nx.generate_gml,
    ".edges": nx.generate_edgelist,
    ".txt": lambda graph: nx.generate_edgelist(graph, data=["weight"]),
    ".edgelist": lambda graph: (f"{u},{v},{w}" for u, v, w in graph.edges(data="weight")),
}


@pytest.mark.parametrize("suffix", WRITERS)
def test_graphs_written_by_networkx_are_read_with_their_weights(tmp_path, suffix):
    graph = nx.Graph()
    graph.add_weighted_edges_from([(10, 9, 0.5), (9, 2, 2.0), (2, 10, 1e-3)])
    back = file(tmp_path, f"g{suffix}", "\n".join(WRITERS[suffix](graph))).graph(3, 0)
    assert [back.nodes[i]["label"] for i in range(3)] == ["2", "9", "10"]
    assert {(*sorted(e), w) for *e, w in back.edges(data="weight")} == {(1, 2, 0.5), (0, 1, 2.0), (0, 2, 1e-3)}


@pytest.mark.parametrize("key", ["edges", "links"])
def test_node_link_json_may_name_its_links_in_two_ways(tmp_path, key):
    links = '[{"source": "a", "target": "b", "weight": 3}]'
    text = f'{{"directed": true, "nodes": [{{"id": "b"}}, {{"id": "a"}}], "{key}": {links}}}'
    graph = file(tmp_path, "g.json", text).graph(None, 0)
    assert graph.is_directed()
    assert dict(graph.nodes(data="label")) == {0: "b", 1: "a"}
    assert list(graph.edges(data="weight")) == [(1, 0, 3.0)]
    assert type(graph.edges[1, 0]["weight"]) is float


def test_self_loops_are_dropped_and_the_first_of_repeated_links_is_kept(tmp_path):
    loops = file(tmp_path, "g.edges", "# a remark\n1000 1000\n1000 7 2.5  # and another\n7 1000 9\n").graph(None, 0)
    assert list(loops.edges(data="weight")) == [(0, 1, 2.5)]
    gml = "graph [ multigraph 1 node [ id 3 ] node [ id 500 ] "
    gml += " ".join(f"edge [ source {u} target {v} ]" for u, v in ((3, 500), (500, 3), (500, 500))) + " ]"
    assert list(file(tmp_path, "g.gml", gml).graph(None, 0).edges) == [(0, 1)]


def test_labels_that_are_not_all_numbers_keep_the_order_of_the_file(tmp_path):
    graph = file(tmp_path, "g.adjlist", "zoe adam\nadam 10\n2\n").graph(4, 0)
    assert list(graph.nodes(data="label")) == [(0, "zoe"), (1, "adam"), (2, "10"), (3, "2")]


BROKEN = [
    ("g.graphml", "<graphml><graph>", r"\.graphml"),
    ("g.gml", "graph [ node [", r"\.gml"),
    ("g.json", "{", r"\.json"),
    ("g.json", "[1, 2]", r"\.json"),
    ("g.edges", "1 2 3 4\n", "'1 2 3 4'"),
    ("g.edges", "1\n", "line '1'"),
    ("g.edges", "# nothing\n", "no nodes"),
    ("g.pdf", "1,2", r"'\.pdf'\. Allowed: \.graphml"),
    ("g", "1 2", "suffix ''"),
    ("g.edges", "1 2 heavy\n", "1 - 2 has weight 'heavy'"),
    ("g.edges", "1 2 inf\n", "weight 'inf'"),
    ("g.edges", "1 2 0\n", "weight '0'"),
]


@pytest.mark.parametrize(("name", "text", "named"), BROKEN, ids=[f"{name} {named}" for name, _, named in BROKEN])
def test_a_malformed_file_is_refused_with_its_name_and_the_fault(tmp_path, name, text, named):
    with pytest.raises(ConfigError, match=named) as caught:
        file(tmp_path, name, text).graph(None, 0)
    assert name in str(caught.value)


def test_missing_files_misspelt_names_and_wrong_sizes_are_refused(tmp_path):
    (tmp_path / "g.gml").write_bytes(bytes(range(256)))
    for path, ranks, named in (
        (str(tmp_path / "g.gml"), None, r"g\.gml"),
        (str(tmp_path / "nowhere.gml"), None, r"nowhere\.gml' does not exist"),
        ("abilen", None, "'abilen'.*'abilene'"),
        ("abilene", 10, "11 nodes, got 10 ranks"),
    ):
        with pytest.raises(ConfigError, match=named):
            File(path).graph(ranks, 0)


def test_every_file_format_is_in_the_documentation():
    assert all(suffix in (File.__doc__ or "") for suffix in READERS)


def test_a_huge_complete_graph_is_refused_before_a_link_is_made():
    with pytest.raises(ConfigError, match="more than 10,000,000 links"):
        Complete().edges(100_000)
