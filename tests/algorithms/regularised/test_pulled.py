"""Newton's method on a task's loss with a quadratic pull."""

import numpy as np

from dmtl.algorithms.regularised._pulled import minimise_pulled_loss
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares


def test_a_quadratic_loss_needs_one_step_and_none_from_its_minimiser(monkeypatch):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(30, 6))
    y = x.sum(axis=1) + rng.normal(size=30)
    task = LeastSquares().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0]))
    points = []
    curvature = type(task).curvature

    def record_hessian(task, w):
        points.append(w)
        return curvature(task, w)

    monkeypatch.setattr(type(task), "curvature", record_hessian)
    centre = rng.normal(size=task.dim)
    pull = rng.random(task.dim)
    minimiser = minimise_pulled_loss(task, np.zeros(task.dim), centre, pull)
    np.testing.assert_allclose(task.grad(minimiser), pull * (centre - minimiser), atol=1e-10)
    assert len(points) == 1
    minimiser = minimise_pulled_loss(task, minimiser, centre, pull)
    points.clear()
    np.testing.assert_array_equal(minimise_pulled_loss(task, minimiser, centre, pull), minimiser)
    assert not points
