"""The loss that the user names decides whether the targets are classes."""

import json

import numpy as np
import pandas as pd
import pytest
from scipy.io import savemat

import dmtl
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl as command

FORMS = ("csv", "parquet", "feather", "dta", "xlsx", "sav", "npz", "mat", "h5", "svm", "json", "folder")


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def draw_table(values):
    rng = np.random.default_rng(0)
    y = rng.permutation(np.resize(values, 180))
    return pd.DataFrame(
        {"a": y + 0.3 * rng.normal(size=180), "b": rng.normal(size=180), "y": y, "task": np.arange(180) // 60}
    )


def write(table, form):
    path = f"rows.{form}"
    arrays = {"X": table[["a", "b"]].to_numpy(), "y": table.y.to_numpy(), "task": table.task.to_numpy()}
    parts = {str(task): (rows[["a", "b"]].to_numpy(), rows.y.to_numpy()) for task, rows in table.groupby("task")}
    if form == "npz":
        np.savez(path, **arrays)
    elif form == "mat":
        savemat(path, arrays)
    elif form == "h5":
        with pytest.importorskip("h5py").File(path, "w") as file:
            for task, (x, y) in parts.items():
                file[f"{task}/x"], file[f"{task}/y"] = x, y
    elif form == "sav":
        labels = {"y": {int(value): f"level {value}" for value in table.y.unique()}}
        pytest.importorskip("pyreadstat").write_sav(table, path, variable_value_labels=labels)
    elif form in ("svm", "json"):
        users = {task: {"x": x.tolist(), "y": y.tolist()} for task, (x, y) in parts.items()}
        lines = [f"{row.y} qid:{row.task} 1:{row.a} 2:{row.b}\n" for row in table.itertuples()]
        with open(path, "w") as file:
            file.write("".join(lines) if form == "svm" else json.dumps({"users": [*users], "user_data": users}))
    elif form == "folder":
        for task, rows in table.groupby("task"):
            rows.drop(columns="task").to_csv(f"site{task}.csv", index=False)
        return "file:site{task}.csv"
    else:
        writer = getattr(table, "to_" + {"dta": "stata", "xlsx": "excel"}.get(form, form))
        writer(path, **{"feather": {}, "dta": {"write_index": False}}.get(form, {"index": False}))
    return path


def read_pool(data, loss, **settings):
    return dmtl.plan(parse_config({"data": data, "task": loss, "algorithm": "local:step_size=0.1", **settings})).pool


@pytest.mark.parametrize("form", FORMS)
def test_ratings_are_numbers_for_least_squares_and_many_codes_are_classes_for_softmax(form):
    ratings = draw_table(np.arange(1, 11))
    pool = read_pool(write(ratings, form), "least-squares")
    assert pool.classes == 0
    np.testing.assert_array_equal(pool.y, ratings.y)
    codes = draw_table(np.arange(15))
    pool = read_pool(write(codes, form), "softmax")
    assert pool.classes == 15
    np.testing.assert_array_equal(pool.y, codes.y)


@pytest.mark.parametrize(("loss", "classes"), [("MSE", 0), ("gp-features", 0), ("poisson", 0), ("mlp", 5), (None, 5)])
def test_only_a_loss_that_takes_both_kinds_leaves_the_choice_to_the_values(loss, classes):
    assert read_pool(write(draw_table(np.arange(1, 6)), "csv"), loss).classes == classes


def test_least_squares_still_separates_two_classes():
    assert read_pool(write(draw_table([0, 1]), "csv"), "least-squares").classes == 2


@pytest.mark.parametrize("kind", ["category", "str"])
def test_ratings_that_a_file_stores_as_categories_or_texts_are_numbers(kind):
    table = draw_table(np.arange(1, 11))
    pool = read_pool(write(table.astype({"y": kind}), "parquet"), "least-squares")
    np.testing.assert_array_equal(pool.y, table.y)


def test_a_setting_of_the_file_keeps_its_classes():
    path = write(draw_table(np.arange(1, 6)), "csv")
    assert read_pool(f"{path},target_kind=classes", "least-squares").classes == 5


@pytest.mark.filterwarnings("ignore")
def test_every_command_and_function_predicts_ratings_as_numbers():
    table = draw_table(np.arange(1, 11))
    options = ["--data", write(table, "csv"), "--loss", "least-squares"]
    assert command("check", *options).code == 0
    study = command("study", *options, "--over", "algorithm=laplacian", "--rounds", "3", "--seeds", "1", "--jobs", "1")
    assert "rmse" in study.stdout.lower()
    assert command("run", *options, "--algorithm", "local:best=true", "--out", "run").code == 0
    assert command("predict", "run", "--data", "rows.csv", "--out", "predicted.csv").code == 0
    simulated = dmtl.simulate("complete", data=table, loss="least-squares", algorithm="local:best=true")
    predictions = (
        pd.read_csv("predicted.csv").iloc[:, -1],
        dmtl.fit(table, target="y", task="task", loss="gp-features", algorithm="laplacian").predict(table),
        np.concatenate([simulated.predict(rows[["a", "b"]], str(task)) for task, rows in table.groupby("task")]),
    )
    for predicted in predictions:
        assert len(np.unique(predicted)) > 10
        assert np.corrcoef(predicted, table.y)[0, 1] > 0.9
