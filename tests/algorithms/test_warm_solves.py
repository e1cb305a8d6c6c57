"""Local solves that start at the last model and stop early leave the limits and the bounds of their methods."""

from __future__ import annotations

from dataclasses import fields

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.collaborative import Collaborative
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.core.task import Proximable
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import LeastSquares, Logistic, Poisson, Softmax
from dmtl.tasks._evidence import ClassTask
from dmtl.tasks.softmax import SoftmaxTask
from tests.support.networks import network

LOSSES = [(Softmax(0.05), 3), (Logistic(0.05), 2), (Poisson(0.05), 0), (LeastSquares("auto"), 0)]


def make_tasks(loss, classes):
    rng, tasks = np.random.default_rng(0), []
    for _ in range(3):
        x = rng.standard_normal((30, 3))
        y = rng.poisson(np.exp(0.5 * x[:, 0])).astype(float)
        x, y = x * [1, 5, 0.3], np.minimum(y, classes - 1) if classes else y
        tasks.append(loss.build(Dataset(x, y, x[:0], y[:0], x, y, classes)))
    return tasks


def run(method, tasks, rounds):
    return np.array([state.x for state in run_nodes(network(nx.path_graph(3), method, tasks), rounds)])


@pytest.mark.parametrize(("loss", "classes"), LOSSES)
def test_pdmm_reaches_the_minimiser_of_the_sum(loss, classes):
    tasks = make_tasks(loss, classes)
    models = run(PDMM(1.5), tasks, 500)
    assert np.ptp(models, axis=0).max() < 1e-6
    assert np.abs(sum(task.grad(w) for task, w in zip(tasks, models, strict=True))).max() < 1e-6


@pytest.mark.parametrize(
    ("method", "rounds", "tolerance"),
    [
        (PDMM(0.3, cap=0.2), 5, 1e-11),
        (Collaborative(rho=0.3), 150, 1e-7),
        (Laplacian(0.03, solver="fast"), 40, 1e-8),
        (PDMM(0.5, theta=1), 200, 1e-6),
    ],
    ids=["each round with a cap", "collaborative", "laplacian", "without averaging"],
)
def test_a_method_ends_where_it_does_with_exact_solves(method, rounds, tolerance, monkeypatch):
    tasks = make_tasks(*LOSSES[0])
    models = run(method, tasks, rounds)
    monkeypatch.setattr(ClassTask, "_approach_prox", Proximable._approach_prox)
    np.testing.assert_allclose(models, run(method, tasks, rounds), rtol=0, atol=tolerance)


def test_a_round_of_pdmm_takes_about_one_newton_step(monkeypatch):
    steps, make_product = [], SoftmaxTask._make_hessian_product
    monkeypatch.setattr(SoftmaxTask, "_make_hessian_product", lambda task, w: steps.append(w) or make_product(task, w))
    run(PDMM(0.3), make_tasks(*LOSSES[0]), 60)
    assert len(steps) <= 1.5 * 3 * 60


def test_the_proximal_map_of_a_subclass_is_not_bypassed():
    class Fixed(SoftmaxTask):
        def prox(self, v, rho):
            return np.full_like(v, 7)

    tasks = [Fixed(**{f.name: getattr(task, f.name) for f in fields(task)}) for task in make_tasks(*LOSSES[0])]
    assert (run(PDMM(), tasks, 2) == 7).all()
