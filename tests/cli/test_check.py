"""``dmtl check`` and ``dmtl topology`` against the run itself, closed forms and brute force."""

import json
import sys
from itertools import combinations

import networkx as nx
import numpy as np
import pytest

from dmtl.cli._conditions import describe_conditions
from dmtl.cli._console import to_json_object
from dmtl.cli._costs import describe_start_up, measure_rank
from dmtl.cli._resilience import find_worst_case_capacity, judge_influence, list_neighbour_counts
from dmtl.cli._rules import judge_consensus, make_honest_graph
from dmtl.cli.check import build_check_sections
from dmtl.cli.topology import describe_graph
from dmtl.core.node import Node
from dmtl.core.types import Outbox
from dmtl.network.generators.lattices import Complete, Grid, Hypercube, Ring, Star
from dmtl.network.time_varying.changing_graph import measure_coverage
from dmtl.network.topology import Topology
from dmtl.network.weights import uniform
from dmtl.planner.plan import plan
from dmtl.results.report.layouts import lay_out_graph
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.screens.cs_plus import CSPlus
from dmtl.screens.median import Median
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.settings.config import parse_config
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.support.commands import dmtl

SMALL = {"data": "synthetic:rows=20,features=4"}
OPTIONS = ("--data", SMALL["data"])


def output(*arguments):
    done = dmtl(*arguments)
    assert done.code == 0, done.stderr
    return done.stdout


def report(*arguments):
    return json.loads(output("check", *OPTIONS, *arguments, "--json"))


def topology(generator, ranks=None):
    graph = generator.graph(ranks, 0)
    return Topology(graph, uniform(graph))


# screens and Byzantine ranks


@pytest.mark.parametrize("screen", [Median(), TrimmedMean(1), CSPlus(1), SelfCentredClipping(), Average()])
def test_the_capacity_at_any_places_is_that_of_all_placements(screen):
    for generator in (Ring(), Star(), Complete(), Grid("2x3")):
        small = topology(generator, 6)

        def holds(count, small=small):
            return all(
                stand.is_bounded
                for places in combinations(range(6), count)
                for stand in list_neighbour_counts(small, screen, set(places))
            )

        most = find_worst_case_capacity(small, screen)
        assert most is not None
        assert holds(most)
        assert not holds(most + 1)


def test_a_constant_clipping_radius_bounds_any_number():
    assert find_worst_case_capacity(topology(Ring(), 6), SelfCentredClipping(tau=1.0)) is None


def test_only_in_neighbours_of_honest_ranks_count():
    directed = nx.DiGraph([(0, 1), (2, 1), (1, 3), (3, 0), (0, 2)])
    standings = list_neighbour_counts(Topology(directed, uniform(directed)), Median(), {0})
    assert [tuple(stand)[:3] for stand in standings] == [(1, 2, 1), (2, 1, 1), (3, 1, 0)]
    assert judge_influence(standings, is_linear=False)[0] is False
    assert judge_influence([stand for stand in standings if stand.rank != 2], is_linear=False)[0] is True


def test_consensus_is_guaranteed_below_a_quarter_of_mu_2_and_impossible_from_a_half():
    """The example of Gaucher et al.: two cliques of 13 with 8 links across have mu_2 = 16."""
    words = [judge_consensus(b, 16.0) for b in range(10)]
    assert words == ["guaranteed"] * 4 + ["possible"] * 4 + ["impossible"] * 2
    assert make_honest_graph(plan(parse_config({**SMALL, "topology": "file:two-worlds-26"})), 0).mu == pytest.approx(
        16.0
    )
    complete = {**SMALL, "topology": "complete", "ranks": 12, "byzantine": [{"count": 2, "attack": "nan"}]}
    assert make_honest_graph(plan(parse_config(complete)), None).mu == pytest.approx(
        10.0
    )  # the graph of the 10 honest ranks


def test_honest_ranks_that_byzantine_ones_separate_are_listed():
    arguments = ("--topology", "octopus", "--ranks", "12", "--byzantine", "0,", "--attack", "nan")
    section = report(*arguments, "--screen", "self-centred-clipping:tau=1")["graph"]
    assert section["honest_ranks_connected"] is False
    assert section["honest_components"] == [[1, 2, 3, 4, 5, 7, 8, 9, 10, 11], [6]]


