"""Informed attacks on graphs on which an attacker has no link to the other neighbours of its targets."""

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.planner.checked_run import find_powerless_attackers
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl as command
from tests.support.runs import check_equal

SINGLE_LINK = nx.lollipop_graph(4, 1)
GRAPHS = {
    "ring": (nx.cycle_graph(8), (2, 4)),
    "torus": (nx.convert_node_labels_to_integers(nx.grid_2d_graph(4, 4, periodic=True)), (5, 6, 10)),
    "single link": (SINGLE_LINK, (4,)),
}


def plan_attack(tmp_path, graph, byzantine, attack, **settings):
    nx.write_edgelist(graph, tmp_path / "graph.edgelist", data=False)
    settings |= {"data": "synthetic:rows=20,features=3", "topology": str(tmp_path / "graph.edgelist"), "rounds": 2}
    settings |= {"algorithm": "diffusion:step_size=0,momentum=0", "screen": "average", "personalise": False}
    settings["byzantine"] = [{"ranks": list(byzantine), "attack": attack}]
    return dmtl.plan(parse_config(settings), len(graph))


def run_one_round(plan):
    nodes = plan.nodes(range(plan.topology.size))
    x = np.random.default_rng(0).normal(size=(len(nodes), nodes[0].task.dim))
    return x, run_nodes(nodes, 1, states=[node.start(row) for node, row in zip(nodes, x, strict=True)])


@pytest.mark.parametrize("name", GRAPHS)
@pytest.mark.parametrize(
    ("attack", "eps"), [("isolation", 1), ("dissensus", 1.5), ("sleeper:t0=0,inner=(dissensus:eps=3)", 3)]
)
def test_the_honest_pull_on_each_target_is_scaled_by_one_minus_eps(tmp_path, name, attack, eps):
    graph, byzantine = GRAPHS[name]
    plan = plan_attack(tmp_path, graph, byzantine, attack)
    x, states = run_one_round(plan)
    for rank in set(graph) - set(byzantine):
        sources = set(plan.topology.sources(rank))
        pull = sum(plan.topology.matrix[rank, j] * (x[j] - x[rank]) for j in sources - set(byzantine))
        factor = 1 - eps if sources & set(byzantine) else 1
        np.testing.assert_allclose(states[rank].x, x[rank] + factor * pull, rtol=0, atol=1e-13)


def test_a_sleeper_cancels_nothing_before_it_wakes(tmp_path):
    plan = plan_attack(tmp_path, *GRAPHS["ring"], "sleeper:t0=1,inner=isolation")
    x, states = run_one_round(plan)
    np.testing.assert_allclose(states[1].x, plan.topology.matrix[1] @ x, rtol=0, atol=1e-13)


@pytest.mark.parametrize("attack", ["alie", "ipm", "min-max", "min-sum", "hidden", "fang-trim", "fang-krum"])
def test_an_attacker_on_a_single_link_does_more_than_echo_its_target(tmp_path, attack):
    x, states = run_one_round(plan_attack(tmp_path, SINGLE_LINK, (4,), attack))
    message = states[3].inbox.messages[-1, 0]
    assert not np.allclose(message, x[3])
    assert not np.allclose(message, x[4])


def test_spectral_has_no_way_to_act_on_a_single_link(tmp_path):
    plan = plan_attack(tmp_path, SINGLE_LINK, (4,), "spectral")
    assert set(find_powerless_attackers(plan)) == {4}
    assert any("no way to act" in warning for warning in plan.warnings)
    assert not find_powerless_attackers(plan_attack(tmp_path, *GRAPHS["ring"], "spectral"))


@pytest.mark.mpi
@pytest.mark.parametrize("options", [(), ("--link", "drop=0.2"), ("--compress", "bfloat16")])
def test_dissensus_within_a_budget_has_equal_bits_on_mpi_and_after_a_resume(tmp_path, shared_job, options):
    run = ("run", "--data", "synthetic:rows=20,features=4", "--ranks", "4", "--topology", "ring", *options)
    run += ("--algorithm", "diffusion", "--screen", "average", "--byzantine", "1", "--attack", "dissensus")
    assert command(*run, "--stop", "bytes=2kB", "--out", str(tmp_path / "one")).code == 0
    shared_job(4, *run, "--stop", "bytes=2kB", "--out", str(tmp_path / "mpi"))
    check_equal(tmp_path / "one", tmp_path / "mpi", 4)
    assert command(*run, "--stop", "bytes=1kB", "--out", str(tmp_path / "resumed")).code == 0
    assert command("run", "--resume", str(tmp_path / "resumed"), "--stop", "bytes=2kB", "--rounds", "999").code == 0
    check_equal(tmp_path / "one", tmp_path / "resumed", 4)
