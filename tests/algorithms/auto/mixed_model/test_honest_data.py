"""Honest tasks pay nothing for the defence, and what a summary names is really there."""

from __future__ import annotations

import re
import warnings

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.core._inference import Caution
from tests.support.mixed import build, draw_rows, inference_of, run

pytestmark = pytest.mark.filterwarnings("ignore:.*(not fit the others|another scale)")
CAUTIOUS = "auto:trust_majority=false"


def draw_sites(sites, rows, seed=0):
    """Return a table with two standard normal features, whose target is a level of each site plus noise of 1."""
    rng = np.random.default_rng(seed)
    table = pd.DataFrame(rng.normal(size=(sites * rows, 3)), columns=["a", "b", "y"])
    table["site"] = table.index // rows
    table["y"] += rng.normal(size=sites)[table.site]
    return table


def fit(table, **settings):
    return dmtl.fit(table, "y", "site", folds=0, **settings)


def draw_trial(sites_with_both_arms, effect):
    table = draw_sites(20, 24)
    table["a"] = (table.index % 2) * (table.site < sites_with_both_arms)
    return table.assign(y=table.y + effect * table.a)


def predict_effect(model, rows):
    return np.mean(model.predict(rows.assign(a=1)) - model.predict(rows.assign(a=0)))


def test_sites_with_one_arm_take_the_effect_from_the_others_unless_they_trust_no_majority():
    table = draw_trial(8, effect=6)
    untreated = table[table.site >= 8]
    model = fit(table)
    assert predict_effect(model, untreated) == pytest.approx(6, abs=0.5)
    interval = model.predict(untreated.assign(a=1), interval=0.9)
    assert (untreated.y + 6).between(interval.low, interval.high).mean() > 0.85
    assert "Caution: none" in str(model.summary())

    cautious = fit(table, algorithm=CAUTIOUS)
    assert predict_effect(cautious, untreated) < 3
    assert "trust_majority" in cautious.summary().caution
    estimator = dmtl.MultiTaskRegressor(CAUTIOUS, task="site").fit(table.drop(columns="y"), table.y)
    assert predict_effect(estimator, untreated.drop(columns="y")) < 3


def test_a_site_that_is_unlike_the_others_still_takes_the_effect_of_an_arm_that_it_lacks():
    table = draw_trial(14, effect=6)
    is_odd = table.site == 19
    table.loc[is_odd, "y"] += 12 * table.b
    model = fit(table)
    assert np.mean(model.predict(table[is_odd].assign(b=1)) - model.predict(table[is_odd].assign(b=0))) > 11
    assert predict_effect(model, table[is_odd]) == pytest.approx(6, abs=0.5)


def test_camps_that_agree_on_the_effect_of_an_arm_pass_it_on():
    table = draw_trial(14, effect=6)
    table["y"] += np.where(table.site % 2, 3, -3) * table.b
    model = fit(table)
    assert len(model.summary().camps) == 2
    assert predict_effect(model, table[table.site >= 14]) == pytest.approx(6, abs=0.6)


def test_an_interval_allows_for_the_effect_that_caution_has_cut():
    table = draw_trial(8, effect=6)
    untreated = table[table.site >= 8]
    interval = fit(table, algorithm=CAUTIOUS).predict(untreated.assign(a=1), interval=0.9)
    assert (untreated.y + 6).between(interval.low, interval.high).mean() > 0.85


@pytest.mark.parametrize("loss", ["least-squares", "poisson"])
def test_a_moderate_effect_that_only_a_fifth_of_the_sites_see_reaches_the_others(loss):
    table = draw_trial(4, effect=0)
    scores = 2 + table.a + table.b
    rng = np.random.default_rng(1)
    table["y"] = rng.poisson(np.exp(scores)) if loss == "poisson" else rng.normal(scores, 0.7)
    assert fit(table, loss=loss).models.a.iloc[4:].mean() == pytest.approx(1, abs=0.2)


def test_a_fifth_of_the_sites_cannot_dictate_the_slope_of_a_column_that_only_they_have():
    table = draw_trial(4, effect=10)
    assert predict_effect(fit(table), table[table.site >= 4]) < 2.5


@pytest.mark.parametrize(("sites_with_both_arms", "low", "high"), [(4, 0, 2.5), (10, 9.5, 10.5)])
def test_a_site_that_joins_later_takes_only_an_attested_effect(sites_with_both_arms, low, high):
    table = draw_trial(sites_with_both_arms, effect=10)
    late = table[table.site == 19].assign(site=20)
    assert low < predict_effect(fit(table).adapt(late), late) < high


