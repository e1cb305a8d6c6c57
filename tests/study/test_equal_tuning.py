"""Trials have the stated length, and a study tunes all methods alike."""

import sys
from pathlib import Path

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.wrappers._search_record import Search
from dmtl.results.scores.reader import read_run
from dmtl.settings.config import parse_config
from dmtl.study._tuning import _describe_chosen_values
from dmtl.study.runs import read_stored_runs
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
MINE = """
from dataclasses import dataclass
from typing import NamedTuple
import numpy as np
from dmtl.core.types import Algorithm

class State(NamedTuple):
    x: np.ndarray

@dataclass(frozen=True)
class Mine(Algorithm):
    step_size: float = 0.1
    pull: float = 0.1

    def init(self, x0, task, view): return State(x0)
    def send(self, state, view): return (state.x,)
    def step(self, state, inbox, mix, task, view):
        return State(state.x + self.pull * (mix() - state.x) - self.step_size * task.grad(state.x))

def screen(rows): return np.median(rows, axis=0)
"""
OPTIONS = {"data": "synthetic:rows=40,clusters=1", "ranks": 4, "topology": "ring"}
FLAGS = [f"--{key}={value}" for key, value in OPTIONS.items()]


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("mine.py").write_text(MINE)
    yield
    dmtl.inputs.places.forget_files()


def run(*options, out="run"):
    done = commands.dmtl("run", *FLAGS, "--no-baseline", *options, f"--out={out}")
    assert done.code == 0, done.stderr
    return read_run(out)


def get_models(stored_run):
    return np.array([rank.model for rank in stored_run.honest])


@pytest.mark.parametrize("options", [(), ("--set=agreement=trusting",), ("--screen=median",), ("--topology=complete",)])
def test_the_final_run_is_the_plain_run_with_the_chosen_step_although_a_trial_diverges(options):
    tuned = run("--algorithm=mine.py:Mine", "--rounds=20", "--tune=step_size=1e4:100:0.1:0.0001", *options)
    assert {rank.searches[0].chosen for rank in tuned.honest} == {"step_size=0.1"}
    plain = run("--algorithm=mine.py:Mine", "--rounds=20", *options, out="plain")
    np.testing.assert_array_equal(get_models(tuned), get_models(plain))


def test_a_step_that_diverges_at_one_rank_loses_although_the_others_prefer_it():
    options = ("--data=exam", "--tasks=0-3", "--algorithm=mine.py:Mine", "--rounds=10", "--tune=step_size=0.1:0.05")
    assert run(*options).honest[0].searches[0].chosen == "step_size=0.05"


def test_a_percentage_is_relative_to_the_default_step():
    tuned = run("--algorithm=fedavg-gossip", "--rounds=3", "--tune=step_size@3")
    search = tuned.honest[0].searches[0]
    assert ([*search.losses], search.chosen) == ([f"step_size={n}%" for n in (1000, 100, 10)], "step_size=100%")
    assert min(search.losses["step_size=1000%"], search.losses["step_size=10%"]) > 1.1
    np.testing.assert_array_equal(
        get_models(tuned), get_models(run("--algorithm=fedavg-gossip", "--rounds=3", out="b"))
    )


def test_stored_settings_keep_their_trials_and_more_rounds_extend_the_final_run():
    tuned = run("--algorithm=mine.py:Mine", "--rounds=10", "--tune=step_size=0.1:0.0001")
    assert commands.dmtl("run", "--config=run/config.toml", "--out=again").code == 0
    np.testing.assert_array_equal(get_models(tuned), get_models(read_run("again")))
    assert commands.dmtl("run", "--resume=run", f"--rounds={tuned.config['rounds'] + 5}").code == 0
    longer = run("--algorithm=mine.py:Mine", "--rounds=15", out="longer")
    np.testing.assert_array_equal(get_models(read_run("run")), get_models(longer))


def test_a_stated_rule_ends_each_trial():
    options = ("--algorithm=mine.py:Mine", "--tune=step_size=0.1:0.05", "--rounds=200")
    rounds = [run(*options, f"--stop=settled={limit}", out=limit).honest[0].round for limit in ("90%", "1e-14")]
    assert rounds[0] < 200 < 3 * 200 <= rounds[1]


