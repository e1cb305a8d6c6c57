"""A run whose length the user did not choose says if it has not converged."""

from __future__ import annotations

import networkx as nx
import pytest

from dmtl import simulate
from dmtl.experiment.termination import FIXED
from tests.algorithms.test_default_steps import least_squares
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")  # the result has them too

RUN = ("run", "--data", "synthetic:rows=30,features=3", "--ranks", "4", "--byzantine", "1", "--attack", "silent")


def test_the_command_warns(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    slow = ("--algorithm", "laplacian:strength=0,step_size=0.001")
    assert "warning: the models have not converged after 300 rounds" in dmtl(*RUN, *slow, "--out", "slow").stderr
    assert "not converged" not in dmtl(*RUN, *slow, "--rounds", "30", "--out", "chosen").stderr
    assert "not converged" not in dmtl(*RUN, "--algorithm", "laplacian", "--out", "fast").stderr


def test_simulate_takes_the_rounds_that_are_needed_or_warns():
    tasks, graph = [least_squares([[1.0, 0], [0, 0.05]], [1.0, 1.0])] * 4, nx.complete_graph(4)
    long = simulate(graph, tasks, "diffusion", byzantine={1: "silent"})
    assert long.history["round"][-1] > FIXED
    assert abs(long.models[0, 1] - 20) < 0.1
    assert not long.warnings
    (warning,) = simulate(graph, tasks, "diffusion", link="drop=0.1").warnings
    assert "not converged after 300 rounds" in warning
