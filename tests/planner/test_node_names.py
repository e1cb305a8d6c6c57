"""Ranks count from 0, so wherever nodes have other names, a sentence that names a rank also names its node."""

import json
from pathlib import Path

import networkx as nx
import pandas as pd
import pytest

import dmtl
from dmtl.inputs.text import add_nodes
from dmtl.results.report.trust_history import name_tick
from dmtl.results.scores.reader import read_run
from dmtl.results.scores.summary import align_tasks
from tests.support.commands import dmtl as command

SMALL = {"data": "synthetic:rows=20,features=3", "algorithm": "diffusion", "rounds": 3}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("rank 1, with 2 of 3", "rank 1 (node 20), with 2 of 3"),
        ("ranks 0, 2 and 5 more.", "ranks 0, 2 and 5 more (nodes 10, 30)."),
        ("ranks 0-2 (tasks 5, 6, 7)", "ranks 0-2 (nodes 10, 20, 30; tasks 5, 6, 7)"),
        *((text, text) for text in ("--ranks 2", "rank 7", "rank 1 (node 20)", "honest ranks 0.5", "--task 'rank 1'")),
    ],
)
def test_a_sentence_gains_the_nodes_of_its_ranks(text, expected):
    assert add_nodes(text, ("10", "20", "30")) == expected


def test_a_run_its_check_and_its_report_name_the_node_that_attacks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("star.edges").write_text("1 2\n1 3\n1 4\n")
    options = ["--algorithm", "diffusion", "--topology", "star.edges", "--rounds", "3", "--byzantine", "0,"]
    printed = command("run", *options, "--out", "star").stderr
    for text in ("1 to 3 neighbours", "rank 0 is node 1", "; rank 0 (node 1) sends", "ranks 2, 3 (nodes 3, 4)"):
        assert text in printed
    assert "rank 0 (node 1)" in command("check", *options).stdout
    Path("sites.csv").write_text("site,x,y\n" + "".join(f"{row % 4 + 1},{row},{row / 3}\n" for row in range(40)))
    assert "rank 0 (node 1; task 1)\n" in command("check", *options, "--data", "sites.csv,task=site,target=y").stdout
    report = " ".join(command("report", "star").stdout.split())
    assert "0 (node 1) rank 0 Byzantine" in report
    assert "graph" not in report
    assert name_tick(read_run("star"), 2) == "2 (node 3)"
    (stored,) = json.loads(command("report", "star", "--json").stdout)["runs"]
    assert stored["outcomes"][2]["label"] == "rank 2"
    assert "(node" in stored["defence"]["sentence"]
    other = ["--algorithm", "diffusion", "--topology", "ring", "--ranks", "4", "--rounds", "3", "--out", "other"]
    assert "node" not in command("run", *other).stderr
    assert {"graph", "star.edges", "ring"} <= {*command("report", "star", "other").stdout.split()}


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("setting", [{"byzantine": [2]}, {"slow": "2:2x"}, {"join": "2@1"}])
def test_a_subgraph_with_gaps_runs_and_names_the_node_of_a_stated_rank(setting, caplog):
    graph = nx.complete_graph(30).subgraph([21, 4, 9, 15])
    result = dmtl.simulate(graph, **SMALL, **setting)
    assert "nodes: rank 2 is node 15," in caplog.text
    assert result.summary().attrs["nodes"] == ["4", "9", "15", "21"]
    assert result.summary().mean()["rank"] == 1.5
    assert align_tasks([result._display.report])[0].outcomes[2].label == "rank 2 (node 15)"
    assert (result.models == dmtl.simulate(nx.complete_graph(4), **SMALL, **setting).models).all()


def test_errors_and_warnings_name_the_node():
    graph = nx.path_graph([5, 6, 7])
    with pytest.raises(dmtl.ConfigError, match=r"rank 0 \(node 5\) has 1"):
        dmtl.simulate(graph, **SMALL, screen="trimmed-mean:b=1")
    with pytest.raises(dmtl.DivergedError, match=r"rank \d \(node [567]\)"):
        dmtl.simulate(graph, **SMALL | {"algorithm": "diffusion:step_size=1e9", "rounds": 99})
    with pytest.warns(UserWarning, match=r"rank 1 \(node 6\) joins"):
        dmtl.simulate(graph, **SMALL, join="1@50")


def test_a_study_names_the_nodes_after_the_columns_that_other_graphs_have(tmp_path):
    graphs = {"named": nx.path_graph([5, 6, 7]), "numbered": nx.path_graph(3)}
    columns = {}
    for name, graph in graphs.items():
        study = dmtl.run_study({"screen": ["average"]}, graph=graph, seeds=1, out=tmp_path / name, **SMALL)
        columns[name] = [[*study.runs], [*pd.read_csv(tmp_path / name / "results.csv")]]
    assert columns["named"] == [[*names, "node"] for names in columns["numbered"]]
    assert pd.read_csv(tmp_path / "named/results.csv").groupby("rank")["node"].first().tolist() == [5, 6, 7]