# graphs


def test_the_properties_of_a_hypercube_have_closed_forms():
    facts = json.loads(output("topology", "hypercube", "--ranks", "8", "--json"))
    assert (facts["ranks"], facts["edges"], facts["diameter"], facts["vertex_connectivity"]) == (8, 12, 3, 3)
    assert facts["degrees"] == {"least": 3, "mean": 3.0, "greatest": 3}
    assert facts["algebraic_connectivity"] == pytest.approx(2.0)
    assert facts["second_eigenvalue"] == pytest.approx(0.5)  # 1 - 2 / (1 + 3)
    assert facts["spectral_gap"] == pytest.approx(0.5)
    assert facts["rounds_to_1e6"] == 20  # 2^-20 is the first below 1e-6
    assert facts["connected"] is True


def test_a_disconnected_graph_is_shown_with_its_components(tmp_path):
    path = tmp_path / "apart.edges"
    path.write_text("0 1\n1 2\n3 4\n")
    facts = json.loads(output("topology", f"file:{path}", "--json"))
    assert facts["connected"] is False
    assert facts["components"] == [[0, 1, 2], [3, 4]]
    assert facts["diameter"] is facts["rounds_to_1e6"] is None
    assert "no: 2 components, {0-2}, {3, 4}" in output("topology", f"file:{path}")
    directed = nx.DiGraph([(0, 1), (1, 0), (1, 2)])
    facts = to_json_object(describe_graph(Topology(directed, uniform(directed))))
    assert (facts["directed"], facts["components"]) == (True, [[0, 1], [2]])


def test_a_bundled_graph_names_its_source():
    assert "Internet Topology Zoo" in output("topology", "file:abilene")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("topology", "rink", "--ranks", "4"), "'ring'"),
        (("topology", "random-regular:d=8"), "at least 9 ranks, got 8"),
        (("topology", "ring", "--ranks", "4", "--weights", "heavy"), "unknown weights 'heavy'"),
        (("topology", "torus:3x4", "--draw", "graph.jpg"), "'.jpg'. Allowed: .png, .svg, .pdf"),
        (("topology", "torus:3x4", "--draw", "nowhere/graph.svg"), "nowhere/graph.svg"),
        (("check", *OPTIONS, "--algorithm", "pdmm", "--topology", "exponential:directed=true"), "undirected"),
    ],
)
def test_impossible_graphs_files_and_experiments_are_refused(arguments, text):
    done = dmtl(*arguments)
    assert done.code == 2
    assert text in done.stderr


# figures of graphs


def test_the_format_of_a_figure_is_that_of_its_suffix(tmp_path):
    for suffix, beginning in {".png": b"\x89PNG", ".svg": b"<?xml"}.items():
        path = tmp_path / f"graph{suffix}"
        facts = json.loads(output("topology", "torus:3x4", "--draw", str(path), "--json"))
        assert facts["figure"] == str(path)
        assert path.read_bytes().startswith(beginning)


def test_a_figure_has_the_names_of_a_real_network(tmp_path):
    import matplotlib

    with matplotlib.rc_context({"svg.fonttype": "none"}):
        output("topology", "file:abilene", "--draw", str(tmp_path / "abilene.svg"))
    assert "Kansas City" in (tmp_path / "abilene.svg").read_text()


def test_drawing_without_matplotlib_names_the_package(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "matplotlib.figure", None)
    done = dmtl("topology", "ring", "--ranks", "4", "--draw", str(tmp_path / "ring.png"))
    assert done.code == 2
    assert "pip install 'dmtl[report]'" in done.stderr


