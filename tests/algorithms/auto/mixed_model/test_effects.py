"""The effects of the mixed model, their certified intervals and the flags, on arrays."""

from __future__ import annotations

from itertools import combinations

import numpy as np
import pandas as pd
import pytest
from scipy.special import expit
from scipy.stats import t, ttest_1samp

from benchmarks.effects import simulated_sites as sites
from benchmarks.effects.certified import add_liars
from benchmarks.effects.simulated_sites import Study, draw_plain, find_half_widths, fit_study, list_effects
from dmtl import fit as fit_table
from dmtl.core._inference import Certification, EffectRow, Flag
from dmtl.stats.mixed import certificate, classical
from dmtl.stats.mixed.effect_table import tabulate_effects
from dmtl.stats.mixed.findings import Findings
from dmtl.stats.mixed.marginal import Whitened, estimate_mean
from dmtl.stats.mixed.propagation import _differentiate_logistic
from dmtl.stats.mixed.variances import UNDETERMINED
from tests.support.commands import dmtl


def tabulate(study, **settings):
    return list_effects(Findings(fit_study(study, **settings)))


def test_the_effect_on_a_skewed_target_is_the_difference_of_the_means():
    study = sites.draw_costs(np.random.default_rng(0), 200)
    study.x[:, 0] = np.arange(2000) % 2  # Balanced arms make that difference the exact answer of least squares.
    study.y[1::2] *= 1.6
    effects = tabulate(study)
    differences = (study.y[1::2] - study.y[::2]).reshape(200, 5).mean(axis=1)
    assert effects.estimate[1] == pytest.approx(differences.mean(), rel=1e-6)
    assert effects.error[1] == pytest.approx(differences.std(ddof=1) / np.sqrt(200), rel=0.02)


def test_three_treated_sites_of_twenty_have_the_error_of_the_classical_model():
    study = draw_plain(np.random.default_rng(0), treated=0.15, effect=40.0, slope_sd=0.0)
    effects = tabulate(study)
    reference = tabulate(study, random=(), robust=False)
    assert effects.estimate[2] == pytest.approx(reference.estimate[2], abs=0.05)
    assert 0.5 < effects.error[2] / reference.error[2] < 1.5
    assert effects.low[2] == -np.inf, "four liars could be all treated sites"
    assert np.isfinite(effects.low[1])


def test_a_year_and_its_square_keep_their_curve_in_effects_and_predictions():
    fit = fit_study(sites.draw_years(np.random.default_rng(0)))
    assert list_effects(Findings(fit)).estimate[2] == pytest.approx(0.05, abs=0.005)
    assert fit.compute_prior(None).mean[1] / fit.design.coding.deviations[1] == pytest.approx(0.05, abs=0.005)


def test_the_effects_of_the_tasks_are_centred_on_those_of_the_population():
    findings = Findings(fit_study(draw_plain(np.random.default_rng(1), 8, rows=5, effect=0.3)))
    models, _ = findings.estimate_task_effects(np.eye(3))
    assert models[:, 1] == pytest.approx(findings.effects.values[1], abs=1e-9), "no task has a treatment of its own"


def test_effects_within_and_between_tasks_are_given_only_if_they_differ():
    study = sites.draw_context(np.random.default_rng(0))
    x = study.x.reshape(30, 5)
    y = study.y.reshape(30, 5)
    centred = x - x.mean(axis=1, keepdims=True)
    effects = tabulate(study, random=(), robust=False)
    assert effects.within[1] == pytest.approx((centred * y).sum() / (centred**2).sum())
    assert effects.between[1] == pytest.approx(np.polyfit(x.mean(axis=1), y.mean(axis=1), 1)[0])
    assert np.isinf(tabulate(sites.draw_context(np.random.default_rng(0), 0.0)).within).all()


@pytest.mark.parametrize("loss", ["logistic", "poisson"])
@pytest.mark.parametrize("events", [0, 1])
def test_an_arm_is_separated_only_without_any_event(loss, events):
    study = draw_plain(np.random.default_rng(0), 8, rows=30, loss=loss)
    treated = np.flatnonzero(study.x[:, 1])
    study.y[treated] = np.arange(len(treated)) < events
    assert tabulate(study).is_separated.tolist() == [0, 0, not events]


@pytest.mark.parametrize("loss", ["logistic", "poisson"])
@pytest.mark.parametrize("events", [0, 1])
def test_an_exposure_of_three_rows_at_one_site_is_separated_only_without_any_event(loss, events):
    study = draw_plain(np.random.default_rng(0), 8, rows=60, treated=0.0, loss=loss)
    study.x[:3, 1] = 1
    study.y[:3] = np.arange(3) < events
    effects = tabulate(study)
    assert effects.is_separated.tolist() == [0, 0, not events]
    assert abs(effects.estimate[2]) < 20


