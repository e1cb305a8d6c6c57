"""The shortcuts for summaries of many parameters give the results of the plain computations on padded arrays."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from dmtl.attacks._summaries import SummarySearch
from dmtl.stats.mixed import camps, fit, marginal, unseen
from dmtl.stats.mixed import span as _span
from dmtl.stats.mixed.summary import Design, factorise, summarise_least_squares
from tests.support.mixed import build, draw_rows, inference_of, run


def draw_uneven_tasks(loss, features, rows):
    """Return two camps of tasks with different numbers of rows."""
    datasets = [data for seed in (0, 1) for data in draw_rows(4, rows, features, 0.1, loss, seed)]
    counts = np.linspace(0.6 * rows, rows, len(datasets)).astype(int)
    return build([replace(data, x=data.x[:n], y=data.y[:n]) for data, n in zip(datasets, counts, strict=True)], loss)


def take_no_shortcuts(monkeypatch):
    monkeypatch.setattr(marginal, "MANY_ROWS", np.inf)
    monkeypatch.setattr(fit, "MANY_ROWS", np.inf)
    for module in (_span, camps, marginal, unseen):
        monkeypatch.setattr(module, "MANY_PARAMETERS", np.inf)


def list_pseudo_rows(tasks, design):
    return [factorise(summarise_least_squares(task._get_observations()), design) for task in tasks]


@pytest.mark.parametrize(
    ("loss", "features", "rows"), [("least-squares", 55, 70), ("softmax", 51, 30), ("logistic", 105, 14)]
)
def test_models_and_effects_are_those_of_the_plain_computation(loss, features, rows, monkeypatch):
    tasks = draw_uneven_tasks(loss, features, rows)
    fast = run(tasks, "complete")
    take_no_shortcuts(monkeypatch)
    plain = run(tasks, "complete")
    np.testing.assert_allclose(fast.models, plain.models, atol=1e-6)
    for name in ("effects", "own_covariance", "task_models", "task_errors", "task_weights", "flags"):
        np.testing.assert_allclose(*(getattr(inference_of(result), name) for result in (fast, plain)), atol=1e-5)


def test_few_rows_are_inverted_in_their_own_space_unless_that_loses_the_digits():
    x = np.random.default_rng(0).normal(size=(10, 120))
    variances = np.geomspace(0.01, 1000, 120)
    expected_covariance = np.linalg.inv(x.T @ x + np.diag(1 / variances))
    np.testing.assert_allclose(marginal.invert_in_row_space(x, variances), expected_covariance, atol=1e-7)
    assert marginal.invert_in_row_space(1e6 * x, variances) is None


def test_camps_of_few_rows_have_the_means_of_the_plain_computation(monkeypatch):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(6, 10, 120))
    rows = camps._Rows(x, x[..., 0], None, None, None, np.square(x).sum(axis=1), [(slice(None), slice(None))])
    arguments = rows, np.arange(6) < np.array([[2], [5]]), rng.uniform(1, 3, (2, 6, 10))
    fast = camps._fit_means(*arguments)
    take_no_shortcuts(monkeypatch)
    for fast_part, plain_part in zip(fast, camps._fit_means(*arguments), strict=True):
        np.testing.assert_allclose(fast_part, plain_part, atol=1e-10)


def test_each_step_of_the_search_for_camps_is_that_of_the_plain_computation(monkeypatch):
    design = Design("gaussian", 56, 1, True)
    summaries = list_pseudo_rows(draw_uneven_tasks("least-squares", 55, 70), design)
    improve = camps._improve_camps
    steps = []
    monkeypatch.setattr(camps, "_improve_camps", lambda *arguments: steps.append(improve(*arguments)) or steps[-1])
    assert sorted(map(list, fit.Fit(summaries, design).camps)) == [[0, 1, 2, 3], [4, 5, 6, 7]]
    count = len(steps)
    take_no_shortcuts(monkeypatch)
    assert fit.Fit(summaries, design).camps
    for fast, plain in zip(steps[:count], steps[count:], strict=True):
        np.testing.assert_allclose(np.sort(fast.log_joint, axis=0), np.sort(plain.log_joint, axis=0), atol=1e-4)
        np.testing.assert_array_equal(np.sort(fast.widths), np.sort(plain.widths))


def test_a_known_fit_stands_for_the_camp_that_has_its_summaries():
    design = Design("gaussian", 6, 1, True)
    summaries = list_pseudo_rows(draw_uneven_tasks("least-squares", 5, 60), design)
    expected_prior = fit.Fit(summaries, design).compute_prior(0)
    known = fit.fit_population(summaries[:4], design)
    reusing = fit.Fit(summaries, design)
    assert [group.fit is known for group in reusing._groups].count(True) == 1
    np.testing.assert_equal(reusing.compute_prior(0), expected_prior)


def test_the_search_of_forge_rehearses_no_length_twice():
    class Rehearsal:
        colluders = (0,)
        honest = (1, 2)
        mean = np.ones(2)
        is_slope = np.ones(2, np.bool_)
        curvature = deviations = np.eye(2)

        def measure_harm(self, forgeries):
            shifts.append(tuple(forgeries[0].shift))
            return np.linalg.norm(forgeries[0].shift)

    shifts = []
    SummarySearch("flatten")(Rehearsal(), 0)
    assert len(set(shifts)) == len(shifts) == 5
