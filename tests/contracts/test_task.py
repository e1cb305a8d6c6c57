"""What every registered task promises, on each kind of data that it accepts."""

from __future__ import annotations

import dataclasses
import math

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.core.task import Clipping, Curved, Dual, Proximable, Reweighting, Smooth, Weighted
from dmtl.data.pool import Dataset
from dmtl.settings.registry import find_component, list_component_names
from dmtl.tasks._poisson import PoissonTask
from dmtl.tasks.rows import RidgeTask

P = 4
L2 = 0.05
FEATURES = ("x", "held_x", "test_x")


def frozen(array):
    array = np.array(array)
    array.setflags(write=False)
    return array


def dataset(classes: int, dtype: type = np.float64, rows: int = 12) -> Dataset:
    """Read-only data with every class in it, and no separating plane; 4 rows are held out and 5 to test on."""
    rng = np.random.default_rng(7)
    x = rng.standard_normal((rows + 9, P)) * (1.0, 3.0, 0.2, 1.0)
    y = np.arange(rows + 9) % classes if classes else x @ (1.0, -2.0, 3.0, 0.5) + rng.standard_normal(rows + 9)
    cuts = slice(rows), slice(rows, rows + 4), slice(rows + 4, None)
    return Dataset(*[frozen(array[cut].astype(dtype)) for cut in cuts for array in (x, y)], classes=classes)


def known(name):
    """The settings of a task."""
    return {field.name for field in dataclasses.fields(find_component("task", name))}


def build(name, data, **settings):
    """The task with its example settings, and those of these that it has."""
    component = find_component("task", name)
    if name in ("poisson", "negative-binomial") and not data.classes:
        counts = {field: frozen(np.abs(getattr(data, field)).round()) for field in ("y", "held_y", "test_y")}
        data = dataclasses.replace(data, **counts)
    given = {key: value for key, value in {"l2": L2, **settings}.items() if key in known(name)}
    return component(**{**component.example, **given}).build(data)


def kinds(name):
    """Which of regression, two and three classes the task accepts."""
    for classes in (0, 2, 3):
        try:
            build(name, dataset(classes))
        except ConfigError:
            continue
        yield classes


def needs_more(name):
    """Whether a setting has neither a default nor an example, such as the user's own module."""
    component = find_component("task", name)
    fields = [field.name for field in dataclasses.fields(component) if field.default is dataclasses.MISSING]
    return not set(fields) <= set(component.example)


BUILT = [name for name in list_component_names("task") if not needs_more(name) and name != "cnn"]
"""PyTorch is optional and computes in single precision, so its tasks have tests of their own."""
CASES = [(name, classes) for name in BUILT for classes in kinds(name)]


def those(ability, *others):
    """Parametrise by the tasks with an ability, on each kind of their data."""
    cases = [case for case in CASES if isinstance(build(case[0], dataset(case[1])), (ability, *others))]
    return pytest.mark.parametrize(("name", "classes"), cases)


every = pytest.mark.parametrize(("name", "classes"), CASES)
ridge = those(RidgeTask)


def points(task, count=3):
    size = 0.2 if isinstance(task, PoissonTask) else 1.0  # below its ceiling, which depends on all rows
    return size * np.random.default_rng(3).standard_normal((count, task.dim))


def pairs(task):
    """Pairs of parameter vectors of every magnitude."""
    rng = np.random.default_rng(5)
    for size in 10.0 ** np.arange(-3, 3):
        for _ in range(3):
            yield size * rng.uniform(-1, 1, (2, task.dim))


def differences(value, w, step=1e-6):
    """Central differences (d, ..) of a function of (d,)."""
    return np.array([(value(w + e) - value(w - e)) / (2 * step) for e in step * np.eye(len(w))])


@pytest.mark.parametrize("name", BUILT)
def test_a_task_accepts_some_data_and_names_another_task_for_others(name):
    accepted = list(kinds(name))
    assert accepted
    for classes in {0, 2, 3} - set(accepted):
        with pytest.raises(ConfigError, match=rf"task '{name}'.*Use '.*'"):
            build(name, dataset(classes))


