"""Neither rare categories nor skewed columns make a prediction wild, and their limits cost honest tasks little."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest
from scipy.linalg import null_space

import dmtl
from dmtl.core._observations import Observations
from dmtl.data import Dataset
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.common_slopes import compute_common_slope_moves, compute_cost_ratios
from dmtl.stats.mixed.fit import WIDTH_COUNTS, Prior
from dmtl.stats.mixed.own_model import moderate_confidence
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.screen import Columns
from dmtl.stats.mixed.summary import Design
from tests.support.mixed import build, draw_rows

pytestmark = pytest.mark.filterwarnings("ignore:.*(not fit the others|another scale|extrapolates far)")


def fit(table, **settings):
    return dmtl.fit(table, "y", "site", folds=0, **settings)


@pytest.mark.parametrize(
    ("loss", "family", "scores"),
    [("least-squares", "gaussian", 1), ("poisson", "poisson", 1), ("softmax", "categorical", 2)],
)
def test_a_trusted_lie_is_bounded_in_every_direction_that_the_rows_cannot_see(loss, family, scores):
    (data,) = draw_rows(1, rows=30, features=2, loss=loss)
    # One column is the sum of two others, and the last of four categories is absent.
    x = np.column_stack((data.x, data.x.sum(axis=1), np.eye(4)[np.arange(30) % 3]))
    data = Dataset(x, data.y, x[:0], data.y[:0], x, data.y, data.classes)
    (task,) = make_own_tasks(build([data], loss), Design(family, 8, scores, True))
    covariance = 1e-3 * np.eye(8 * scores)
    directions = null_space(np.column_stack((x, np.ones(30)))).T
    assert len(directions) == 3
    for direction in directions:
        lie = task.alone + 5000 * direction.repeat(scores)
        prior = Prior(lie, covariance, covariance, WIDTH_COUNTS / WIDTH_COUNTS.sum(), 1.0, 2.0)
        (posterior,) = fit_own_tasks([task], [prior._replace(attested_sizes=np.zeros(8 * scores))], 1.0)
        assert posterior.cooperation > 0.9
        assert np.abs(posterior.model - task.alone).max() < 1


def test_forgers_cannot_make_honest_tasks_attest_huge_slopes_of_categories_that_cancel():
    from benchmarks.robustness.promise import measure
    from benchmarks.robustness.scenarios import draw_scenario

    fixed = {"model": "narrow", "source": "generated", "target": "numbers"}
    scenario = draw_scenario(6091, fixed | {"levels": "8", "percentage": "20", "ranks": "10"})
    errors = pd.DataFrame(measure("", {"scenario": scenario, "draw": 0, "measures_gain": False}).rows)
    assert errors.auto.mean() < 1.3 * errors.alone.mean()


@pytest.mark.parametrize("treated_rows", [1, 10, 100])
def test_the_effect_that_a_fifth_can_invent_does_not_grow_with_the_rarity_of_the_category(treated_rows):
    rng = np.random.default_rng(0)
    site, row = np.divmod(np.arange(4000), 200)
    table = pd.DataFrame({"site": site, "x": rng.normal(size=4000), "rare": 1 * (site < 4) * (row < treated_rows)})
    model = fit(table.assign(y=table.x + 30 * table.rare + rng.normal(size=4000)))
    assert model.models.rare.iloc[4:].abs().max() < 2.5


def test_sites_with_one_arm_get_the_effect_when_no_site_has_both():
    rng = np.random.default_rng(0)
    site = np.arange(400) // 20
    table = pd.DataFrame({"site": site, "x": rng.normal(size=400), "treated": 1 * (site < 7)})
    model = fit(table.assign(y=table.x + 6 * table.treated + rng.normal(0, 0.5, 20)[site] + rng.normal(size=400)))
    effects = model.predict(table.assign(treated=1)) - model.predict(table.assign(treated=0))
    np.testing.assert_allclose(effects, 6, atol=0.7)


@pytest.mark.parametrize(("name", "seed"), [("crime", 13), ("crime", 21), ("melanoma", 13), ("farms", 13)])
def test_real_tables_with_skewed_columns_are_predicted_nearly_as_well_as_by_the_random_intercept_of_lme4(name, seed):
    from benchmarks.accuracy.against_lme4 import fit_dmtl, load_lme4_errors

    assert fit_dmtl(name, seed) < 1.25 * load_lme4_errors(name, seed)[0]


def move_slope(slope, common, stakes, alone_slope=0.0, alone_variance=100.0, variance=1e12):
    """Return the slope and the intercept of a task whose column has the mean 3, after the move to the common slope."""
    alone = Alone(np.array([[alone_slope, 0.0]]), np.ones((1, 2)), np.array([[3.0]]), np.array([[True]]))
    shape = np.array([[[1.0, -3.0], [-3.0, 10.0]]])
    model = np.array([[slope, 0.0]])
    offer = np.array([[common], [stakes], [0.0]])
    return (
        model
        + compute_common_slope_moves(
            model, variance * shape, alone, alone_variance * shape, np.array([9]), model, offer
        )
    )[0]


@pytest.mark.parametrize("stakes", [0.5, 3.0, 600.0])
def test_a_plausible_common_slope_minimises_the_error_weighted_by_the_stakes_and_keeps_the_mean_score(stakes):
    slope, intercept = move_slope(2.0, 0.5, stakes)
    assert slope == pytest.approx((2.0 + stakes * 0.5) / (1 + stakes))
    assert 3 * slope + intercept == pytest.approx(3 * 2.0)


@pytest.mark.parametrize("common", [-1e30, -1.0, 0.0, 1.0, 1e30])
@pytest.mark.parametrize("error", [0.01, 0.5, 1.5])
def test_a_false_common_slope_neither_steepens_a_slope_nor_takes_it_a_standard_error_below_learning_alone(
    common, error
):
    slope, _ = move_slope(2.0, common, 625.0, alone_slope=1.9, alone_variance=error**2)
    assert 1.9 - error * min(1, 2 * error / 1.9) - 1e-9 <= slope <= 2.0


def test_a_fifth_of_the_tasks_cannot_give_a_long_tail_to_a_column_that_has_none():
    variances = np.random.default_rng(0).chisquare(19, (40, 1))
    variances[:8] *= np.geomspace(10, 1e12, 8)[:, None]
    rows = np.full(40, 20.0)
    assert not compute_cost_ratios(
        Columns(np.zeros((40, 1)), variances, rows), rows, Design("gaussian", 2, 1, True)
    ).any()


@pytest.mark.parametrize("units", [1, 1000])
def test_slopes_of_a_skewed_column_that_really_differ_are_kept_even_beside_a_site_in_other_units(units):
    rng = np.random.default_rng(0)
    site = np.arange(600) // 15
    slopes = rng.normal(2, 1, 40)
    x = rng.lognormal(0, 1.5, 600)
    y = slopes[site] * x + rng.normal(size=600)
    model = fit(pd.DataFrame({"site": site, "x": x * np.where(site, 1, units), "y": y}))
    assert np.abs(model.models.x.to_numpy() - slopes)[1:].mean() < 0.12


def test_one_site_in_other_units_does_not_flatten_the_slopes_on_which_all_others_agree():
    rng = np.random.default_rng(0)
    site = np.arange(240) // 6
    x = rng.lognormal(0, 1.5, (240, 4))
    table = pd.DataFrame(x * np.where(site, 1, 100)[:, None], columns=[*"abcd"])
    model = fit(table.assign(site=site, y=x.sum(axis=1) + rng.normal(size=240)))
    assert np.abs(model.models[[*"abcd"]].to_numpy()[1:] - 1).mean() < 0.04


@pytest.mark.parametrize("seed", range(3))
def test_sizes_are_camps_only_if_they_leave_a_gap(seed):
    rng = np.random.default_rng(seed)
    site = np.arange(600) // 25
    table = pd.DataFrame({"site": site, "x": rng.normal(size=600)})
    y = 8 + 2 * table.x + rng.normal(size=600)
    assert not fit(table.assign(y=y * np.geomspace(1, 300, 24)[site])).summary().camps
    assert [*map(len, fit(table.assign(y=y * np.where(site < 9, 12, 1))).summary().camps)] == [15, 9]


def test_rows_far_on_the_right_side_do_not_make_the_probabilities_near_the_boundary_vague():
    x = np.array([[-1.0], [1.0], *[[100.0]] * 5])
    rows = Observations("bernoulli", x, 1.0 * (x[:, 0] > 0), np.ones(7), np.zeros(7))
    near = Observations("bernoulli", *(part[:2] for part in rows[1:5]))
    mode = np.array([3.0])
    covariance = np.array([[0.01]])
    np.testing.assert_allclose(moderate_confidence(rows, mode, covariance), moderate_confidence(near, mode, covariance))
