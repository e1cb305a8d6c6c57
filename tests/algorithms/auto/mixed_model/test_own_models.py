"""The models that a task learns alone, and the limit on how far other tasks can move them."""

from __future__ import annotations

from dataclasses import replace
from math import comb

import numpy as np
import pytest
from scipy.special import logsumexp, softmax

from dmtl.stats.mixed.fit import Prior
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.population import WIDTHS
from dmtl.stats.mixed.sparse import select_forward
from dmtl.stats.mixed.summary import Design
from tests.support.mixed import build, draw_rows, measure_error, measure_error_alone

FAMILIES = {"least-squares": "gaussian", "logistic": "bernoulli", "poisson": "poisson"}


def learn_alone(datasets, loss="least-squares"):
    design = Design(FAMILIES[loss], datasets[0].x.shape[1] + 1, 1, True, trust_majority=False)
    return make_own_tasks(build(datasets, loss), design)


def test_forward_selection_averages_the_posteriors_of_all_subsets_that_it_visits():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(15, 18)) + rng.normal(size=(15, 1))
    y = x[:, 3] - x[:, 7] + rng.normal(size=15)
    selected = []
    visited = []
    for size in (1, 2, 3):
        extensions = []
        for subset in ([*selected, column] for column in range(18) if column not in selected):
            covariance = np.eye(15) + x[:, subset] @ x[:, subset].T
            dual = np.linalg.solve(covariance, y)
            log_evidence = -(np.linalg.slogdet(covariance)[1] + 15 * np.log(y @ dual / (y @ y))) / 2
            log_prior = -np.log(size * (size + 1) * comb(18, size))
            extensions.append((log_evidence + log_prior, subset, np.isin(range(18), subset) * (dual @ x)))
        selected = max(extensions)[1]
        visited += extensions
    log_posterior, _, slopes = zip(*visited, strict=True)
    sparse = select_forward((x.T @ x)[None], (y @ x)[None], np.array([y @ y]), np.array([15.0]))
    assert sparse.log_evidence[0] == pytest.approx(logsumexp(log_posterior))
    assert np.allclose(sparse.slopes[0], softmax(log_posterior) @ np.array(slopes))


@pytest.mark.parametrize("loss", FAMILIES)
def test_useless_columns_cost_a_task_far_less_than_they_cost_a_ridge(loss):
    rng = np.random.default_rng(0)

    def widen(x):
        return np.column_stack((x, rng.normal(size=(len(x), 60))))

    narrow = draw_rows(6, rows=100, features=2, loss=loss, seed=3)
    wide = [replace(data, x=widen(data.x), test_x=widen(data.test_x)) for data in narrow]
    oracle = measure_error_alone(build(narrow, loss))
    error = measure_error(build(wide, loss), [task.alone for task in learn_alone(wide, loss)])
    assert error - oracle < 0.3 * (measure_error_alone(build(wide, loss)) - oracle)


def test_a_task_learns_the_same_bits_alone_in_any_batch():
    datasets = draw_rows(7, rows=12, features=20)
    for data, in_batch in zip(datasets, learn_alone(datasets), strict=True):
        assert all(map(np.array_equal, learn_alone([data])[0].ridge, in_batch.ridge))


def test_a_lie_that_the_rows_cannot_see_does_bounded_harm():
    datasets = draw_rows(1, rows=10, features=20)
    (task,) = learn_alone(datasets)
    unseen = np.linalg.svd(task.pseudo_rows.x)[2][-1]

    def measure_lie(length):
        covariance = 1e-3 * np.eye(21)
        prior = Prior(task.alone + length * unseen, covariance, covariance, 1.0 * (WIDTHS == 1), 1.0, 2.0)
        (posterior,) = fit_own_tasks([task], [prior], 1.0)
        assert posterior.cooperation > 0.9
        return measure_error(build(datasets), [posterior.model])

    assert measure_lie(1e6) == pytest.approx(measure_lie(1e3), rel=0.01)
    assert measure_lie(1e6) < 3 * measure_error_alone(build(datasets))


@pytest.mark.parametrize(("attested", "is_taken"), [(1.0, True), (0.0, False)])
def test_the_slope_of_an_unseen_column_is_taken_only_if_the_other_tasks_attest_it(attested, is_taken):
    datasets = draw_rows(1, rows=400)
    datasets[0].x[:, 0] = 0.0
    (task,) = learn_alone(datasets)
    between = np.diag([0.05**2, *[1e-3] * 4])
    prior = Prior(task.alone + 0.5 * np.eye(5)[0], between, 0 * between, 1.0 * (WIDTHS == 1), 1.0, 2.0)
    prior = prior._replace(attested_sizes=np.full(5, attested))
    (posterior,) = fit_own_tasks([task], [prior], 1.0)
    assert posterior.model[0] == pytest.approx(0.5 if is_taken else 2 * np.sqrt(posterior.noise / 400), rel=0.01)


def test_separable_classes_take_the_length_of_their_model_from_the_others():
    (data,) = draw_rows(1, rows=25, loss="logistic")
    (task,) = learn_alone([replace(data, y=1.0 * (data.x[:, 0] > 0))], "logistic")
    covariance = 1e-3 * np.eye(5)
    prior = Prior(10 * task.alone, covariance, covariance, softmax(-WIDTHS / 10), 1.0, 2.0)
    assert fit_own_tasks([task], [prior], 1.0)[0].model[0] > 9 * task.alone[0]