@pytest.mark.parametrize("name", list_component_names("task"))
def test_a_wrong_ridge_or_batch_is_refused_with_its_value(name):
    component = find_component("task", name)
    required = {field.name: "" for field in dataclasses.fields(component) if field.default is dataclasses.MISSING}
    for key, value in (("l2", -0.1), ("l2", math.nan), ("l2", math.inf), ("batch", -1)):
        if key in known(name):
            with pytest.raises(ConfigError, match=f"^'{name}' has {key}={value}"):
                component(**{**required, key: value})


@ridge
def test_the_gradient_is_that_of_the_loss_on_the_same_rows(name, classes):
    task = build(name, dataset(classes), batch=4)
    for w, seed in zip(points(task), (None, 5, 6), strict=True):

        def loss(point, seed=seed):
            return task.loss(point, None if seed is None else np.random.default_rng(seed))

        gradient = task.grad(w, None if seed is None else np.random.default_rng(seed))
        np.testing.assert_allclose(gradient, differences(loss, w), rtol=1e-6, atol=1e-7)


@every
def test_a_batch_of_all_rows_is_the_full_batch_and_an_epoch_covers_the_rows(name, classes):
    data = dataset(classes)
    (w,) = points(build(name, data), 1)
    full = build(name, data).grad(w)
    for batch, count in ((0, 1), (1, 12), (5, 3), (12, 1), (17, 1)):
        task = build(name, data, batch=batch)
        assert (task.batches, task.training_rows) == (count, 12)
        if count == 1:
            np.testing.assert_array_equal(full, task.grad(w, np.random.default_rng(0)))


@every
def test_a_batch_holds_distinct_rows_all_equally_likely(name, classes):
    data = dataset(classes, rows=6)
    w = 0.01 * points(build(name, data), 1)[0]  # near the origin every row has a slope, in the hinge too
    single, but_one = build(name, data, batch=1), build(name, data, batch=5)
    drawn = np.array([single.grad(w, np.random.default_rng(seed)) for seed in range(60)])
    rows = np.unique(drawn.round(12), axis=0)
    assert len(rows) == 6
    np.testing.assert_allclose(rows.mean(axis=0), single.grad(w), atol=1e-10)
    assert len({tuple(but_one.grad(w, np.random.default_rng(seed)).round(12)) for seed in range(60)}) == 6
    np.testing.assert_array_equal(but_one.grad(w, np.random.default_rng(1)), but_one.grad(w, np.random.default_rng(1)))


@ridge
def test_the_gradient_bounds_the_loss_from_below_with_the_strong_convexity(name, classes):
    task = build(name, dataset(classes))
    assert task.strong_convexity >= (L2 if "l2" in known(name) and not task.layers else 0)
    for u, v in pairs(task) if task.strong_convexity else ():
        below = task.loss(u) + task.grad(u) @ (v - u) + task.strong_convexity / 2 * np.sum((u - v) ** 2)
        assert below <= task.loss(v) + 1e-10 * (1 + task.loss(u) + task.loss(v))


@those(Smooth)
def test_the_smoothness_bounds_the_change_of_the_gradient(name, classes):
    task = build(name, dataset(classes))
    for u, v in pairs(task):
        change = np.linalg.norm(task.grad(u) - task.grad(v))
        assert change <= (1 + 1e-9) * task.smoothness * np.linalg.norm(u - v) + 1e-12 * (1 + np.linalg.norm(u))


@those(Curved)
def test_the_curvature_is_the_derivative_of_the_gradient_in_double_precision(name, classes):
    wide = build(name, dataset(classes))
    for dtype, tight in ((np.float64, 1e-7), (np.float32, 1e-5)):
        task = build(name, dataset(classes, dtype))
        (w,) = points(task, 1)
        np.testing.assert_allclose(task.curvature(w), differences(wide.grad, w), rtol=tight, atol=tight)
        assert task.curvature(w).dtype == np.float64
    basis = np.linalg.qr(np.random.default_rng(0).standard_normal((len(w), 3)))[0]
    np.testing.assert_allclose(wide.curvature_on(w, basis), basis.T @ wide.curvature(w) @ basis, atol=1e-12)