def test_ranks_have_different_positions_and_equal_graphs_equal_layouts():
    for spec, ranks in {
        "ring": 9,
        "path": 2,
        "star": 7,
        "grid:3x4x2": 24,
        "torus:2x2x3": 12,
        "hypercube": 32,
        "dumbbell": 8,
        "barbell:path=3": 11,
        "two-castles": 10,
        "octopus:hands=3": 20,
        "barabasi-albert": 30,
        "file:karate": 34,
    }.items():
        parsed = parse_spec(spec, "topology")
        graph = make_from_spec("topology", parsed).graph(ranks, 0)
        points = lay_out_graph(graph, parsed)
        assert points.shape == (ranks, 2)
        distances = np.linalg.norm(points[:, None] - points, axis=2) + np.eye(ranks) * 9
        assert distances.min() > 0.05, spec
        assert np.array_equal(points, lay_out_graph(graph, parsed))


def test_links_of_lattices_have_one_length_and_direction_per_axis():
    graph, spec = Grid("3x4").graph(None, 0), {"name": "grid", "shape": "3x4"}
    points = lay_out_graph(graph, spec)
    lengths = [np.linalg.norm(points[u] - points[v]) for u, v in graph.edges]
    assert max(lengths) == pytest.approx(min(lengths))
    cube = lay_out_graph(Hypercube().graph(8, 0), {"name": "hypercube"})
    for bit in (1, 2, 4):
        for u in (u for u in range(8) if not u & bit):
            assert np.allclose(cube[u | bit] - cube[u], cube[bit] - cube[0])


# traffic, memory and conditions


@pytest.mark.parametrize("method", ["gradient-tracking", "pdmm", "local"])
def test_the_traffic_is_that_of_the_nodes(method):
    planned = plan(
        parse_config({**SMALL, "algorithm": method, "topology": "star", "dtype": "float32", "ranks": 5, "rounds": 3})
    )
    traffic = {title: to_json_object(lines) for title, lines in build_check_sections(planned).items()}["traffic"]
    sent = []
    for rank in range(5):
        node = planned.node(rank)
        outbox, _ = node.send(node.start())
        sent.append(_bytes(outbox, len(node.view.targets)))
    assert traffic["sent_per_rank_and_round"] == [min(sent), max(sent)]
    assert traffic["whole_run"] == 3 * sum(sent)


def _bytes(outbox: Outbox, targets: int) -> int:
    return outbox.edges.nbytes if outbox.edges is not None else targets * sum(row.nbytes for row in outbox.common)


@pytest.mark.parametrize("method", ["empirical-bayes", "laplacian"])
def test_a_large_experiment_plays_no_round_and_starts_only_its_extreme_ranks(method, monkeypatch):
    planned = plan(
        parse_config({"data": "synthetic:rows=150,features=200", "algorithm": method, "ranks": 16, "topology": "star"})
    )
    states = [measure_rank(planned, rank).state for rank in (1, 0)]
    start = Node.start
    started = []
    monkeypatch.setattr(Node, "start", lambda node: started.append(node.view.rank) or start(node))
    monkeypatch.setattr(Node, "send", None)
    sections = build_check_sections(planned)
    assert sorted(started) == [0, 1]
    assert to_json_object(sections["memory per rank (estimate, without Python and its libraries)"])["state"] == states
    fallbacks = to_json_object(sections["batches of tasks in one process"])["falls_back"]
    assert fallbacks, "an empty list would claim that all rounds are batched"


def test_memory_is_that_of_the_arrays_of_a_run():
    planned = plan(parse_config({**SMALL, "algorithm": "network-lasso", "topology": "star", "ranks": 5, "rounds": 3}))
    for rank, state in enumerate(run_nodes([planned.node(rank) for rank in range(5)], 3)):
        arrays = (*state.model, state.view.trust)
        assert (
            measure_rank(planned, rank).state == sum(np.asarray(array).nbytes for array in arrays) + 8
        )  # 8: the round
    sections = report("--algorithm", "diffusion", "--topology", "ring", "--dtype", "float32")
    memory = sections["memory per rank (estimate, without Python and its libraries)"]
    assert memory["mailbox"] == [(1 + 2 + 2) * 5 * 4] * 2
    parts = [memory[key][0] for key in ("mailbox", "state", "local_data")] + [memory["whole_data_set"]]
    assert memory["total"] == [sum(parts)] * 2


