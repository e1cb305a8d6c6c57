"""A gross misfit must not pass for noise, and honest noise must keep its weight."""

import numpy as np
import pytest

from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.screen import weigh_noise
from dmtl.stats.mixed.summary import Design, PseudoRows, factorise, stack_tasks, summarise_least_squares
from tests.support.mixed import build, draw_rows


@pytest.mark.parametrize("seed", range(3))
def test_absurd_models_get_no_weight_and_leave_the_variances_alone(seed):
    datasets = draw_rows(15, rows=6, features=12, seed=seed)
    rng = np.random.default_rng(seed)
    for data in datasets[12:]:
        data.y[:] += data.x @ rng.normal(0, 8, 12)
    design = Design("gaussian", 13, 1, True)
    rows = [factorise(summarise_least_squares(task._get_observations()), design) for task in build(datasets)]
    attacked = Fit(rows, design)
    silent = Fit(rows[:12], design)
    assert attacked.used.all()
    assert attacked.estimate.weights[12:].max() < 0.01
    assert np.trace(attacked.compute_base_prior(None).between) < 2 * np.trace(silent.compute_base_prior(None).between)


@pytest.mark.parametrize(
    ("largest_noises", "is_confirmed", "weights"),
    [
        ([1.9, 3.7, 7], False, [1, 1, 1]),
        ([1, 4, 20], False, [1, 0.25, 0.01]),
        ([1, 4, 20], True, [1, 1, 1]),
        ([1, 4, 250], True, [1, 1, 0.01]),
    ],
)
def test_noise_loses_weight_if_it_is_absurd_or_unconfirmed_beyond_a_gap(largest_noises, is_confirmed, weights):
    noises = np.append(np.ones(12), largest_noises)
    tasks = [PseudoRows(np.eye(2), np.zeros(2), 10 * (noise if is_confirmed else 1), 12) for noise in noises]
    assert weigh_noise(noises, stack_tasks(tasks)) == pytest.approx([1] * 12 + weights)