def test_a_year_and_its_square_at_one_site_are_not_separated():
    rng = np.random.default_rng(0)
    year = rng.uniform(2000, 2020, 400)
    y = sites.draw_outcomes(rng, 0.02 * (year - 2010) ** 2 - 1, "logistic")
    study = Study(np.zeros(400, int), np.column_stack((year, year**2)), y, (), "logistic")
    assert not tabulate(study, random=(), robust=False).is_separated.any()


@pytest.mark.parametrize("deviation", [1.0, 3.5, 8.0, 40.0])
def test_the_derivatives_of_a_row_hold_under_a_cavity_of_any_width(deviation):
    means = deviation * np.array([-1.0, 0.0, 0.7, 1.5])
    nodes = np.linspace(-9, 9, 20001)[:, None]
    tilted = expit(means + deviation * nodes) * np.exp(-(nodes**2) / 2)
    shifts = (tilted * nodes).sum(axis=0) / tilted.sum(axis=0)
    variances = (tilted * (nodes - shifts) ** 2).sum(axis=0) / tilted.sum(axis=0)
    gradients, hessians = _differentiate_logistic(np.ones(4), means[:, None], np.full((4, 1, 1), deviation**2))
    assert gradients.ravel() == pytest.approx(shifts / deviation, rel=0.03)
    assert hessians.ravel() == pytest.approx((1 - variances) / deviation**2, rel=0.05)


def test_a_slope_that_varies_between_four_sites_holds_as_often_as_the_t_interval_of_their_own_fits():
    holds = []
    for seed in range(100):
        rng = np.random.default_rng([seed, 1])
        x = rng.normal(size=(4, 100, 6))
        y = rng.normal(size=(4, 1)) + rng.normal(0, 0.3, (4, 1)) * x[:, :, 0] + rng.normal(size=(4, 100))
        effects = list_effects(Findings(fit_study(Study(np.arange(4).repeat(100), x.reshape(-1, 6), y.ravel(), ()))))
        slopes = [np.linalg.lstsq(x[site] - x[site].mean(axis=0), y[site])[0][0] for site in range(4)]
        holds.append([abs(effects.estimate[1]) < find_half_widths(effects)[1], ttest_1samp(slopes, 0).pvalue > 0.05])
    own, reference = np.sum(holds, axis=0)
    assert own >= reference - 1


def test_one_event_in_a_rare_level_is_no_outlier():
    study = sites.draw_rare_level(np.random.default_rng(0))
    rare = np.flatnonzero(study.x[:, 1])
    study.y[rare] = np.arange(len(rare)) == 0
    findings = Findings(fit_study(study))
    assert not findings.flags[0].any()
    assert abs(list_effects(findings).estimate[2]) < 20


@pytest.mark.parametrize("seed", range(4))
def test_the_classical_optimiser_ends_where_no_other_covariance_is_better(seed):
    rng = np.random.default_rng(seed)
    fit = fit_study(draw_plain(rng, 40, level_sd=0.25, slope_sd=0.1), random=(0,), robust=False)
    criterion = classical._Criterion(fit.tasks, fit.design, fit.scales)
    factor = fit.estimate.axes[0, fit.scales.varying] / np.sqrt(fit.estimate.noise)
    others = [criterion.evaluate(factor + 0.05 * rng.normal(size=(2, 2)))[0] for _ in range(50)]
    assert fit.estimate.converged
    assert criterion.evaluate(factor)[0] <= min(others)


def bound_balanced_subset(values, between, upper):
    """Return the lower end of the interval of a mean, with the share 1 / n of its variance from the model."""
    count = len(values)
    error = np.sqrt(values.var() / count + between / count**2)
    return values.mean() - t.ppf(upper, count - 1) * error


