"""Rare evaluations neither hide that a run has not converged, nor pass for a smooth curve."""

from __future__ import annotations

import warnings

import numpy as np
import pytest

from dmtl import MultiTaskRegressor, run_study
from dmtl.results.report._canvas import make_empty_figure
from dmtl.study._plots.drawing import _draw_line
from tests.support.commands import dmtl

SHORT = {"algorithm": "diffusion", "topology": "ring", "ranks": 4, "rounds": 12, "seeds": 1}


def test_a_study_marks_the_same_cells_however_rarely_it_evaluates():
    dense, sparse = (run_study({"lr": [0.02]}, every=every, **SHORT) for every in (1, 12))
    assert "(u)" in sparse.table()
    assert sparse.summary().equals(dense.summary())


@pytest.mark.parametrize(("every", "words"), [(9, "not judged, which needs --eval-every 8"), (8, "not converged")])
def test_a_single_run_names_the_interval_that_shows_its_convergence(every, words, tmp_path):
    done = dmtl("run", *f"--ranks 4 --rounds 12 --lr 0.02 --eval-every {every}".split(), "--out", str(tmp_path / "run"))
    assert words in done.stderr


@pytest.mark.parametrize(("every", "words"), [(1000, "convergence was not judged"), (140, "mean test")])
def test_rare_evaluations_do_not_call_a_converged_run_unconverged(every, words, tmp_path):
    job = f"--ranks 4 --link drop=0.01 --topology complete --lr 0.015 --eval-every {every} --out {tmp_path / 'run'}"
    said = dmtl("run", *job.split()).stderr
    report = dmtl("report", str(tmp_path / "run"))
    assert words in said
    assert "not converged" not in said + report.stdout + report.stderr


def test_an_estimator_does_not_judge_its_convergence_by_the_first_loss():
    rows = np.random.default_rng(0).normal(size=(120, 4))
    estimator = MultiTaskRegressor(algorithm="laplacian", rounds=100, settings={"eval_every": 100})
    with warnings.catch_warnings(action="error"):
        estimator.fit(rows, rows.sum(axis=1) + np.sin(np.arange(120)), tasks=np.arange(120) % 4)


@pytest.mark.parametrize(("count", "marker"), [(3, "o"), (30, "None")])
def test_only_a_sparse_curve_marks_its_points(count, marker):
    axes = make_empty_figure(2, 2).subplots()
    _draw_line(axes, dict.fromkeys(("round", "mean", "low", "high"), np.arange(count)), "round", "median", 0)
    assert axes.lines[0].get_marker() == marker
