"""Predictions with intervals, for new tasks, and from the folder of a single site."""

import io
import shutil

import numpy as np
import pytest
from scipy.special import expit, log_softmax

import dmtl
from dmtl.planner.common.saved_models import Facts, Model
from dmtl.planner.common.stored_inference import OwnPosterior
from dmtl.results.models.intervals import _compute_count_bounds, compute_posterior_bounds
from tests.support.commands import dmtl as command
from tests.support.sites import draw_sites

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


@pytest.fixture(scope="module")
def fitted(tmp_path_factory):
    """The folder of a fit on 40 rows of each of 12 sites, and 200 further rows of each."""
    table = draw_sites(12, 240)
    learnt = table.groupby("site").cumcount() < 40
    folder = tmp_path_factory.mktemp("fit") / "model"
    dmtl.fit(table[learnt], "dose", "site", folds=0, calibration=0.5, out=folder)
    return folder, table[~learnt]


def share_within(bounds, rows):
    return rows.dose.between(bounds.low, bounds.high).mean()


def predict(folder, rows, path, *options):
    rows.to_csv(path, index=False)
    done = command("predict", str(folder), "--data", str(path), *options)
    return done, pandas.read_csv(io.StringIO(done.stdout)) if done.code == 0 else None


@pytest.mark.parametrize("conformal", [False, True])
def test_intervals_cover_and_the_command_writes_the_same(conformal, fitted, tmp_path):
    folder, rows = fitted
    bounds = dmtl.load(folder).predict(rows, interval=0.9, conformal=conformal)
    assert 0.86 < share_within(bounds, rows) < 0.94
    _, written = predict(folder, rows, tmp_path / "new.csv", "--interval", "0.9", *["--conformal"] * conformal)
    np.testing.assert_allclose(written[["dose", "low", "high"]], bounds, rtol=1e-12)


@pytest.mark.parametrize("column", ["age", "ward"])
def test_the_interval_of_a_row_with_a_gap_allows_for_the_missing_value(column, fitted):
    folder, rows = fitted
    assert 0.85 < share_within(dmtl.load(folder).predict(rows.assign(**{column: None}), interval=0.9), rows) < 0.99


def test_a_conformal_margin_is_the_right_order_statistic(fitted):
    folder, rows = fitted
    model = dmtl.load(folder)
    scores = model._record.tasks["s0"].calibration
    assert len(scores) == 20
    bounds = model.predict(rows[:1], interval=0.9, conformal=True)
    assert (bounds.high - bounds.dose).item() == pytest.approx(scores[18])  # the 19th, as 0.9 * 21 = 18.9
    with pytest.warns(UserWarning, match="fewer than 99 calibration rows use those of all tasks"):
        model.predict(rows[:1], interval=0.99, conformal=True)
    with pytest.raises(dmtl.ConfigError, match="needs 999 calibration rows, and this folder has 240"):
        model.predict(rows[:1], interval=0.999, conformal=True)


def test_a_new_task_gets_the_population_and_with_a_few_rows_its_own_model(fitted, tmp_path):
    model = dmtl.load(fitted[0])
    rows = draw_sites(60, 30, seed=1, prefix="new")
    first = rows.groupby("site").cumcount() < 5
    with pytest.warns(UserWarning, match="not in the run are predicted by the population model"):
        before = model.predict(rows[~first], interval=0.9)
    after = model.adapt(rows[first]).predict(rows[~first], interval=0.9)
    assert share_within(before, rows[~first]) > 0.75
    assert 0.85 < share_within(after, rows[~first]) < 0.95
    assert (after.high - after.low).mean() < 4.2 < 7 < (before.high - before.low).mean()

    rows[first].to_csv(tmp_path / "few.csv", index=False)
    done = command("fit", str(tmp_path / "few.csv"), "--from", str(fitted[0]), "--out", str(tmp_path / "new"))
    assert done.code == 0, done.stderr
    _, written = predict(tmp_path / "new", rows[~first], tmp_path / "new.csv", "--interval", "0.9")
    np.testing.assert_allclose(written[["dose", "low", "high"]], after, rtol=1e-9)
    with pytest.raises(dmtl.ConfigError, match="'s0' was in the run"):
        model.adapt(fitted[1])


