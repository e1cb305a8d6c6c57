"""Learning curves on samples say so, and change neither the models nor the final figures."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.planner.plan import plan_for_runner
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.metrics import compare_runs
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner
from dmtl.tasks._torch_model import TorchModel
from tests.support import commands

pytest.importorskip("torch")

SETTINGS = {"data": "bars.npz", "ranks": 2, "test_set": "common", "algorithm": "diffusion:0.05", "rounds": 100}
MODULE = """
from torch import nn
def make():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 4))
"""


@pytest.fixture(autouse=True)
def bars(tmp_path, monkeypatch):
    """Images whose class is the brighter one of four rows. The 2,000 test images are sorted by class."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    y = np.concatenate((rng.integers(4, size=1600), np.arange(4).repeat(500)))
    x = rng.integers(150, size=(3600, 8, 8), dtype=np.uint8)
    x[np.arange(3600), 2 * y] += 50
    np.savez("bars.npz", x=x, y=y, test=np.arange(3600) >= 1600)
    Path("own.py").write_text(MODULE)


def run(**settings):
    return Runner(plan_for_runner(dmtl.Config(**SETTINGS | settings)), history=True, progress=False).run()


def call(command):
    done = commands.dmtl(*command.split())
    assert done.code == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "settings",
    [
        {"task": "cnn"},
        {"task": {"name": "torch", "module": "own.py:make"}},
        {"task": "mlp:batch=64", "private": "head"},
        {"task": "mlp:batch=64", "transport": "simulated-async"},
    ],
)
def test_samples_estimate_the_curve_and_leave_the_results(settings):
    sampled = run(**settings)
    full = run(**settings, eval_every=int(sampled.history["round"][1]))
    assert "sampled_rows" not in full.history
    assert (sampled.history["sampled_rows"][:-1] == 100).all()
    assert not sampled.history["sampled_rows"][-1].any()
    assert all(np.array_equal(one.x, other.x) for one, other in zip(sampled.states, full.states, strict=True))
    assert all(np.array_equal(sampled.history[name][-1], values[-1]) for name, values in full.history.items())
    assert 0 < np.abs(sampled.history["test_error"] - full.history["test_error"]).max() < 3 * 0.05
    assert sampled.falling == full.falling != ""


def test_a_default_run_has_twenty_one_points_for_a_fifth_of_its_work(monkeypatch):
    evaluated = []
    outputs = TorchModel.compute_outputs
    monkeypatch.setattr(
        TorchModel, "compute_outputs", lambda self, w, x: evaluated.append(len(x)) or outputs(self, w, x)
    )
    assert run(task="cnn", rounds=0).history["round"].tolist() == list(range(0, 301, 15))
    assert sum(evaluated) <= (sum(evaluated) + 2 * 3 * 300 * 64) / 5


def test_an_unfinished_run_says_that_its_error_is_sampled_and_resumes_with_the_same_samples():
    plan = plan_for_runner(dmtl.Config(**SETTINGS, task="mlp:batch=64", out="run", checkpoint_every=50))
    with Runner(plan, files=RunFiles(plan), progress=False) as runner:
        runner.open()
        runner.advance(50)
    assert "scored on samples" in " ".join(compare_runs([read_run("run")])[1])
    call("run --resume run")
    (summary,), warnings = compare_runs([read_run("run")])
    assert "scored on samples" not in " ".join(warnings)
    assert summary.series.sampled_rows[-2:] == (100, 0)
    assert summary.series.error == pytest.approx(run(task="mlp:batch=64").history["test_error"].mean(axis=1))


def test_a_run_that_halts_at_a_death_scores_its_final_models_on_all_rows():
    plan = plan_for_runner(dmtl.Config(**SETTINGS, task="mlp:batch=64"))
    with Runner(plan, history=True, progress=False) as runner:
        runner.open()
        runner.advance(45)
        runner._deaths.halt_reason = "rank 2 went missing in round 45"
        outcome = runner.finish()
    shorter = run(task="mlp:batch=64", rounds=45)
    assert (outcome.reason, outcome.history["round"][-1]) == ("death", 45)
    assert outcome.history["sampled_rows"][-2:, 0].tolist() == [100, 0]
    assert np.array_equal(outcome.history["test_error"][-1], shorter.history["test_error"][-1])


@pytest.mark.study_figure
def test_a_short_study_has_curves_and_marks():
    options = "--data bars.npz --loss cnn --ranks 2 --test-set common --rounds 60 --seeds 1 --jobs 1"
    call(f"study {options} --over algorithm=diffusion,laplacian --out study")
    assert all(cell["unconverged"] for cell in json.loads(call("report study --format json"))["cells"])
    call("report study --plot convergence --figure figure.svg")
    assert pd.read_csv("figure.csv").query("line == 'diffusion'").sampled_rows.tolist() == [100] * 20 + [0]
    caption = " ".join(Path("figure.txt").read_text().split())
    assert "samples of 100 rows a rank" in caption
    assert "Not converged" in caption
