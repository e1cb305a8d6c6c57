"""The limit on the work that a neighbour's force may do on the common part of 'empirical-bayes'."""

from dataclasses import replace

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes import common_part
from dmtl.algorithms.auto.empirical_bayes.common_part import (
    Frame,
    add_work,
    compute_work_weights,
    mark_supported_forces,
)
from dmtl.study.kept import build_linear_task
from tests.algorithms.auto.empirical_bayes.test_empirical_bayes import (
    BYZANTINE,
    GRAPH,
    HONEST,
    against_alone,
    drawn,
    models,
)


@pytest.mark.parametrize("aim", ["mislead", "pull"])
def test_the_limit_removes_much_of_the_harm_where_rows_resist_little(aim, monkeypatch):
    scales = np.geomspace(1, 0.1, 12)
    rng = np.random.default_rng(0)
    rows = [replace(data, x=data.x * scales, test_x=data.test_x * scales) for data in drawn(features=12)]
    rows = [
        replace(data, y=data.x[:, :4].sum(axis=1) + rng.normal(size=10), test_y=data.test_x[:, :4].sum(axis=1))
        for data in rows
    ]

    def measure_error(**attack):
        return against_alone(rows, models(rows, **attack), HONEST)

    honest_error = measure_error()
    harm = measure_error(byzantine=BYZANTINE, attack=f"forge:aim={aim}") - honest_error
    monkeypatch.setattr(common_part, "MAX_EXTRA_WORK", 1e100)
    assert harm < 0.6 * (measure_error(byzantine=BYZANTINE, attack=f"forge:aim={aim}") - honest_error)
    assert honest_error < 1.05 * measure_error()


def test_braking_earns_no_credit():
    frame = Frame(*np.ones((4, 3)), gradient=2.0, worth=1.0)
    duals = np.ones((1, 2, 1, 3))
    step = np.array([[[1.0, 1, 1]], [[-1, -1, 0]]])
    work = add_work(np.zeros((1, 2, 1)), duals, step, frame)
    np.testing.assert_allclose(work.ravel(), [0, 0.5])
    np.testing.assert_allclose(add_work(work, duals, -step, frame).ravel(), [0.75, 0])


@pytest.mark.parametrize("silent", [0, 4])
def test_half_of_the_accepted_neighbours_keep_their_force_however_much_all_have_worked(silent):
    work = np.r_[np.zeros(silent), 100 * np.arange(1, 7)][:, None, None] * np.ones((7, 5))
    weights = compute_work_weights(work, np.arange(len(work)) >= silent)[silent:]
    assert (weights == 1).tolist() == [True] * 3 + [False] * 3


def test_of_two_neighbours_an_idle_one_does_not_oust_the_other():
    assert compute_work_weights(np.array([[[0.0]], [[100.0]]]), np.ones(2, bool)).tolist() == [1, 1]


def test_a_push_on_one_fold_counts_more_than_the_same_work_on_all_folds_or_on_a_direction():
    work = np.zeros((7, 7, 2))
    work[0, 0, 0] = 0.7
    work[1, :, 0] = 0.1
    work[2, 0, 1] = 0.7
    work[3, 0, 1] = 7
    work = np.vstack((work, np.zeros_like(work)))
    assert np.flatnonzero(compute_work_weights(work, np.ones(14, bool)) < 1).tolist() == [0, 3]


@pytest.mark.parametrize(("length", "expected"), [(0.5, [True, False]), (2.0, [False, False])])
def test_rows_support_a_force_towards_their_optimum_only_while_the_mean_is_too_short(length, expected):
    frame = Frame(*np.ones((4, 3)), gradient=2.0, worth=1.0)  # The optimum is a vector of ones.
    means = np.stack([np.ones((1, 3)), np.full((1, 3), length)])
    duals = np.stack([means - 1, 1 - means])
    assert mark_supported_forces(duals, means, means[:, 0], 1, frame).tolist() == expected


@pytest.mark.parametrize(("graph", "is_limited"), [(GRAPH, True), ("ring", False)])
@pytest.mark.usefixtures("exact_messages")
def test_the_aimed_pull_spares_the_directions_where_work_is_limited(graph, is_limited):
    tasks = [build_linear_task(data) for data in drawn()]
    result = dmtl.simulate(graph, tasks, "empirical-bayes", byzantine=[1], attack="forge:aim=pull", curves=False)
    victim = result.states[0]
    work = victim.model.edge_work[victim.view.sources.index(1)]
    assert (work[:, 1:].max() < 1e-9 < work[:, 0].max()) == is_limited
