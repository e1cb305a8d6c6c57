"""Tasks sit on the nodes of their names, and a graph that disagrees with the table is refused by name."""

import json

import networkx as nx
import numpy as np
import pandas as pd
import pytest
from scipy.sparse import csr_array

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config

NUMBERS = [104, 9, 101, 23]
NAMES = ["north", "south", "east", "west"]


def make_table(sites):
    rng = np.random.default_rng(0)
    rows = [(site, x, slope * x + 0.5) for slope, site in enumerate(sites) for x in rng.normal(size=6)]
    return pd.DataFrame(rows, columns=["task", "x", "y"])


def write_chain(nodes, folder):
    pd.DataFrame({"source": nodes[:-1], "target": nodes[1:]}).to_csv(folder / "links.csv", index=False)
    return f"file:{folder / 'links.csv'}"


@pytest.fixture(params=["file", "networkx"])
def make_chain(request, tmp_path):
    return nx.path_graph if request.param == "networkx" else lambda nodes: write_chain(nodes, tmp_path)


@pytest.fixture
def make_plan(tmp_path):
    def make(sites, topology, **settings):
        make_table(sites).to_csv(tmp_path / "rows.csv", index=False)
        return plan(parse_config({"data": str(tmp_path / "rows.csv"), "topology": topology, **settings}))

    return make


def list_links(planned):
    return {frozenset(map(planned.label, pair)) for pair in planned.topology.mixing.links.pairs.tolist()}


def chain_of(sites):
    return {frozenset(map(str, pair)) for pair in nx.path_graph(sites).edges}


@pytest.mark.parametrize(
    ("sites", "nodes", "tasks"),
    [
        (NUMBERS, NUMBERS, ""),
        (NUMBERS, NUMBERS, "3,0,2,1"),
        ([2, 0, 3, 1], [2, 0, 3, 1], "3,0,2,1"),
        (NUMBERS, [104.0, 9.0, 101.0, 23.0], "3,0,2,1"),
        (["0104", "0009", "0101", "0023"], NUMBERS, "3,0,2,1"),
        ([104, "north", 9, "east"], [104, "north", 9, "east"], ""),
        ([104, "New York", 9, "east"], ["X104", "New.York", "X9", "east"], ""),
    ],
)
def test_tasks_sit_on_the_nodes_of_their_numbers(sites, nodes, tasks, make_chain, make_plan):
    planned = make_plan(sites, make_chain(nodes), tasks=tasks)
    assert list_links(planned) == chain_of(sites)
    assert not any("in their order" in text for text in (*planned.notes, *planned.warnings))


@pytest.mark.parametrize(
    ("sites", "nodes", "message"),
    [
        (NUMBERS, [104, 999, 101, 23], "only the graph has '999', and only the data have '9'"),
        (NUMBERS, [10, 20, 30, 40], "only the graph has '10', '20', '30', '40', and only the data have '9'"),
        (NAMES, [*NAMES, "lake"], r"only the graph has 'lake'\. Every node needs rows"),
        (NAMES, NAMES[:3], r"only the data have 'west'\. Link every task"),
        ([1, 2, 3, 4], [1, 2, 3, 4, 5], r"only the graph has '5'\."),
        (NAMES, [0, 1, 2, 3, 4], "the graph has 5 nodes and there are 4 tasks: 'east'"),
    ],
)
def test_a_disagreement_names_the_task(sites, nodes, message, make_chain, make_plan):
    with pytest.raises(ConfigError, match=message):
        make_plan(sites, make_chain(nodes))


def test_a_task_without_neighbours_is_named(make_plan):
    graph = nx.path_graph(NAMES[:3])
    graph.add_node("west")
    with pytest.raises(ConfigError, match=r"\{north, south, east\}, \{west\}"):
        make_plan(NAMES, graph)


def test_two_nodes_of_one_name_are_refused(make_plan):
    graph = nx.path_graph(4)
    nx.set_node_attributes(graph, dict(enumerate(["north", "south", "north", "west"])), "label")
    with pytest.raises(ConfigError, match="2 nodes of the graph are called 'north'"):
        make_plan(NAMES, graph)


@pytest.mark.parametrize("first", [0, 1])
def test_counted_nodes_take_the_tasks_in_order_and_say_so(first, make_chain, make_plan):
    planned = make_plan(NUMBERS, make_chain([first + 1, first, first + 2, first + 3]))
    assert list_links(planned) == chain_of([23, 9, 101, 104])
    assert any(f"in their order: '9' on node {first}" in note for note in planned.notes)


def test_a_task_on_the_number_of_another_is_a_warning(make_chain, make_plan):
    planned = make_plan([1, 3, 4, 5], make_chain([1, 2, 3, 4]))
    assert any("'3' sits on node 2" in text and "only the data have '5'" in text for text in planned.warnings)


def test_a_node_is_found_by_its_identifier(tmp_path, make_plan):
    graph = nx.path_graph(NUMBERS)
    nx.set_node_attributes(graph, dict(zip(NUMBERS, NAMES, strict=True)), "label")
    (tmp_path / "links.json").write_text(json.dumps(nx.node_link_data(graph, edges="edges")))
    assert list_links(make_plan(NUMBERS, f"file:{tmp_path / 'links.json'}")) == chain_of(NUMBERS)


