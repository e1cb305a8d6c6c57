"""Runs of the user's code or of a plug-in are computed again, unless a start resumes."""

import sys
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

import dmtl
from dmtl.cli.leaderboard import run_board
from dmtl.study.runs import read_stored_runs
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
SCREEN = """
import os
from pathlib import Path
FACTOR = float(Path("factor").read_text())
def screen(rows):
    if os.path.exists("stop") and Path("kept/runs.jsonl").read_text().count("\\n") >= int(Path("stop").read_text()):
        os.unlink("stop")
        raise KeyboardInterrupt
    assert FACTOR, "the factor is 0"
    return FACTOR * rows.mean(0)
"""
OPTIONS = {"data": "synthetic:rows=9", "ranks": 3, "topology": "complete", "rounds": 2, "algorithm": "diffusion"}
STUDY = ("study", *(f"--{key}={value}" for key, value in OPTIONS.items()), "--over=screen=mine.py:screen,median")


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    Path("mine.py").write_text(SCREEN)
    Path("factor").write_text("1")
    yield
    dmtl.inputs.places.forget_files()


def count_lines(out="kept"):
    return sum(len(file.read_text().splitlines()) for file in Path(out).glob("runs*.jsonl"))


def start(*options, out="kept"):
    """Return the number of runs that a start computes, and what it says."""
    count = count_lines(out)
    done = commands.dmtl(*STUDY, "--seeds=2", "--jobs=1", f"--out={out}", *options)
    assert done.code == 0, done.stderr
    return count_lines(out) - count, " ".join(done.stderr.split())


def report(out="kept"):
    return commands.dmtl("report", out, "--format=csv")


def assert_equal_to_a_new_folder():
    start(out="new")
    assert Path("kept/table.csv").read_text() == report().stdout == Path("new/table.csv").read_text()


def test_only_own_runs_are_repeated_and_the_start_says_why():
    assert start()[0] == 6
    old_table = report().stdout
    Path("factor").write_text("0.5")
    count, text = start("--resume")
    assert (count, "are kept, since this start continues an earlier one: 2." in text) == (0, True)
    count, text = start()
    assert (count, "computed again: 2. They use your code" in text) == (2, True)
    assert report().stdout != old_table
    assert_equal_to_a_new_folder()
    Path("mine.py").write_text(f"{SCREEN}\nFACTOR = 0.25")
    assert start("--resume")[0] == 2


@pytest.mark.parametrize("finished_count", [0, 1])
def test_a_stored_run_stays_until_its_successor_has_ended_and_resuming_repeats_the_rest(finished_count):
    start()
    Path("factor").write_text("0.5")
    Path("stop").write_text(str(6 + finished_count))
    with pytest.raises(KeyboardInterrupt):
        dmtl.run_study({"screen": ["mine.py:screen", "median"]}, seeds=2, out="kept", **OPTIONS)
    assert len(read_stored_runs(Path("kept"))) == 6
    assert f"{2 - finished_count} runs of your code in kept are from before" in " ".join(report().stderr.split())
    assert start("--resume")[0] == 2 - finished_count
    assert_equal_to_a_new_folder()


def test_a_successor_that_fails_hides_the_earlier_result():
    start()
    Path("factor").write_text("0")
    start()
    assert sum(run.has_failed for run in read_stored_runs(Path("kept")).values()) == 2


def test_parts_lose_no_work_and_never_mix_two_starts():
    assert [start(f"--part={part}/3")[0] for part in (1, 1, 2, 3)] == [2, 0, 2, 2]
    Path("factor").write_text("0.5")
    assert [start(f"--part={part}/3")[0] for part in (3, 3, 2)] == [1, 0, 0]
    assert not Path("kept/table.csv").exists()
    assert start("--part=1/3")[0] == 1
    assert_equal_to_a_new_folder()
    Path("factor").write_text("0.25")
    start()
    assert_equal_to_a_new_folder()


def test_a_batch_script_resumes():
    assert " study --resume " in commands.dmtl("slurm", "--", *STUDY).stdout


def test_the_runs_of_a_plug_in_are_repeated(monkeypatch):
    point = EntryPoint("theirs", "dmtl.screens.median:Median", "dmtl.screens")
    plugins = {"screen": {"theirs": point}}
    monkeypatch.setattr("dmtl.settings.registry._discover_plugins", lambda kind: plugins.get(kind, {}))
    counts = []
    for resume in (False, False, True):
        dmtl.run_study({"screen": ["theirs", "average"]}, seeds=1, out="kept", resume=resume, **OPTIONS)
        counts.append(count_lines())
    assert counts == [3, 4, 4]


def test_the_leaderboard_continues_an_unfinished_board_and_repeats_a_finished_one():
    runs = [(("mine", "setting", "none"), OPTIONS | {"screen": "mine.py:screen", "seed": seed}) for seed in (0, 1)]
    Path("stop").write_text("1")
    with pytest.raises(KeyboardInterrupt):
        run_board(runs, Path("kept"), 1)
    errors = run_board(runs, Path("kept"), 1)
    assert count_lines() == 2
    Path("factor").write_text("0.5")
    assert run_board(runs, Path("kept"), 1, resume=True) == errors != run_board(runs, Path("kept"), 1)
