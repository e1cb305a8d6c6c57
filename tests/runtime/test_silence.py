"""A run that shows nothing for some seconds says what it is doing."""

import re
import sys
from importlib import import_module

import pytest

from dmtl import load, plan, simulate
from dmtl.cli._console import print_notice
from dmtl.core._activity import list_activities, name_steps
from dmtl.runtime import _silence
from dmtl.runtime.observers import Observer
from dmtl.runtime.runner import Runner
from tests.support.commands import dmtl
from tests.support.waiting import wait_until

DATA = "synthetic:rows=20,features=2,classes=2"


def hold_until_named(monkeypatch, module_name, function_name, read_output):
    """Let the first call of a function in each outermost activity last until the output names that activity."""
    module = import_module(module_name)
    function = getattr(module, function_name)

    def wait_and_call(*arguments):
        wait_until(lambda: list_activities()[0] in read_output())
        return function(*arguments)

    monkeypatch.setattr(module, function_name, wait_and_call)
    monkeypatch.setattr(_silence, "MAX_SILENCE", 0.005)


def test_local_fits_the_search_the_population_and_the_twin_show_their_progress(monkeypatch, tmp_path):
    hold_until_named(monkeypatch, "dmtl.stats.mixed.own_task", "Alone", lambda: sys.stderr.getvalue())
    hold_until_named(monkeypatch, "dmtl.stats.mixed.population", "compute_hat_blocks", lambda: sys.stderr.getvalue())
    options = f"--data {DATA} --ranks 5 --topology complete --algorithm auto --byzantine 1 --attack forge"
    done = dmtl("run", *options.split(), "--out", str(tmp_path))
    assert done.code == 0, done.stderr
    for text in ("local fit 4 of 5", "the attackers try forgery 2 of 3", "fitting the population", "running again"):
        assert re.search(rf"^dmtl: {text}.* \(\d+ s\)$", done.stderr, re.MULTILINE), text


def test_a_simulation_shows_them_on_a_terminal(monkeypatch):
    lines = []
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setattr("dmtl.runtime.runner.show_line", lines.append)
    hold_until_named(monkeypatch, "dmtl.stats.mixed.own_task", "Alone", lambda: "".join(lines))
    simulate("complete", algorithm="auto", data=DATA, ranks=3)
    assert "local fit 3 of 3" in "".join(lines)


def test_a_quiet_run_stays_silent(monkeypatch, tmp_path):
    monkeypatch.setattr(_silence, "MAX_SILENCE", 0.0001)
    assert " s)" not in dmtl("run", "--quiet", "--ranks", "3", "--rounds", "50", "--out", str(tmp_path)).stderr


def test_other_output_postpones_the_line(monkeypatch):
    now = [0.0]
    readings = []
    lines = []
    monkeypatch.setattr(_silence, "monotonic", lambda: readings.append(now[0]) or now[0])
    monkeypatch.setattr(_silence, "MAX_SILENCE", 0.01)
    _silence.record_phase("training")
    print_notice("round 1")
    with _silence.break_silence(lines.append, True):
        now[0] = 0.008
        print_notice("round 2")
        now[0] = 0.016
        wait_until(lambda: readings.count(0.016) > 3)
        assert not lines
        now[0] = 2.0
        wait_until(lambda: lines)
    assert lines == ["training (2 s)"]


def test_a_loop_that_fails_leaves_no_activity():
    def divide():
        for number in name_steps("division", [1, 0]):
            assert 1 / number

    with pytest.raises(ZeroDivisionError):
        divide()
    assert not list_activities()


def test_a_run_without_a_named_activity_says_how_far_it_has_come(monkeypatch):
    lines = []

    class Slow(Observer):
        def on_begin(self):
            wait_until(lambda: any(line.startswith("preparing the first round (") for line in lines))

        def on_evaluation(self, evaluation):
            wait_until(lambda: any(line.startswith(f"round {evaluation.round} (") for line in lines))

    monkeypatch.setattr(_silence, "MAX_SILENCE", 0.005)
    with _silence.break_silence(lines.append, True):
        Runner(plan(load({"data": DATA, "ranks": 3, "rounds": 2})), observers=[Slow()], progress=False).run(judge=False)
