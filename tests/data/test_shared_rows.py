"""No row is a test row of one task and a training row of another."""

from __future__ import annotations

import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.cli.main import cli
from dmtl.data.split import TEST, is_training
from dmtl.planner.checked_run import get_datasets
from dmtl.planner.methods.folds import assign_folds
from dmtl.results.scores.reader import read_run
from dmtl.settings.config import parse_config

TARGETS = "file:table.csv,target=y0+y1+y2,missing=mean"


@pytest.fixture(autouse=True)
def _write_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    features = pd.DataFrame(rng.normal(size=(120, 2))).add_prefix("x")
    targets = pd.DataFrame(rng.normal(size=(120, 3))).add_prefix("y")
    features.join(targets).to_csv("table.csv", index=False)
    sites = {"task": np.repeat(["a", "b"], [100, 20]), "group": np.arange(120) // 2}
    features.join(targets.mask(rng.random((120, 3)) < 0.3)).assign(**sites).to_csv("gaps.csv", index=False)
    rare = pd.DataFrame({f"y{task}": (np.arange(120) // 3 == task).astype(int) for task in range(3)})
    features.join(rare).to_csv("rare.csv", index=False)


def list_parts(plan) -> pd.DataFrame:
    rows = np.concatenate(plan.rows)
    parts = np.concatenate([get_datasets(plan).parts(rank) for rank in range(len(plan.rows))])
    pool = plan.pool
    return pd.DataFrame({"group": pool.group[rows], "task": pool.task[rows], "y": pool.y[rows], "part": parts})


@pytest.mark.parametrize(
    "settings",
    [
        {"data": TARGETS},
        {"data": TARGETS.replace("table", "gaps")},
        {"data": TARGETS, "partition": "iid", "ranks": 4},
        {"data": "multi-mnist", "ranks": 2},
    ],
)
def test_a_row_has_one_part_and_one_fold_in_all_tasks(settings):
    plan = dmtl.plan(parse_config({**settings, "held_out": 0.25, "rounds": 1}))
    rows = list_parts(plan).assign(fold=assign_folds(plan, 5)[np.concatenate(plan.rows)])
    assert rows.groupby("group").size().max() > 1
    assert (rows.groupby("group")[["part", "fold"]].nunique() == 1).all(axis=None)
    assert set(rows.part) == {0, 1, 2, 3}
    assert set(rows.fold) >= set(range(5))
    if plan.pool.test is None:
        assert (rows.part == TEST).groupby(rows.task).mean().between(0.1, 0.5).all()


@pytest.mark.parametrize("seed", range(5))
def test_the_rare_class_of_every_target_is_divided_in_proportion(seed):
    rows = list_parts(dmtl.plan(parse_config({"data": TARGETS.replace("table", "rare"), "rounds": 1, "seed": seed})))
    positive = rows[rows.y == 1]
    assert is_training(positive.part).groupby(positive.task).sum().tolist() == [2, 2, 2]


def test_no_fold_of_a_site_is_smaller_than_a_summary_may_be():
    for name, site in pd.read_csv("gaps.csv").groupby("task"):
        site.drop(columns=["task", "group"]).to_csv(f"site-{name}.csv", index=False)
    plan = dmtl.plan(parse_config({"data": TARGETS.replace("table", "site-{task}"), "test": 0, "rounds": 1}))
    folds = assign_folds(plan, 5)
    sizes = np.concatenate([np.unique(folds[rows][folds[rows] >= 0], return_counts=True)[1] for rows in plan.rows])
    assert sizes.min() >= 9


def test_a_run_of_an_earlier_release_resumes_on_its_own_division_and_says_so(capsys):
    def run(*options: str) -> list[list[float]]:
        assert not cli.main(["run", *options], standalone_mode=False)
        return [rank.model.tolist() for rank in read_run(options[-1]).ranks]

    given = ["--data", TARGETS, "--algorithm", "diffusion", "--checkpoint-every", "2"]
    former = [*given, "--set", "shared_rows=apart"]
    whole = run(*former, "--rounds", "4", "--out", "whole")
    run(*former, "--rounds", "2", "--out", "stopped")
    stored = Path("stopped", "config.toml")
    stored.write_text(stored.read_text().replace('shared_rows = "apart"\n', ""))
    assert "shared_rows" not in tomllib.loads(stored.read_text())
    capsys.readouterr()
    assert run("--rounds", "4", "--resume", "stopped") == whole
    assert "test errors are too low" in " ".join(capsys.readouterr().err.split())
    run(*given, "--rounds", "2", "--out", "new")
    assert run("--rounds", "4", "--resume", "new") == run(*given, "--rounds", "4", "--out", "all") != whole
