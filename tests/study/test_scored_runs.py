"""A study scores no dead rank, and compares graphs with learning alone on the same ranks."""

from collections import defaultdict

import networkx as nx

import dmtl
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.study._mpi_run import _read_results
from dmtl.study._results import _collect_honest_metrics
from dmtl.study.runs import Done
from tests.support import commands


def test_the_last_evaluation_of_a_rank_that_has_not_finished_is_no_result(tmp_path):
    assert commands.dmtl("run", "--ranks=3", "--rounds=2", f"--out={tmp_path}").code == 0
    plan = dmtl.plan(dmtl.load({"ranks": 3, "rounds": 2}))
    events = defaultdict(dict)
    for rank, log in read_rank_logs(tmp_path).items():
        for event in read_events(log)[0]:
            events[event["event"]][rank] = event
    del events["end"][1]
    run = _read_results(Done("", []), plan, plan.nodes(range(3)), tmp_path, events)
    assert [row["rank"] for row in run.rows] == [0, 1, 2]
    assert [*_collect_honest_metrics(run)] == [0, 2]


def test_graphs_with_other_attackers_have_one_baseline(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for hub in (0, 1):
        nx.write_edgelist(nx.Graph((hub, leaf) for leaf in range(6) if leaf != hub), f"star{hub}.edges", data=False)
    options = {"data": "exam", "tasks": "0-5", "algorithm": "laplacian", "rounds": 2, "byzantine": "1@hubs"}
    over = {"topology": ["star0.edges", "star1.edges"], "attack": ["silent", "sign-flip"]}
    cells = dmtl.run_study(over=over, screen="median", seeds=1, jobs=1, **options).summary()
    baselines = cells[cells.algorithm == "alone"]
    assert (baselines.topology.nunique(), baselines["mean"].nunique()) == (2, 1)
