"""The worker processes of a study import what their parent would, and a dry run gives them few runs."""

import os
import sys
from importlib import import_module
from multiprocessing import active_children
from pathlib import Path
from threading import Thread, main_thread
from time import sleep

import pytest

from dmtl.study import _workers
from dmtl.study._workers import compute_runs, estimate_cost
from tests.support.commands import dmtl


def start_writer(key, settings):
    def write():
        main_thread().join()
        sleep(settings["seconds"])
        Path(settings["file"]).write_text("whole")

    Thread(target=write).start()
    return key


def test_a_thread_of_the_user_finishes_its_file_after_the_last_run(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(_workers, "_GRACE_SECONDS", 0)
    runs = {key: {"seconds": 0.5, "file": str(tmp_path / key)} for key in "ab"}
    assert sorted(compute_runs(runs, 2, start_writer)) == ["a", "b"]
    assert [(tmp_path / key).read_text() for key in runs] == ["whole"] * 2
    assert not caplog.text


def test_an_endless_thread_does_not_keep_a_study_from_ending(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(_workers, "_GRACE_SECONDS", 0)
    monkeypatch.setattr(_workers, "_ENDING_SECONDS", 0.1)
    others = set(active_children())
    assert [*compute_runs({"a": {"seconds": 3600, "file": str(tmp_path / "a")}}, 2, start_writer)] == ["a"]
    assert "a worker of the study is killed" in caplog.text
    assert set(active_children()) <= others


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
