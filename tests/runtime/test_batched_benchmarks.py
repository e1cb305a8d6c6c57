"""Attackers, imperfect links, mini-batches and unequal degrees stay in batches, with the bits of single nodes."""

import json
from dataclasses import dataclass

import networkx as nx
import numpy as np
import pytest

from dmtl import Attack
from dmtl.algorithms import Diffusion
from dmtl.core.node import Node
from dmtl.planner.common.batching import collect_fallbacks
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.registry import find_component, list_component_names
from dmtl.tasks import LeastSquares, Logistic, Softmax
from tests.support.commands import dmtl as command
from tests.support.networks import network
from tests.support.node_batches import bits, compare, lattice, linear_tasks

RANKS = 60
BASE = {
    "data": "synthetic:rows=20,features=3",
    "ranks": RANKS,
    "topology": "barabasi-albert:m=3",
    "algorithm": "laplacian:strength=1",
    "rounds": 12,
    "force": True,
}


def attacked_by(attack):
    return {"byzantine": [{"ranks": list(range(36, RANKS)), "attack": attack}]}


MINI_BATCHES = {"task": "least-squares:batch=3"}
EVERYTHING = {**attacked_by("sign-flip"), **MINI_BATCHES, "screen": "trimmed-mean:b=1", "link": "drop=0.1"}
JOBS = {
    "everything": EVERYTHING,
    "single precision": {**EVERYTHING, "dtype": "float32"},
    "silent neighbours": attacked_by("silent"),
    "noise": {**attacked_by("gaussian"), "screen": "cs-plus"},
    "rushing and late": {**attacked_by("alie"), "screen": "median", "link": "drop=0.1,age=2"},
    "local steps": {**MINI_BATCHES, "algorithm": "fedavg-gossip", "link": "drop=0.1"},
    "pdmm": {**EVERYTHING, "algorithm": "pdmm"},
    "network-lasso": {**attacked_by("nan"), "algorithm": "network-lasso", "screen": "median"},
    "gradient-tracking": {**MINI_BATCHES, "algorithm": "gradient-tracking"},
    "time-varying": {"time_varying": "matching", "algorithm": "diffusion"},
    "steady pull": {**EVERYTHING, "screen": "step-clipping:tolerance=0.3", "topology": "torus"},
    "validation": {**EVERYTHING, "screen": "gate-cap-anchor:warm_up=1", "topology": "torus"},
    **{
        name: {**attacked_by("ipm"), "algorithm": "diffusion", "compressor": name}
        for name in list_component_names("compressor")
    },
}


def make_nodes(settings):
    planned = plan(parse_config(BASE | settings))
    return planned.nodes(range(planned.topology.size))


@pytest.mark.parametrize("job", JOBS)
def test_a_benchmark_never_falls_back(job):
    nodes = make_nodes(JOBS[job])
    with collect_fallbacks() as fallbacks:
        batches = compare(nodes, 5)
    assert not fallbacks
    assert sum(len(batch.nodes) * batch.rounds for batch in batches) == 5 * RANKS


@pytest.mark.parametrize("name", list_component_names("attack"))
def test_attackers_step_in_a_batch_whatever_their_attack(name):
    byzantine = [{"ranks": [*range(0, 20, 2), 1], "attack": {**find_component("attack", name).example, "name": name}}]
    batches = compare(make_nodes({"ranks": 20, "topology": "ring", "screen": "median", "byzantine": byzantine}), 3)
    victims = [] if name in ("dissensus", "isolation") else [(9, 3)]  # These attacks read each victim's own inbox.
    assert sorted((len(batch.nodes), batch.rounds) for batch in batches) == [*victims, (11, 3)]


@pytest.mark.parametrize("job", ["rushing and late", "top-k"])
def test_batches_go_on_from_the_states_of_single_nodes(job):
    nodes = make_nodes(JOBS[job])
    resumed = run_nodes(nodes, 6, states=run_nodes(nodes, 3))
    assert list(map(bits, resumed)) == list(map(bits, run_nodes(nodes, 6)))


def test_tasks_with_unequal_rows_draw_mini_batches_together():
    tasks = linear_tasks(12, LeastSquares(batch=3), lambda rank: 5 + rank)
    nodes = [
        Node(node.view._replace(stochastic=True), node.task, node.algorithm, node.screen)
        for node in network(lattice(12), Diffusion(0.1), tasks)
    ]
    with collect_fallbacks() as fallbacks:
        compare(nodes, 3)
    assert not fallbacks


@pytest.mark.parametrize("rows", [3, 12], ids=["conjugate gradients", "exact steps"])
@pytest.mark.parametrize(("settings", "classes"), [(Logistic(), 2), (Softmax(), 3)], ids=["logistic", "softmax"])
def test_newtons_method_solves_the_proximal_maps_together(settings, classes, rows):
    tasks = linear_tasks(10, settings, lambda rank: rows, classes)
    with collect_fallbacks() as fallbacks:
        compare(network(lattice(10), find_component("algorithm", "pdmm")(rho=0.01), tasks), 3)
    assert not fallbacks


@dataclass(frozen=True)
class Counting(Attack):
    """An attack of a user that has a side effect."""

    calls: list

    def __call__(self, outbox, inbox, memory, task, view):
        self.calls.append((view.round, view.rank))
        return np.negative(outbox), memory


def test_an_attack_of_a_user_slows_only_its_own_ranks_and_runs_once_a_round():
    attack = Counting([])
    nodes = network(nx.path_graph(30), Diffusion(0.1), linear_tasks(30), None, dict.fromkeys(range(10), attack))
    with collect_fallbacks() as fallbacks:
        run_nodes(nodes, 3)
    assert fallbacks == ["the rounds of 10 of 30 nodes: the attack Counting does not declare stackable = True"]
    assert attack.calls == [(round, rank) for round in range(3) for rank in range(10)]


@pytest.mark.parametrize(("screen", "expected"), [("median", []), ("faba", []), ("smea", ["the screen of 16 nodes"])])
def test_check_says_what_falls_back(screen, expected):
    checked = command("check", "--ranks", "16", "--topology", "torus", "--rounds", "9", "--screen", screen, "--json")
    fallbacks = json.loads(checked.stdout)["batches of tasks in one process"]["falls_back"]
    assert [line.partition(":")[0] for line in fallbacks] == expected
