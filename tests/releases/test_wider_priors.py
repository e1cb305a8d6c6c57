"""A stored run of classifiers says whether it began without the step that widens their priors."""

import tomllib

import msgspec
import numpy as np
import pytest
from dmtl.results.earlier.corrections import describe_correction

import dmtl
from dmtl.experiment.config import to_toml
from dmtl.study._comparison import WIDER_PRIORS
from tests.releases.store import models
from tests.support import commands

WORDS = "may choose a wider prior"
STORED_VALUE = "may_widen_priors = true\n"


def write_table(folder, classes=3):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(120, 3))
    y = (x + rng.normal(size=x.shape) / 4)[:, :classes].argmax(axis=1)
    np.savez(folder / "rows.npz", X=x, y=y, task=np.arange(120) % 4)
    return str(folder / "rows.npz")


def run(*arguments):
    done = commands.dmtl(*map(str, arguments))
    assert done.code == 0, done.stderr
    return " ".join((done.stdout + done.stderr).split())


@pytest.mark.parametrize(
    ("algorithm", "classes", "is_affected"),
    [
        ("auto", 3, True),
        ("empirical-bayes", 3, True),
        ("auto", 2, False),
        ("auto:trust_majority=false", 3, False),
        ("mixed-model:random=1", 3, False),
        ("auto:summaries=false", 3, False),
        ("laplacian:strength=auto", 3, False),
    ],
)
def test_only_settings_without_the_stored_value_name_the_step(tmp_path, algorithm, classes, is_affected):
    plan = dmtl.plan(dmtl.load({"data": write_table(tmp_path, classes), "task": "softmax", "algorithm": algorithm}))
    assert not describe_correction(plan)
    text = to_toml(plan.config)
    assert not describe_correction(dmtl.plan(dmtl.load(tomllib.loads(text))))
    text = text.replace(STORED_VALUE, "")
    assert (WORDS in describe_correction(dmtl.plan(dmtl.load(tomllib.loads(text))))) == is_affected


def test_a_complete_dictionary_from_python_is_no_stored_run():
    settings = msgspec.to_builtins(dmtl.load({"task": "softmax", "algorithm": "mixed-model"}))
    assert dmtl.load(settings).planning.may_widen_priors is None


@pytest.mark.long
@pytest.mark.parametrize(("algorithm", "rounds"), [("auto", 2), ("empirical-bayes", 57)])
def test_a_stopped_run_takes_the_step_and_says_so(tmp_path, algorithm, rounds):
    settings = ["run", "-q", "--data", write_table(tmp_path), "--loss", "softmax", "--algorithm", algorithm]
    assert WORDS not in run(*settings, "--rounds", 60, "--out", tmp_path / "whole")
    run(*settings, "--rounds", rounds, "--out", tmp_path / "stopped")
    path = tmp_path / "stopped/config.toml"
    path.write_text(path.read_text().replace(STORED_VALUE, ""))
    assert WORDS in run("run", "-q", "--resume", tmp_path / "stopped", "--rounds", 60)
    assert models(tmp_path / "stopped") == models(tmp_path / "whole")


@pytest.mark.long
def test_a_study_names_its_runs_without_the_step_once_others_have_it(tmp_path):
    study = ["study", "--data", write_table(tmp_path), "--loss", "softmax", "--seeds", 1, "--jobs", 1]
    study += ["--out", tmp_path / "study", "--over"]
    assert "did not widen" not in run(*study, "algorithm=mixed-model")
    path = tmp_path / "study/runs.jsonl"
    path.write_text(path.read_text().replace(f'"{WIDER_PRIORS}"', '"training "'))
    assert "did not widen" not in run(*study, "algorithm=mixed-model")
    printed = run(*study, "algorithm=mixed-model,empirical-bayes")
    assert "For algorithm=mixed-model, an earlier release did not widen" in printed
