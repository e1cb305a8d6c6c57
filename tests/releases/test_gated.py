"""Runs and studies that need a gate reach the results of their release. ``store_gated.py`` makes them."""

from __future__ import annotations

import json
import tomllib
from functools import partial
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest

from dmtl import join, plan, spawn
from dmtl.algorithms._mixed_model.byzantine import FitRehearsal
from dmtl.experiment.config import parse_config
from dmtl.formats import host_files, table
from dmtl.formats.settings import detect_format
from dmtl.results._resumed_loops import append_continuations
from dmtl.results.files import read_events, read_rank_logs
from tests.experiment.test_plan import together
from tests.releases.store import models
from tests.releases.store_gated import (
    GATED,
    RUNS,
    STUDIES,
    STUDY_OPTIONS,
    draw_table,
    keep_only_checkpoint,
    read_twin_errors,
)
from tests.support.archives import unpack
from tests.support.commands import dmtl

pytestmark = pytest.mark.every_case

TOLERANCE = 1e-8
"""The allowed difference, as a share of the largest weight. Other processors round differently."""
CORRECTED = {"nearest-tasks": ("effects could be biased", 0.05)}
"""The runs whose models a correction changes, with its words and their tolerance."""


@pytest.fixture
def unpacked(name, tmp_path, monkeypatch):
    unpack(GATED / f"{name}.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)


def run(arguments: str) -> str:
    done = dmtl(*arguments.split())
    assert done.code == 0, done.stderr
    return done.stderr


def assert_results(name: str, folder: str, printed: str) -> None:
    words, tolerance = CORRECTED.get(name, ("", TOLERANCE))
    assert words in printed
    known = json.loads(Path("known.json").read_text())
    scale = np.abs(known["models"]).max()
    np.testing.assert_allclose(models(Path(folder)), known["models"], rtol=0, atol=tolerance * scale)
    if known["twin_errors"]:
        np.testing.assert_allclose(read_twin_errors(Path(folder)), known["twin_errors"], rtol=TOLERANCE)


def read_losses() -> dict[str, list[tuple[float, int]]]:
    """Return the final loss and the rounds of each rank, for each run of the study by its key."""
    runs = map(json.loads, Path("stored/runs.jsonl").read_text().splitlines())
    return {run["key"]: [(row["loss"], row["rounds"]) for row in run["rows"]] for run in runs}


@pytest.mark.parametrize("name", RUNS | STUDIES)
def test_a_case_has_a_format_before_its_gate(unpacked, name):
    case = (RUNS | STUDIES)[name]
    if name in RUNS:
        stored_format = detect_format(tomllib.loads(Path("stored/config.toml").read_text()))
    else:
        stored_format = json.loads(Path("stored/study.json").read_text())["format"]
    assert stored_format == case.format < getattr(table, f"FIRST_FORMAT_WITH_{case.gate}")


@pytest.mark.parametrize("name", RUNS)
def test_a_run_repeats_and_resumes(unpacked, name):
    assert_results(name, "again", run("run -q --config stored/config.toml --out again"))
    assert_results(name, "stored", run("run -q --resume stored"))


@pytest.mark.parametrize("name", RUNS)
def test_the_repetition_of_a_run_repeats_and_resumes(unpacked, name):
    with patch("pathlib.Path.unlink"):  # The run would delete its first checkpoint.
        run("run -q --config stored/config.toml --out again")
    keep_only_checkpoint(Path("again"), RUNS[name].checkpoint)
    assert_results(name, "third", run("run -q --config again/config.toml --out third"))
    assert_results(name, "again", run("run -q --resume again"))


@pytest.mark.parametrize("name", STUDIES)
def test_a_study_computes_its_lost_runs_again(unpacked, name):
    stored_losses = read_losses()
    Path("stored/runs.jsonl").write_text("")
    run(f"study {STUDIES[name].arguments} {STUDY_OPTIONS}")
    losses = read_losses()
    assert losses.keys() == stored_losses.keys()
    for key, wanted in stored_losses.items():
        np.testing.assert_allclose(losses[key], wanted, rtol=TOLERANCE)


@pytest.mark.parametrize(("number", "last_round"), [(11, 8), (12, 5)])
def test_the_starts_of_a_loop_are_ordered_by_time_until_they_are_numbered(number, last_round, tmp_path, monkeypatch):
    """The clock runs backwards, so that the two orders differ."""

    def train(subfolder, exchanges):
        with join(out=str(tmp_path)) as peer:
            peer.begin_in(str(tmp_path / subfolder))
            for _ in range(exchanges):
                peer.average(np.ones(1))

    for index, (subfolder, exchanges) in enumerate([("", 4), ("from-4", 4), ("from-2", 3)]):
        monkeypatch.setattr(host_files, "time", lambda index=index: 1e9 - 3600 * index)
        spawn(partial(train, subfolder, exchanges), ranks=2)
    for path in tmp_path.rglob("*.jsonl"):
        path.write_text(path.read_text().replace(f'"format": {table.FORMAT}', f'"format": {number}'))
    events, _ = read_events(append_continuations(tmp_path, read_rank_logs(tmp_path))[0])
    assert events[-1]["round"] == last_round


def test_every_process_of_format_2_can_hash_all_generated_rows():
    config = parse_config({"data": "synthetic:rows=4000,features=9", "algorithm": "local", "ranks": 2, "format": 2})
    assert {own_plan.exact_identity for own_plan, *_ in together(config, 2)} == {plan(config).exact_identity}


@pytest.mark.parametrize("number", [6, 7])
def test_distrust_of_the_majority_is_a_choice_only_from_format_7_on(number):
    def plan_method(**settings):
        return plan(parse_config({"ranks": 3, "rounds": 5, "format": number} | settings))

    warnings = plan_method(algorithm="empirical-bayes:trust_majority=false").warnings
    assert any("no effect without sealed" in text for text in warnings) == (number == 7)
    method = plan_method(algorithm="auto:trust_majority=false", task="mlp:hidden=4").method
    assert method.trust_majority is {6: None, 7: False}[number]
    seals = plan_method(algorithm="empirical-bayes:sealed=true").algorithm.seals
    assert type(seals).__name__ == {6: "FormerSeals", 7: "Seals"}[number]


@pytest.mark.parametrize("number", [13, 14])
def test_a_forgery_is_offered_to_the_complete_rows_only_from_format_14_on(number, tmp_path):
    table_with_gaps = draw_table("")
    table_with_gaps.loc[::20, "b"] = np.nan
    table_with_gaps.to_csv(tmp_path / "rows.csv", index=False)
    settings = {
        "data": {"name": "file", "path": str(tmp_path / "rows.csv"), "task": "site", "missing": "mean"},
        "algorithm": "mixed-model:complete_rows=true",
        "byzantine": [{"ranks": [1], "attack": "forge"}],
    }
    choose = FitRehearsal.choose_forgeries
    with patch.object(FitRehearsal, "choose_forgeries", autospec=True, side_effect=choose) as choices:
        plan(parse_config(settings | {"format": number})).node(1)
    has_earlier_choice = [call.args[3] is not None for call in choices.call_args_list]
    assert has_earlier_choice == [False, number == 14]
