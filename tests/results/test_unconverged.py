"""A run says if it has not converged: by a warning, unless the user has chosen its length."""

from __future__ import annotations

import networkx as nx
import pytest

from dmtl import simulate
from dmtl.experiment.termination import FIXED, measure_descent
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
    assert long.history["round"][-1] > FIXED
    assert abs(long.models[0, 1] - 20) < 0.1
    assert not long.warnings
    (warning,) = simulate(graph, tasks, "diffusion", link="drop=0.1").warnings
    assert "not converged after 300 rounds" in warning


def test_a_run_of_given_length_asks_for_rounds_before_it_blames_the_method(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = ("run", "--data", "synthetic:rows=30,features=3", "--ranks", "4", "--algorithm", "diffusion:step_size=0.02")
    short = dmtl(*run, "--rounds", "15", "--out", "short").stderr
    assert "dmtl: the models have not converged" in short
    assert "--algorithm" not in short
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
    attacked = "--ranks 6 --algorithm laplacian --byzantine 1,3 --attack gaussian:100 --screen median --rounds 30"
    for option in ("--personalise", "--no-personalise"):
        said = dmtl("run", *attacked.split(), option, "--out", option[2:]).stderr + dmtl("report", option[2:]).stderr
        assert ("untrained" in said) == (option == "--no-personalise")


def test_measure_descent_sees_a_slow_fall_far_below_the_first_loss():
    assert measure_descent([(4.0, 0.010, 0.009)]) == pytest.approx(0.1, abs=0.005)
    assert measure_descent([(4.0, 1e-8, 1e-12)]) == measure_descent([(4.0, 0.009, 0.010)]) == 0
