"""Runs and studies whose rules have changed since. Each archive in gated/ has one, from a release before the change.

A run is left as after a crash, with one checkpoint. Beside it are the results that its release reached.
"""

import json
import tomllib
from pathlib import Path

import numpy as np
import pytest

from tests.releases.store import models
from tests.support.archives import unpack
from tests.support.commands import dmtl

pytestmark = pytest.mark.every_case

GATED = Path(__file__).parent / "gated"
UNCHANGED = ("silent-twin", "unsealed-lie", "tuned-screen", "inactive-links", "one-split", "same-rows")
"""The runs whose stored choices still exist, and lead to the same models."""
CHANGED = ("steep-column", "oscillation", "default-rho", "rotated-table", "rare-events", "all-features", "rare-class")
RELAYED = ("mixed-matchings", "nearest-tasks")
REFUSED = {"lists-in-text": "0.19.0", "no-honest-rank": "0.7.0"}
STUDIES = sorted({path.name.split(".")[0] for path in GATED.iterdir()} - {*UNCHANGED, *CHANGED, *RELAYED, *REFUSED})


@pytest.fixture(autouse=True)
def _unpacked(name, tmp_path, monkeypatch):
    unpack(GATED / f"{name}.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)


def run(arguments):
    done = dmtl(*arguments.split())
    assert done.code == 0, done.stderr
    return done


def contents():
    return {path: path.read_bytes() for path in Path("stored").iterdir()}


def read_twin_errors():
    lines = (line for path in sorted(Path("stored").glob("*.jsonl")) for line in path.read_text().splitlines() if line)
    influences = {event["rank"]: event["influence"] for event in map(json.loads, lines) if event.get("influence")}
    return [error for rank in sorted(influences) if (error := influences[rank]["silent_error"]) is not None]


@pytest.mark.parametrize("name", UNCHANGED)
def test_a_run_keeps_the_choices_that_still_exist(name):
    run("run -q --resume stored")
    known = json.loads(Path("known.json").read_text())
    scale = np.abs(known["models"]).max()
    np.testing.assert_allclose(models(Path("stored")), known["models"], rtol=0, atol=1e-8 * scale)
    if known["twin_errors"]:
        np.testing.assert_allclose(read_twin_errors(), known["twin_errors"], rtol=1e-8)


@pytest.mark.parametrize("name", CHANGED)
def test_a_run_goes_on_from_its_checkpoint_even_if_the_planner_now_decides_more(name):
    round = tomllib.loads(Path("stored/config.toml").read_text())["checkpoint_every"]
    said = run("run --resume stored").stderr
    assert said.count("an earlier release") == 1
    assert f"goes on from round {round}\n" in said
    assert np.isfinite(models(Path("stored"))).all()


@pytest.mark.parametrize("name", RELAYED)
def test_records_are_relayed_again_even_if_a_failed_start_has_rewritten_the_settings(name, monkeypatch):
    def crash(*arguments):
        raise KeyError("before the first checkpoint")

    with monkeypatch.context() as first_start:
        first_start.setattr("dmtl.runtime.runner.Runner.advance", crash)
        assert "before the first checkpoint" in dmtl("run", "--resume", "stored").stderr
    assert "starts again from round 0" in run("run --resume stored").stderr
    run("run -q --config stored/config.toml --out again")
    assert models(Path("stored")) == models(Path("again"))


@pytest.mark.parametrize("name", REFUSED)
def test_a_run_that_cannot_go_on_is_untouched_and_names_its_release(name):
    before = contents()
    done = dmtl("run", "--resume", "stored")
    assert done.code in (2, 5)
    assert f"finished by an earlier release (dmtl {REFUSED[name]})" in done.stderr
    assert "Bring back" not in done.stderr
    assert contents() == before


@pytest.mark.parametrize("name", STUDIES)
def test_a_study_is_reported_with_all_its_runs(name):
    before = contents()
    cells = run("report stored --format csv").stdout.splitlines()[1:]
    assert len(cells) >= max(1, len(Path("stored/runs.jsonl").read_text().splitlines()) - 2)
    assert contents() == before
