"""What a finished run leaves: predictions that equal its evaluation, without the data; and a start for the next run."""

import json

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError, ResultsError
from dmtl.results.storage.files import read_events, read_rank_logs
from tests.support.commands import dmtl as command
from tests.support.runs import unpacked

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


def write(path, classes, gaps=False, seed=0):
    rng = np.random.default_rng(seed)
    frame = pandas.DataFrame(rng.standard_normal((90, 3)) * [1, 100, 0.01] + [0, 50, 0], columns=["a", "b", "c"])
    frame["kind"] = rng.choice(["u", "v"], 90)
    score = frame["a"] + frame["b"] / 100 + rng.standard_normal(90) / 5
    frame["y"] = np.array(["low", "mid", "top"])[np.digitize(score, [-0.3, 1.0][: classes - 1])] if classes else score
    frame["site"] = np.repeat(["north", "south", "west"], 30)
    frame["test"] = np.tile([0, 0, 1], 30)
    if gaps:
        frame.loc[::7, "a"] = np.nan
    frame.to_csv(path, index=False)
    return frame


@pytest.mark.parametrize(
    ("classes", "settings"),
    [
        (0, ()),
        (2, ("--algorithm", "fedem")),
        (2, ("--standardise", "own", "--task", "hinge", "--algorithm", "diffusion:step_size=0.1")),
        (3, ("--features", "rbf:count=20")),
        (3, ("--task", "mlp:hidden=4", "--algorithm", "diffusion:step_size=0.1")),
    ],
    ids=["numbers", "mixture", "hinge", "kernel", "network"],
)
def test_predictions_equal_the_evaluation_of_the_run_after_its_data_are_gone(classes, settings, tmp_path):
    data, out = tmp_path / "own.csv", tmp_path / "run"
    frame = write(data, classes, gaps=True)
    spec = f"{data},task=site,categories=onehot,missing=mean"
    done = command("run", "-q", "--data", spec, "--rounds", "20", "--out", str(out), *settings)
    assert done.code == 0, done.stderr
    data.unlink()
    run = dmtl.load(out)
    assert run.tasks == ("north", "south", "west")
    frame = frame.join(pandas.get_dummies(frame["kind"]).astype(float).rename(columns=lambda kind: f"kind={kind}"))
    tested = frame[frame["test"] == 1]
    for rank, task in enumerate(run.tasks):
        own = tested[tested["site"] == task]
        events, _ = read_events(read_rank_logs(out)[rank])
        last = [event for event in events if event["event"] == "round"][-1]
        predicted = run.predict(own, task)
        if classes:
            assert np.mean(predicted != own["y"]) == pytest.approx(last["test_error"], abs=1e-12)
            assert run.probabilities(own, task).sum(axis=1) == pytest.approx(1)
        else:
            assert np.sqrt(np.mean((predicted - own["y"]) ** 2)) == pytest.approx(last["test_rmse"], abs=1e-12)


def test_the_command_writes_a_table_and_chooses_the_model_by_the_task(tmp_path):
    data, out = tmp_path / "own.csv", tmp_path / "run"
    frame = write(data, 2)
    spec = f"{data},task=site,drop=kind"
    assert command("run", "-q", "--data", spec, "--algorithm", "local", "--rounds", "50", "--out", str(out)).code == 0
    new = tmp_path / "new.csv"
    frame[["c", "b", "a", "site"]].to_csv(new, index=False)  # columns in another order
    assert command("predict", str(out), "--data", str(new), "--out", str(tmp_path / "p.csv")).code == 0
    table, run = pandas.read_csv(tmp_path / "p.csv"), dmtl.load(out)
    assert list(table.columns) == ["task", "y", "p(low)", "p(mid)"]
    for task in run.tasks:
        own = frame["site"] == task
        assert list(table["y"][own]) == run.predict(frame[own], task).tolist()
    frame[["a", "b", "c"]].to_csv(new, index=False)
    refused = command("predict", str(out), "--data", str(new))
    assert refused.code == 2
    assert "3 tasks has its own model. Name one of them: north, south, west" in refused.stderr
    assert "'east'" in command("predict", str(out), "--data", str(new), "--task", "east").stderr


def test_a_task_that_the_run_has_not_seen_gets_the_common_model_of_a_consensus_method(tmp_path):
    data, out = tmp_path / "own.csv", tmp_path / "run"
    frame = write(data, 0)
    spec = f"{data},task=site,drop=kind"
    assert command("run", "-q", "--data", spec, "--algorithm", "nids", "--out", str(out)).code == 0
    run = dmtl.load(out)
    assert run.predict(frame[:5], "east") == pytest.approx(run.predict(frame[:5], "north"), rel=1e-2, abs=1e-2)


