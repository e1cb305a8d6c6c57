"""Weights from uncertainty: the fixed point, invariance to scales, the bound, and steps by hand."""

from __future__ import annotations

from dataclasses import dataclass

import networkx as nx
import numpy as np
import pytest

from dmtl import simulate
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.task_weights.uncertainty_weighted import UncertaintyWeighted
from dmtl.core.task import Smooth
from dmtl.data import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.least_squares import LeastSquares
from tests.algorithms.local_steps.test_fed_gossip import data
from tests.support.networks import GRAPHS, Quadratic, network, quadratics
from tests.support.peers import models

COMPLETE = nx.complete_graph(8)


@dataclass(frozen=True)
class Raised(Smooth):
    """scale (q(w) + floor), q a quadratic with the minimum 0: no model has a loss of 0."""

    inner: Quadratic
    floor: float
    scale: float = 1.0

    @property
    def dim(self):
        return self.inner.dim

    @property
    def smoothness(self):
        return self.scale * self.inner.smoothness

    def loss(self, w, rng=None):
        return self.scale * (self.inner.loss(w) + self.floor)

    def grad(self, w, rng=None):
        return self.scale * self.inner.grad(w)


def raised(loudest: float = 1.0):
    scales = (*(1.0,) * 7, loudest)
    return [Raised(task, *pair) for task, *pair in zip(quadratics(8), np.linspace(0.5, 4, 8), scales, strict=True)]


@pytest.mark.parametrize("target", [1e-9, 1e-3, 0.0])
@pytest.mark.parametrize("method", ["uncertainty-weighted", "famo"])
def test_a_single_row_whose_target_is_nearly_0_does_not_keep_all_others_at_0(method, target):
    """The others have one true model with a first entry of 0, which fits that row too."""
    rng, best = np.random.default_rng(0), np.array([0.0, 1.0, -2.0])
    rows = [(np.eye(3)[:1], np.array([target])), *((x, x @ best + 0.1) for x in rng.standard_normal((5, 20, 3)))]
    tasks = [LeastSquares(l2=0, bias=False).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0])) for x, y in rows]
    fitted = simulate(nx.complete_graph(6), tasks, method, rounds=400).models
    assert np.allclose(fitted, best, rtol=0, atol=0.1)


@pytest.mark.parametrize("learn", ["closed", "gradient"])
def test_at_the_fixed_point_the_model_minimises_the_sum_of_losses_over_their_values(learn):
    tasks = raised()
    states = run_nodes(network(COMPLETE, UncertaintyWeighted(learn, step_size=0.6), tasks), 300)
    losses = np.array([task.loss(state.x) for task, state in zip(tasks, states, strict=True)])
    assert np.allclose([state.model.s for state in states], np.log(losses), rtol=0, atol=1e-5)
    each = [task.inner.hessian / loss for task, loss in zip(tasks, losses, strict=True)]
    best = np.linalg.solve(sum(each), sum(h @ task.inner.b for h, task in zip(each, tasks, strict=True)))
    assert np.allclose(models(states), best, rtol=0, atol=1e-5)


def test_a_task_that_scales_its_loss_changes_only_its_s():
    made = UncertaintyWeighted(least=-20.0, step_size=0.1)
    ours, theirs = (run_nodes(network(COMPLETE, made, tasks), 30) for tasks in (raised(), raised(10.0)))
    assert np.allclose(models(ours), models(theirs), rtol=0, atol=1e-12)
    assert theirs[7].model.s - ours[7].model.s == pytest.approx(np.log(10))


def test_with_all_losses_below_the_bound_it_is_diffusion():
    tasks = quadratics(8)
    relative = [Raised(task, 0.0, 1 / task.loss(np.zeros(task.dim))) for task in tasks]
    ours = run_nodes(network(GRAPHS["ring"], UncertaintyWeighted(least=5.0, step_size=0.1), tasks), 20)
    theirs = run_nodes(network(GRAPHS["ring"], Diffusion(step_size=0.1 * np.exp(-5.0)), relative), 20)
    assert all(state.model.s == state.model.floor for state in ours)
    assert np.allclose(models(ours), models(theirs), rtol=0, atol=1e-14)


def test_a_gradient_step_on_s_never_passes_the_minimum():
    made = UncertaintyWeighted("gradient", rate=0.7)
    for s in (-3.0, 0.0, 5.0):
        for loss in (1e-300, 1e-3, 1.0, 1e6, 1e300):
            moved, best = made._step_log_variance(s, loss, 0), np.log(loss)
            assert min(s, best) <= moved <= max(s, best)
    assert made._step_log_variance(0.0, 1.05, 0) == pytest.approx(0.7 * 0.05)


def test_loss_and_gradient_are_of_the_same_batch_and_the_average_starts_at_the_first_loss():
    tasks = [LeastSquares(l2=0.1, batch=3).build(data(10, seed=rank)) for rank in range(2)]
    nodes = network(GRAPHS["pair"], UncertaintyWeighted(memory=0.75, step_size=0.1), tasks, stochastic=True)
    x, mean = np.zeros((2, 5)), np.zeros(2)
    for round in range(5):
        adapted = []
        for rank, task in enumerate(tasks):
            view = nodes[rank].view._replace(round=round)
            loss = task.loss(x[rank], view.batch())
            mean[rank] = 0.75 * mean[rank] + 0.25 * loss if round else loss
            weight = 1 / max(mean[rank], np.exp(-2.0) * task.loss(np.zeros(5)))
            adapted.append(x[rank] - 0.1 * weight * task.grad(x[rank], view.batch()))
        if round < 4:
            x[:] = np.mean(adapted, axis=0)
    states = run_nodes(nodes, 4)
    assert np.allclose(models(states), x, rtol=0, atol=1e-13)
    metrics = nodes[0].algorithm.metrics(states[0].model, states[0].view)
    assert metrics["weight"] == pytest.approx(1 / max(mean[0], np.exp(-2.0) * tasks[0].loss(np.zeros(5))))
    assert metrics["log_variance"] == pytest.approx(-np.log(metrics["weight"]))