def test_labelled_tasks_sit_on_the_nodes_of_their_codes(tmp_path, make_chain):
    labels = {"task": dict(zip(NUMBERS, NAMES, strict=True))}
    make_table(NUMBERS).to_stata(tmp_path / "rows.dta", write_index=False, value_labels=labels)
    settings = {"data": str(tmp_path / "rows.dta"), "topology": make_chain(NUMBERS), "tasks": "west,north,east,south"}
    assert list_links(plan(parse_config(settings))) == chain_of(NAMES)


def test_generated_tasks_take_any_numbered_file(tmp_path):
    planned = plan(
        parse_config({"topology": write_chain([1, 70, 2, 30], tmp_path), "data": "synthetic:tasks=5", "tasks": "0-3"})
    )
    assert list_links(planned) == chain_of([0, 3, 1, 2])


def test_tasks_without_names_take_the_numbers_of_a_networkx_graph_in_ascending_order():
    tasks = [(rows[["x"]].to_numpy(), rows.y.to_numpy()) for _, rows in make_table(NUMBERS).groupby("task")]
    graphs = nx.path_graph(NUMBERS), nx.path_graph(map(sorted(NUMBERS).index, NUMBERS))
    first, second = (dmtl.simulate(graph, tasks, "laplacian", rounds=3).models for graph in graphs)
    assert (first == second).all()


def test_fit_gives_the_same_model_for_a_file_and_for_networkx(tmp_path):
    table = make_table(NUMBERS)
    options = {"target": "y", "task": "task", "algorithm": "laplacian", "folds": 0, "rounds": 5, "progress": False}
    from_file = dmtl.fit(table, topology=write_chain(NUMBERS, tmp_path), **options)
    from_networkx = dmtl.fit(table, topology=nx.path_graph(NUMBERS), **options)
    assert np.array_equal(from_file.predict(table), from_networkx.predict(table))


def name_by(attribute, first=0):
    graph = nx.path_graph(range(first, first + 4))
    nx.set_node_attributes(graph, dict(enumerate(NAMES, first)), attribute)
    return graph


def list_couplings(planned):
    views = map(planned.topology.view, range(planned.topology.size))
    return {
        (planned.label(view.rank), planned.label(source)): coupling
        for view in views
        for source, coupling in zip(view.sources, view.couplings, strict=True)
    }


@pytest.mark.parametrize(
    "graph",
    [
        name_by("name"),
        name_by("name", 1),
        name_by("label", 10),
        nx.MultiGraph([(*pair, {"weight": weight}) for pair in nx.path_graph(NAMES).edges for weight in (2.0, 5.0)]),
        nx.MultiDiGraph(nx.cycle_graph(NAMES, nx.DiGraph)),
        nx.grid_2d_graph(2, 2),
    ],
)
def test_a_graph_is_read_like_its_file(graph, tmp_path, make_plan):
    nx.write_graphml(graph, tmp_path / "links.graphml")
    original = graph.copy()
    from_file = make_plan(NAMES, f"file:{tmp_path / 'links.graphml'}")
    assert list_couplings(make_plan(NAMES, graph)) == list_couplings(from_file)
    assert nx.utils.graphs_equal(graph, original)


def test_a_matrix_is_read_like_its_file(tmp_path, make_plan):
    frame = nx.to_pandas_adjacency(nx.path_graph(NAMES)) * 2.5
    frame.to_csv(tmp_path / "matrix.csv")
    expected = list_couplings(make_plan(NAMES, f"file:{tmp_path / 'matrix.csv'}"))
    array = frame.loc[sorted(NAMES), sorted(NAMES)].to_numpy()
    for matrix in (frame, frame[NAMES[::-1]], frame.reset_index(drop=True), array, np.triu(array), csr_array(array)):
        assert list_couplings(make_plan(NAMES, matrix)) == expected


@pytest.mark.parametrize(
    ("matrix", "message"),
    [
        (np.ones((4, 2)), r"shape \(4, 2\)"),
        (np.full((2, 2), "a"), "not numbers"),
        (-np.ones((4, 4)), "0 - 1 has weight -1"),
        (np.full((4, 4), np.nan), "0 - 1 has weight nan"),
        (np.roll(np.eye(4), 1, axis=1), r"0 to 1 and not back; .* networkx\.DiGraph"),
        (pd.DataFrame(np.ones((4, 4)), NAMES, NUMBERS), "one row and one column of the same name"),
    ],
)
def test_a_wrong_matrix_is_refused(matrix, message):
    with pytest.raises(ConfigError, match=message):
        parse_config({"topology": matrix})


@pytest.mark.parametrize("convert", [nx.to_numpy_array, nx.to_pandas_adjacency, lambda _: nx.grid_2d_graph(1, 4)])
def test_fit_and_simulate_take_matrices_and_grids(convert):
    table = make_table(NAMES)
    arrays = [(rows[["x"]].to_numpy(), rows.y.to_numpy()) for _, rows in table.groupby("task")]
    options = {"target": "y", "task": "task", "algorithm": "laplacian", "folds": 2, "rounds": 5, "progress": False}
    graphs = [nx.path_graph(4), convert(nx.path_graph(4))]
    assert np.array_equal(*(dmtl.fit(table, topology=graph, **options).predict(table) for graph in graphs))
    assert np.array_equal(*(dmtl.simulate(graph, arrays, "laplacian", rounds=3).models for graph in graphs))