@those(Proximable)
def test_the_proximal_point_meets_its_optimality_condition(name, classes):
    task, single = build(name, dataset(classes)), build(name, dataset(classes, np.float32))
    for (v, _), rho in zip(pairs(task), [1e-3, 1.0, 1e3] * 6, strict=True):
        p = task.prox(frozen(v), rho)
        scale = 1 + np.linalg.norm(task.grad(v)) + rho * np.linalg.norm(v)
        assert np.linalg.norm(task.grad(p) + rho * (p - v)) <= 1e-10 * scale
        narrow = single.prox(v.astype(np.float32), rho)
        assert narrow.dtype == np.float32
        np.testing.assert_allclose(narrow, p, rtol=1e-3, atol=2e-3 * max(1, np.abs(v).max()))
    assert not np.shares_memory(task.prox(v, 1e30), v)


@every
def test_arguments_are_not_written_to_and_single_precision_stays_single(name, classes):
    task, wide = build(name, dataset(classes, np.float32), batch=4), build(name, dataset(classes), batch=4)
    w = frozen(points(task, 1)[0].astype(np.float32))
    for seed in (None, 0):
        rng, same = (None if seed is None else np.random.default_rng(seed) for _ in range(2))
        narrow = task.grad(w, rng)
        assert narrow.dtype == np.float32
        assert not np.shares_memory(narrow, w)
        np.testing.assert_allclose(narrow, wide.grad(w.astype(float), same), atol=1e-3)


@every
def test_metrics_are_finite_numbers_of_the_rows_that_there_are(name, classes):
    data = dataset(classes)
    task = build(name, data)
    (w,) = points(task, 1)
    metrics = task.evaluate(w)
    assert metrics["train_loss"] == task.loss(w)
    assert all(type(value) is float and math.isfinite(value) for value in metrics.values())
    for prefix, fields in (("held_out_", ("held_x", "held_y")), ("test_", ("test_x", "test_y"))):
        empty = {field: getattr(data, field)[:0] for field in fields}
        left = build(name, dataclasses.replace(data, **empty)).evaluate(w)
        assert {metric: value for metric, value in metrics.items() if not metric.startswith(prefix)} == left
        assert left.keys() < metrics.keys()


@every
def test_the_held_out_losses_are_those_of_the_metrics_and_infinite_for_nan(name, classes):
    task = build(name, dataset(classes))
    models = points(task)
    losses, metrics = task.held_out_losses(models), task.evaluate(models[1])
    assert losses.shape == (3, task.held_out_rows) == (3, 4)
    reported = metrics["held_out_loss"] if "held_out_loss" in metrics else metrics["held_out_rmse"] ** 2 / 2
    assert losses[1].mean() == pytest.approx(reported, rel=1e-12)
    assert np.isposinf(task.held_out_losses(np.full((1, task.dim), np.nan))).all()


@every
def test_a_window_is_the_task_of_its_rows(name, classes):
    data = dataset(classes)
    task, alone = build(name, data), build(name, dataclasses.replace(data, x=data.x[3:8], y=data.y[3:8]))
    (w,) = points(task, 1)
    part = task.window(3, 8)
    assert part.training_rows == 5
    loss, error = part.surprise(w)
    if "l2" in known(name) or not isinstance(task, RidgeTask):  # else the ridge depends on the number of rows
        np.testing.assert_allclose(part.grad(w), alone.grad(w), rtol=1e-12)
        assert alone.surprise(w) == pytest.approx((loss, error), rel=1e-12)
    ridge = task.settings.l2 / 2 * w @ w if isinstance(task, RidgeTask) else 0.0
    assert loss == pytest.approx(part.loss(w) - ridge, rel=1e-9)
    held = build(name, dataclasses.replace(data, held_x=data.x[3:8], held_y=data.y[3:8])).evaluate(w)
    expected = held.get("held_out_error", held.get("held_out_rmse", math.sqrt(loss)) ** 2)
    assert error == pytest.approx(expected, rel=1e-9)


