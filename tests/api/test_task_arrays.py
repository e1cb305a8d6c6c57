"""Arrays as the tasks of ``simulate``, and a matrix of targets for the regressor."""

import pickle

import networkx as nx
import numpy as np
import pytest
from scipy.special import softmax

import dmtl


def draw(seed=0, rows=(30, 8, 50, 20)):
    """Tasks with one linear model, on features of very different scale."""
    rng = np.random.default_rng(seed)
    features = [rng.normal(size=(count, 3)) * [1000, 1, 0.001] + [5000, 0, 0] for count in rows]
    return [(x, x @ [0.002, -1, 500] + 7 + 0.1 * rng.normal(size=len(x))) for x in features]


def with_ones(x):
    return np.column_stack([x, np.ones(len(x))])


def test_pdmm_on_arrays_reaches_pooled_least_squares_in_the_units_of_the_data():
    tasks = draw(rows=[20] * 4)
    x, y = (np.concatenate(part) for part in zip(*tasks, strict=True))
    result = dmtl.simulate(nx.path_graph(4), tasks, "pdmm", loss="least-squares:l2=0", rounds=300)
    np.testing.assert_allclose(result.models, [np.linalg.lstsq(with_ones(x), y)[0]] * 4, rtol=1e-6)
    np.testing.assert_allclose(pickle.loads(pickle.dumps(result)).predict(x, 2), with_ones(x) @ result.models[2])


@pytest.mark.parametrize("method", ["pdmm", "laplacian", "auto"])
def test_test_rows_are_scored_and_never_trained_on(method):
    tasks = draw()
    test = draw(1)
    result = dmtl.simulate("ring", tasks, method, test=test)
    errors = [np.sqrt(np.mean((with_ones(x) @ w - y) ** 2)) for (x, y), w in zip(test, result.models, strict=True)]
    np.testing.assert_allclose(result.history["test_rmse"][-1], errors)
    assert max(errors) < 0.3
    spoilt = [(*own, 3 * x, -y) for own, (x, y) in zip(tasks, test, strict=True)]
    np.testing.assert_array_equal(dmtl.simulate("ring", spoilt, method).models, result.models)


@pytest.mark.parametrize("classes", [(-1, 1), (False, True), ("low", "mid", "top")])
def test_classes_are_recognised_and_predicted_as_they_were_given(classes, caplog):
    tasks = [(x, np.array(classes)[np.digitize(y, [16, 18][: len(classes) - 1])]) for x, y in draw()]
    result = dmtl.simulate("ring", tasks, "diffusion", rounds=200, test=0.2)
    x, y = tasks[2]
    assert (result.predict(x, 2) == y).mean() > 0.8
    assert f"y has {len(classes)} classes" in caplog.text
    if len(classes) == 3:
        chosen = softmax(with_ones(x) @ result.models[2].reshape(4, 3), axis=1).argmax(axis=1)
        assert np.array(classes)[chosen].tolist() == result.predict(x, 2).tolist()


def test_a_run_on_arrays_can_be_attacked_judged_and_continued():
    settings = {"screen": "median", "byzantine": {1: "label-flip"}}
    whole = dmtl.simulate("complete", draw(), "diffusion", rounds=20, **settings)
    half = dmtl.simulate("complete", draw(), "diffusion", rounds=10, **settings)
    rest = dmtl.simulate("complete", draw(), "diffusion", rounds=10, states=half.states, **settings)
    np.testing.assert_array_equal(rest.models, whole.models)
    assert whole.defence.verdict != "unknown"


X, Y = draw()[0]


@pytest.mark.parametrize(
    ("second", "settings", "text"),
    [
        ((X, Y[1:]), {}, r"tasks\[1\]: y has the shape \(29,\)"),
        ((X[:, 1:], Y), {}, "X has 2 columns"),
        ((X[:, 0], Y), {}, r"X has the shape \(30,\)"),
        ((X[:0], Y[:0]), {}, "at least one row"),
        ((X * np.inf, Y), {}, "infinite"),
        ((X, Y * np.nan), {}, "no finite number"),
        ((X, [None] * 30), {}, "no finite number"),
        ((X, ["a"] * 30), {}, "y has text"),
        (([["a"] * 3], [1]), {}, "not a matrix of numbers"),
        ((X, Y, X), {}, "neither"),
        ((X, Y), {"loss": "logistic"}, "needs two or more classes"),
        ((X, Y), {"test": (X, Y)}, "for each of the 2 tasks"),
        ((X, Y, X, Y), {"test": 0.2}, "in one place"),
    ],
)
def test_wrong_arrays_get_a_sentence(second, settings, text):
    with pytest.raises(dmtl.ConfigError, match=text):
        dmtl.simulate("ring", [(X, Y), second], "pdmm", **settings)


def test_each_column_of_a_matrix_of_targets_is_a_task():
    y = X @ np.random.default_rng(0).normal(size=(3, 12)) + np.arange(12)
    gapped = np.where(np.eye(30, 12), np.nan, y)
    model = dmtl.MultiTaskRegressor("local", loss="least-squares:l2=0", rounds=500).fit(X, gapped)
    np.testing.assert_allclose(model.predict(X), y, rtol=1e-6)
    np.testing.assert_allclose(X @ model.coef_.T + model.intercept_, y, rtol=1e-6)
    with pytest.raises(ValueError, match="the rows have tasks too"):
        model.fit(X, y, np.arange(30) % 2)
    assert model.fit(X, y[:, 0]).predict(X).shape == (30,)


def test_score_leaves_out_the_gaps_of_each_column():
    metrics = pytest.importorskip("sklearn.metrics")
    rng = np.random.default_rng(0)
    y = X @ rng.normal(size=(3, 3)) + rng.normal(size=(30, 3))
    weights = rng.random(30)
    model = dmtl.MultiTaskRegressor("local", rounds=500).fit(X, y)
    predictions = model.predict(X)
    assert model.score(X, y) == pytest.approx(metrics.r2_score(y, predictions))
    whole = metrics.r2_score(y[:, 0], predictions[:, 0], sample_weight=weights)
    part = metrics.r2_score(y[10:, 1], predictions[10:, 1], sample_weight=weights[10:])
    y[:10, 1] = np.nan
    y[1:, 2] = np.nan
    assert model.score(X, y, sample_weight=weights) == pytest.approx((whole + part) / 2)
    with pytest.warns(UserWarning, match="no column of y has two targets"):
        assert np.isnan(model.score(X, np.full_like(y, np.nan)))
    with pytest.raises(dmtl.ConfigError, match=r"y has the shape \(30, 2\)"):
        model.score(X, y[:, :2])


def test_named_targets_keep_their_order_on_a_graph_that_has_another():
    pd = pytest.importorskip("pandas")
    x = pd.DataFrame({"dose": X[:, 1], "ward": ["a", "b"] * 15})
    y = pd.DataFrame({"z": x["dose"], "a": 10 - x["dose"], "m": x["dose"] + 5 * (x["ward"] == "b")})
    y += np.random.default_rng(0).normal(0, 0.1, y.shape)
    model = dmtl.MultiTaskRegressor("auto", topology=nx.path_graph(["m", "z", "a"])).fit(x, y)
    assert model.tasks_.tolist() == ["z", "a", "m"]
    assert model.score(x, y) > 0.95
