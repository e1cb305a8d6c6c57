"""Everything that is stored says its format, and a newer format is refused in one sentence."""

from __future__ import annotations

import json
import pickle
import tomllib
from pathlib import Path

import numpy as np
import pytest

import dmtl as package
from dmtl.formats.table import FORMAT
from dmtl.settings.config import to_toml
from tests.releases.store import DRAWN, STUDY, own_loop
from tests.support.commands import dmtl

RUN = f"run {DRAWN} --algorithm laplacian --rounds 3 --out run -q".split()
NEWER_LINE = f"format = {FORMAT}", f"format = {FORMAT + 1}"
REFUSAL = f"has format {FORMAT + 1} and this dmtl reads formats 1 to {FORMAT}: upgrade dmtl."


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def assert_refused(words: str) -> None:
    done = dmtl(*words.split())
    said = [line for line in done.stderr.splitlines() if "goes on from" not in line]
    assert done.code == 5
    assert " ".join(" ".join(said).split()).endswith(REFUSAL)


def test_each_file_of_a_run_has_the_number():
    from safetensors import safe_open

    assert dmtl(*RUN).code == dmtl("unpack", "run", "0").code == 0
    with np.load("rank-0000.npz") as state, safe_open("rank-0000.safetensors", "numpy") as model:
        numbers = [int(state["format"]), int(model.metadata()["dmtl.format"])]
    numbers.append(tomllib.loads(Path("run/config.toml").read_text())["format"])
    numbers.append(json.loads(Path("run/graph.json").read_text())["format"])
    numbers.append(json.loads(Path("rank-0000.jsonl").read_text().splitlines()[0])["format"])
    assert numbers == [FORMAT] * 5


@pytest.mark.parametrize(
    ("writer", "words"),
    [
        ("settings.config", "run --config run/config.toml"),
        ("settings.config", "run --resume run"),
        ("settings.config", "report run"),
        ("settings.config", "watch --once run"),
        ("results.recorder", "report run"),
        ("results.recorder", "watch --once run"),
        ("results.storage.checkpoints", "run --resume run --rounds 4"),
        ("results.models.model_file", "export run --out model.onnx"),
    ],
)
def test_a_newer_file_of_a_run_is_refused(monkeypatch, writer, words):
    with monkeypatch.context() as later:
        if writer == "settings.config":
            later.setattr("dmtl.results.storage.folder.to_toml", lambda config: to_toml(config).replace(*NEWER_LINE, 1))
        else:
            later.setattr(f"dmtl.{writer}.FORMAT", FORMAT + 1)
        assert dmtl(*RUN).code == 0
    assert_refused(words)


def test_a_newer_run_does_not_disturb_the_one_beside_it():
    Path("newer").mkdir()
    Path("newer/config.toml").write_text(f"format = {FORMAT + 1}\n")
    assert dmtl(*RUN[:-1]).code == 0


def test_a_newer_study_is_refused():
    assert dmtl(*STUDY.split(), "--seeds", "1").code == 0
    grid = json.loads(Path("study/study.json").read_text())
    assert grid["format"] == FORMAT
    Path("study/study.json").write_text(json.dumps({**grid, "format": FORMAT + 1}))
    assert_refused("report study")
    assert_refused(STUDY)


def test_a_newer_pickle_is_refused(monkeypatch):
    assert dmtl(*RUN).code == 0
    monkeypatch.setattr("dmtl.results.models.trained.FORMAT", FORMAT + 1)
    with pytest.raises(package.ResultsError, match=REFUSAL):
        pickle.loads(pickle.dumps(package.load("run")))


@pytest.mark.slow
def test_a_newer_checkpoint_of_a_loop_is_refused(monkeypatch):
    monkeypatch.setattr("dmtl.peer._checkpoints.archive.FORMAT", FORMAT + 1)
    package.spawn(lambda: own_loop(1), ranks=2)
    with pytest.raises(package.ResultsError, match=REFUSAL):
        package.spawn(lambda: own_loop(2), ranks=2)
