"""The linear tasks against solvers and by hand, and tasks and methods of a user's own."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import networkx as nx
import numpy as np
import pytest
from scipy import optimize
from scipy.special import log_expit, logsumexp

from dmtl.core._newton import solve_by_conjugate_gradients
from dmtl.core.errors import ConfigError
from dmtl.core.task import Proximable, Smooth
from dmtl.core.types import Algorithm
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.specs import make_from_spec, parse_spec
from dmtl.tasks.hinge import Hinge
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.logistic import Logistic
from dmtl.tasks.many import Many
from dmtl.tasks.softmax import Softmax
from tests.contracts.test_task import differences
from tests.support.networks import network

L2 = 0.03


def dataset(x, y, classes=0):
    """The same rows for training, holding out and testing."""
    x, y = np.asarray(x, float), np.asarray(y, float)
    return Dataset(x, y, x, y, x, y, classes)


def noisy(classes, rows=30, p=4, scale=1.0):
    rng = np.random.default_rng(11)
    x = scale * rng.standard_normal((rows, p))
    return dataset(x, rng.integers(0, classes, rows) if classes else rng.standard_normal(rows), classes)


def minimiser(task):
    """By proximal-point iterations."""
    w = np.zeros(task.dim)
    for _ in range(60):
        w = task.prox(w, 0.01)
    return w


def test_the_ridge_minimiser_is_that_of_lstsq_on_the_augmented_system():
    data = noisy(0)
    system = np.vstack([np.column_stack([data.x, np.ones(30)]), np.sqrt(30 * L2) * np.eye(5)])
    expected, *_ = np.linalg.lstsq(system, np.concatenate([data.y, np.zeros(5)]))
    np.testing.assert_allclose(expected, minimiser(LeastSquares(l2=L2).build(data)), rtol=0, atol=1e-12)


def test_the_logistic_and_softmax_minimisers_are_those_of_scipy():
    data = noisy(2)
    x, sign = np.column_stack([data.x, np.ones(30)]), 2 * data.y - 1
    solution = optimize.minimize(lambda w: -log_expit(sign * (x @ w)).mean() + L2 / 2 * w @ w, np.zeros(5), tol=1e-8)
    np.testing.assert_allclose(solution.x, minimiser(Logistic(l2=L2).build(data)), rtol=0, atol=1e-5)
    data = noisy(3)
    x = np.column_stack([data.x, np.ones(30)])

    def objective(w):
        z = x @ w.reshape(5, 3)
        return (logsumexp(z, axis=1) - z[np.arange(30), data.y.astype(int)]).mean() + L2 / 2 * w @ w

    solution = optimize.minimize(objective, np.zeros(15), tol=1e-8)
    np.testing.assert_allclose(solution.x, minimiser(Softmax(l2=L2).build(data)), rtol=0, atol=1e-5)


def test_the_hinge_loss_has_no_gap_to_the_dual_quadratic_programme():
    data = noisy(2)
    x, sign = np.column_stack([data.x, np.ones(30)]), 2 * data.y - 1
    signed = sign[:, None] * x / len(x)

    def dual(a):
        w = signed.T @ a / L2
        return L2 / 2 * w @ w - a.mean(), signed @ w - 1 / len(x)

    bounds, options = [(0, 1)] * 30, {"ftol": 1e-15, "gtol": 1e-10}
    solution = optimize.minimize(dual, np.zeros(30), jac=True, bounds=bounds, options=options)
    assert -solution.fun == pytest.approx(Hinge(l2=L2).build(data).loss(signed.T @ solution.x / L2), abs=1e-7)


@pytest.mark.parametrize(("component", "classes", "share"), [(LeastSquares, 0, 1), (Logistic, 2, 4), (Softmax, 2, 2)])
def test_the_smoothness_is_attained_at_the_origin_and_follows_from_rows_or_columns(component, classes, share):
    task = component(l2=L2).build(noisy(classes))
    assert task.smoothness == pytest.approx(
        np.linalg.norm(differences(task.grad, np.zeros(task.dim), 1e-5), 2), rel=1e-6
    )
    for rows in (3, 30):
        data = noisy(classes, rows=rows, p=8)
        top = np.linalg.norm(np.column_stack([data.x, np.ones(rows)]), 2) ** 2
        assert component(l2=L2).build(data).smoothness == pytest.approx(top / (share * rows) + L2)


def test_least_squares_has_its_hessian_to_the_last_bit_and_its_smallest_eigenvalue():
    task = LeastSquares(l2=L2).build(noisy(0))
    x = task.parts.train.x
    for dtype in (np.float32, np.float64):
        assert (task.curvature(np.zeros(5, dtype)) == x.T @ x / 30 + L2 * np.eye(5)).all()
    with pytest.raises(ValueError, match="read-only"):
        task.curvature(np.zeros(5))[0, 0] = 1.0
    assert task.strong_convexity == pytest.approx(np.linalg.svd(x, compute_uv=False)[-1] ** 2 / 30 + L2)
    assert LeastSquares(l2=L2).build(noisy(0, rows=2)).strong_convexity == pytest.approx(L2)


def test_two_class_softmax_is_logistic_regression_in_the_difference_of_its_columns():
    w = np.random.default_rng(1).standard_normal((5, 2))
    softmax, logistic = Softmax().build(noisy(2)).evaluate(w.ravel()), Logistic().build(noisy(2))
    expected = logistic.evaluate(w[:, 1] - w[:, 0])
    assert softmax["test_loss"] == pytest.approx(expected["test_loss"], rel=1e-13)
    assert softmax["test_error"] == expected["test_error"]


def test_softmax_gives_the_losses_of_several_models_on_the_same_rows():
    task = Softmax(batch=5).build(noisy(3))
    models = np.random.default_rng(0).standard_normal((4, task.dim))
    for seed in (None, 4):
        rngs = [None if seed is None else np.random.default_rng(seed) for _ in range(5)]
        each = [task.loss(w, rng) for w, rng in zip(models, rngs, strict=False)]
        np.testing.assert_allclose(task.losses(models, rngs[4]), each, rtol=1e-12)


LINE = dataset([[-2.0], [-1.0], [1.0], [2.0]], [0, 0, 1, 1], 2)


@pytest.mark.parametrize("component", [LeastSquares, Logistic, Hinge])
def test_errors_and_losses_by_hand(component):
    task = component(l2=0.5).build(LINE)
    assert task.evaluate(np.array([3.0, 0.0]))["test_error"] == 0.0
    assert task.evaluate(np.array([-3.0, 0.0]))["held_out_error"] == 1.0
    assert task.evaluate(np.array([1.0, 1.5]))["test_error"] == 0.25
    assert task.evaluate(np.zeros(2))["test_error"] == 0.5  # a score of 0 stands for label 0
    metrics = task.evaluate(np.array([2.0, 1.0]))
    assert metrics["train_loss"] == pytest.approx(metrics["test_loss"] + 0.25 * 5)  # the ridge is in the first only


def test_softmax_errors_by_hand_with_a_class_that_a_rank_lacks():
    task = Softmax().build(dataset(np.eye(3), [0, 1, 0], 3))
    assert task.dim == 12
    assert task.evaluate(np.vstack([np.eye(3), np.zeros((1, 3))]).ravel())["test_error"] == pytest.approx(1 / 3)
    assert task.evaluate(np.zeros(12))["test_error"] == pytest.approx(1 / 3)  # the lowest of equal scores
    assert task.evaluate(minimiser(task))["held_out_error"] == 0.0


def test_rmse_and_r2_by_hand():
    task = LeastSquares().build(dataset([[0.0], [1.0], [2.0]], [1.0, 3.0, 5.0]))
    exact, flat = task.evaluate(np.array([2.0, 1.0])), task.evaluate(np.array([0.0, 3.0]))
    assert (exact["test_rmse"], exact["test_r2"]) == (0.0, 1.0)
    assert (flat["test_rmse"], flat["test_r2"]) == pytest.approx((np.sqrt(8 / 3), 0.0))
    constant = LeastSquares().build(dataset([[0.0], [1.0]], [2.0, 2.0])).evaluate(np.zeros(2))
    assert constant.keys() == {"train_loss", "held_out_rmse", "test_rmse"}


def test_a_row_at_the_kink_adds_nothing_to_the_hinge_gradient():
    task = Hinge(l2=0.0, bias=False).build(dataset([[1.0], [2.0]], [1, 1], 2))
    assert [task.grad(np.array([w])).item() for w in (1.0, 0.5, 0.25)] == [0.0, -0.5, -1.5]
    assert not isinstance(task, Smooth | Proximable)


def test_data_that_do_not_fit_are_refused():
    for component, classes, named in (
        (Logistic, 7, "softmax"),
        (Logistic, 0, "least-squares"),
        (Softmax, 1, "another class"),
    ):
        with pytest.raises(ConfigError, match=named):
            component().build(dataset([[1.0], [2.0]], [0, 0], classes))
    for component in (LeastSquares, Softmax):
        for y in ([1, 2], [-1, 1], [0, 0.5]):
            with pytest.raises(ConfigError, match=r"none of 0 \.\. 1"):
                component().build(dataset([[1.0], [2.0]], y, 2))
    with pytest.raises(ConfigError, match="inner task of 'many'"):
        Many(inner="softmax")


@pytest.mark.parametrize(("component", "classes"), [(LeastSquares, 0), (Logistic, 2), (Softmax, 5)])
def test_the_proximal_point_is_found_from_far_away_on_unscaled_data_without_a_ridge(component, classes):
    for rows, p in ((60, 8), (5, 12)):
        task = component(l2=0.0).build(noisy(classes, rows=rows, p=p, scale=5.0))
        for far, rho in ((0.0, 1.0), (1e4, 1e-3), (1e4, 1e3)):
            v = far * np.random.default_rng(2).standard_normal(task.dim)
            q = task.prox(v, rho)
            scale = np.linalg.norm(task.grad(v)) + (task.smoothness + rho) * (np.linalg.norm(v) + np.linalg.norm(q))
            assert np.linalg.norm(task.grad(q) + rho * (q - v)) <= 1e-12 * scale


def test_conjugate_gradients_solve_to_the_given_tolerance():
    rng = np.random.default_rng(4)
    root = rng.standard_normal((20, 20))
    a, b = root @ root.T + 0.1 * np.eye(20), rng.standard_normal(20)
    rough, fine = (solve_by_conjugate_gradients(lambda s: a @ s, b, tolerance) for tolerance in (1e-2, 1e-11))
    assert 1e-11 < np.linalg.norm(a @ rough - b) / np.linalg.norm(b) <= 1e-2
    np.testing.assert_allclose(np.linalg.solve(a, b), fine, rtol=1e-7)


class Plain:
    """A task without a base class, with attributes that have the names of abilities."""

    def __init__(self, b):
        self.b, self.dim = b, len(b)
        self.start, self.layers = 12.5, 3

    def loss(self, w, rng=None):
        return float((w - self.b) @ (w - self.b)) / 2

    def grad(self, w, rng=None):
        return w - self.b

    def evaluate(self, w):
        return {"distance": float(np.linalg.norm(w - self.b))}


class Model(NamedTuple):
    x: np.ndarray


@dataclass(frozen=True)
class Own(Algorithm):
    """A method of a user's own, with a setting that is no ability either."""

    parts: int = 3

    def init(self, x0, task, view):
        return Model(x0)

    def step(self, state, inbox, mix, task, view):
        return Model(mix() - task.grad(state.x) / self.parts)


@pytest.mark.parametrize(
    "algorithm", [make_from_spec("algorithm", parse_spec("diffusion:step_size=0.1", "algorithm")), Own()]
)
def test_plain_tasks_and_methods_run_whatever_their_attributes_are_called(algorithm):
    tasks = [Plain(np.full(3, float(rank))) for rank in range(4)]
    states = run_nodes(network(nx.complete_graph(4), algorithm, tasks), 100)
    np.testing.assert_allclose(np.mean([state.x for state in states], axis=0), 1.5, atol=1e-3)


@pytest.mark.parametrize("component", [Logistic(), Hinge()])
def test_unsigned_labels_give_the_same_task(component):
    x = np.random.default_rng(0).normal(size=(6, 2))
    labels = np.arange(6) % 2
    signed, unsigned = (
        component.build(Dataset(x, y, x[:0], y[:0], x, y, classes=2)) for y in (labels, labels.astype(np.uint8))
    )
    assert unsigned.loss(np.ones(3)) == signed.loss(np.ones(3))
