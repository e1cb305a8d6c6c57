"""In few rows of many columns, the screen notices summaries that contradict the mean of the others."""

from __future__ import annotations

import numpy as np

import dmtl
from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.screen import weigh_opposition
from dmtl.stats.mixed.summary import Design, PseudoRows

DESIGN = Design("bernoulli", 151, 1, True)


def draw_summaries():
    """Return the pseudo-rows of sixteen tasks with equal slopes and far more noise than signal, and these slopes."""
    rng = np.random.default_rng(0)
    slopes = np.append(rng.normal(0, 0.15, 150), 0.0)
    tables = np.dstack((rng.normal(size=(16, 20, 150)), np.ones((16, 20)))) / 2.5
    return [PseudoRows(x, x @ slopes + rng.normal(size=20), 0.0, 20) for x in tables], slopes


def test_three_forgers_of_an_ordinary_size_do_not_cancel_the_mean():
    summaries, slopes = draw_summaries()
    honest_mean = Fit(summaries[3:], DESIGN).compute_base_prior(None).mean
    forgeries = [rows._replace(y=-1.5 * rows.x @ honest_mean) for rows in summaries[:3]]
    fit = Fit([*forgeries, *summaries[3:]], DESIGN)
    assert fit.estimate.weights[:3].max() < 0.3
    assert fit.compute_base_prior(None).mean @ slopes > 0.7 * honest_mean @ slopes


def test_honest_tasks_with_opposite_slopes_gain_as_much_as_the_others():
    rng = np.random.default_rng(0)
    slopes = rng.normal(size=120) / 11
    tasks = []
    for sign in [-1] * 2 + [1] * 10:
        x = rng.normal(size=(340, 120))
        y = x @ (sign * slopes + rng.normal(0, 0.015, 120)) + rng.normal(0, 0.4, 340)
        tasks.append((x[:40], y[:40], x[40:], y[40:]))
    errors = dmtl.simulate("complete", tasks, "auto", loss="least-squares").history["test_rmse"][-1]
    assert errors[:2].mean() < 1.15 * errors[2:].mean()


def test_honest_tasks_keep_their_weights():
    assert Fit(draw_summaries()[0], DESIGN).estimate.weights.min() > 0.8


def test_a_task_that_agrees_less_than_the_others_but_does_not_contradict_them_keeps_its_weight():
    np.testing.assert_array_equal(weigh_opposition(np.array([0.0, 9.0, 10.0, 11.0])), 1.0)
