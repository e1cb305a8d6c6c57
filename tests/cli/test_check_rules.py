"""What ``dmtl check`` says of agreement: for placed Byzantine ranks, for any b, and on graphs that change."""

import json
from dataclasses import dataclass
from types import MappingProxyType

import networkx as nx
import numpy as np
import pytest
from click.testing import CliRunner

from dmtl.cli import _rules as rules
from dmtl.cli._resilience import find_worst_case_capacity
from dmtl.cli._rules import describe_agreement, judge_screen, make_honest_graph
from dmtl.cli.main import cli
from dmtl.core.types import Screen
from dmtl.network.weights import build_adjacency_matrix
from dmtl.planner.plan import plan
from dmtl.settings import registry
from dmtl.settings.config import parse_config
from dmtl.settings.registry import list_component_names


def job(**raw):
    return plan(
        parse_config({"data": "synthetic:rows=20,features=4", "ranks": 9, "topology": "complete", "force": True, **raw})
    )


def report(b=None, **raw):
    """The values of both sections."""
    return [{line.key: line.value for line in lines} for lines in describe_agreement(job(**raw), b).values()]


def test_every_registered_screen_is_judged():
    _, verdicts = report(b=1)
    bounded, missing = verdicts.pop("influence_bounded"), verdicts.pop("not_judged")
    unproven = verdicts.pop("not_proven")
    assert sorted(verdicts) == list_component_names("screen")
    assert sorted(unproven + missing) == sorted(name for name, one in verdicts.items() if one["word"] == "not proven")
    assert sorted(bounded) == sorted(name for name, one in verdicts.items() if one["bounded"])
    assert {one["word"] for one in verdicts.values()} <= set(rules.VERDICT_WORDS)


def test_what_is_known_of_the_recommended_screen_depends_on_no_graph():
    """Its ball bounds any number of Byzantine neighbours, and keeps ranks with different baselines apart."""
    for topology, b in (("ring", 1), ("ring", 0), ("complete", 1), ("complete", 5)):
        made = job(topology=topology, screen="gate-cap-anchor")
        known = judge_screen("gate-cap-anchor", make_honest_graph(made, b))
        assert (known.word, known.bounded) == ("not sought", True)
        assert find_worst_case_capacity(made.topology, made.screen) is None
        assert b == 0 or "gate-cap-anchor" in report(b=b, topology=topology)[1]["influence_bounded"]
    unbounded = judge_screen(
        "gate-cap-anchor", make_honest_graph(made, 1), {"name": "gate-cap-anchor", "radius": float("inf")}
    )
    assert (unbounded.word, unbounded.bounded) == ("not proven", False)


def test_a_reason_that_holds_of_all_screens_is_given_once():
    reason, verdicts = report(b=1, topology="ring")
    assert sorted(verdicts["impossible"]) == sorted(
        name for name, one in verdicts.items() if isinstance(one, dict) and one["why"] == reason["hopeless"]
    )
    text = CliRunner().invoke(cli, ["check", "--data", "synthetic:rows=20,features=4", "--topology", "ring"]).output
    assert text.count(reason["hopeless"]) == 2  # on the graph, and on the screens


def test_the_findings_follow_the_number_of_byzantine_neighbours():
    words = {}
    for b in range(4):
        graph = make_honest_graph(job(), b)
        words[b] = [judge_screen(name, graph).word for name in ("average", "trimmed-mean", "cs-plus")]
    assert words == {
        0: ["guaranteed"] * 3,
        1: ["impossible", "guaranteed", "guaranteed"],  # robustness 5 >= 3, 4b - 2 = 2 < 8
        2: ["impossible", "guaranteed", "guaranteed"],  # 5 >= 5, 6 < 7
        3: ["impossible"] * 3,  # 9 ranks <= 3b
    }


def test_placed_byzantine_ranks_are_taken_as_they_are_and_b_stands_for_any():
    placed = {"byzantine": [{"ranks": [2, 5], "attack": "nan"}]}
    graph, verdicts = report(**placed)
    assert (graph["b"], graph["least_neighbours"], graph["connectivity"]) == (2, 8, {"honest": 6})
    assert graph["robustness"] == {"least": 4, "most": 4}  # seven honest ranks
    assert verdicts["trimmed-mean"]["why"] == "robustness 4 >= b + 1 = 3"
    graph, verdicts = report(b=1, **placed)
    assert graph["robustness"] == {"least": 5, "most": 5}
    assert graph["connectivity"] == {"all": 8, "after_b": 7}
    assert verdicts["trimmed-mean"]["why"] == "robustness 5 >= 2b + 1 = 3"


def test_without_byzantine_ranks_and_without_b_one_at_any_place_is_assumed():
    graph, _ = report()
    assert graph["consensus"] == {"b": 1, "mu_2": 8.0, "verdict": "guaranteed"}
    assert graph["joint_robustness"] == 9


