"""How 'empirical-bayes' keeps near learning alone where its evidence or its votes mislead it."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy.optimize import minimize_scalar

import dmtl
from benchmarks.robustness.empirical_bayes import Lead
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.algorithms.auto.empirical_bayes.hedging import POSTERIOR_LOG_ODDS, choose_posterior_share, limit_quiet_share
from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes, UnhedgedBayes
from dmtl.algorithms.auto.empirical_bayes.votes import ABSTAIN
from dmtl.study.kept import build_linear_task
from tests.algorithms.auto.empirical_bayes.test_empirical_bayes import drawn, models

pytestmark = pytest.mark.filterwarnings("ignore:.* is finished after")


@pytest.mark.parametrize(("distance", "saved_dof"), [(0.0, 1.0), (0.01, 1.0), (1.0, 3.0), (30.0, 0.0), (0.1, -9.0)])
def test_the_share_minimises_its_criterion(distance, saved_dof):
    task = build_linear_task(drawn()[0])
    local_model = task.alone()[0]

    def compute_criterion(share):
        return task.misfit(local_model + share * distance) / 0.7 - share * (saved_dof + POSTERIOR_LOG_ODDS)

    expected = minimize_scalar(compute_criterion, bounds=(0, 1)).x
    share = choose_posterior_share(task, local_model, task.misfit(local_model), local_model + distance, 0.7, saved_dof)
    assert share == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize("classes", [0, 3])
def test_a_run_that_ends_within_the_first_stage_has_learnt_alone(classes):
    rows = [replace(data, x=data.x * np.geomspace(0.1, 10, 8)) for data in drawn(rows=20, classes=classes, ranks=3)]
    expected = fit_baseline_models([build_linear_task(data) for data in rows])
    np.testing.assert_allclose(models(rows, "ring", rounds=2), expected, atol=1e-6)
    assert not np.allclose(models(rows, "ring", UnhedgedBayes(), rounds=2), expected, atol=1e-3)


def test_ranks_with_different_classes_do_not_underfit():
    pytest.importorskip("sklearn")
    plan = dmtl.plan(dmtl.load({"data": "digits", "ranks": 10, "partition": "shards", "seed": 3}))
    tasks = [plan.node(rank).task for rank in range(10)]
    fitted = dmtl.simulate("complete", tasks, "empirical-bayes", curves=False).models

    def measure_error(weights):
        return np.mean([task.evaluate(model)["test_error"] for task, model in zip(tasks, weights, strict=True)])

    assert measure_error(fitted) < measure_error(fit_baseline_models(tasks)) + 0.005


@pytest.mark.parametrize("is_hedged", [True, False])
def test_a_near_attacker_on_a_ring_does_not_oust_the_honest_neighbour(is_hedged):
    tasks = [build_linear_task(data) for data in drawn()]
    method = EmpiricalBayes() if is_hedged else UnhedgedBayes()
    result = dmtl.simulate("ring", tasks, method, byzantine={2: Lead(), 7: Lead()}, curves=False)
    victims = [result.states[rank].model for rank in (1, 3, 6, 8)]
    assert all(state.trust.min() == 1 for state in victims) == is_hedged


def test_a_task_almost_without_noise_does_not_inherit_the_errors_of_noisy_tasks():
    rng = np.random.default_rng(0)
    rows = [
        replace(data, y=data.x[:, 0] + (0.5 if rank else 0.001) * rng.normal(size=14), test_y=data.test_x[:, 0])
        for rank, data in enumerate(drawn(rows=14, features=18))
    ]
    task = build_linear_task(rows[0])
    errors = [task.evaluate(model)["test_rmse"] for model in (models(rows)[0], *fit_baseline_models([task]))]
    assert errors[0] < 1.1 * errors[1]


@pytest.mark.parametrize("rows", [2, 5, 30, 1000])
def test_chance_rarely_makes_a_task_with_half_of_the_typical_noise_quiet(rows):
    variances = 0.5 * np.random.default_rng(0).chisquare(rows - 1, 500) / (rows - 1)
    assert np.mean([limit_quiet_share(np.log(variance), 0.0, rows) < 1 for variance in variances]) < 0.05
    assert limit_quiet_share(ABSTAIN, 0.0, rows) == 1
