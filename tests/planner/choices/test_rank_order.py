"""A site has the same rows and the same role on every graph, and goes by its name."""

import json
import tomllib

import networkx as nx
import pandas as pd
import pytest

from dmtl import fit
from dmtl.core.errors import ConfigError
from dmtl.planner.plan import plan
from dmtl.results.report.page import list_outcomes_by_task
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.metrics import compare_runs
from dmtl.settings.byzantine_count import find_ranks
from dmtl.settings.config import parse_config, to_toml
from dmtl.study._references import Networks
from tests.support.commands import dmtl
from tests.support.named_sites import NODES, SITES, write_sites

RUN = "--data rows.csv --algorithm laplacian --rounds 5"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    write_sites(tmp_path)
    monkeypatch.chdir(tmp_path)


def run(command):
    done = dmtl(*command.split())
    assert not done[0], done.stderr
    return done


def make_plan(topology="file:ring.edges", **settings):
    return plan(parse_config({"data": "rows.csv", "topology": topology, **settings}))


def list_sites(planned):
    return [*map(planned.label, range(6))]


def describe_sites(planned):
    return {
        site: (planned.dataset(rank).test_y.tolist(), rank in planned.byzantine)
        for rank, site in enumerate(list_sites(planned))
    }


@pytest.mark.parametrize("topology", ["file:ring.edges", nx.cycle_graph(NODES)])
@pytest.mark.parametrize(("numbering", "order"), [({}, SITES), ({"slow": "1:2x"}, NODES)])
def test_a_graph_changes_only_the_links(topology, numbering, order):
    settings = {"byzantine": 2, "targets": "none"}
    planned = make_plan(topology, **settings, **numbering)
    assert list_sites(planned) == order
    assert describe_sites(planned) == describe_sites(make_plan("complete", **settings))
    assert {*map(planned.label, planned.topology.sources(order.index("Birr")))} == {"Malin", "Valentia"}


@pytest.mark.parametrize(
    "settings",
    [
        {"byzantine": "0,"},
        {"join": "1@3"},
        {"splits": "0-2|3-5@1-3"},
        {"byzantine": 1, "attack": "sybil:victim=0"},
        {"algorithm": "hierarchical:groups=0-2|3-5"},
    ],
)
def test_numbers_count_the_nodes_and_say_so(settings):
    planned = make_plan(**settings)
    assert list_sites(planned) == NODES
    assert any("count the nodes" in note for note in planned.notes)
    assert list_sites(make_plan(**settings, rank_order="tasks")) == SITES


@pytest.mark.parametrize(
    "settings", [{"byzantine": 2}, {"byzantine": "Birr"}, {"byzantine": "1,"}, {"rank_order": "former"}]
)
def test_stored_settings_give_the_same_run(settings):
    planned = make_plan(**settings)
    again = plan(parse_config(tomllib.loads(to_toml(planned.config))))
    assert [*describe_sites(again).items()] == [*describe_sites(planned).items()]


def test_the_order_of_stored_runs_draws_in_the_order_of_the_nodes():
    stored = make_plan(rank_order="former", byzantine=2)
    reordered = make_plan("ring", tasks=",".join(NODES), byzantine=2)
    assert [*describe_sites(stored).items()] == [*describe_sites(reordered).items()]


@pytest.mark.parametrize("given", ["Birr, Dublin", ["Dublin", "Birr"], {"Birr": "nan", "Dublin": "alie"}, "Birr,4"])
def test_attackers_go_by_their_names(given):
    planned = make_plan(byzantine=given)
    assert {*map(planned.label, planned.byzantine)} == {"Birr", "Dublin"}


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"byzantine": "Cork"}, "'Cork', which is no task.*Birr"),
        ({"byzantine": "Birr,Birr"}, "'Birr' twice"),
        ({"byzantine": "Birr", "partition": "iid"}, "have no names"),
    ],
)
def test_a_wrong_name_is_refused(settings, message):
    with pytest.raises(ConfigError, match=message):
        make_plan(**settings)


def test_a_number_is_a_name_only_where_it_cannot_be_a_rank():
    assert find_ranks([104, 0], ["9", "23", "104"]) == [2, 0]
    assert find_ranks([1, 3], ["1", "2", "3"]) == [1, 3]


def test_the_ending_and_the_report_name_the_sites():
    ending = run(f"run {RUN} --topology ring.edges --byzantine Birr,Dublin --attack gaussian --out run").stderr
    report = json.loads(run("report run --json").stdout)["runs"][0]["defence"]
    worst = SITES[report["worst_rank"]]
    assert "; Birr and Dublin use the attack 'gaussian'\n" in ending
    assert f"worst off is {worst}," in report["sentence"]


@pytest.mark.parametrize("order", ["nodes", "former"])
def test_a_report_joins_runs_by_name(order):
    run("run --data rows.csv --algorithm local --rounds 5 --out alone")
    ending = run(f"run {RUN} --topology ring.edges --set rank_order={order} --no-baseline --out ring").stderr
    assert "each alone" not in ending  # That line would leave out attackers by rank.
    summaries, warnings = compare_runs([read_run("alone"), read_run("ring")])
    for site, (alone, ring) in list_outcomes_by_task(summaries):
        assert alone.label == ring.label == site
        assert ring.gain == alone.error - ring.error
    assert any("order of their tasks" in warning for warning in warnings) == (order == "former")
    assert list_sites(make_plan(start_from="ring")) == (NODES if order == "former" else SITES)


@pytest.mark.parametrize("attackers", ["20%", "Birr", "1,"])
def test_a_study_finds_no_difference_between_equal_graphs(attackers):
    threat = f"--byzantine {attackers} --screen trimmed-mean"
    run(f"study {RUN} {threat} --over topology=complete,all.edges --seeds 1 --out s")
    results = pd.read_csv("s/results.csv").set_index("topology")[["task", "byzantine", "test_rmse"]]
    assert results.loc["complete"].to_csv(index=False) == results.loc["all.edges"].to_csv(index=False)


def test_cells_without_attackers_have_the_ranks_of_the_others():
    run(f"study {RUN} --byzantine 1, --topology all.edges --over attack=none,sign-flip --seeds 1 --out s")
    results = pd.read_csv("s/results.csv")
    assert {*zip(results["rank"], results.task, strict=True)} == {*enumerate(NODES)}


def test_a_study_sets_budgets_on_the_network_of_the_run():
    network = Networks().build({"data": "rows.csv", "topology": "file:ring.edges", "byzantine": 2})
    planned = make_plan(byzantine=2)
    assert (network.topology.text, [*network.byzantine]) == (planned.topology.text, [*planned.byzantine])


def test_the_folds_of_a_fit_keep_the_attackers():
    options = {"algorithm": "laplacian", "rounds": 5, "folds": 2, "byzantine": "Birr", "progress": False}
    graphs = ("complete", "all.edges")
    first, second = (fit("rows.csv", target="y", task="task", topology=graph, **options) for graph in graphs)
    assert str(first.summary()) == str(second.summary())