@every
def test_the_bias_is_a_last_feature_of_ones(name, classes):
    data = dataset(classes)
    parts = {field: np.column_stack([getattr(data, field), np.ones(len(getattr(data, field)))]) for field in FEATURES}
    if "bias" in known(name):
        task, by_hand = build(name, data), build(name, dataclasses.replace(data, **parts), bias=False)
        (w,) = points(task, 1)
        np.testing.assert_array_equal(task.grad(w), by_hand.grad(w))
        assert build(name, data, bias=False).dim < task.dim == by_hand.dim


@every
def test_far_parameters_do_not_overflow_and_unusable_data_are_refused(name, classes):
    for dtype in (np.float64, np.float32):
        task = build(name, dataset(classes, dtype))
        w = 1e4 * points(task, 1)[0].astype(dtype)
        assert np.isfinite(task.grad(w)).all()
        assert all(math.isfinite(value) for value in task.evaluate(w).values())
    data = dataset(classes)
    x = data.x.copy()
    x[2, 1] = np.nan
    with pytest.raises(ConfigError, match="needs finite numbers"):
        build(name, dataclasses.replace(data, x=x))
    with pytest.raises(ConfigError, match="needs a training row"):
        build(name, dataclasses.replace(data, x=data.x[:0], y=data.y[:0]))


@ridge
def test_the_halves_are_tasks_of_their_own(name, classes):
    data = dataset(classes, rows=13)
    for second, grouped in ((np.arange(13) % 2 == 1, False), (np.arange(13) >= 7, True)):
        given = dataclasses.replace(data, half=frozen(second)) if grouped else data
        task = build(name, given)
        models, whole = points(task, 2), task.settings.l2
        for which, rows in enumerate((~second, second)):
            part = {"x": data.x[rows], "y": data.y[rows]}
            alone = build(name, dataclasses.replace(data, **part, held_x=part["x"], held_y=part["y"], half=None))
            np.testing.assert_allclose(
                task.half_grads(models)[which] - whole * models[which],
                alone.grad(models[which]) - alone.settings.l2 * models[which],
                rtol=1e-9,
                atol=1e-12,
            )
            np.testing.assert_allclose(task.half_losses(models, which), alone.held_out_losses(models), rtol=1e-12)
    task = build(name, data, batch=2)
    drawn = [task.half_grads(models, np.random.default_rng(seed)) for seed in (1, 1, 2)]
    np.testing.assert_array_equal(drawn[0], drawn[1])
    assert not np.array_equal(drawn[0], drawn[2])


@ridge
def test_too_few_rows_make_no_halves(name, classes):
    one = dataclasses.replace(dataset(classes), half=frozen(np.arange(12) == 5))
    for task in (build(name, dataset(classes, rows=3)), build(name, one)):
        models = points(task, 2)
        np.testing.assert_array_equal(task.half_grads(models), 0)
        assert task.half_losses(models, 0).shape == task.half_losses(models, 1).shape == (2, 0)


@those(Weighted)
def test_a_weighted_gradient_is_that_of_the_weighted_losses(name, classes):
    task, rng = build(name, dataset(classes)), np.random.default_rng(2)
    (w,) = points(task, 1)
    slopes = differences(lambda v: task.row_losses(v[None])[0], w)
    for weights in (rng.random(12), np.where(rng.random(12) < 0.5, 0, rng.random(12)), np.zeros(12)):
        expected = slopes @ weights / 12 + task.settings.l2 * w
        np.testing.assert_allclose(task.weighted_grad(w, weights), expected, rtol=1e-6, atol=1e-7)
    batched, weights = build(name, dataset(classes), batch=5), np.arange(12.0) % 3
    for seed in range(3):
        rows = np.sort(np.random.default_rng(seed).choice(12, 5, replace=False, shuffle=False))
        expected = slopes[:, rows] @ weights[rows] / 5 + task.settings.l2 * w
        gradient = batched.weighted_grad(w, weights, np.random.default_rng(seed))
        np.testing.assert_allclose(gradient, expected, rtol=1e-6, atol=1e-7)


