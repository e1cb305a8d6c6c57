"""The posterior that the stages of a rank share, against the task's own likelihood and against dense formulas."""

from unittest.mock import Mock

import numpy as np
import pytest
from scipy.optimize import minimize
from scipy.sparse import csr_array

import dmtl
from dmtl.algorithms._alone import LocalFit, fit_alone
from dmtl.algorithms.auto.adaptive_gossip.posteriors import make_posterior
from dmtl.algorithms.auto.empirical_bayes.judging import Judge
from dmtl.algorithms.wrappers._personalised.nearest_step import estimate_cluster_share, examine_neighbours, find_echoes
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core.likelihood import LEVEL_VAR
from dmtl.data import Dataset
from dmtl.stats.linear import classifier, quadratic
from dmtl.stats.linear.quadratic import Quadratic
from dmtl.stats.linear.spectrum import CentredRows
from dmtl.stats.linear.task_posterior import TaskPosterior, make_task_posterior
from dmtl.stats.mixed.alone import fit_ridges
from dmtl.stats.mixed.summary import summarise_least_squares
from dmtl.tasks import LeastSquares, Logistic, Poisson, Softmax

LOSSES = {"numbers": (LeastSquares, 0), "two": (Logistic, 2), "three": (Softmax, 3), "counts": (Poisson, 0)}


def draw_task(kind, rows=30, features=6, distance=1.0, bias=True, layout=np.asarray, seed=0):
    """Return a task whose features have unequal units, and of which the first is constant."""
    rng = np.random.default_rng(seed)
    loss, classes = LOSSES[kind]
    y = np.arange(rows) % (classes or 3)
    x = distance * rng.normal(size=(3, features))[y] + rng.normal(size=(rows, features))
    x[:, 0] = 0.7
    x = layout(x * np.geomspace(0.3, 3, features))
    y = y if classes else 1.0 * y
    return loss(bias=bias).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=classes))


@pytest.mark.parametrize("kind", LOSSES)
@pytest.mark.parametrize("features", [6, 40])
@pytest.mark.parametrize(("bias", "layout"), [(True, np.asarray), (True, csr_array), (False, np.asarray)])
def test_points_have_the_misfits_and_derivatives_of_their_models(kind, features, bias, layout):
    task = draw_task(kind, features=features, bias=bias, layout=layout)
    posterior = make_task_posterior(task).standardised
    model, direction = 0.1 * np.random.default_rng(1).normal(size=(2, task.dim))
    point, move = posterior.to_points(np.array([model, direction]))
    gradient, features_factor, scores_factor = task.expansion(model)
    derivatives = posterior.differentiate(point)
    assert [*posterior.compute_misfits(point[None]), derivatives.misfit] == pytest.approx([task.misfit(model)] * 2)
    assert np.vdot(derivatives.gradient, move) == pytest.approx(gradient @ direction)
    np.testing.assert_allclose(posterior.compute_gradients(point[None])[0], derivatives.gradient, atol=1e-9)
    products = derivatives.products if derivatives.products.ndim > 1 else np.diag(derivatives.products)
    level_move = move[:, -1] + move[:, :-1] @ derivatives.mean_row
    moments = move[:, :-1] @ products @ move[:, :-1].T + derivatives.level * np.outer(level_move, level_move)
    curvature = direction @ np.kron(features_factor, scores_factor) @ direction
    assert np.vdot(moments, derivatives.scores) == pytest.approx(curvature)


def test_many_axes_have_the_exact_curvature_along_each_axis(monkeypatch):
    posterior = make_task_posterior(draw_task("three"))
    point = np.random.default_rng(0).normal(size=(3, 6))
    exact = TaskPosterior(posterior.rows, posterior.scales).differentiate(point)
    monkeypatch.setattr(classifier, "_MAX_ROTATED_AXES", 0)
    np.testing.assert_allclose(posterior.differentiate(point).products, exact.products.diagonal())


@pytest.mark.parametrize(("rows", "features"), [(1, 3), (2, 1), (9, 14), (40, 14)])
@pytest.mark.parametrize("bias", [True, False])
def test_a_regression_learns_alone_as_it_does_from_its_sums(rows, features, bias):
    tasks = [draw_task("numbers", rows, features, bias=bias, seed=seed) for seed in range(3)]
    summaries = [summarise_least_squares(task._get_observations()) for task in tasks]
    fits = fit_alone(tasks)
    for fit, ridge in zip(fits, fit_ridges(summaries, bias, averages=True), strict=True):
        np.testing.assert_allclose([*fit.model, fit.log_gain], [*ridge.model, ridge.log_gain], atol=1e-7)
    assert fit_alone(tasks[1:2])[0].model.tobytes() == fits[1].model.tobytes()


@pytest.mark.parametrize("kind", ["numbers", "three"])
def test_all_stages_sum_a_rank_s_rows_once_and_decompose_them_once_for_each_set_of_scales(kind, monkeypatch):
    tasks = [draw_task(kind, seed=seed) for seed in range(4)]
    fit_alone(tasks)  # A classifier keeps its fit, whose folds and priors have other rows and scales.
    counted = Mock(wraps=CentredRows.decompose)
    monkeypatch.setattr(CentredRows, "decompose", lambda *arguments: counted(*arguments))
    dmtl.simulate("complete", tasks, "adaptive-gossip", screen="auto", rounds=8, every=100)
    calls = [(id(rows), scales.tobytes()) for rows, _, scales in (call.args for call in counted.call_args_list)]
    assert len({rows for rows, _ in calls}) == 4
    own_scales = [make_task_posterior(task).rows.own_scales * (np.arange(6) > 0) for task in tasks]
    assert [sum(scales == own.tobytes() for _, scales in calls) for own in own_scales] == [1] * 4
    assert sum(scales == (1.0 * (np.arange(6) > 0)).tobytes() for _, scales in calls) == 4


