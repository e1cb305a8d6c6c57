"""The program itself: exit codes, both ways of starting it, and its threads."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import dmtl


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (["run", "--rounds", "x"], 2, "'x' is not a valid integer"),
        (["run", "--attack", "alie"], 2, "as in --byzantine 2"),
        (["run", "--byzantine", "two", "--attack", "alie"], 2, "--byzantine is 'two'"),
        (["report", "nowhere"], 5, "nowhere is not a run folder"),
        (["fly"], 2, "No such command 'fly'"),
    ],
)
def test_errors_of_the_user_have_an_exit_code_and_no_traceback(arguments, code, text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = dmtl(*arguments)
    assert done.code == code
    assert text in done.stderr
    assert "Traceback" not in done.stderr


def test_other_errors_end_with_1_and_a_traceback(monkeypatch):
    monkeypatch.setattr("dmtl.cli._commands.runs.make_settings_reader", lambda *_: {}["missing"])
    done = dmtl("run")
    assert done.code == 1
    assert "Traceback" in done.stderr
    assert "KeyError: 'missing'" in done.stderr


@pytest.mark.parametrize("way", [[sys.executable, "-m", "dmtl"], [str(Path(sys.executable).with_name("dmtl"))]])
def test_module_and_script_are_the_same_program(way, tmp_path):
    done = subprocess.run([*way, "report", "nowhere"], capture_output=True, text=True, timeout=60, cwd=tmp_path)
    assert done.returncode == 5
    assert done.stderr.startswith("dmtl: error: nowhere is not a run folder")


def test_each_rank_has_one_blas_thread_unless_the_environment_has_another_number(monkeypatch):
    names = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")
    for extra, expected in (({}, "111"), ({"DMTL_THREADS": "3"}, "333"), ({"OPENBLAS_NUM_THREADS": "2"}, "121")):
        with monkeypatch.context() as patch:
            for name in names:
                patch.delenv(name, raising=False)
            for name, value in extra.items():
                patch.setenv(name, value)
            assert dmtl("--version").code == 0
            assert "".join(os.environ[name] for name in names) == expected