def test_coefficients_are_in_the_units_of_the_data(tmp_path):
    data, out = tmp_path / "own.csv", tmp_path / "run"
    frame = write(data, 0)
    assert command("run", "-q", "--data", f"{data},task=site,drop=kind", "--rounds", "9", "--out", str(out)).code == 0
    run = dmtl.load(out)
    w = run.models.loc["south"]
    assert run.predict(frame[:9], "south") == pytest.approx(
        frame[:9][["a", "b", "c"]] @ w[["a", "b", "c"]] + w["intercept"]
    )
    assert set(run.history["task"]) == set(run.table().index) == set(run.tasks)


@pytest.mark.parametrize(
    ("kind", "task"),
    [
        (0, "least-squares"),
        (0, "mlp:hidden=5x4,activation=tanh"),
        (2, "logistic:bias=false"),
        (2, "hinge"),
        (2, "least-squares"),
        (3, "softmax"),
        (2, "softmax"),
        (2, "mlp:hidden=3"),
        (3, "mlp:hidden=4"),
    ],
)
def test_an_exported_model_predicts_the_same_without_this_package(kind, task, tmp_path):
    pytest.importorskip("onnx", reason="models are exported by the optional package onnx")
    runtime = pytest.importorskip("onnxruntime", reason="exported models are run by the optional package onnxruntime")

    rng = np.random.default_rng(0)
    x = rng.standard_normal((90, 3)) * (1, 10, 0.1) + 5
    x[::9, 1] = np.nan
    y = rng.integers(0, kind, 90) if kind else x[:, 0] ** 2
    np.savez(tmp_path / "own.npz", x=x, y=y, task=np.repeat([1, 2, 3], 30))
    out = tmp_path / "run"
    rough = task.startswith(("mlp", "hinge"))  # fedem has several models
    method = ["--algorithm", "local:step_size=0.05" if rough else "fedem", "--rounds", "9"]
    spec = ["--data", f"{tmp_path}/own.npz,missing=mean", "--task", task]
    assert command("run", "-q", *spec, *method, "--out", str(out)).code == 0
    assert command("export", str(out), "--task", "2", "--out", str(tmp_path / "two.onnx")).code == 0
    run, made = dmtl.load(out), runtime.InferenceSession(tmp_path / "two.onnx", providers=["CPUExecutionProvider"])
    (predicted,) = made.run(None, {"x": x})
    expected = run.probabilities(x, "2") if kind else run.predict(x, "2")
    np.testing.assert_allclose(predicted, expected, rtol=1e-12, atol=1e-12)


def test_a_run_goes_on_from_the_models_of_another_with_new_data(tmp_path):
    data, out = tmp_path / "own.csv", tmp_path / "run"
    write(data, 0)
    spec = f"{data},task=site,drop=kind"
    assert command("run", "-q", "--data", spec, "--algorithm", "local", "--rounds", "300", "--out", str(out)).code == 0
    write(data, 0, seed=1)
    again = ("run", "-q", "--data", spec, "--algorithm", "local", "--rounds", "1", "--out", str(tmp_path / "next"))
    assert command(*again, "--start-from", str(out), "--test", "0").code == 0
    losses = [
        json.loads(line)["loss"]
        for line in (unpacked(tmp_path / "next") / "rank-0000.jsonl").read_text().splitlines()[1:3]
    ]
    assert losses[0] < 0.1  # noise of 0.2, where a new start has the variance of the targets


def test_a_folder_without_models_and_a_damaged_file_are_refused(tmp_path):
    (tmp_path / "rank-0000.jsonl").write_text("")
    with pytest.raises(ResultsError, match="no trained models"):
        dmtl.load(tmp_path)
    (tmp_path / "rank-0000.safetensors").write_bytes(b"\x08" + bytes(30))
    with pytest.raises(ResultsError, match="damaged"):
        dmtl.load(tmp_path)


def test_rows_that_do_not_fit_are_refused(tmp_path):
    data, out = tmp_path / "own.csv", tmp_path / "run"
    frame = write(data, 0)
    assert command("run", "-q", "--data", f"{data},task=site,drop=kind", "--rounds", "2", "--out", str(out)).code == 0
    run = dmtl.load(out)
    with pytest.raises(ConfigError, match=r"shape \(3, 2\). Give \(m, 3\)"):
        run.predict(np.ones((3, 2)), "north")
    with pytest.raises(ConfigError, match="no column 'b'"):
        run.predict(frame[["a", "c"]], "north")
    with pytest.raises(ConfigError, match="row 1 has no value of feature 'b'"):
        run.predict([[1, np.nan, 2]], "north")
