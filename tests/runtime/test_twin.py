"""The influence of an attack is the same however the ranks are divided, and a failing twin costs only the verdict."""

from dataclasses import dataclass

import pytest

from dmtl.results.verdict.defence import read_defence
from dmtl.screens.average import Average
from tests.support.commands import dmtl
from tests.support.runs import check_equal

SMALL = ["-q", "--data", "synthetic:rows=20,features=3", "--force", "--eval-every", "4"]
GOSSIP = ["--algorithm", "laplacian:strength=1", "--screen", "median", "--rounds", "12"]
RUNS = {
    "rushing": [*GOSSIP, "--attack", "alie", "--link", "drop=0.1", "--compress", "bfloat16"],
    "poison": ["--algorithm", "pdmm", "--rounds", "12", "--poison", "noise-features"],
    "sealed": ["--algorithm", "empirical-bayes:sealed=true", "--rounds", "12", "--attack", "forge"],
    "directed": [
        *GOSSIP[2:],
        "--algorithm",
        "diffusion",
        "--attack",
        "sign-flip",
        "--topology",
        "exponential:directed=true",
    ],
    "stop": [*GOSSIP, "--rounds", "400", "--poison", "noise-features", "--stop", "settled=5%"],
    "silent twin": [*GOSSIP, "--attack", "sign-flip", "--set", "twin=silent"],
}


@dataclass(frozen=True)
class Fragile(Average):
    """Fails on rank 0 of a ring in round 5, unless a neighbour is silent."""

    linear = False

    def capacity(self, neighbours):
        return neighbours

    def __call__(self, *arguments):
        view = arguments[-1]
        if (view.rank, view.round, len(view.sources)) == (0, 5, 2):
            raise ValueError("a neighbour is unexpected")
        return Average.__call__(self, *arguments)


FRAGILE = [*GOSSIP, "--topology", "ring", "--screen", f"{__name__}:Fragile", "--byzantine", "1,", "--attack", "silent"]


def read_influences(folder):
    defence = read_defence(folder)
    influences = [one.influence for one in defence.ranks if not one.byzantine]
    assert all(influences), defence.sentence
    return defence.sentence, influences


@pytest.fixture
def run(monkeypatch):
    def run_in(processes, *options):
        monkeypatch.setattr("dmtl.runtime.local.forked.choose_process_count", lambda _: processes)
        done = dmtl("run", *map(str, options))
        assert done.code == 0, done.stderr
        return done.stderr

    return run_in


@pytest.mark.parametrize("kind", RUNS)
def test_forked_processes_and_a_resumed_run_measure_what_one_process_does(kind, run, tmp_path):
    options = [*SMALL, "--topology", "torus", "--ranks", "25", "--byzantine", "3", *RUNS[kind]]
    run(1, *options, "--out", tmp_path / "one")
    run(3, *options, "--rounds", 8, "--out", tmp_path / "resumed")
    run(2, "-q", "--resume", tmp_path / "resumed", "--rounds", 400 if kind == "stop" else 12)
    assert read_influences(tmp_path / "resumed") == read_influences(tmp_path / "one")
    run(1, *options, "--set", "twin=false", "--out", tmp_path / "plain")
    check_equal(tmp_path / "one", tmp_path / "plain", 25)


@pytest.mark.parametrize("topology", ["ring", "torus"])
def test_the_twin_of_the_mixed_model_is_the_same_whether_ranks_or_processes_relay(topology, run, tmp_path):
    options = [*SMALL, "--topology", topology, "--ranks", "16", "--byzantine", "0,1,2,9,11", "--attack", "forge"]
    for relay in ("ranks", "processes"):
        run(1, *options, "--algorithm", f"mixed-model:flooding={relay}", "--out", tmp_path / relay)
    assert read_influences(tmp_path / "ranks") == read_influences(tmp_path / "processes")


def test_a_twin_that_fails_in_one_process_leaves_the_run_as_it_is(run, tmp_path):
    assert "failed: a neighbour is unexpected" in run(1, *SMALL, *FRAGILE, "--out", tmp_path / "one")
    run(4, *SMALL, *FRAGILE, "--out", tmp_path / "four")
    check_equal(tmp_path / "one", tmp_path / "four", 8)
    assert "not measured" in read_defence(tmp_path / "four").sentence
