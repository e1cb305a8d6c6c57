"""The estimators on data frames: a column of tasks, text, gaps and names, in the tools of scikit-learn."""

import pickle

import numpy as np
import pytest

import dmtl

pd = pytest.importorskip("pandas", reason="data frames need the optional package pandas")
pytest.importorskip("sklearn", reason="estimators need the optional package scikit-learn")

from sklearn.base import clone  # noqa: E402
from sklearn.calibration import CalibratedClassifierCV  # noqa: E402
from sklearn.compose import make_column_transformer  # noqa: E402
from sklearn.inspection import permutation_importance  # noqa: E402
from sklearn.model_selection import GridSearchCV, KFold, cross_val_predict  # noqa: E402
from sklearn.pipeline import make_pipeline  # noqa: E402
from sklearn.preprocessing import StandardScaler  # noqa: E402

from dmtl.runtime.runner import Runner  # noqa: E402

ALONE = {"algorithm": "local", "loss": "least-squares:l2=auto"}


def clinics():
    """Return rows of four clinics whose levels differ; the column "noise" has no effect."""
    rng = np.random.default_rng(0)
    clinic = np.arange(120) % 4
    frame = pd.DataFrame({"dose": rng.normal(size=120), "site": [f"c{index}" for index in clinic]})
    frame["noise"] = rng.normal(size=120)
    frame["ward"] = rng.choice(["inner", "outer"], 120)
    y = 5.0 * clinic + 2 * frame["dose"] + 3 * (frame["ward"] == "outer") + rng.normal(0, 0.3, 120)
    return frame, y.to_numpy()


def test_a_task_column_gives_the_bits_of_the_argument():
    frame, y = clinics()
    numbers = frame[["dose", "noise"]].to_numpy()
    expected = dmtl.MultiTaskRegressor("laplacian").fit(numbers, y, frame["site"]).predict(numbers, frame["site"])
    frame = frame.drop(columns="ward")
    for task, rows in (("site", frame), (1, frame), (-2, frame.to_numpy()), (1, frame.to_numpy().tolist())):
        model = dmtl.MultiTaskRegressor("laplacian", task=task).fit(rows, y)
        assert model.predict(rows).tolist() == expected.tolist()
        assert model.n_features_in_ == 3


def test_text_and_gaps_give_the_models_of_a_run_on_the_same_table(tmp_path):
    frame, y = clinics()
    frame.loc[:7, "dose"] = np.nan
    frame.loc[8:11, "ward"] = None
    frame.assign(y=y).to_parquet(tmp_path / "rows.parquet")
    data = f"{tmp_path / 'rows.parquet'},task=site,categories=onehot,missing=shrunk"
    plan = dmtl.plan(dmtl.load({"data": data, "algorithm": "laplacian", "test": 0}))
    model = pickle.loads(pickle.dumps(dmtl.MultiTaskRegressor("laplacian", task="site").fit(frame, y)))
    expected = [state.x for state in Runner(plan).run().states]
    np.testing.assert_array_equal([model.network_.model(task).models[0] for task in model.tasks_], expected)
    assert model.coef_names_.tolist() == ["dose", "noise", "ward=inner", "ward=outer"]
    assert model.feature_names_in_.tolist() == list(frame.columns)
    assert model.predict(frame).tolist() == model.network_.predict(frame).tolist()
    with pytest.warns(UserWarning, match="'attic', a category that the run has not seen"):
        model.predict(frame.assign(ward="attic"))
    with pytest.raises(ValueError, match="feature names should match"):
        model.predict(frame.rename(columns={"dose": "dosage"}))


def test_gaps_pass_in_new_rows_and_in_a_column_that_one_site_never_measured():
    frame, y = clinics()
    model = dmtl.MultiTaskRegressor("auto", task="site").fit(frame, y)
    assert model.predict(frame.assign(noise=np.nan)) == pytest.approx(model.predict(frame), abs=0.5)
    frame.loc[frame["site"] == "c1", "noise"] = np.nan
    with pytest.warns(UserWarning, match="the column 'noise' has no value in the training rows of 'c1'"):
        assert model.fit(frame, y).score(frame, y) > 0.99


def test_a_new_task_is_predicted_from_the_population_with_a_warning():
    frame, y = clinics()
    model = dmtl.MultiTaskRegressor("auto", task="site").fit(frame, y)
    assert "'auto' chose 'mixed-model'" in model.notes_[-1]
    assert b"dmtl" not in pickle.dumps(model.notes_)  # A private class in a pickle would have to stay for ever.
    typical = np.mean([model.predict(frame.assign(site=site)) for site in model.tasks_], axis=0)
    with pytest.warns(UserWarning, match="not in the run.*c9"):
        assert model.predict(frame.assign(site="c9")) == pytest.approx(typical, abs=0.5)


def test_a_polars_frame_gives_the_same_predictions():
    polars = pytest.importorskip("polars", reason="polars is not installed")
    frame, y = clinics()
    model = dmtl.MultiTaskRegressor(**ALONE, task="site")
    expected = clone(model).fit(frame, y).predict(frame)
    rows = polars.from_pandas(frame)
    assert model.fit(rows, y).predict(rows).tolist() == expected.tolist()