def test_wide_tasks_take_the_weight_of_a_constant_column_from_a_trusted_majority():
    datasets = draw_rows(6, rows=60, features=130, spread=0.0)
    for data in datasets[1:]:
        data.y[:] += 12 * data.x[:, 0]
    datasets[0].x[:, 0] = 0.0
    trusting, cautious = (
        run(build(datasets), "complete", f"auto:summaries=false,trust_majority={trusts}").models[0][0]
        for trusts in ("true", "false")
    )
    assert cautious < 3 < 6 < trusting < 14


def test_a_camp_of_two_thirds_predicts_as_if_the_sites_in_other_units_were_absent():
    table = draw_sites(12, 15)
    table["y"] += table.a
    own = table[table.site < 8]
    model = fit(table.assign(a=table.a * np.where(table.site < 8, 1, 1000)))
    assert np.abs(model.predict(own) - fit(own).predict(own)).mean() < 0.02


def test_a_cut_is_a_reason_for_caution():
    result = run(build(draw_rows(12)), byzantine={3: "silent", 9: "silent"})
    assert inference_of(result).caution == Caution.CUT


def test_an_outlying_target_is_not_explained_by_a_column_that_hardly_varies():
    table = draw_sites(40, 5)
    table.loc[:4, ["a", "b", "y"]] = [[0, 0.1, 1], [0, -0.1, -1], [0, 0.1, -1], [0, -0.1, 1], [0.2, 0, 6]]
    trusting, cautious, alone = (
        predict_effect(fit(table, algorithm=algorithm), table[:5])
        for algorithm in ("auto", CAUTIOUS, "local:best=true")
    )
    assert trusting < 6  # Least squares has 30.
    assert cautious < alone


def test_a_year_and_its_square_fit_a_parabola():
    table = draw_sites(12, 25)
    table["a"] = 1990 + table.index % 25
    table = table.assign(b=table.a**2, y=table.y + 0.04 * (table.a - 2002) ** 2)
    assert np.std(fit(table).predict(table) - table.y) < 1.1


def test_a_skewed_target_makes_no_camps():
    tables = (draw_sites(24, 30, seed) for seed in range(8))
    assert not any(fit(table.assign(y=np.exp((table.y + table.a) / 2))).summary().camps for table in tables)


@pytest.mark.parametrize("seed", range(3))
def test_opposite_slopes_are_camps_and_a_reason_for_caution(seed):
    table = draw_sites(8, 25, seed)
    table["y"] += 2 * table.a * (-1) ** table.site
    summary = dmtl.fit(table, formula="y ~ a + (a | site)", folds=0).summary()
    assert sorted(summary.camps) == [tuple("0246"), tuple("1357")]
    assert "no camp" in summary.caution


@pytest.mark.parametrize("seed", range(3))
def test_two_sites_with_reversed_labels_are_a_camp(seed):
    table = draw_sites(8, 120, seed)
    table["y"] = (table.y + table.a - table.b > 0) != (table.site > 5)
    assert fit(table).summary().camps[1] == ("6", "7")


def test_an_effect_that_depends_on_leaving_tasks_out_is_given_both_ways():
    table = draw_sites(20, 50)
    table["y"] += table.a * np.where(table.site < 2, 6, 1)
    notes = " ".join(fit(table).summary().notes)
    with_all, without = re.search(r"\ba would be (\S+) in place of (\d\.\d+)", notes).groups()
    assert (float(with_all), float(without)) == pytest.approx((1.5, 1.0), abs=0.12)


@pytest.mark.parametrize(
    ("column", "cells", "expected"),
    [
        ("a", [999], "'a' is 999 in 1 "),
        ("a", [-99, -98, -99], "'a' is -99 or -98 in 3 "),
        ("y", [-50] * 4, "target"),
        ("a", [9999, -99], "'a' is -99 or 9999 in 2 "),
        ("dose", [-99] * 4, "'dose' is -99 in 4 "),
        ("dose", [999] * 4, "'dose' is 999 in 4 "),
    ],
)
def test_codes_for_missing_values_are_named_and_long_tails_are_not(column, cells, expected):
    table = draw_sites(6, 30)
    table["b"] = np.exp(3 * table.b)
    table["dose"] = np.linspace(100, 700, len(table))
    table.loc[30 * np.arange(len(cells)), column] = cells
    if column != "y":  # -50 is no usual code.
        with pytest.raises(dmtl.ConfigError, match=f"'{column}' has cells of .*{cells[0]}.* give gaps="):
            fit(table)
    with warnings.catch_warnings(record=True, action="always") as caught:
        fit(table, gaps="")
    (warning,) = (str(one.message) for one in caught if "missing values" in str(one.message))
    assert expected in warning