@pytest.mark.parametrize("cuts", [[42], [39, 45]])
def test_a_new_task_learns_its_own_level_of_classes(cuts):
    def classify(table):
        return table.assign(dose=np.array(["low", "mid", "top"])[np.digitize(table.dose, cuts)])

    model = dmtl.fit(classify(draw_sites(8, 40, seed=2)), "dose", "site", folds=0)
    rows = draw_sites(1, 330, seed=1, prefix="new", level_sd=0)
    rows = classify(rows.assign(dose=rows.dose + 5))
    with pytest.warns(UserWarning, match="population model"):
        before = np.mean(model.predict(rows[30:]) != rows.dose[30:])
    assert np.mean(model.adapt(rows[:30]).predict(rows[30:]) != rows.dose[30:]) < before / 2


@pytest.mark.parametrize(("loss", "classes"), [("poisson", 0), ("logistic", 2), ("softmax", 3)])
def test_intervals_of_counts_and_probabilities_match_draws_from_the_posterior(loss, classes):
    rng = np.random.default_rng(0)
    size = 6 if loss == "softmax" else 2
    root = rng.normal(0, 0.1, (size, size))
    parameters = rng.normal(1, 0.5, size)
    own = OwnPosterior(root @ root.T, 1.0, np.inf)
    facts = Facts("a", 1, classes=classes, task={"name": loss})
    model = Model(facts, parameters[None], np.ones(1), np.zeros(1), np.ones(1), None, own=own)
    row = np.array([0.5, 1.0])
    scores = row @ (parameters + rng.normal(size=(100_000, size)) @ root.T).reshape(100_000, 2, -1)
    if loss == "softmax":
        draws = np.exp(log_softmax(scores, axis=1))[:, scores.mean(axis=0).argmax()]
    else:
        draws = expit(scores) if classes else rng.poisson(20 * np.exp(scores))
    bounds = np.ravel(compute_posterior_bounds(model, row[None], np.array([20.0]), 0.9))
    np.testing.assert_allclose(bounds, np.quantile(draws, [0.05, 0.95]), rtol=0.02)


def test_counts_grow_with_the_exposure_of_new_rows():
    table = draw_sites(4).assign(days=np.tile([1.0, 30.0], 40))
    table["dose"] = np.random.default_rng(0).poisson(2 * table.days)
    model = dmtl.fit(table, "dose", "site", exposure="days", folds=0)
    np.testing.assert_allclose(model.predict(table), 2 * table.days, rtol=0.2)
    with pytest.warns(UserWarning, match="predictions are rates"):
        np.testing.assert_allclose(model.predict(table.drop(columns="days")) * table.days, model.predict(table))


@pytest.mark.parametrize("method", ["auto", "local", "nids"])
def test_the_folder_of_a_site_answers_for_others_only_with_a_model_of_all(method, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    table = draw_sites(3).drop(columns="ward")
    table.to_csv("table.csv", index=False)
    assert (
        command("run", "-q", "--data", "table.csv,target=dose,task=site", "--algorithm", method, "--out", "all").code
        == 0
    )
    assert command("unpack", "all", "1", "--out", "site").code == 0
    shutil.copy("all/config.toml", "site")
    rows = pandas.DataFrame({"site": ["s1", "s0", "nowhere"], "age": 50.0})
    done, written = predict("site", rows, "new.csv")
    own, other, unknown = written.dose
    if method == "nids":
        assert own == other == unknown
        return
    assert np.isnan(other)
    assert "no model in this folder" in done.stderr
    assert np.isnan(unknown) if method == "local" else unknown == pytest.approx(37, abs=3)
    assert unknown != own
    with pytest.raises(dmtl.ConfigError, match="'s0'"):
        dmtl.load("site").predict(rows)


@pytest.mark.parametrize(
    ("options", "text"), [(["--interval", "90"], "such as 0.9 for 90 %"), (["--conformal"], "need a level")]
)
def test_a_wrong_interval_is_refused(options, text, fitted, tmp_path):
    done, _ = predict(fitted[0], fitted[1][:2], tmp_path / "new.csv", *options)
    assert done.code == 2
    assert text in done.stderr


@pytest.mark.parametrize("dispersion", [0.0, 0.5])
@pytest.mark.parametrize("log_deviation", [0.5, 1.5, 2.5, 4.0])
def test_intervals_of_counts_keep_their_coverage_however_uncertain_the_mean_is(log_deviation, dispersion):
    rng = np.random.default_rng(0)
    means = rng.lognormal(2, log_deviation, 20_000)
    counts = rng.poisson(rng.gamma(1 / dispersion, means * dispersion) if dispersion else means)
    low, high = _compute_count_bounds(np.array([2.0]), np.array([log_deviation**2]), dispersion, upper_quantile=0.95)
    assert 0.89 < np.mean((low <= counts) & (counts <= high)) < 0.98
