"""Weights of rows: whole ones are repeated rows, and nothing ignores them."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy import sparse

import dmtl
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.task import Dual
from dmtl.data.pool import Dataset, RowValues
from dmtl.tasks import MLP, Hinge, LeastSquares, Logistic, Many, Poisson, Softmax

LOSSES = [(LeastSquares, 0), (LeastSquares, 2), (Logistic, 2), (Softmax, 3), (Poisson, 0)]
every_loss = pytest.mark.parametrize(("loss", "classes"), LOSSES)


def weighted_data(classes, columns=3, seed=0, layout=np.asarray):
    """Return rows with the weights 0 to 3, and the same rows repeated so often."""
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((3, 24, columns))
    y = rng.poisson(np.exp(0.5 + 0.6 * x[..., 0])).astype(float)
    y = np.minimum(y, classes - 1) if classes else y
    weights = rng.integers(4, size=(3, 24))
    parts = [array for part in range(3) for array in (layout(x[part]), y[part])]
    rows = [np.arange(24).repeat(counts) for counts in weights]
    repeated = [array for part in range(3) for array in (layout(x[part, rows[part]]), y[part, rows[part]])]
    return Dataset(*parts, classes, weights=RowValues(*weights.astype(float))), Dataset(*repeated, classes)


@every_loss
@pytest.mark.parametrize(("columns", "layout"), [(3, np.asarray), (30, np.asarray), (3, sparse.csr_array)])
def test_whole_weights_are_repeated_rows(loss, classes, columns, layout):
    data, repeated = weighted_data(classes, columns, layout=layout)
    # Both losses are means over rows, of which the weighted task has fewer.
    factor = len(repeated.y) / np.count_nonzero(data.weights.train)
    task, oracle = loss(l2=0.1 * factor).build(data), loss(l2=0.1).build(repeated)
    rng = np.random.default_rng(1)
    models = 0.1 * rng.standard_normal((2, task.dim))
    w, basis, shares = models[0], rng.standard_normal((task.dim, 2)), np.array([0.3, 0.7])
    for measure in (
        lambda each: each.loss(w),
        lambda each: each.losses(models),
        lambda each: each.grad(w),
        lambda each: each.weighted_grad(w, np.ones(each.training_rows)),
        lambda each: each.curvature(w),
        lambda each: each.curvature_on(w, basis),
        lambda each: each.smoothness,
        lambda each: each.row_losses(models).mean(axis=1),
    ):
        np.testing.assert_allclose(measure(task), factor * measure(oracle), rtol=1e-7, atol=1e-12)
    np.testing.assert_allclose(task.prox(w, 0.5 * factor), oracle.prox(w, 0.5), atol=1e-9)
    np.testing.assert_allclose(task.held_out_losses(models).sum(axis=1), oracle.held_out_losses(models).sum(axis=1))
    assert task.misfit(w) == pytest.approx(oracle.misfit(w))
    np.testing.assert_allclose(task.expansion(w).slope, oracle.expansion(w).slope, atol=1e-10)
    np.testing.assert_allclose(task.expansion(w).features, oracle.expansion(w).features, rtol=1e-3, atol=1e-2)
    for measure in (lambda each: each.evaluate(w), lambda each: each.blend(models, shares)):
        expected = measure(oracle)
        assert measure(task) == pytest.approx(expected | {"train_loss": factor * expected["train_loss"]})
    assert task._get_observations().weights.sum() == len(repeated.y)


@pytest.mark.parametrize(("loss", "classes"), LOSSES[2:])
@pytest.mark.parametrize("layout", [np.asarray, sparse.csr_array])
def test_the_ridge_by_evidence_is_that_of_repeated_rows(loss, classes, layout):
    (model, variance), expected = (loss().build(data).alone() for data in weighted_data(classes, layout=layout))
    np.testing.assert_allclose(model, expected[0], atol=1e-3)
    assert variance == pytest.approx(expected[1], rel=1e-2)


@pytest.mark.parametrize("columns", [3, 30])
def test_for_numbers_the_evidence_ignores_a_common_factor_and_its_model_is_the_minimiser(columns):
    data, _ = weighted_data(0, columns)
    task = LeastSquares(l2="auto").build(data)
    heavier = LeastSquares(l2="auto").build(replace(data, weights=RowValues(*(1e6 * part for part in data.weights))))
    np.testing.assert_allclose(task.grad(task.solution), 0, atol=1e-10)
    np.testing.assert_allclose(heavier.solution, task.solution, rtol=1e-7)


@every_loss
def test_batches_and_halves_keep_the_weight_of_each_row(loss, classes):
    data, _ = weighted_data(classes)
    task = loss(l2=0.0, batch=1).build(data)
    w = np.full(task.dim, 0.1) + 0.01 * np.arange(task.dim)
    unweighted = loss(l2=0.0).build(replace(data, weights=None))
    counted = np.flatnonzero(data.weights.train)
    gradients = np.array([data.weights.train[row] * unweighted.window(row, row + 1).grad(w) for row in counted])
    for seed in range(5):
        (row,) = np.random.default_rng(seed).choice(len(counted), 1, replace=False, shuffle=False)
        np.testing.assert_allclose(task.grad(w, np.random.default_rng(seed)), gradients[row])
    halves = [gradients[::2].mean(axis=0), gradients[1::2].mean(axis=0)]
    np.testing.assert_allclose(task.half_grads(np.array([w, w])), halves)


@pytest.mark.parametrize(("loss", "classes"), LOSSES[:3])
def test_dual_ascent_closes_the_gap_of_the_weighted_loss(loss, classes):
    task = loss(l2=0.5).build(weighted_data(classes)[0])
    assert isinstance(task, Dual)
    x, scale = task.rows, 0.5 * task.training_rows
    alpha = np.zeros(len(x))
    for row in list(range(len(x))) * 40:
        alpha[row] = task.dual_step(row, alpha[row], x[row] @ (alpha @ x) / scale, x[row] @ x[row] / scale)
    w = alpha @ x / scale
    np.testing.assert_allclose(task.grad(w), 0, atol=1e-8)
    assert task.loss(w) + task.conjugate(alpha) + 0.25 * w @ w == pytest.approx(0, abs=1e-10)
    np.testing.assert_allclose(task.dual_steps(alpha, x @ w, 2.0), alpha, atol=1e-7)


@every_loss
def test_ranks_that_step_together_keep_their_weights(loss, classes):
    weights = RowValues(*np.random.default_rng(0).uniform(0.1, 3, (3, 24)))
    tasks = [loss(l2=0.5).build(replace(weighted_data(classes, seed=seed)[0], weights=weights)) for seed in range(9)]
    run = dmtl.simulate("ring", tasks, "local:step_size=0.01", rounds=3, curves=False)
    for task, state in zip(tasks, run.states, strict=True):
        w = np.zeros(task.dim)
        for _ in range(3):
            w = w - 0.01 * task.grad(w)
        np.testing.assert_array_equal(state.x, w)


@pytest.mark.parametrize("settings", [Hinge(), MLP(), Many()])
def test_other_tasks_refuse_weights(settings):
    with pytest.raises(CompatibilityError, match=r"weights of rows, which task '\w+' would ignore"):
        settings.build(weighted_data(2)[0])


@pytest.mark.parametrize(
    ("train", "message"),
    [
        (np.full(24, -1.0), "the weight -1. Each weight is a finite number of at least 0"),
        (np.full(24, np.nan), "the weight nan"),
        (np.zeros(24), "a training row with a weight above 0"),
        (np.ones(5), "one weight for each of 24 rows"),
    ],
)
def test_impossible_weights_are_refused(train, message):
    data, _ = weighted_data(0)
    with pytest.raises(ConfigError, match=message):
        LeastSquares().build(replace(data, weights=data.weights._replace(train=train)))


def test_test_rows_without_weight_have_predictions_and_no_metrics():
    data, _ = weighted_data(0)
    task = LeastSquares().build(replace(data, weights=data.weights._replace(test=np.zeros(24))))
    assert "test_rmse" not in task.evaluate(np.ones(4))
    assert len(task.predictions(np.ones(4))) == 24