def conditions(**settings):
    lines = describe_conditions(plan(parse_config({**SMALL, "ranks": 6, **settings})))
    return to_json_object(lines), "\n".join(line.text for line in lines)


def test_conditions_are_listed():
    imposed = {"link": "delay=0.05,jitter=0.02,drop=0.01", "splits": ["0,2,4|1,3,5@10-20"], "join": "3@15"}
    listed, text = conditions(**imposed, slow="3:10x", pace=0.5)
    assert listed["link"] == {"delay": 0.05, "jitter": 0.02, "drop": 0.01, "age": 0}
    assert listed["splits"] == [{"groups": [[0, 2, 4], [1, 3, 5]], "first": 10, "end": 20}]
    assert (listed["joins"], listed["slow"], listed["pace"]) == ({3: 15}, {3: 10.0}, 0.5)
    for part in ("0.05 s", "0.02 s", "1 % ", "0, 2, 4 | 1, 3, 5 in rounds 10 .. 19", "rank 3 from round 15", "0.5 s"):
        assert part in text


def test_time_varying_graphs_are_checked_for_connection(tmp_path):
    listed, _ = conditions(time_varying="matching")
    planned = plan(parse_config({**SMALL, "ranks": 6, "time_varying": "matching"}))
    assert (listed["connected_after"], listed["rounds_to_1e6"]) == measure_coverage(planned.changing)[1:]
    (tmp_path / "schedule.txt").write_text("0: 0-1 1-2\n1: 3-4\n2: 2-3\n")
    listed, text = conditions(time_varying=f"file:{tmp_path / 'schedule.txt'}", topology="path")
    assert (listed["connected_after"], listed["rounds_to_1e6"]) == (None, None)
    assert "warning: not within 200 rounds" in text


# the whole report


def test_the_report_has_the_data_of_the_run_and_does_not_load_mpi():
    before = "mpi4py.MPI" in sys.modules
    sections = report("--ranks", "6", "--topology", "ring", "--rounds", "7", "--screen", "trimmed-mean:b=2")
    run = sections["run"]
    assert (run["ranks"], run["rounds"], run["task"]["name"]) == (6, 7, "least-squares")
    assert (run["data_rows_per_rank"], run["training_rows_per_rank"], run["parameters"]) == (
        [20] * 2,
        [14] * 2,
        [5] * 2,
    )
    assert run["warnings"][0].startswith("refused without --force: 'trimmed-mean'")
    assert "-n 6 dmtl run" in sections["transport"]["start_with"]
    assert ("mpi4py.MPI" in sys.modules) == before


def test_without_mpirun_a_run_has_no_fault_tolerance(monkeypatch):
    monkeypatch.setattr("dmtl.cli.check.find_mpirun", lambda: "")
    assert report()["transport"]["fault_tolerance"] is False


def test_the_table_has_all_sections():
    text = output("check", *OPTIONS, "--screen", "median", "--byzantine", "1", "--attack", "nan")
    titles = [line for line in text.splitlines() if line and not line.startswith(" ")]
    assert titles == list(report("--screen", "median", "--byzantine", "1", "--attack", "nan"))
    assert len(titles) == 12


def test_under_mpi_rank_0_reports_on_as_many_ranks_as_were_started(monkeypatch):
    monkeypatch.setenv("OMPI_COMM_WORLD_SIZE", "5")
    monkeypatch.setenv("OMPI_COMM_WORLD_RANK", "0")
    assert report()["run"]["ranks"] == 5
    monkeypatch.setenv("OMPI_COMM_WORLD_RANK", "3")
    assert output("check", *OPTIONS) == ""


def test_ranks_that_share_cores_start_one_after_the_other():
    alone, crowded = (to_json_object(describe_start_up(0.2, 0.1, ranks, 4)) for ranks in (2, 64))
    assert alone["until_round_0"] == alone["of_a_rank"] > 0.3
    assert crowded["until_round_0"] == pytest.approx(16 * alone["of_a_rank"])
    assert report()["start-up (estimate for machines like this one)"]["of_a_rank"] > 0
