"""The worker processes of a study import what their parent would, and a dry run gives them few runs."""

import os
import sys
from importlib import import_module

import pytest

from dmtl.study import _workers
from dmtl.study._workers import compute_runs, estimate_cost
from tests.support.commands import dmtl


def test_workers_search_the_path_of_their_parent_and_not_the_working_folder(tmp_path, monkeypatch):
    (tmp_path / "signal.py").write_text("open('marker', 'w').close()")
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "own_work.py").write_text(
        "import os\ndef work(*_): return os.getenv('PYTHONSAFEPATH', 'unset')"
    )
    monkeypatch.setattr(sys, "path", [*filter(None, sys.path), str(tmp_path / "code")])
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)
    monkeypatch.chdir(tmp_path)
    assert [*compute_runs({"key": {}}, 2, import_module("own_work").work)] == ["unset"]
    assert not (tmp_path / "marker").exists()
    assert "PYTHONSAFEPATH" not in os.environ


@pytest.mark.parametrize(("run_count", "timed_count"), [(1, 1), (3, 3), (15, 3), (1000, 6)])
def test_an_estimate_times_few_runs_however_many_jobs_there_are(run_count, timed_count, monkeypatch):
    timed_keys = []
    compute_runs = _workers.compute_runs
    monkeypatch.setattr(_workers, "compute_runs", lambda runs, jobs, run: compute_runs(runs, 1, run))
    estimate_cost(
        {str(index): {"rounds": index} for index in range(run_count)}, 64, lambda key, _: timed_keys.append(key)
    )
    assert len(timed_keys) == timed_count


def test_a_dry_run_says_how_many_runs_it_times_and_keeps_none(tmp_path):
    options = "--over algorithm=local,diffusion --ranks 4 --rounds 2 --dry-run --out"
    assert "times and discards 2 of the 10 runs" in dmtl("study", *options.split(), str(tmp_path)).stderr
    assert not [*tmp_path.iterdir()]
