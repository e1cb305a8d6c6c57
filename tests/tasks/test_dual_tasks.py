"""Coordinate ascent on the dual of a rank's own problem, for every task that has one."""

from __future__ import annotations

import math

import numpy as np
import pytest

from dmtl.algorithms.regularised._coordinate_ascent import ascend_dual, draw_row_order
from dmtl.core.task import Dual, Proximable
from tests.contracts.test_task import build, dataset, those
from tests.support.networks import quadratics

RNG = np.random.default_rng


def problem(name, classes, dtype=np.float64):
    task = quadratics(1)[0] if name == "quadratic" else build(name, dataset(classes, dtype))
    return task, RNG(4).standard_normal(task.dim).astype(dtype)


@those(Dual)
def test_every_step_raises_the_dual_until_there_is_no_gap_and_the_end_is_the_proximal_point(name, classes):
    (task, c), mu = problem(name, classes), 0.7
    nu, alpha = mu + task.ridge, np.zeros(len(task.rows))

    def dual(alpha):
        w = (mu * c + task.rows.T @ alpha / len(alpha)) / nu
        return -task.conjugate(alpha) - nu / 2 * w @ w + mu / 2 * c @ c

    values = [dual(alpha)]
    for row in draw_row_order(RNG(0), len(alpha), 60):
        alpha, w = ascend_dual(task, alpha, c, mu, np.array([row]))
        values.append(dual(alpha))
    assert np.diff(values).min() >= -1e-13
    alpha, w = ascend_dual(task, alpha, c, mu, draw_row_order(RNG(1), len(alpha), 4000))
    assert task.loss(w) + mu / 2 * (w - c) @ (w - c) == pytest.approx(dual(alpha), abs=1e-8)
    if isinstance(task, Proximable):
        np.testing.assert_allclose(w, task.prox(c, mu), atol=1e-6)


def test_ascent_works_with_a_quadratic_task():
    task, c = problem("quadratic", 0)
    _, w = ascend_dual(task, np.zeros(len(task.rows)), c, 0.2, draw_row_order(RNG(0), len(task.rows), 1600))
    np.testing.assert_allclose(w, task.prox(c, 0.2), atol=1e-9)


@pytest.mark.parametrize("name", ["hinge", "logistic"])
def test_outside_its_domain_the_conjugate_is_infinite(name):
    task, _ = problem(name, 2)
    y = task.parts.train.y
    for share, finite in ((-0.01, False), (0.0, True), (1.0, True), (1.01, False)):
        alpha = y / 2
        alpha[3] = share * y[3]
        assert (task.conjugate(alpha) != math.inf) == finite


def test_an_order_is_a_sequence_of_permutations_the_last_cut_short():
    for steps in (0, 3, 24):
        visits = draw_row_order(RNG(0), 7, steps)
        assert len(visits) == steps
        assert all(len(set(visits[cut : cut + 7])) == len(visits[cut : cut + 7]) for cut in range(0, steps, 7))


@those(Dual)
def test_single_precision_stays_single(name, classes):
    task, c = problem(name, classes, np.float32)
    alpha = np.zeros(len(task.rows), np.float32)
    moved = task.dual_steps(alpha, task.rows @ c, 0.3)
    after, w = ascend_dual(task, alpha, c, 0.7, draw_row_order(RNG(0), len(alpha), 30))
    assert moved.dtype == after.dtype == w.dtype == np.float32
    assert np.isfinite(task.conjugate(after))