def test_searches_and_inspections_work_without_metadata_routing():
    frame, y = clinics()
    folds = KFold(2, shuffle=True, random_state=0)
    grid = {"algorithm": ["diffusion", "local"]}  # One common model cannot fit the levels, and comes first.
    model = dmtl.MultiTaskRegressor(task="site")
    search = GridSearchCV(model, grid, cv=folds, scoring="neg_root_mean_squared_error").fit(frame, y)
    assert search.best_params_ == {"algorithm": "local"}
    assert np.std(search.predict(frame) - y) < 0.5
    assert np.std(cross_val_predict(search.best_estimator_, frame, y, cv=folds) - y) < 0.7
    importances = permutation_importance(search, frame, y, n_repeats=2, random_state=0).importances_mean
    assert frame.columns[np.argsort(importances)].tolist() == ["noise", "ward", "dose", "site"]


def test_a_classifier_can_be_calibrated_in_a_pipeline():
    frame, y = clinics()
    labels = np.where(frame["dose"] + 0.5 * np.sin(100 * y) > 0, "ill", "well")
    scale = make_column_transformer(
        (StandardScaler(), ["dose"]), remainder="passthrough", verbose_feature_names_out=False
    )
    model = make_pipeline(scale.set_output(transform="pandas"), dmtl.MultiTaskClassifier("auto", task="site"))
    assert CalibratedClassifierCV(model, cv=2).fit(frame, labels).score(frame, labels) > 0.8


def test_a_numbered_task_is_found_after_it_has_become_a_float():
    frame, y = clinics()
    frame["site"] = np.arange(120) % 4
    model = dmtl.MultiTaskRegressor(**ALONE, task="site").fit(frame, y)
    assert model.predict(frame.astype({"site": float})).tolist() == model.predict(frame).tolist()


@pytest.mark.parametrize(
    "tasks",
    [
        ["a", "a", None, "b"],
        ["a", "a", np.nan, "b"],
        ["a", "a", "", "b"],
        [1, 1, np.nan, 2],
        pd.array([1, 1, None, 2], dtype="Int64"),
        pd.Series(["a", "a", None, "b"], dtype="string"),
        pd.Categorical(["a", "a", None, "b"]),
    ],
)
def test_a_row_without_a_task_is_refused(tasks):
    with pytest.raises(ValueError, match=r"row 3 has a task without a name \(1 of 4"):
        dmtl.MultiTaskRegressor("auto").fit(np.eye(4), np.arange(4), tasks)
    with pytest.raises(ValueError, match="row 3 has a task without a name"):
        dmtl.MultiTaskRegressor("auto", task="site").fit(pd.DataFrame({"x": range(4), "site": tasks}), np.arange(4))


def test_a_task_may_be_called_none():
    frame, y = clinics()
    model = dmtl.MultiTaskRegressor(**ALONE, task="site").fit(frame.replace("c0", "None"), y)
    assert "None" in model.tasks_


def test_wrong_input_is_named():
    frame, y = clinics()
    for task, rows, tasks, message in (
        ("sight", frame, None, "unknown task column 'sight'"),
        ("site", frame.to_numpy(), None, "Give a data frame"),
        (7, frame, None, "its position, 0 to 3"),
        ("site", frame, frame["site"], "Give only one"),
        ("site", frame.assign(day=pd.Timestamp("2020-01-01")), None, "column 'day', row 1 is 2020-01-01, a date"),
        ("site", frame.assign(dose=np.inf), None, "column 'dose', row 1 is inf"),
    ):
        with pytest.raises(ValueError, match=message):
            dmtl.MultiTaskRegressor("auto", task=task).fit(rows, y, tasks)


def test_the_default_method_is_empirical_bayes():
    frame, y = clinics()
    default = clone(dmtl.MultiTaskRegressor(task="site")).fit(frame, y)
    for choice in ({"algorithm": "empirical-bayes"}, {"settings": {"algorithm": "empirical-bayes"}}):
        assert dmtl.MultiTaskRegressor(task="site", **choice).fit(frame, y).coef_.tolist() == default.coef_.tolist()


def test_a_feature_map_reaches_the_planner():
    frame, _ = clinics()
    y = frame["dose"] ** 2
    model = dmtl.MultiTaskRegressor(**ALONE, task="site", features="polynomial").fit(frame, y)
    assert model.score(frame, y) > 0.99


def test_a_name_that_could_mean_two_tasks_gets_neither_model():
    frame, y = clinics()
    first, second, *_ = frame["site"].unique()
    frame = frame.assign(site=frame["site"].replace({first: "north", second: "North"}))
    model = dmtl.MultiTaskRegressor("auto", task="site").fit(frame, y)
    with pytest.warns(UserWarning, match="NORTH"):
        ambiguous = model.predict(frame.assign(site="NORTH"))
    with pytest.warns(UserWarning, match="elsewhere"):
        assert ambiguous.tolist() == model.predict(frame.assign(site="elsewhere")).tolist()


def test_text_in_a_frame_of_polars_needs_no_pyarrow(monkeypatch):
    pl = pytest.importorskip("polars")
    frame, y = clinics()
    frame = frame.assign(ward=np.resize(["a", "b"], len(frame)))
    expected = dmtl.MultiTaskRegressor(**ALONE, task="site").fit(frame, y).predict(frame)
    rows = pl.DataFrame({name: frame[name].tolist() for name in frame})
    monkeypatch.setattr(pl.DataFrame, "to_pandas", lambda _: pytest.fail("that method imports pyarrow"))
    assert dmtl.MultiTaskRegressor(**ALONE, task="site").fit(rows, y).predict(rows).tolist() == expected.tolist()
