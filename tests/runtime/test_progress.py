"""The progress of a run: lines in a batch log, a bar on a terminal, nothing from quiet ranks."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from types import SimpleNamespace

import pytest

import dmtl
from dmtl.algorithms.wrappers._personalised.method import Personalised
from dmtl.cli import start
from dmtl.runtime import _last_step_clock
from dmtl.runtime.observers import Observer
from dmtl.runtime.runner import Runner

BAR = """
import dmtl, dmtl.runtime.progress
dmtl.runtime.progress.PROGRESS_DELAY = 0
from dmtl.runtime.runner import Runner
Runner(dmtl.plan(dmtl.load({"ranks": 3, "rounds": 4}))).run()
"""


def flatten(round):
    return 1 / min(round, 20)


def shown(
    capsys, monkeypatch, first=True, quiet=False, curve=lambda round: 1 / round, begin=1, loss=None, held=2, **settings
):
    now = [0.0]
    monkeypatch.setattr(start, "monotonic", lambda: now[0])
    plan = dmtl.plan(dmtl.load({"ranks": 3, "algorithm": "diffusion", "rounds": 100, **settings}))
    console = start.Console(plan, SimpleNamespace(first=first), quiet)
    nodes = [plan.node(rank) for rank in range(held)]
    for round in range(begin, 101):
        now[0] += 0.5
        losses = {"loss": loss(round) if loss else 1 / round}
        numbers = [losses | {"test_rmse": round if rank in plan.byzantine else curve(round)} for rank in range(held)]
        console.on_evaluation(SimpleNamespace(round=round, losses=[1 / round], nodes=nodes, numbers=numbers))
    return capsys.readouterr().err.splitlines()


def test_the_time_left_of_a_resumed_run_follows_from_its_own_rounds(capsys, monkeypatch):
    assert shown(capsys, monkeypatch, begin=60)[0] == "dmtl: round 70 of 100, loss 0.01429, about 15 s left"


def test_a_run_with_a_goal_shows_no_time_left(capsys, monkeypatch):
    line = shown(capsys, monkeypatch, rounds=1211, stop="settled=0.1%")[0]
    assert line.startswith("dmtl: round ")
    assert "left" not in line


def test_a_flat_error_of_the_honest_ranks_is_told_once_after_twice_its_rounds(capsys, monkeypatch):
    lines = shown(capsys, monkeypatch, curve=flatten, loss=flatten, byzantine=[0, 2])
    (index,) = [index for index, line in enumerate(lines) if "has stayed within" in line]
    assert lines[index - 1].startswith("dmtl: round 44 ")
    assert "test RMSE has stayed within 1 % of 0.05 since round 20." in lines[index]


def test_a_process_that_lacks_an_honest_rank_advises_no_fewer_rounds(capsys, monkeypatch):
    assert "--rounds" not in "".join(shown(capsys, monkeypatch, curve=flatten, loss=flatten))


@pytest.mark.parametrize(
    "settings",
    [
        {"curve": lambda round: 1 + round % 2},
        {"curve": lambda round: float("nan"), "loss": lambda round: 1 / round},
        {"curve": lambda round: 1, "algorithm": "auto"},
    ],
)
def test_an_error_that_swings_or_waits_for_a_later_stage_has_not_stopped(capsys, monkeypatch, settings):
    assert "has stayed within" not in "".join(shown(capsys, monkeypatch, **{"ranks": 2, "loss": flatten} | settings))


@pytest.mark.parametrize(
    ("settings", "has_stopped"),
    [
        ({}, True),
        ({"loss": lambda round: 1 - round / 2000}, False),
        ({"loss": lambda round: 1 / round}, False),  # The end of this run says that it has not converged.
        ({"data": "produc", "tasks": "0-8", "ranks": 9, "held": 9}, False),
    ],
)
def test_a_run_that_has_hardly_begun_or_still_lowers_its_loss_has_not_stopped(
    capsys, monkeypatch, settings, has_stopped
):
    lines = shown(capsys, monkeypatch, curve=lambda round: 1, **{"ranks": 2, "loss": flatten} | settings)
    assert ("has stayed within" in "".join(lines)) == has_stopped


def test_a_batch_log_gets_a_plain_line_every_few_seconds(capsys, monkeypatch):
    lines = shown(capsys, monkeypatch)
    assert lines[0] == "dmtl: round 11 of 100, loss 0.09091, about 44 s left"
    assert len(lines) == 9
    assert not any("\r" in line for line in lines)


@pytest.mark.parametrize("who", [{"quiet": True}, {"first": False}])
def test_a_quiet_rank_and_all_but_the_first_print_nothing(capsys, monkeypatch, who):
    assert shown(capsys, monkeypatch, **who) == []


PERSONALISED = {
    "data": "synthetic:features=3",
    "algorithm": "laplacian:strength=1",
    "screen": "median",
    "personalise": True,
}


def test_an_estimate_without_the_last_step_says_so(capsys, monkeypatch):
    assert shown(capsys, monkeypatch, **PERSONALISED)[0].endswith("about 44 s left before personalising")


@pytest.mark.parametrize(("byzantine", "steps"), [([], 50), ([7], 100)])
def test_the_last_step_is_predicted_shown_and_taken_once(capsys, monkeypatch, byzantine, steps):
    """On this clock a round takes six seconds and a last step one. An attacker adds the steps of the twin."""
    settings = {**PERSONALISED, "ranks": 50, "rounds": 3, "eval_every": 1, "byzantine": byzantine}
    quiet = Runner(dmtl.plan(dmtl.load(settings)), progress=False).run()
    now = [0]
    personalise = Personalised._personalise

    def take_a_second(*arguments):
        now[0] += 1
        return personalise(*arguments)

    class SlowRounds(Observer):
        def on_evaluation(self, evaluation):
            now[0] += 6 * (evaluation.round > 0)

    monkeypatch.setattr(Personalised, "_personalise", take_a_second)
    for module in (start, _last_step_clock):
        monkeypatch.setattr(module, "monotonic", lambda: now[0])
    plan = dmtl.plan(dmtl.load(settings))
    console = start.Console(plan, SimpleNamespace(first=True), quiet=False)
    outcome = Runner(plan, observers=[SlowRounds(), console], measures_attack=True).run()

    lines = [line for line in capsys.readouterr().err.splitlines() if line.endswith(" s left")]
    assert lines[0].startswith("dmtl: round 2 of 3,")
    assert lines[0].endswith(f"about {6 + steps} s left")
    assert lines[1:] == [
        f"dmtl: personalising, {100 * done // steps} % done, about {steps - done} s left" for done in range(6, steps, 6)
    ]
    assert now[0] == 3 * 6 + steps + 1  # One rank has tried the step early.
    assert [state.x.tobytes() for state in outcome.states] == [state.x.tobytes() for state in quiet.states]


def test_a_terminal_shows_a_bar_for_a_long_run_of_the_library_too():
    master, slave = pty.openpty()
    process = subprocess.Popen([sys.executable, "-c", BAR], stderr=slave, env={**os.environ, "TERM": "xterm"})
    os.close(slave)
    seen = b""
    try:
        while chunk := os.read(master, 4096):
            seen += chunk
    except OSError:  # the other end is closed
        pass
    os.close(master)
    assert process.wait(timeout=60) == 0
    assert "4/4" in seen.decode()
    assert "loss " in seen.decode()