@those(Weighted)
def test_a_blend_of_equal_models_is_that_model_and_of_others_has_no_larger_loss_than_their_mean(name, classes):
    task = build(name, dataset(classes))
    models = points(task) / 2
    plain = {key: value for key, value in task.evaluate(models[0]).items() if key != "train_loss"}
    alike = task.blend(np.repeat(models[:1], 3, axis=0), np.array([0.2, 0.3, 0.5]))
    assert {key: alike[key] for key in plain} == pytest.approx(plain)
    assert alike["train_loss"] == pytest.approx(task.row_losses(models[:1]).mean())
    if "test_loss" in plain:  # by the convexity of the loss in the prediction
        each = [task.blend(model[None], np.ones(1))["test_loss"] for model in models]
        assert task.blend(models, np.full(3, 1 / 3))["test_loss"] <= np.mean(each) + 1e-12


@those(Clipping, Reweighting)
def test_gradients_by_rows_can_be_clipped_and_reweighted(name, classes):
    task = build(name, dataset(classes))
    (w,) = points(task, 1)
    ridge = task.settings.l2 * w
    rows = np.array([task.window(row, row + 1).grad(w) - ridge for row in range(12)])
    for order in (1, 2):
        sizes = np.linalg.norm(rows, order, axis=1)
        clip = np.median(sizes)
        shortened = rows * np.minimum(1, clip / np.maximum(sizes, 1e-300))[:, None]
        np.testing.assert_allclose(task.clipped_grad(w, clip, order), shortened.mean(axis=0) + ridge, atol=1e-12)
    losses = np.array([task.window(row, row + 1).surprise(w)[0] for row in range(12)])
    expected = (rows / (1 + losses[:, None])).mean(axis=0) + ridge
    np.testing.assert_allclose(task.reweighted_grad(w, lambda each: 1 / (1 + each)), expected, atol=1e-12)


@those(Dual)
def test_conjugate_and_loss_meet_at_the_slopes_and_nowhere_else(name, classes):
    """Fenchel and Young: phi(z) + phi*(-alpha) + alpha z >= 0, with 0 for -alpha = phi'(z)."""
    task = build(name, dataset(classes))
    for w in points(task):
        z, bare = task.rows @ w, task.loss(w) - task.ridge / 2 * w @ w
        alpha = np.array([task.dual_step(row, 0.0, float(each), 0.0) for row, each in enumerate(z)])
        np.testing.assert_allclose(task.rows.T @ alpha / 12, task.ridge * w - task.grad(w), atol=1e-12)
        assert bare + task.conjugate(alpha) + alpha @ z / 12 == pytest.approx(0, abs=1e-11 * (1 + bare))
        assert bare + task.conjugate(np.zeros(12)) > 1e-6


@those(Dual)
def test_a_dual_step_is_the_best_one_for_its_row(name, classes):
    task, rng = build(name, dataset(classes)), np.random.default_rng(2)
    alpha = task.dual_steps(np.zeros(12), rng.standard_normal(12), 1.0)
    for q in (1e-3, 1.0, 1e6):
        z = 3 * rng.standard_normal(12)
        new = task.dual_steps(alpha, z, q)

        def value(b, q=q, z=z):
            return -task.conjugate(b) - np.mean(z * (b - alpha) + q / 2 * (b - alpha) ** 2)

        for row in range(12):
            assert task.dual_step(row, float(alpha[row]), float(z[row]), q) == pytest.approx(new[row], abs=1e-14)
            for step in (-0.3, -1e-3, 1e-3, 0.3):
                moved = new.copy()
                moved[row] += step
                assert value(moved) <= value(new) + 1e-13 * (1 + q)
        assert value(new) > value(alpha)
