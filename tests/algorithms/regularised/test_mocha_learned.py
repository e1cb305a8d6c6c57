"""MOCHA with learned relations against independent solvers, and when dual methods end on the hinge loss."""

import numpy as np
import pytest
from scipy.optimize import minimize

import dmtl
from dmtl.algorithms.regularised._coordinate_ascent import ascend_active_duals, ascend_dual, draw_row_order
from dmtl.data import Dataset
from dmtl.tasks import Hinge, LeastSquares
from dmtl.tasks.hinge import HingeTask


def draw(loss):
    rng = np.random.default_rng(0)
    features = rng.normal(size=(3, 15, 2))
    labels = 1.0 * (np.vecdot(features, rng.normal(1, 1, (3, 1, 2))) + rng.normal(size=(3, 15)) > 0)
    return [loss.build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], 2)) for x, y in zip(features, labels, strict=True)]


@pytest.mark.parametrize("work", ["passes=1", "least=0.1,drop=0.3"])
def test_the_hinge_loss_reaches_the_minimum_of_the_constrained_problem(work):
    tasks = draw(Hinge())
    signed = np.array([task.rows * task.parts.train.y[:, None] for task in tasks])

    def penalise(flat):
        slopes = flat.reshape(3, 3)[:, :2]
        return 0.2 / 6 * np.linalg.norm(slopes, "nuc") ** 2 + 0.01 * np.sum(slopes**2) + 5e-4 * flat @ flat

    def measure_margins(flat):
        return np.vecdot(signed, flat.reshape(3, 1, 3)).ravel()

    oracle = minimize(
        lambda point: penalise(point[:9]) + point[9:].sum() / 15,
        np.random.default_rng(0).random(54),
        bounds=[(None, None)] * 9 + [(0, None)] * 45,
        constraints={"type": "ineq", "fun": lambda point: measure_margins(point[:9]) + point[9:] - 1},
    )
    ours = np.ravel(dmtl.simulate("complete", tasks, f"mocha:relations=learned,strength=0.2,{work}", rounds=400).models)
    assert penalise(ours) + np.maximum(1 - measure_margins(ours), 0).sum() / 15 == pytest.approx(oracle.fun, rel=1e-3)


def test_a_smooth_loss_reaches_the_models_of_proximal_gradients():
    methods = ("mocha:relations=learned,strength=0.3,delta=0", "dmtrl:relations=learned,strength=0.1,delta=0")
    ours, theirs = (dmtl.simulate("star", draw(LeastSquares()), method, rounds=300).models for method in methods)
    np.testing.assert_allclose(ours, theirs, atol=1e-4)


@pytest.mark.parametrize("method", ["mocha:strength=1", "dmtrl", "mocha:relations=learned"])
def test_steady_scores_end_a_run_sooner_and_near_its_limit(method):
    tasks = draw(Hinge())
    x = np.vstack([task.rows[:, :2] for task in tasks])
    y = np.concatenate([task.parts.train.y for task in tasks])
    early, late = (
        dmtl.MultiTaskClassifier(algorithm=method, loss="hinge", settings=stop).fit(x, y, tasks=np.arange(45) // 15)
        for stop in ({}, {"stop": "settled=0.01%"})
    )
    assert early.n_iter_ < late.n_iter_
    assert np.linalg.norm(early.coef_ - late.coef_) < 0.05 * np.linalg.norm(late.coef_)


def draw_wide():
    """Return tasks with many correlated features and a rare class, whose intercepts are far from 0."""
    rng = np.random.default_rng(0)
    factors = rng.normal(size=(3, 80, 4))
    features = factors @ rng.normal(size=(4, 100)) / 2 + 0.3 * rng.normal(size=(3, 80, 100))
    labels = 1.0 * (factors[..., 0] > 1)
    return [Hinge().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], 2)) for x, y in zip(features, labels, strict=True)]


def test_intercepts_keep_up_with_many_features():
    early, late = (
        np.array(dmtl.simulate("complete", draw_wide(), "mocha:relations=learned", rounds=rounds, curves=False).models)
        for rounds in (30, 200)
    )
    np.testing.assert_allclose(early[:, -1], late[:, -1], rtol=0.02)


def test_active_rows_reach_the_model_of_all_rows_in_fewer_steps(monkeypatch):
    rng = np.random.default_rng(0)
    problem = (draw_wide()[0], np.zeros(80), np.zeros(101), np.ones(101))
    _, expected = ascend_dual(*problem, draw_row_order(rng, 80, 16_000))
    visited = []
    take_step = HingeTask.dual_step

    def record_step(task, row, *arguments):
        visited.append(row)
        return take_step(task, row, *arguments)

    monkeypatch.setattr(HingeTask, "dual_step", record_step)
    _, model = ascend_active_duals(*problem, 4000, rng)
    np.testing.assert_allclose(model, expected, atol=1e-6)
    assert len(visited) < 2000
    visited.clear()
    ascend_active_duals(*problem, 7, rng)
    assert len(visited) == 7


def test_rounding_errors_of_the_rows_do_not_change_which_rows_are_drawn():
    rng = np.random.default_rng(1)
    features = rng.normal(size=(4, 25, 3))
    labels = (features.sum(axis=2) + rng.normal(size=(4, 25)) > 0).astype(int)
    models = []
    for noise in (0, 1e-15, 1e-15, 1e-15):
        perturbed = features * (1 + noise * rng.normal(size=features.shape))
        tasks = list(zip(perturbed, labels, strict=True))
        models.append(dmtl.simulate("ring", tasks, "mocha:relations=learned", loss="hinge", rounds=20).models)
    assert np.abs(models[0]).max() > 0.1
    assert np.ptp(models, axis=0).max() < 1e-8