@pytest.mark.parametrize("enumerates", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_the_certified_interval_of_a_mean_contains_the_intervals_of_all_subsets(seed, enumerates, monkeypatch):
    monkeypatch.setattr(certificate, "MAX_ARRAY_SIZE", enumerates * certificate.MAX_ARRAY_SIZE)
    rng = np.random.default_rng(seed)
    y = rng.normal(size=(12, 1)) + rng.normal(0, 0.01, (12, 4))
    study = Study(np.arange(12).repeat(4), np.zeros((48, 0)), y.ravel(), ())
    effects = tabulate(study, random=(), robust=False, certify=3)
    assert effects.certification[0] == (Certification.ENUMERATED if enumerates else Certification.SEARCHED)
    means = y.mean(axis=1)
    subsets = [np.array(subset) for size in range(9, 13) for subset in combinations(means, size)]
    for sign, end in ((1, effects.low[0]), (-1, -effects.high[0])):
        needed, allowed = (
            min(bound_balanced_subset(sign * subset, means.var(ddof=1), upper) for subset in subsets)
            for upper in (0.975, certificate.UPPER_QUANTILE)
        )
        assert allowed - 0.01 < end < needed


@pytest.mark.parametrize("effect", ["slope", "treatment"])
@pytest.mark.parametrize("lie", [{"shift": 2}, {"shift": 2, "leverage": 3}, {"shift": 4, "rows": 200}, {"shift": 1e6}])
def test_the_certified_interval_contains_that_of_the_honest_sites_and_stays_finite(effect, lie):
    rng = np.random.default_rng(3)
    study = draw_plain(rng, 40)
    honest = tabulate(study)
    attacked = tabulate(add_liars(rng, study, 10, effect, **lie))
    half_widths = find_half_widths(honest)
    assert (attacked.low < honest.estimate - half_widths).all()
    assert (attacked.high > honest.estimate + half_widths).all()
    assert (attacked.high - attacked.low < 12 * half_widths).all()


@pytest.mark.parametrize("seed", range(2))
def test_with_columns_of_whole_sites_it_contains_the_plain_fit_without_any_two_sites(seed):
    rng = np.random.default_rng(seed)
    site = np.arange(11).repeat(20)
    x = np.column_stack((rng.normal(size=220), rng.normal(size=(11, 2))[site]))
    y = x[:, 0] + rng.normal(size=11)[site] + rng.normal(size=220)
    whole = tabulate(Study(site, x, y, ()))
    for pair in combinations(range(11), 2):
        kept = ~np.isin(site, pair)
        plain = tabulate(Study(site[kept], x[kept], y[kept], ()), has_filled_gaps=True)  # which saves its certificate
        assert (whole.low < plain.estimate - find_half_widths(plain)).all()
        assert (whole.high > plain.estimate + find_half_widths(plain)).all()


def test_enumerated_signs_survive_as_many_liars_as_leave_zero_outside_the_interval():
    study = draw_plain(np.random.default_rng(1), 15, effect=2.0)
    survived = int(tabulate(study, certify=4).sign_survives[2])
    assert 0 < survived < 4
    assert tabulate(study, certify=survived).low[2] > 0 >= tabulate(study, certify=survived + 1).low[2]


@pytest.mark.parametrize(
    ("settings", "missing", "kinds"),
    [
        ({}, 3, ["ENUMERATED"] * 3),
        ({}, 4, ["MISSING_SUMMARIES"] * 3),
        ({"certify": 8}, 0, ["TOO_FEW_TASKS"] * 3),
        ({"has_filled_gaps": True}, 0, ["FILLED_GAPS"] * 3),
        ({"deciding_tasks": (0, 4, 3)}, 0, ["ENUMERATED", "ENUMERATED", "MOVABLE_MEANING"]),
    ],
)
def test_an_effect_is_certified_only_where_the_argument_holds(settings, missing, kinds):
    fit = fit_study(draw_plain(np.random.default_rng(0), 15), **settings)
    effects = EffectRow(*tabulate_effects(Findings(fit), missing).T)
    assert [Certification(kind).name for kind in effects.certification] == kinds
    assert np.isfinite(effects.low).tolist() == [kind == "ENUMERATED" for kind in kinds]
    assert "deciding_tasks" not in settings or effects.sign_survives[1] == 3


def test_a_treatment_is_not_certified_where_liars_outvote_the_treated_sites():
    rng = np.random.default_rng(0)
    study = add_liars(rng, draw_plain(rng, 80, treated=0.2), 20, "treatment", shift=6)
    findings = Findings(fit_study(study))
    assert findings.flags[0][:80].any()
    kinds = [Certification(kind).name for kind in list_effects(findings).certification]
    assert kinds == ["SEARCHED", "SEARCHED", "OUTVOTED"]


def test_a_random_sample_is_certified_against_its_share_of_the_liars_and_a_margin():
    study = draw_plain(np.random.default_rng(0), 100)
    sampled = tabulate(study, certify=160, sampled_share=0.1)
    assert (sampled.byzantine == 160).all()
    assert np.array_equal(sampled.low, tabulate(study, certify=16 + 3 * 4).low)


def test_slopes_that_the_model_omits_flag_no_honest_site_but_still_an_outlier():
    site = np.arange(10).repeat(400)
    for seed in range(6):
        rng = np.random.default_rng(seed)
        x = rng.normal(size=(4000, 4))
        y = rng.normal(size=10)[site] + rng.normal(0, 0.5, 10)[site] * x[:, 0] + rng.normal(size=4000)
        assert not Findings(fit_study(Study(site, x, y, ()), random=())).flags[0].any()
    y += 1.5 * (site == 3) * x[:, 1]
    assert np.flatnonzero(Findings(fit_study(Study(site, x, y, ()), random=())).flags[0]).tolist() == [3]


def test_the_effect_of_an_omitted_random_slope_has_the_error_of_the_model_that_names_it():
    study = draw_plain(np.random.default_rng(0), sites=12, rows=[600] * 3 + [20] * 9, slope_sd=0.5)
    omitted = tabulate(study, random=())
    named = tabulate(study, random=(0,))
    assert omitted.estimate[1] == pytest.approx(named.estimate[1], abs=0.01)
    assert omitted.error[1] == pytest.approx(named.error[1], rel=0.02)


def test_a_sign_survives_as_many_liars_as_leave_zero_outside_the_interval():
    study = draw_plain(np.random.default_rng(0), 40, effect=1.5)
    survived = int(tabulate(study).sign_survives[2])
    assert 0 < survived < 19
    assert tabulate(study, certify=survived).low[2] > 0 >= tabulate(study, certify=survived + 1).low[2]


def test_sites_far_outside_the_range_of_a_column_are_flagged_and_left_out():
    study = draw_plain(np.random.default_rng(0), level_sd=0.4)
    is_false = study.site % 5 == 2
    study.x[is_false, 1] = 10
    study.y[is_false] -= 5
    findings = Findings(fit_study(study))
    flags, columns = findings.flags
    assert flags.tolist() == [0, 0, Flag.OUT_OF_RANGE, 0, 0] * 4
    assert (columns[2::5, 0] == 1).all()
    assert list_effects(findings).estimate[2] == pytest.approx(1, abs=0.5)


def test_a_skewed_column_and_a_skewed_target_flag_nobody():
    rng = np.random.default_rng(0)
    study = sites.draw_costs(rng, 100)
    crime = rng.lognormal(0, 1, 100)[study.site] * rng.lognormal(0, 0.5, 1000)
    assert not Findings(fit_study(study._replace(x=np.column_stack((study.x, crime))))).flags[0].any()


def test_an_outlier_that_the_screen_half_trusts_does_not_hide_in_the_scatter_that_it_causes():
    rng = np.random.default_rng(22)
    site = np.arange(12).repeat(30)
    x = rng.normal(size=(360, 6))
    y = x.sum(axis=1) - x[:, 0] * np.select([site == 0, site == 1], [1.5, 1.0]) + rng.normal(size=360)
    fit = fit_study(Study(site, x, y, ()))
    assert fit.independent.weights[:2].max() > 0.5
    assert np.flatnonzero(Findings(fit).flags[0]).tolist() == [0, 1]


def test_a_swap_is_named_only_if_it_repairs_the_users_values():
    rng = np.random.default_rng(0)
    site = np.arange(15).repeat(40)
    z = rng.normal(size=(600, 2))
    y = z @ [2, -1] + rng.normal(size=600)
    x = z * [10, 14] + [60, 175]
    swapped = np.where((site == 3)[:, None], x[:, ::-1], x)
    assert Findings(fit_study(Study(site, swapped, y, ()))).flags[0][3] == Flag.SWAPPED_COLUMNS
    # Here only the standardised slopes are exchanged, which no swap of the columns does.
    other_slopes = np.where(site == 3, y + z @ [-3, 3], y)
    assert Findings(fit_study(Study(site, x, other_slopes, ()))).flags[0][3] == Flag.OUTLYING_SLOPE


@pytest.mark.parametrize(("members", "flag"), [(1, Flag.SWAPPED_COLUMNS), (3, Flag.OUTLYING_SLOPE)])
def test_a_cluster_with_exchanged_slopes_is_not_told_that_its_columns_are_swapped(members, flag):
    rng = np.random.default_rng(0)
    site = np.arange(20).repeat(40)
    x = rng.normal(size=(800, 2))
    y = np.where(site < members, x @ [-1, 2], x @ [2, -1]) + rng.normal(size=800)
    assert Findings(fit_study(Study(site, x, y, ()))).flags[0].tolist() == [flag] * members + [0] * (20 - members)
    # Columns of the wrong size show a swap however many sites have it.
    x, y = x * [10, 14] + [60, 175], x @ [2, -1] + rng.normal(size=800)
    swapped = np.where((site < members)[:, None], x[:, ::-1], x)
    assert {*Findings(fit_study(Study(site, swapped, y, ()))).flags[0][:members]} == {Flag.SWAPPED_COLUMNS}


def test_the_mean_keeps_its_digits_if_the_levels_of_a_category_add_up_to_the_constant():
    rng = np.random.default_rng(0)
    x = np.column_stack((np.eye(3)[rng.integers(3, size=400)], np.ones(400)))
    y = x @ [1.0, -0.5, 0.2, 0.7] + rng.normal(size=400)
    mean = estimate_mean(Whitened(x[None], y[None]), np.ones(1), np.full(4, UNDETERMINED))
    assert x @ mean.value == pytest.approx(x @ np.linalg.lstsq(x, y)[0], abs=1e-9)


@pytest.mark.slow
def test_the_far_edge_of_an_honest_camp_is_not_flagged(tmp_path):
    """The forgers draw the mean away from one of three clusters."""
    options = "--ranks 1000 --algorithm auto --byzantine 20% --topology random-regular:d=6 --no-twin --no-baseline"
    done = dmtl("run", *options.split(), "--out", str(tmp_path / "run"))
    assert done.code == 0
    assert "800 honest ranks" in done.stderr
    assert "fit the others" not in done.stderr


@pytest.mark.parametrize("loss", ["logistic", "poisson"])
def test_few_tasks_whose_scores_agree_by_chance_are_not_separated(loss):
    for seed in range(30):
        rng = np.random.default_rng(seed)
        study = draw_plain(rng, 4, rows=60, loss=loss)
        study.x[:, 1] = np.arange(len(study.y)) % 3 == 0
        study.y[:] = sites.draw_outcomes(rng, 1.2 * study.x[:, 0] - 1, loss)
        assert not tabulate(study).is_separated.any(), seed
    study.y[study.x[:, 1] > 0] = 0
    assert tabulate(study).is_separated.tolist() == [0, 0, 1]


@pytest.mark.parametrize("loss", ["logistic", "poisson"])
@pytest.mark.parametrize("tasks", [2, 5])
def test_an_arm_of_few_tasks_is_separated_although_the_other_has_few_events(loss, tasks):
    for seed in range(5):
        rng = np.random.default_rng(seed)
        study = draw_plain(rng, tasks, rows=400 // tasks, loss=loss)
        study.x[:, 1] = np.arange(400) % 3 == 0
        study.y[:] = (rng.random(400) < 0.05) * (1 - study.x[:, 1])
        assert tabulate(study).is_separated.tolist() == [0, 0, 1], seed


def test_tasks_whose_scores_agree_get_the_error_of_their_pooled_table():
    study = draw_plain(np.random.default_rng(0), 3, rows=80, loss="logistic")
    rows = np.arange(240) % 80
    study.x[:] = np.column_stack((rows % 2, rows < 40))
    study.y[:] = (rows % 40 < 10) != (rows < 40)
    effects = tabulate(study)
    assert not effects.is_separated.any()
    assert effects.error[2] >= 0.95 * np.sqrt(2 / 30 + 2 / 90), "Woolf's standard error of a log odds ratio"


def test_a_column_in_small_units_is_not_separated():
    for seed in range(20):
        rng = np.random.default_rng(seed)
        study = draw_plain(rng, 2, rows=200, loss="logistic")
        study.x[:, 1] = np.arange(400) % 2
        study.y[:] = sites.draw_outcomes(rng, study.x[:, 0], "logistic")
        study.x[:, 0] = 0.9 + 0.08 * study.x[:, 0]
        assert not tabulate(study).is_separated.any(), seed


def test_an_arm_that_lacks_one_of_three_classes_has_no_interval():
    rng = np.random.default_rng(0)
    age, x, y = rng.normal(60, 10, 480), 1 * (rng.random(480) < 0.3), rng.choice([*"abc"], 480, p=[0.6, 0.3, 0.1])
    y[(x > 0) & (y == "c")] = "a"
    table = pd.DataFrame({"site": np.arange(480) // 120, "age": age, "x": x, "y": y})
    errors = fit_table(table, "y", task="site", folds=0, progress=False).effects.se
    assert np.isnan(errors["x (c)"])
    assert np.isfinite(errors["x (b)"])
