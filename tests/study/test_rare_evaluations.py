"""Rare evaluations neither hide that a run has not converged, nor pass for a smooth curve."""

from __future__ import annotations

from unittest.mock import patch

import numpy as np
import pytest

from dmtl import run_study
from dmtl.results.report._canvas import make_empty_figure
from dmtl.study._plots.drawing import _draw_line
from tests.support.commands import dmtl

SHORT = {"ranks": 4, "rounds": 12, "seeds": 1}


def test_a_study_marks_the_same_cells_however_rarely_it_evaluates():
    dense, sparse = (run_study({"lr": [0.02]}, every=every, **SHORT) for every in (1, 12))
    assert "(u)" in sparse.table()
    assert sparse.summary().equals(dense.summary())


def test_a_continued_study_repeats_the_runs_that_were_stored_without_a_verdict(tmp_path):
    with patch("dmtl.experiment._planner.evaluations.shorten_interval", return_value=0):
        assert "(u)" not in run_study({"lr": [0.02]}, every=12, out=tmp_path, **SHORT).table()
    assert "(u)" in run_study({"lr": [0.02]}, every=12, out=tmp_path, **SHORT).table()


@pytest.mark.parametrize(("every", "words"), [(9, "not judged, which needs --eval-every 8"), (8, "not converged")])
def test_a_single_run_names_the_interval_that_shows_its_convergence(every, words, tmp_path):
    done = dmtl("run", *f"--ranks 4 --rounds 12 --lr 0.02 --eval-every {every}".split(), "--out", str(tmp_path / "run"))
    assert words in done.stderr


@pytest.mark.parametrize(("count", "marker"), [(3, "o"), (30, "None")])
def test_only_a_sparse_curve_marks_its_points(count, marker):
    axes = make_empty_figure(2, 2).subplots()
    _draw_line(axes, dict.fromkeys(("round", "mean", "low", "high"), np.arange(count)), "round", "median", 0)
    assert axes.lines[0].get_marker() == marker
