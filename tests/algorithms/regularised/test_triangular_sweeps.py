"""A sweep that is solved as a triangular system takes the steps of coordinate ascent."""

import numpy as np
import pytest

from dmtl.algorithms.regularised._coordinate_ascent import ascend_dual, draw_row_order
from dmtl.data.pool import Dataset, RowValues
from dmtl.tasks import Hinge, LeastSquares, Logistic

ROWS = 100


def make_problem(settings, scale=1.0, is_weighted=False):
    rng = np.random.default_rng(0)
    x = scale * rng.normal(size=(ROWS, 5))
    y = 1.0 * (x[:, 0] + scale * rng.normal(size=ROWS) > 0)
    weights = RowValues(rng.uniform(0.1, 3, ROWS), y[:0], y[:0]) if is_weighted else None
    task = settings.build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=2, weights=weights))
    return task, np.zeros(ROWS), rng.normal(size=6), rng.uniform(0.5, 2, 6), draw_row_order(rng, ROWS, 250)


@pytest.mark.parametrize("scale", [0.01, 1, 20, 1000])
@pytest.mark.parametrize(
    ("settings", "is_weighted"),
    [(LeastSquares(), False), (LeastSquares(), True), (Logistic(), False), (Logistic(), True), (Hinge(), False)],
)
def test_sweeps_equal_single_steps_on_features_of_any_scale(settings, is_weighted, scale):
    task, alpha, c, mu, rows = problem = make_problem(settings, scale, is_weighted)
    duals, model = ascend_dual(*problem)
    nu = mu + task.ridge
    w = mu * c / nu
    for row in rows:
        x = task.rows[row]
        alpha[row] = task.dual_step(row, alpha[row], x @ w, x @ (x / nu) / ROWS)
        w = (mu * c + alpha @ task.rows / ROWS) / nu
    np.testing.assert_allclose(duals, alpha, rtol=0, atol=1e-11)
    np.testing.assert_allclose(model, w, rtol=0, atol=1e-11)
    assert np.isfinite(task.conjugate(duals))


@pytest.mark.parametrize("settings", [LeastSquares(), Logistic()])
def test_smooth_losses_need_no_loop_over_rows(settings, monkeypatch):
    monkeypatch.delattr("dmtl.algorithms.regularised._triangular_sweeps.sweep_rows")
    duals, _ = ascend_dual(*make_problem(settings))
    assert duals.all()


@pytest.mark.parametrize("q", [0, 1e-6, 1, 50, 1e4, 1e9])
def test_logistic_steps_of_all_rows_equal_those_of_each(q):
    task, *_ = make_problem(Logistic())
    alpha = task.parts.train.y * np.resize([0, 1e-9, 0.3, 0.5, 0.9, 1], ROWS)
    z = np.sinh(np.linspace(-8, 8, ROWS))
    expected = [task.dual_step(row, alpha[row], z[row], q) for row in range(ROWS)]
    np.testing.assert_allclose(task.dual_steps(alpha, z, q), expected, rtol=0, atol=1e-13)
