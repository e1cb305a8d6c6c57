"""Long tables whose tasks are several measures of the same people."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.data.collective import Recalled
from dmtl.planner.methods.folds import assign_folds
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.planner.test_plan import together

PEOPLE, MEASURES = 200, 6


def write_measures(path, correlation, has_classes=False):
    """Write measures with equal slopes, and return the features (people, 3) and the targets (people, measures)."""
    rng = np.random.default_rng(0)
    x = rng.normal(size=(PEOPLE, 3)).round(3)
    errors = correlation**0.5 * rng.normal(size=(PEOPLE, 1))
    y = 0.5 * x[:, :1] + errors + (1 - correlation) ** 0.5 * rng.normal(size=(PEOPLE, MEASURES))
    y = 1 * (y > 0) if has_classes else y
    frames = (pd.DataFrame(x).add_prefix("x").assign(measure=f"m{k}", y=y[:, k]) for k in range(MEASURES))
    pd.concat(frames).to_csv(path, index_label="person")
    return x, y


def fit(path, **options):
    return dmtl.fit(f"{path},group=person", "y", task="measure", **{"folds": 0, **options})


@pytest.mark.parametrize("options", [{}, {"random": "1", "robust": False}])
@pytest.mark.parametrize("correlation", [0.0, 0.4, 0.9])
def test_errors_are_those_of_a_regression_on_each_persons_mean(tmp_path, correlation, options):
    x, y = write_measures(tmp_path / "long.csv", correlation)
    rows = np.column_stack((x, np.ones(PEOPLE)))
    noise = np.linalg.lstsq(rows, y.mean(axis=1))[1][0] / (PEOPLE - 4)
    expected = np.sqrt(noise * np.diagonal(np.linalg.inv(rows.T @ rows)))[:3]
    summary = fit(tmp_path / "long.csv", **options).summary()
    assert np.mean([effect.se for effect in summary.effects[1:]] / expected) == pytest.approx(1, abs=0.15)
    for effect, error, task_effect in zip(summary.effects[1:], expected, summary.tasks[0].effects[1:], strict=True):
        assert not effect.certified or effect.certified.low < effect.low < effect.high < effect.certified.high
        assert task_effect.se > correlation**0.5 * 0.9 * error


def test_copies_of_a_class_say_no_more_than_one_of_them(tmp_path):
    write_measures(tmp_path / "long.csv", 1.0, has_classes=True)
    table = pd.read_csv(tmp_path / "long.csv")
    single = dmtl.fit(table[table.measure == "m0"].drop(columns="person"), "y", task="measure", folds=0).effects
    assert fit(tmp_path / "long.csv").effects.se[1:].to_numpy() == pytest.approx(single.se[1:].to_numpy(), rel=0.15)


def test_a_person_has_one_fold_in_all_measures(tmp_path):
    write_measures(tmp_path / "long.csv", 0.5)
    run = plan(parse_config({"data": f"{tmp_path / 'long.csv'},task=measure,group=person", "test": 0}))
    assert pd.Series(assign_folds(run, 5)).groupby(run.pool.group).nunique().max() == 1


def test_sites_that_only_number_their_patients_alike_share_no_rows(tmp_path):
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.integers(2, size=(200, 3))).add_prefix("x").assign(y=rng.normal(size=200))
    table.assign(task=np.arange(200) // 50, person=np.arange(200) % 50).to_csv(tmp_path / "sites.csv", index=False)
    assert plan(parse_config({"data": f"{tmp_path / 'sites.csv'},group=person"})).config.shared_rows is None


def write_days(path, subjects, add_columns, kept_share=1.0):
    """Write six days of each subject in six tasks. ``add_columns`` maps subjects and days to further features."""
    rng = np.random.default_rng(0)
    task, group, day = np.indices((6, subjects, 6)).reshape(3, -1)
    table = pd.DataFrame({"task": task, "group": group, "day": day, **add_columns(group, day)})
    table.assign(y=day + rng.normal(size=len(day)))[rng.random(len(day)) < kept_share].to_csv(path, index=False)
    return str(path)


TRAITS = np.random.default_rng(1).normal(size=PEOPLE).round(2)


@pytest.mark.parametrize(
    ("subjects", "add_columns", "kept_share", "expected"),
    [
        (8, lambda group, day: {}, 1.0, None),
        (100, lambda group, day: {}, 0.85, None),
        (8, lambda group, day: {"arm": group // 4}, 1.0, None),
        (60, lambda group, day: {"arm": group % 3}, 1.0, None),
        (8, lambda group, day: {"age": TRAITS[group]}, 1.0, "together"),
        (100, lambda group, day: {"age": TRAITS[group]}, 0.85, "together"),
        (60, lambda group, day: {"male": 1 * (TRAITS[group] > 0)}, 1.0, "together"),
        (8, lambda group, day: {"dose": TRAITS[group] * day}, 1.0, "together"),
    ],
)
def test_equal_features_show_the_same_people_only_if_they_tell_them_apart(
    tmp_path, subjects, add_columns, kept_share, expected
):
    path = write_days(tmp_path / "days.csv", subjects, add_columns, kept_share)
    assert plan(parse_config({"data": path})).config.shared_rows == expected


def test_a_job_and_a_stored_run_take_sites_with_one_design_for_separate_people(tmp_path):
    settings = {"data": write_days(tmp_path / "days.csv", 8, lambda group, day: {}), "topology": "complete"}
    job_plan = together(parse_config(settings), 6)[1][0]
    assert job_plan.config.shared_rows is None
    np.testing.assert_array_equal(job_plan.dataset(1).test_y, plan(parse_config(settings)).dataset(1).test_y)
    assert plan(parse_config({**settings, "shared_rows": "apart"})).config.shared_rows is None


def test_mpi_processes_find_the_same_people_and_get_the_summary_of_one_process(shared_job, tmp_path):
    write_measures(tmp_path / "long.csv", 0.8)
    options = ("--target", "y", "--task", "measure", "--folds", "2", "--out", str(tmp_path / "model"))
    shared_job(2, "fit", f"{tmp_path / 'long.csv'},group=person", *options)
    summary, expected = dmtl.load(tmp_path / "model").summary(), fit(tmp_path / "long.csv", folds=2).summary()
    assert summary.effects == expected.effects
    assert summary.validation.scores[0].model == expected.validation.scores[0].model


def test_a_rank_that_rejoins_finds_the_same_people(tmp_path):
    write_measures(tmp_path / "long.csv", 0.8)
    config = parse_config({"data": f"{tmp_path / 'long.csv'},task=measure,group=person", "topology": "complete"})
    first_plan, (first_node,), _ = together(config, MEASURES)[1]
    returned_plan = plan(first_plan.config, seat=Recalled(first_plan.answers(), 1))
    nodes = first_node, returned_plan.node(1)
    assert returned_plan.config.shared_rows == first_plan.config.shared_rows == "together"
    np.testing.assert_array_equal(*(node.algorithm.send(node.start().model, node.view) for node in nodes))
