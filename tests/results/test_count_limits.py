"""Predicted counts are limited in the same way at every entry point, and honest extrapolation is left alone."""

from __future__ import annotations

import pickle
from dataclasses import replace

import msgspec
import numpy as np
import pandas as pd
import pytest
from scipy.sparse import csr_array

import dmtl
from dmtl.data.poison import reverse_counts
from dmtl.data.pool import Dataset, RowValues
from dmtl.planner.common.saved_models import fill_model_defaults
from dmtl.tasks._count_limit import find_limit
from dmtl.tasks._poisson import Poisson
from tests.support.commands import dmtl as run_command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
LIMITED = "predicted counts of .* rows were limited"


@pytest.fixture(scope="module")
def sizes():
    """Eight sites whose counts are proportional to a skewed size. The last test row of each is very large."""
    rng = np.random.default_rng(0)
    size = rng.lognormal(size=(8, 20))
    size[:, -1] = 60
    site, row = np.divmod(np.arange(160), 20)
    return pd.DataFrame({"task": site, "size": size.ravel(), "y": rng.poisson(5 * size.ravel()), "test": row >= 15})


def run(table, folder, options):
    np.savez(folder / "rows.npz", X=table[["size"]], y=1.0 * table.y, task=table.task, test=table.test)
    files = ["--data", str(folder / "rows.npz"), "--out", str(folder / "run")]
    done = run_command("run", *files, "--topology", "complete", *options.split())
    assert done.code == 0, done.stderr
    return dmtl.load(folder / "run"), " ".join((done.stdout + done.stderr).split())


def make_data(x, y, new):
    return Dataset(x, 1.0 * y, x[:0], np.zeros(0), new, np.zeros(new.shape[0]))


@pytest.mark.parametrize(
    "options",
    [
        "--loss poisson --algorithm local:best=true",
        "--loss poisson --algorithm laplacian --screen auto --rounds 5",
        "--loss poisson --algorithm empirical-bayes --rounds 10 --byzantine 1 --attack label-flip --no-twin",
        "--loss poisson:bias=false --algorithm fedem --rounds 30 --dtype float32",
        "--loss negative-binomial --algorithm auto",
    ],
)
def test_metrics_and_predictions_have_the_same_limit(sizes, options, tmp_path):
    model, output = run(sizes, tmp_path, options)
    assert "of the test rows were limited" in output
    assert "were limited" in " ".join(str(run_command("report", str(tmp_path / "run"))).split())
    for task in (0, 5):
        rows = sizes[sizes.task == task]
        with pytest.warns(UserWarning, match=LIMITED + ".* in row 5"):
            predicted = model.predict(rows[rows.test][["size"]].to_numpy(), str(task))
        assert predicted.max() < 2.6 * (rows.y[~rows.test].max() + 1)
        rmse = np.sqrt(np.mean((predicted - rows.y[rows.test]) ** 2))
        assert model.table().test_rmse[str(task)] == pytest.approx(rmse, rel=1e-5)


def test_every_use_of_a_fit_is_limited_and_its_effects_stay(sizes):
    train = sizes[~sizes.test].drop(columns="test")
    model, plain = (dmtl.fit(train, "y", "task", loss=loss, folds=0) for loss in ("poisson", "poisson:limited=false"))
    pd.testing.assert_frame_equal(model.models, plain.models)
    new = pd.DataFrame({"task": ["0", "new"], "size": 60.0})
    assert plain.predict(new).min() > 1e5
    bounds = pickle.loads(pickle.dumps(model)).predict(new, interval=0.9)
    assert ((bounds.low <= bounds.y) & (bounds.y <= bounds.high)).all()
    assert 2 * train.y.max() < bounds.y[1] < 3 * train.y.max()
    adapted = model.adapt(train[train.task == 0].assign(task="new"))
    assert adapted.predict(new[1:]) == pytest.approx(bounds.y[0])
    estimator = dmtl.MultiTaskRegressor("auto", task="task", loss="poisson").fit(train.drop(columns="y"), train.y)
    with pytest.warns(UserWarning, match=LIMITED):
        assert estimator.predict(new[:1].assign(task=0)) == pytest.approx(bounds.y[0])


def test_a_simulation_warns(sizes):
    tasks = [(rows[["size"]].to_numpy(), 1.0 * rows.y.to_numpy()) for _, rows in sizes.groupby("task")]
    with pytest.warns(UserWarning, match=LIMITED):
        dmtl.simulate("ring", tasks, algorithm="local:best=true", loss="poisson", test=0.4)


@pytest.fixture(scope="module")
def growth():
    """Fits with and without the limit, of counts that grow by 22 % a day. Site 0 has 3 rows, and site 1 only zeros."""
    site, day = np.divmod(np.arange(160), 20)
    table = pd.DataFrame({"site": site, "day": day, "y": np.random.default_rng(0).poisson(np.exp(0.2 * day - 1))})
    table = table.assign(y=table.y * (site != 1))[(site > 1) | (day < 3)]
    return [dmtl.fit(table, "y", "site", loss=loss, folds=0) for loss in ("poisson", "poisson:limited=false")]