def test_the_command_prints_why_a_ring_withstands_no_byzantine_rank():
    small = ("check", "--data", "synthetic:rows=20,features=4", "--topology", "ring")
    text = CliRunner().invoke(cli, [*small, "--b", "1"]).output
    assert "connectivity 2 <= 2b = 2" in text
    assert "trimmed-mean impossible: needs 3 neighbours" in " ".join(text.split())
    sections = json.loads(CliRunner().invoke(cli, [*small, "--b", "1", "--json"]).output)
    assert sections["agreement, screen by screen"]["trimmed-mean"]["least_neighbours"] == 3
    done = CliRunner().invoke(cli, [*small, "--b", "-1"])
    assert done.exit_code == 2
    assert "--b" in done.output


@dataclass(frozen=True)
class Sieve(Screen):
    """A screen that bounds everything, and of which nothing else is known."""

    def least_neighbours(self):
        return 2

    def capacity(self, neighbours):
        return neighbours

    def __call__(self, rows, weights, memory, task, view):
        raise NotImplementedError


@dataclass(frozen=True)
class Needy(Sieve):
    """One with a setting that has no default."""

    width: float

    def capacity(self, neighbours):
        return neighbours if self.width < 1 else 0


@pytest.fixture
def strangers(monkeypatch):
    here = {"sieve": f"{__name__}:Sieve", "needy": f"{__name__}:Needy", "missing": "no_module_here:Missing"}
    extended = MappingProxyType({**registry.BUILTIN["screen"], **here})
    monkeypatch.setattr(registry, "BUILTIN", MappingProxyType({**registry.BUILTIN, "screen": extended}))


def test_screens_without_a_theorem_are_listed_by_whether_they_bound_the_influence(strangers):
    _, verdicts = report(b=2)
    assert verdicts["sieve"] == {"word": "not proven", "why": "", "bounded": True, "least_neighbours": 2}
    assert "sieve" in verdicts["influence_bounded"]
    assert {"missing", "needy"} <= set(verdicts["not_judged"])
    for width in (0.5, 2.0):
        _, verdicts = report(b=2, screen=f"needy:{width}")  # judged as the run has it
        assert "needy" in verdicts["not_proven"]
        assert ("needy" in verdicts["influence_bounded"]) == (width < 1)


def test_a_changing_graph_is_the_union_of_its_rounds_and_guarantees_nothing():
    varying = {"ranks": 8, "time_varying": "matching"}
    graph, _ = report(b=1, rounds=3, **varying)
    made, union = job(**varying), np.zeros((8, 8), bool)
    for round in range(3):
        union |= made.changing.matrix(round) > 0
    np.fill_diagonal(union, False)
    assert graph["window"] == 3
    assert graph["least_neighbours"] == union.sum(axis=1).min()
    assert graph["connectivity"]["all"] == nx.node_connectivity(nx.from_numpy_array(union))
    graph, verdicts = report(b=1, rounds=900, **varying)
    assert (graph["window"], graph["least_neighbours"]) == (200, 7)
    assert verdicts["trimmed-mean"]["word"] == "possible"


def test_a_directed_graph_that_changes_keeps_its_directions():
    made = job(topology="exponential:directed=true", weights="uniform", time_varying="one-peer-exponential", ranks=8)
    honest = make_honest_graph(made, 1)
    assert not np.array_equal(honest.links, honest.links.T)
    assert not (honest.links & ~build_adjacency_matrix(made.topology.graph)).any()
    assert honest.links.sum() == 8 * 3


def test_large_graphs_have_bounds_and_no_joint_robustness():
    graph, _ = report(b=1, topology="random-regular:6", ranks=40)
    assert graph["robustness"]["least"] <= graph["robustness"]["most"] <= 6
    assert graph["joint_robustness"] is None


def test_byzantine_ranks_without_an_honest_neighbour_do_not_count():
    honest = make_honest_graph(job(topology="path", ranks=5, byzantine=[{"ranks": [0, 1], "attack": "nan"}]), None)
    assert (honest.b, honest.neighbours.tolist(), honest.byzantine.tolist()) == (1, [2, 2, 1], [1, 0, 0])


def test_settings_that_make_another_rule_have_no_theorem_and_the_budget_is_that_of_the_graph():
    graph = make_honest_graph(job(), 1)
    name = "self-centred-clipping"
    assert judge_screen(name, graph, {"name": name, "b": 3}).word == "guaranteed"
    assert judge_screen(name, graph, {"name": name, "tau": 0.5}) == ("not proven", "", True, 0)


def test_the_weights_decide_what_is_proven_of_cs_plus():
    """Two groups with equal weights 1 / 21: mu_max is 24.9, which costs half of mu_2."""
    made = job(topology="file:two-worlds-26", ranks=26)
    words = [judge_screen("cs-plus", make_honest_graph(made, b)).word for b in (2, 3, 5)]
    assert words == ["guaranteed", "possible", "impossible"]
