"""Sites with five wards of 30 rows, whose columns vary within the wards."""

import numpy as np
import pandas as pd
import pytest

import dmtl

RESIDUAL_SD = 1.25**0.5


def draw_wards(seed, has_classes=False, ward_sds=(1.0,) * 8):
    """Return the table, whose test rows each have a ward of their own, and the true slopes of the sites."""
    rng = np.random.default_rng(seed)
    slopes = [1, -1, 0.5, 0.5, 2] + 0.3 * rng.normal(size=(len(ward_sds), 5))
    ward = np.r_[np.arange(5).repeat(30), 5 + np.arange(200)]
    frames = []
    for site, ward_sd in enumerate(ward_sds):
        x = rng.normal(size=(len(ward), 5))
        y = x @ slopes[site] + ward_sd * rng.normal(size=205)[ward]
        y = 1 * (y + rng.logistic(size=len(y)) > 0) if has_classes else y + 0.5 * rng.normal(size=len(y))
        frame = pd.DataFrame(x).add_prefix("x")
        frames.append(frame.assign(y=y, site=site, ward=ward + 1000 * site, test=1 * (ward >= 5)))
    return pd.concat(frames).round(4), slopes


def fit(table, folder, **options):
    table[table.test == 0].drop(columns="test").to_csv(folder / "wards.csv", index=False)
    return dmtl.fit(f"{folder / 'wards.csv'},group=ward", "y", task="site", **{"folds": 0, **options})


def test_a_fit_finds_the_slopes_the_noise_and_the_uncertainty_of_the_levels(tmp_path):
    table, slopes = draw_wards(0)
    model, new = fit(table, tmp_path), table[table.test == 1]
    summary = model.summary()
    assert summary.between.residual_sd == pytest.approx(RESIDUAL_SD, rel=0.15)
    assert np.mean([summary.between.sd[f"x{k}"] for k in range(5)]) == pytest.approx(slopes.std(0).mean(), rel=0.15)
    assert np.sqrt(np.mean(np.square(model.task_effects.to_numpy()[:, 1:] - slopes))) < 0.06
    assert np.mean([task.effects[0].se for task in summary.tasks]) == pytest.approx(5**-0.5, rel=0.25)
    intervals = model.predict(new, interval=0.9)
    assert np.mean(intervals.high - intervals.low) == pytest.approx(2 * 1.645 * RESIDUAL_SD, rel=0.15)


def test_a_run_and_learning_alone_lose_nothing_by_knowing_the_wards(tmp_path):
    draw_wards(1)[0].to_csv(tmp_path / "wards.csv", index=False)
    grouped, plain = (
        dmtl.simulate(data=f"{tmp_path / 'wards.csv'},target=y,task=site,{grouping}=ward").summary()
        for grouping in ("group", "drop")
    )
    assert grouped.test_rmse.mean() < plain.test_rmse.mean()
    assert grouped.alone.mean() < plain.alone.mean()


def test_the_only_site_with_unlike_wards_keeps_the_units_and_the_range_of_its_columns(tmp_path):
    table, _ = draw_wards(2, ward_sds=(1.0,) + (0.0,) * 7)
    model = fit(table, tmp_path)
    assert not any(task.flagged for task in model.summary().tasks)
    assert model._tasks["0"].training_moments[1] == pytest.approx(1, abs=0.2)


def test_classes_keep_the_information_of_their_slopes_and_the_uncertainty_of_their_levels(tmp_path):
    table, _ = draw_wards(3, has_classes=True, ward_sds=(2.0,) * 8)
    grouped = fit(table, tmp_path).summary()
    plain = dmtl.fit(table[table.test == 0].drop(columns=["test", "ward"]), "y", task="site", folds=0).summary()
    errors = np.mean(
        [[[effect.se for effect in task.effects] for task in summary.tasks] for summary in (grouped, plain)], axis=1
    )
    assert errors[0, 1:] / errors[1, 1:] == pytest.approx(1, abs=0.2)
    assert errors[0, 0] / errors[1, 0] > 2.5


def test_mpi_processes_get_the_summary_of_one_process(shared_job, tmp_path):
    expected = fit(draw_wards(4, ward_sds=(1.0,) * 4)[0], tmp_path, folds=2).summary()
    options = ("--target", "y", "--task", "site", "--folds", "2", "--out", str(tmp_path / "model"))
    shared_job(2, "fit", f"{tmp_path / 'wards.csv'},group=ward", *options)
    summary = dmtl.load(tmp_path / "model").summary()
    assert (summary.effects, summary.between) == (expected.effects, expected.between)