@pytest.mark.parametrize("kind", ["numbers", "three"])
def test_a_judge_leaves_its_sums_and_its_decomposition_to_the_last_step(kind, monkeypatch):
    task = draw_task(kind)
    posterior = make_task_posterior(task)
    counted = Mock(wraps=CentredRows.decompose)
    monkeypatch.setattr(CentredRows, "decompose", lambda *arguments: counted(*arguments))
    model, _ = Judge(task, np.zeros(task.dim), posterior=posterior).fit_without_records()
    assert {call.args[0] for call in counted.call_args_list} == {posterior.rows.centred}
    counted.reset_mock()
    OwnRows(task, LocalFit(model, posterior=posterior))
    counted.assert_not_called()


@pytest.mark.parametrize("most_rotated", [0, 200])
def test_the_ridge_of_separable_classes_does_not_depend_on_the_confidence_of_the_start(most_rotated, monkeypatch):
    monkeypatch.setattr(classifier, "_MAX_ROTATED_AXES", most_rotated)
    task = draw_task("three", 60, 12, distance=2.0)
    posterior = make_task_posterior(task)

    def compute_cost(model):
        squares = np.square(posterior.get_slopes(model)).sum() / 0.1
        return task.misfit(model) + (squares + np.square(posterior.compute_levels(model)).sum() / LEVEL_VAR) / 2

    mode = minimize(compute_cost, np.zeros(task.dim)).x
    evidence = []
    for start in (0 * mode, mode, 5 * mode):
        expansion = Quadratic(posterior, posterior.to_points(start))
        mixture = expansion.average(np.zeros((1, 12, 3)), np.array([0.1]), np.ones((1, 1)))
        assert compute_cost(mixture.model) < compute_cost(mode) + 0.2
        evidence.append(mixture.log_evidence)
    assert np.ptp(evidence) < 1


def test_the_limit_of_a_classifier_does_not_grow_with_the_confidence_of_its_local_model():
    task = draw_task("three", 60, 80, distance=0.7)
    model = task.alone()[0]
    modest, confident = (OwnRows(task, LocalFit(factor * model)) for factor in (1, 4))
    assert confident.error == pytest.approx(modest.error, rel=0.05)
    assert confident.alone.log_evidence > -task.misfit(0 * model)


def test_the_evidence_of_a_round_does_not_depend_on_where_its_search_begins():
    task = draw_task("three", 60, 12, distance=2.0)
    (local,) = fit_alone([task])
    posterior = make_posterior(task, local)
    centre = np.zeros(task.dim)
    cold, warm = (posterior.condition(centre, np.ones(2), start) for start in (centre, local.model))
    assert warm.log_evidence == pytest.approx(cold.log_evidence, abs=1)


def test_models_that_all_separate_the_rows_are_no_echoes():
    task = draw_task("three", 60, 12, distance=2.0)
    own_rows = OwnRows(task, *fit_alone([task]))
    slopes = own_rows.posterior.get_slopes(own_rows.local.model)
    separating, weak = (np.array(factors)[:, None, None] * slopes for factors in ([1, 1, 1, 2], [0.05, 0.05, 0.05, 1]))
    assert find_echoes(own_rows, separating, weak).tolist() == [[False] * 4, [False, False, False, True]]


@pytest.mark.parametrize(("rare_rows", "expected_share"), [(20, 0.0), (2, 1 / 3)])
def test_among_equal_neighbours_only_a_task_with_rare_classes_blends_in_the_step_by_groups(rare_rows, expected_share):
    y = np.repeat([0, 1, 2], [20, rare_rows, rare_rows])
    x = np.random.default_rng(0).normal(np.eye(3, 5)[y])
    task = Softmax().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=3))
    own_rows = OwnRows(task, *fit_alone([task]))
    models = np.tile(np.eye(6, 3).ravel(), (4, 1)) * np.linspace(0.99, 1.01, 4)[:, None]
    share = estimate_cluster_share(own_rows, examine_neighbours(own_rows, models, models, 5))
    assert share == pytest.approx(expected_share, abs=0.01)


def test_climbing_the_grid_finds_the_posterior_of_the_whole_grid(monkeypatch):
    task = draw_task("three", 300, 20, distance=0.3)
    posterior = make_task_posterior(task).standardised
    expansion = Quadratic(posterior, posterior.to_points(task.alone()[0]))
    arguments = np.zeros((1, 20, 3)), np.geomspace(1e-3, 10, 8), np.ones((1, 8))
    whole = expansion.average(*arguments)
    monkeypatch.setattr(quadratic, "_MANY_PRODUCTS", 0)
    grid = expansion._solve_grid(posterior.to_coordinates(arguments[0]), *arguments[1:])
    assert (grid.log_weights > -1e100).sum() <= 5
    np.testing.assert_allclose(expansion.average(*arguments).model, whole.model, atol=1e-3)
