"""A run says if it has not converged: by a warning, unless the user has chosen its length."""

from __future__ import annotations

import re

import networkx as nx
import numpy as np
import pytest

from dmtl import simulate
from dmtl.planner.common.termination import MIN_FIXED_ROUNDS, find_trend, measure_change
from dmtl.results.scores.reader import read_run
from tests.algorithms.test_default_steps import least_squares
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")  # the result has them too

RUN = ("run", "--data", "synthetic:rows=30,features=3", "--ranks", "4", "--byzantine", "1", "--attack", "silent")


def test_the_command_warns(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    slow = ("--algorithm", "laplacian:strength=0,step_size=0.001")
    assert "warning: the models have not converged after 300 rounds" in dmtl(*RUN, *slow, "--out", "slow").stderr
    assert "not converged" not in dmtl(*RUN, "--algorithm", "laplacian", "--out", "fast").stderr


def test_simulate_takes_the_rounds_that_are_needed_or_warns():
    tasks, graph = [least_squares([[1.0, 0], [0, 0.05]], [1.0, 1.0])] * 4, nx.complete_graph(4)
    long = simulate(graph, tasks, "diffusion", byzantine={1: "silent"})
    assert long.history["round"][-1] > MIN_FIXED_ROUNDS
    assert abs(long.models[0, 1] - 20) < 0.1
    assert not long.warnings
    (warning,) = simulate(graph, tasks, "diffusion", link="drop=0.1").warnings
    assert "not converged after 300 rounds" in warning


def test_a_run_of_given_length_asks_for_rounds_before_it_blames_the_method(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = ("run", "--data", "synthetic:rows=30,features=3", "--ranks", "4", "--algorithm", "diffusion:step_size=0.02")
    short = dmtl(*run, "--rounds", "15", "--out", "short").stderr
    assert "dmtl: the models have not converged" in short
    assert "--algorithm" not in short[short.index("mean test") :]  # The start of the run may name another method.
    long = dmtl(*run, "--rounds", "900", "--out", "long").stderr
    assert "not converged" not in long
    assert "--algorithm auto" in long


def test_simulate_logs_that_the_given_rounds_were_too_few(caplog):
    tasks = [least_squares([[1.0, 0], [0, 0.5]], [1.0, 1.0])] * 4
    for rounds, is_said in ((6, True), (300, False)):
        caplog.clear()
        assert not simulate("complete", tasks, "diffusion", rounds=rounds).warnings
        assert ("not converged" in caplog.text) == is_said


def test_warnings_judge_the_personalised_models(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    attacked = "--ranks 6 --topology ring --algorithm laplacian:strength=1 --byzantine 1,3 --attack gaussian:100"
    attacked += " --screen median --rounds 30"
    for option in ("--personalise", "--no-personalise"):
        said = dmtl("run", *attacked.split(), option, "--out", option[2:]).stderr + dmtl("report", option[2:]).stderr
        assert ("untrained" in said) == (option == "--no-personalise")


def test_a_slow_fall_far_below_the_first_loss_is_seen():
    assert find_trend([(4.0, 0.010, 0.009)]) == -1
    assert measure_change([(4.0, 0.010, 0.009)]) == pytest.approx(-0.1, abs=0.005)
    assert find_trend([(4.0, 1e-8, 1e-12)]) == 0
    assert find_trend([(4.0, 0.009, 0.010)]) == 1


@pytest.mark.parametrize(("length", "step_size"), [(("--rounds", "30"), 0.04), ((), 0.004)])
def test_a_run_and_its_report_state_the_true_fall_of_the_losses(tmp_path, length, step_size):
    method = f"laplacian:strength=0,step_size={step_size}"
    folder = tmp_path / "run"
    run = ("run", "--data", "synthetic:rows=30,features=3,noise=0.01", "--ranks", "4", "--link", "drop=0.1")
    ending = dmtl(*run, *length, "--algorithm", method, "--eval-every", "10", "--out", str(folder)).stderr
    report = dmtl("report", str(folder)).stderr
    (percent,) = re.findall(r"fell\s+by\s+(\d+)%", ending)
    assert re.findall(r"fell\s+by\s+(\d+)%", report) == [percent]
    losses = np.array([rank.table["loss"] for rank in read_run(folder).honest])
    ratios = losses[:, -1] / losses[:, 2 * (losses.shape[1] - 1) // 3]
    assert int(percent) == pytest.approx(100 * (1 - ratios.prod() ** (1 / len(ratios))), abs=0.6)
    assert int(percent) > 30  # Clipped changes could show at most 22 %.