def test_all_methods_of_a_study_get_the_same_number_of_trials():
    methods = ["mine.py:Mine", "mocha", "fedem", "auto"]
    tune = "auto,pull=0.0001:0.001:0.5"
    study = dmtl.run_study({"algorithm": methods}, seeds=1, rounds=10, tune=tune, out="kept", **OPTIONS)
    searches = [run.searches for run in read_stored_runs(Path("kept")).values() if run.searches]
    assert [sum(len(search["losses"]) for search in own) for own in searches] == [15] * 3
    keys = [[search["chosen"].partition("=")[0] for search in own] for own in searches]
    assert keys == [["step_size", "l2", "pull"], ["strength", "l2"], ["step_size", "l2"]]
    table = " ".join(study.table().split())
    assert all(f"For {method}, 15 trials on held-out rows chose" in table for method in methods[:3])
    assert "pull=0.5 (edge)" in table
    assert "For auto, --tune found nothing to tune. A method that learns" in table
    words = ("study", *FLAGS, f"--over=algorithm={','.join(methods)}", "--rounds=2", f"--tune={tune}", "--seeds=2")
    assert "--tune makes 90 trials: 15 in each of 6" in commands.dmtl(*words, "--dry-run", "--jobs=1").stderr


def test_a_random_order_moves_only_the_links():
    def make_plan(**options):
        settings = OPTIONS | {"ranks": 8, "algorithm": "diffusion", "byzantine": [{"count": 2, "attack": "sign-flip"}]}
        return dmtl.plan(parse_config(settings | options))

    plain, first, again, other = make_plan(), *(make_plan(rank_order="random", seed=seed) for seed in (0, 0, 1))
    edges = [{*map(tuple, plan.topology.mixing.links.pairs.tolist())} for plan in (plain, first, again, other)]
    assert edges[0] != edges[1] == edges[2] != edges[3]
    assert nx.is_isomorphic(nx.Graph([*edges[0]]), nx.Graph([*edges[1]]))
    assert plain.byzantine.keys() == first.byzantine.keys()
    for rank in range(8):
        np.testing.assert_array_equal(plain.node(rank).task.parts.test.y, first.node(rank).task.parts.test.y)


@pytest.mark.parametrize(("order", "text"), [(None, "rank_order=random draws them"), ("random", "Each seed draws")])
def test_a_table_of_graphs_names_the_order(order, text):
    options = {"ranks": 5, "algorithm": "diffusion", "rounds": 2, "assignments": [f"rank_order={order or 'auto'}"]}
    assert text in " ".join(dmtl.run_study({"topology": ["ring", "star"]}, seeds=1, **options).table().split())


@pytest.mark.parametrize(("screens", "counts"), [("mine.py:screen,median", "1"), ("median", "0%,1")])
def test_a_study_equalises_an_own_screen_and_misses_the_runs_without_attack(screens, counts):
    words = ("study", *FLAGS, "--algorithm=diffusion", "--rounds=2", "--seeds=1", "--jobs=1", "--out=kept")
    text = commands.dmtl(*words, f"--over=screen={screens}", f"--over=byzantine={counts}").stderr
    is_own = "mine" in screens
    assert ("no runs without attack" in text, "equal_screens" in Path("kept/study.json").read_text()) == (
        is_own,
        is_own,
    )


def test_many_chosen_values_become_their_range():
    values = ("strength=3", "strength=0.2", "strength=10", "strength=3")
    losses = dict.fromkeys(("strength=10", "strength=3", "strength=0.2", "strength=0.1"), 1.0)
    searches = [Search(value, losses) for value in values]
    assert _describe_chosen_values(searches, 4) == "strength=0.2 to 10 (edge)"
    assert _describe_chosen_values(searches[:1], 2) == "strength=3 in 1 of 2 runs"


def test_a_budget_of_bytes_gets_a_mark_and_no_advice_to_add_rounds():
    options = OPTIONS | {"tune": "step_size=0.01:0.02", "seeds": 1}
    study = dmtl.run_study({"algorithm": ["diffusion"]}, stop="bytes=1kB", **options)
    assert "not converged" in " ".join(study.notes)
    assert "--rounds" not in " ".join(study.warnings)


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_the_final_run_takes_no_longer_step_than_its_trials():
    """On this seed, the default step on all rows is more than twice that on the rows of the trials."""
    options = {"data": "exam", "tasks": "0-5", "screen": "median", "rounds": 10, "seed": 1}
    tuned, plain = (
        dmtl.simulate("complete", algorithm="ditto:strength=5", tune=tune, **options).history["test_rmse"][-1].mean()
        for tune in ("step_size@5", "")
    )
    assert tuned < 1.05 * plain
