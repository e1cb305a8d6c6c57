"""The progress of a run: lines in a batch log, a bar on a terminal, nothing from quiet ranks."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dmtl.cli import start

BAR = """
import dmtl, dmtl.runtime.progress
dmtl.runtime.progress.LONG = 0
from dmtl.runtime.runner import Runner
Runner(dmtl.plan(dmtl.load({"ranks": 3, "rounds": 4}))).run()
"""


def shown(capsys, monkeypatch, first=True, quiet=False):
    now = [0.0]
    monkeypatch.setattr(start, "monotonic", lambda: now[0])
    plan = SimpleNamespace(config=SimpleNamespace(stop="", rounds=100))
    console = start.Console(plan, SimpleNamespace(first=first), quiet)
    for round in range(1, 101):
        now[0] += 0.5
        console.on_evaluation(SimpleNamespace(round=round, losses=[1 / round]))
    return capsys.readouterr().err.splitlines()


def test_a_batch_log_gets_a_plain_line_every_few_seconds(capsys, monkeypatch):
    lines = shown(capsys, monkeypatch)
    assert lines[0] == "dmtl: round 11 of 100, loss 0.09091"
    assert len(lines) == 9
    assert not any("\r" in line for line in lines)


@pytest.mark.parametrize("who", [{"quiet": True}, {"first": False}])
def test_a_quiet_rank_and_all_but_the_first_print_nothing(capsys, monkeypatch, who):
    assert shown(capsys, monkeypatch, **who) == []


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