@pytest.mark.parametrize("site", ["0", "1", "2", "new"])
def test_a_forecast_of_growth_is_not_limited(growth, site):
    days = pd.DataFrame({"day": np.arange(40)})
    limited, plain = (model.predict(days, site) for model in growth)
    np.testing.assert_array_equal(limited, plain)
    assert limited[-1] > 200


def test_the_export_has_the_limit_and_its_trend(growth, tmp_path):
    runtime = pytest.importorskip("onnxruntime")
    days = np.array([[0.0], [40.0], [120.0]])
    growth[0].export(tmp_path / "model.onnx", "2")
    (exported,) = runtime.InferenceSession(tmp_path / "model.onnx").run(None, {"x": days})
    np.testing.assert_allclose(exported, growth[0].predict(days, "2"))
    assert exported[-1] < growth[1].predict(days, "2")[-1] / 100


def test_models_of_earlier_formats_have_no_limit(growth):
    model = growth[1].model("2")
    earlier = model._replace(facts=msgspec.structs.replace(model.facts, task={"name": "poisson"}))
    assert fill_model_defaults(earlier, 9).facts.task["limited"] is False


@pytest.mark.parametrize("convert", [np.asarray, csr_array])
def test_the_limit_follows_significant_and_constant_columns_but_no_skewed_or_idle_one(convert):
    rng = np.random.default_rng(0)
    x = np.column_stack([rng.uniform(-2, 2, 80), np.ones(80), rng.exponential(size=80), rng.uniform(-0.01, 0.01, 80)])
    model = np.array([1.0, 0.5, 0.5, 1.0, 0.0])
    task = Poisson().build(make_data(convert(x), rng.poisson(np.exp(x @ model[:4])), convert(x)))
    assert find_limit(task.parts.train, model, True).slopes.tolist() == [1.0, 0.5, 0.0, 0.0]
    assert np.isfinite(find_limit(task.parts.train, 1e300 * model, True).pack()).all()


def test_the_limit_does_not_hide_that_a_model_has_diverged():
    rng = np.random.default_rng(0)
    x = rng.uniform(1, 2, (30, 1))
    data = replace(make_data(x, rng.poisson(5, 30), x), test_y=np.full(30, 5.0))
    task = Poisson().build(data)
    with np.errstate(all="ignore"):
        assert task.evaluate(np.array([0.0, 50.0]))["test_rmse"] < 100
        assert not task.evaluate(np.array([0.0, np.inf]))["test_rmse"] < 1e6


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(("zeros", "is_followed"), [(2, True), (8, False)])
def test_the_limit_does_not_follow_a_column_that_piles_up_at_low_counts(zeros, is_followed, sign):
    days = np.r_[np.zeros(zeros), np.repeat(np.arange(1, 10), 2)]
    x = sign * days[:, None]
    task = Poisson().build(make_data(x, np.round(np.exp(0.3 * days)), sign * np.array([[25.0]])))
    assert (task.predictions(task.solution)[0] > 3 * task.parts.train.y.max()) == is_followed


def test_the_limit_does_not_follow_a_symmetric_size():
    rng = np.random.default_rng(0)
    x = rng.uniform(0, 3, (60, 1))
    task = Poisson().build(make_data(x, rng.poisson(100 * x[:, 0]), x))
    assert not find_limit(task.parts.train, task.solution, True).slopes.any()


@pytest.mark.parametrize("unit", [1.0, 365.0])
def test_the_limit_is_one_of_rates_and_hides_the_largest_count(unit):
    x = np.geomspace(0.01, 1, 8)[:, None]
    exposure = RowValues(np.full(8, unit), np.zeros(0), unit * np.array([1.0, 1000.0]))
    for largest in (90, 100):
        data = make_data(x, largest * x[:, 0], np.full((2, 1), 9.0))
        task = Poisson(l2="auto").build(replace(data, exposure=exposure))
        np.testing.assert_allclose(task.predictions(task.solution), [256, 256_000])


def test_flipped_counts_are_the_same_ones_in_reversed_order():
    data = make_data(np.zeros((4, 1)), np.array([3, 0, 20, 1]), np.zeros((0, 1)))
    assert reverse_counts(data, 1.0, np.random.default_rng(0)).y.tolist() == [1, 20, 0, 3]


@pytest.mark.parametrize(("day", "is_wild"), [(14, False), (22, True)])
def test_a_count_that_follows_a_trend_far_beyond_the_training_counts_has_a_warning(day, is_wild, tmp_path, recwarn):
    days = np.tile(np.arange(13), 6)
    counts = np.random.default_rng(0).poisson(np.exp(0.4 * days))
    table = pd.DataFrame({"task": np.arange(78) // 26, "size": days, "y": counts, "test": np.arange(78) % 26 == 5})
    model, _ = run(table, tmp_path, "--loss poisson --algorithm local:best=true")
    predicted = model.predict(np.array([[3.0], [day]]), "0")
    assert predicted[1] == pytest.approx(np.exp(0.4 * day), rel=0.4)
    notes = [str(warning.message) for warning in recwarn]
    assert any("1 of 2 rows are extrapolated" in note and "row 2" in note for note in notes) == is_wild
