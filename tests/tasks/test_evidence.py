"""``l2=auto``: the ridge by evidence, with a free intercept."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest
from scipy.sparse import csr_array

from dmtl import simulate
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data.pool import Dataset
from dmtl.tasks import LeastSquares, Logistic, Softmax

KINDS = {0: LeastSquares, 2: Logistic, 3: Softmax}


def drawn(rows, features, classes=0, signal=1.0, seed=0, change=lambda x: x):
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(rows + 300, features))
    scores = x @ rng.normal(size=(features, classes or 1)) * signal / features**0.5
    y = (scores + rng.gumbel(size=scores.shape)).argmax(axis=1) if classes else scores[:, 0] + rng.normal(size=len(x))
    x, y = change(x), y.astype(float)
    return Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], classes)


def error(task, w):
    metrics = task.evaluate(w)
    return metrics.get("test_loss") or metrics["test_rmse"] ** 2


@pytest.mark.parametrize(("rows", "features"), [(30, 5), (8, 20)])
def test_the_ridge_is_the_posterior_mean_of_the_model_of_contrasts(rows, features):
    data = drawn(rows, features)
    contrasts = np.linalg.svd(np.ones((rows, 1)))[0][:, 1:].T
    x, y, spread = contrasts @ data.x, contrasts @ data.y, data.x.var(axis=0).sum()
    shares = (np.arange(4000) + 0.5) / 4000  # of the variance that is explained: all are equally likely
    ridges, logs = spread * (1 - shares) / shares, []
    for ridge in ridges:
        covariance = np.eye(rows - 1) + x @ x.T / ridge
        logs.append(-np.linalg.slogdet(covariance)[1] / 2 - (rows - 1) / 2 * np.log(y @ np.linalg.solve(covariance, y)))
    wanted = np.exp(np.average(np.log(ridges), weights=np.exp(logs - np.max(logs))))
    assert LeastSquares(l2="auto").build(data).settings.l2 * rows == pytest.approx(wanted, rel=5e-3)


@pytest.mark.parametrize("classes", KINDS)
@pytest.mark.parametrize(("rows", "features"), [(1, 4), (2, 1), (12, 40), (200, 6)])
@pytest.mark.parametrize("bias", [True, False])
def test_local_reaches_the_minimiser_on_dense_and_sparse_rows(classes, rows, features, bias):
    settings = KINDS[classes](l2="auto", bias=bias)
    task, sparse = (settings.build(drawn(rows, features, classes, change=kind)) for kind in (np.array, csr_array))
    assert sparse.settings.l2 == pytest.approx(task.settings.l2, rel=1e-2)
    (w,) = simulate(nx.empty_graph(1), [task], "local", curves=False).models
    assert np.abs(task.grad(w)).max() < 1e-9
    v, step = w + 1, np.eye(task.dim)[-1] * 1e-5
    assert np.allclose(task.grad(p := task.prox(v, 0.5)), 0.5 * (v - p), atol=1e-9)
    assert np.allclose((task.grad(v + step) - task.grad(v - step)) / 2e-5, task.curvature(v)[-1], atol=1e-6)
    assert np.allclose(task.curvature_on(v, np.eye(task.dim)), task.curvature(v))
    assert (task.loss(v + step) - task.loss(v - step)) / 2e-5 == pytest.approx(task.grad(v)[-1], abs=1e-6)
    assert task.losses(v[None])[0] == pytest.approx(task.loss(v))


@pytest.mark.parametrize("classes", KINDS)
@pytest.mark.parametrize("signal", [0.2, 3.0])
def test_it_is_nearly_as_good_as_the_best_ridge_in_hindsight(classes, signal):
    ours, fixed = [], []
    for seed in range(6):
        data = drawn(80, 20, classes, signal, seed)
        task = KINDS[classes](l2="auto").build(data)
        ours.append(error(task, task.solution))
        others = [task.with_ridge(l2, task.ridges[-1]) for l2 in np.geomspace(1e-3, 10, 9)]
        fixed.append([error(other, other.prox(np.zeros(task.dim), 1e-9)) for other in others])
    # Classes that can nearly be separated say least about the size of their weights.
    assert np.mean(ours) < (1.1 if classes and signal > 1 else 1.05) * np.mean(fixed, axis=0).min()


def test_units_of_targets_and_features_change_no_prediction():
    data, moved = drawn(15, 8), drawn(15, 8, change=lambda x: 1e3 * x + 1e5)
    moved = Dataset(moved.x, 7 * data.y + 300, data.held_x, data.held_y, moved.test_x, data.test_y)
    one, other = (LeastSquares(l2="auto").build(each) for each in (data, moved))
    assert np.allclose(7 * one.predictions(one.solution) + 300, other.predictions(other.solution), rtol=1e-9)


def test_what_cannot_have_it_is_refused():
    with pytest.raises(ConfigError, match="at least 0, or auto"):
        LeastSquares(l2="best")
    with pytest.raises(CompatibilityError, match=r"'mocha' works on the dual.*Give l2 a number"):
        simulate("ring", [LeastSquares(l2="auto").build(drawn(9, 2))] * 3, "mocha", rounds=2)
