"""Least squares on many rows computes from a few that are equivalent, and loses no digits by that."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.data.pool import Dataset, RowValues
from dmtl.tasks import LeastSquares


def build(x, y, weights=None, **settings):
    values = None if weights is None else RowValues(weights, weights[:0], weights[:9])
    return LeastSquares(**settings).build(Dataset(x, y, x[:0], y[:0], x[:9], y[:9], weights=values))


def draw(rows, seed=0):
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((rows, 5))
    return x, x.sum(axis=1) + rng.standard_normal(rows), rng.random(rows) + 0.1


@pytest.mark.parametrize("l2", [0.1, "auto"])
@pytest.mark.parametrize("is_weighted", [False, True])
@pytest.mark.parametrize(("dtype", "tolerance"), [(np.float64, 1e-11), (np.float32, 1e-4)])
def test_they_have_the_loss_and_the_derivatives_of_all_rows(l2, is_weighted, dtype, tolerance):
    x, y, weights = draw(5000)
    task = build(x.astype(dtype), y, weights if is_weighted else None, l2=l2)
    assert len(task._get_loss_rows().y) == 7
    x, weights = np.column_stack((x, np.ones(5000))), weights if is_weighted else np.ones(5000)
    w = np.linspace(-1, 1, 6, dtype=dtype)
    residuals, ridges = x @ w - y, task._l2 * np.ones(6)
    misfit = weights @ residuals**2 / 2
    gradient = x.T @ (weights * residuals) / 5000 + ridges * w
    hessian = (x.T * weights) @ x / 5000 + np.diag(ridges)
    assert task.misfit(w) == pytest.approx(misfit, rel=tolerance)
    assert task.loss(w) == pytest.approx(misfit / 5000 + ridges @ w**2 / 2, rel=tolerance)
    assert task.grad(w).dtype == dtype
    np.testing.assert_allclose(task.grad(w), gradient, atol=tolerance)
    np.testing.assert_allclose(task.curvature(w), hessian, atol=tolerance)
    np.testing.assert_allclose(task.prox(w, 1.0), w - np.linalg.solve(hessian + np.eye(6), gradient), atol=tolerance)


def test_nearly_equal_columns_and_a_nearly_exact_fit_keep_their_digits():
    """From X'X, this loss of 1e-12 would have an error of about 1e-4, and could be negative."""
    x, _, _ = draw(5000)
    x[:, 1] = x[:, 0] + 1e-8 * x[:, 1]
    w = np.array([1e6, -1e6, 1, 2, 3])
    noise = 1e-6 * np.random.default_rng(1).standard_normal(5000)
    task = build(x, x @ w + noise, l2=0.0, bias=False)
    assert len(task._get_loss_rows().y) == 6
    assert task.loss(w) == pytest.approx(np.mean(noise**2) / 2, rel=1e-3, abs=0)


def test_mini_batches_and_windows_use_their_own_rows():
    x, y, _ = draw(5000)
    task, w = build(x, y, batch=8), np.ones(6)
    assert np.abs(task.grad(w, np.random.default_rng(0)) - task.grad(w)).max() > 0.1
    assert task.window(0, 3000).loss(w) == pytest.approx(build(x[:3000], y[:3000]).loss(w), rel=1e-12)
    assert len(task.window(0, 3000)._get_loss_rows().y) == 3000


@pytest.mark.parametrize("rows", [[2000] * 24, [30] * 4 + list(range(2000, 2020))], ids=["even", "uneven"])
@pytest.mark.parametrize("dtype", ["float64", "float32"])
def test_a_batch_of_nodes_has_the_bits_of_single_nodes(rows, dtype, monkeypatch):
    tasks = [build(x.astype(dtype), y, weights) for x, y, weights in map(draw, rows, range(24))]
    settings = {"algorithm": "diffusion:0.1", "screen": "average", "rounds": 3, "dtype": dtype}
    batched = dmtl.simulate("ring", tasks, **settings)
    monkeypatch.setenv("DMTL_BATCHING", "off")
    single = dmtl.simulate("ring", tasks, **settings)
    assert np.array_equal(batched.models, single.models)
    assert np.array_equal(batched.history["loss"], single.history["loss"])
