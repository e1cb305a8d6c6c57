"""Code that a file names runs only if the user wrote that file, or says so."""

from __future__ import annotations

import os
import sys
import tomllib
from pathlib import Path

import pytest
import tomli_w

from dmtl.settings.stored_code import has_import_path
from tests.support.commands import dmtl

CODE = """
from dataclasses import dataclass
from pathlib import Path
from dmtl.tasks.logistic import Logistic
with Path("ran").open("a") as file:
    file.write("x")

@dataclass(frozen=True, slots=True)
class Mine(Logistic):
    def build(self, data):
        return Logistic.build(self, data)
"""
SMALL = (
    "--data",
    "synthetic:classes=2,rows=20",
    "--ranks",
    "3",
    "--stream",
    "1",
    "--rounds",
    "4",
    "--algorithm",
    "laplacian:step_size=0.5",
)


@pytest.fixture(autouse=True)
def _in_a_folder_and_a_home_of_its_own(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def write(path: str) -> str:
    """Write code that no other test has imported, and return its place."""
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(CODE)
    return f"{Path(path).absolute()}:Mine"


def ran() -> bool:
    """Whether the code ran since the last question."""
    file = Path("ran")
    existed = file.exists()
    file.unlink(missing_ok=True)
    return existed


@pytest.mark.parametrize("key", ["task", "data", "topology", "weights", "algorithm"])
def test_a_report_runs_no_code(key):
    assert dmtl("run", "-q", *SMALL, "--out", "run").code == 0
    own_task = write("run/own.py")
    config = Path("run/config.toml")
    spec = own_task if key == "weights" else {"name": own_task}

    config.write_text(tomli_w.dumps({**tomllib.loads(config.read_text()), key: spec}))
    done = dmtl("report", "--json", "run")
    assert done.code == 0
    assert "a report runs no code" in done.stderr
    assert not ran()


def test_an_own_run_resumes_and_the_same_folder_from_somebody_else_does_not(monkeypatch):
    task = write("own.py")
    assert dmtl("run", "-q", *SMALL, "--task", task, "--out", "run").code == 0
    assert ran()
    resume = ("run", "--resume", "run", "--rounds", "5")
    monkeypatch.delitem(sys.modules, task.rpartition(":")[0])  # A new process has not imported it.
    for text in ("", " "):  # an own run, and one that somebody has changed
        config = Path("run/config.toml")
        config.write_text(config.read_text().replace("rounds = 4", f"rounds = {text}4"))
        done = dmtl(*resume, "--print-config")
        assert (done.code, "which run/config.toml names" in done.stderr) == ((0, True) if not text else (2, False))
    monkeypatch.setenv("XDG_STATE_HOME", "elsewhere")
    refused = dmtl(*resume)
    assert refused.code == 2
    assert "read it, then add --trust-code" in refused.stderr
    assert dmtl("check", "--config", "run/config.toml").code == 2
    assert dmtl(*resume, "--task", task).code == 0  # typed
    assert dmtl(*resume, "--rounds", "6").code == 0  # written by this user since
    monkeypatch.setenv("XDG_STATE_HOME", "third")
    assert dmtl(*resume, "--rounds", "7", "--trust-code").code == 0


def test_a_settings_file_is_trusted_if_it_belongs_to_the_user(monkeypatch):
    task = write("own.py")
    Path("my.toml").write_text(f'data = "synthetic:classes=2,rows=20"\nranks = 3\nrounds = 2\ntask = "{task}"\n')
    done = dmtl("check", "--config", "my.toml")
    assert done.code == 0
    assert "which my.toml names" in done.stderr
    assert ran()
    monkeypatch.setattr(os, "getuid", lambda: 12345)
    assert dmtl("check", "--config", "my.toml").code == 2
    assert dmtl("check", "--config", "my.toml", "--trust-code").code == 0


@pytest.mark.parametrize("source", [("--config", "my.toml"), ("--over", "config=my.toml"), ("study.toml",)])
def test_a_study_decides_once_on_the_code_of_its_settings_file(source, monkeypatch):
    Path("my.toml").write_text(f'data = "synthetic:classes=2,rows=20"\nranks = 3\ntask = "{write("own.py")}"\n')
    Path("study.toml").write_text('config = "my.toml"')
    study = ("study", *source, "--over", "rounds=1,2", "--seeds", "1", "--jobs", "1")
    monkeypatch.setattr(os, "getuid", lambda: 12345)
    assert dmtl(*study).code == 2
    assert not ran()
    done = dmtl(*study, "--trust-code")
    assert (done.code, " ".join(done.stderr.split()).count("which my.toml names")) == (0, 1)


def test_code_among_the_values_of_a_study_is_not_ascribed_to_its_settings_file():
    Path("my.toml").write_text('data = "synthetic:classes=2,rows=20"\nranks = 3\nrounds = 2\n')
    values = f"task={write('own.py')},logistic"
    done = dmtl("study", "--config", "my.toml", "--over", values, "--seeds", "1", "--jobs", "1")
    assert (done.code, ran()) == (0, True)
    assert "runs the code" not in done.stderr


@pytest.mark.parametrize(
    ("text", "code"),
    [('name = "own.py:X"', True), ('module = "a.b:Net"', True), ('path = "data/x.csv"', False), ("test = 0.3", False)],
)
def test_a_configuration_that_names_code_is_recognised(text, code):
    assert has_import_path(text) is code
