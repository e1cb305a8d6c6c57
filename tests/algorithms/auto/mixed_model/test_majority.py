"""A rank's own rows have the last word, however many of the other tasks are false."""

from __future__ import annotations

from dataclasses import replace

import networkx as nx
import numpy as np
import pandas as pd
import pytest
from scipy.stats import nbinom, poisson

import dmtl
from dmtl.algorithms.auto.mixed_model.conclusions import Conclusions
from dmtl.algorithms.auto.mixed_model.records import Record, encode_summaries
from dmtl.core._inference import Flag
from dmtl.core._observations import Observations
from dmtl.data import Dataset
from dmtl.data.scale import compute_statistics, is_scale_disputed
from dmtl.stats.mixed.counts import compute_loss_offsets
from dmtl.stats.mixed.evidence import weigh_candidates
from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.likelihoods import compute_negative_log_likelihood
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.summary import Design, factorise_all
from tests.support.mixed import build, draw_rows, inference_of, measure_error, measure_error_alone, run

FAMILIES = {"least-squares": "gaussian", "logistic": "bernoulli", "poisson": "poisson"}


def fit_first_summaries(datasets, loss="least-squares"):
    """Return the own tasks, which trust no majority, and their fit."""
    design = Design(FAMILIES[loss], datasets[0].x.shape[1] + 1, 1, True, trust_majority=False)
    own_tasks = make_own_tasks(build(datasets, loss), design)
    return own_tasks, Fit(factorise_all([task.first_summary for task in own_tasks], design), design)


def measure_first(datasets, count, loss="least-squares"):
    """Return the error of the first tasks among all, and the camps."""
    own_tasks, fit = fit_first_summaries(datasets, loss)
    posteriors = fit_own_tasks(own_tasks[:count], [fit.compute_prior(task) for task in range(count)], 1.0)
    error = measure_error(build(datasets[:count], loss), [posterior.model for posterior in posteriors])
    return error, [camp.tolist() for camp in fit.camps]


def test_among_few_wide_tasks_the_prior_of_each_is_independent_of_its_targets():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(4, 20, 60))
    datasets = [Dataset(own, own[:, 0], own[:0], own[:0, 0], own[:0], own[:0, 0], 0) for own in x]
    changed = [replace(datasets[0], y=x[0, :, 1]), *datasets[1:]]
    first, second = (fit_first_summaries(tasks)[1].compute_base_prior(0) for tasks in (datasets, changed))
    np.testing.assert_array_equal(first.mean, second.mean)
    np.testing.assert_array_equal(first.between + first.uncertainty, second.between + second.uncertainty)


def test_the_mixture_has_the_regret_of_the_share_of_learning_alone_and_ignores_broken_candidates():
    log_evidence = np.array([[-3.0, -1e9, -1e9], [-3.0, np.nan, np.inf], [0.0, 0.0, 0.0], [0.0, np.log(4), -np.inf]])
    shares = weigh_candidates(log_evidence, np.full(4, 0.2))
    assert np.allclose(shares, [[1, 0, 0], [1, 0, 0], [0.2, 0.4, 0.4], [1 / 9, 8 / 9, 0]])


@pytest.mark.parametrize("loss", FAMILIES)
def test_a_quarter_of_the_tasks_keep_their_gain_beside_a_majority_with_opposite_slopes(loss):
    datasets = draw_rows(32, rows=40, features=6, spread=0.05, loss=loss, seed=3)
    datasets[8:] = [replace(data, x=-data.x) for data in datasets[8:]]
    alone = measure_error_alone(build(datasets[:8], loss))
    among_themselves, no_camps = measure_first(datasets[:8], 8, loss)
    error, camps = measure_first(datasets, 8, loss)
    assert no_camps == []
    assert camps == [[*range(8, 32)], [*range(8)]]
    assert alone - error > 0.8 * (alone - among_themselves)


def test_camps_are_found_among_more_tasks_than_are_searched():
    datasets = draw_rows(300, rows=12, spread=0.05, seed=3)
    datasets[::3] = [replace(data, y=-data.y) for data in datasets[::3]]
    assert measure_first(datasets, 1)[1][1] == [*range(0, 300, 3)]


@pytest.mark.parametrize("spread", [0.0, 0.3, 3.0])
def test_one_population_has_no_camps(spread):
    assert not any(fit_first_summaries(draw_rows(20, spread=spread, seed=seed))[1].camps for seed in range(5))


@pytest.mark.parametrize("loss", ["least-squares", "logistic"])
def test_learning_alone_does_not_depend_on_a_scale_that_others_have_spoilt(loss):
    datasets = draw_rows(6, rows=40, loss=loss)
    units = np.array([1e-3, 1.0, 1e-3, 1.0])
    spoilt = [replace(data, x=data.x * units - 2, test_x=data.test_x * units - 2) for data in datasets]
    models = [task.alone for task in fit_first_summaries(spoilt, loss)[0]]
    assert measure_error(build(spoilt, loss), models) < 1.05 * measure_error_alone(build(datasets, loss))


def test_a_scale_is_disputed_if_it_swamps_the_variation_of_over_a_fifth_of_the_ranks():
    years = 2000 + np.arange(10.0)[:, None]
    assert not is_scale_disputed([compute_statistics(years)] * 7 + [compute_statistics(1000 * years)] * 3)
    assert is_scale_disputed([compute_statistics(years)] * 3 + [compute_statistics(1000 * years)] * 7)


def test_the_summary_names_camps_in_other_units_and_doubts_the_effects():
    rng = np.random.default_rng(0)
    site = np.repeat(np.arange(12), 15)
    table = pd.DataFrame({"site": site, "year": rng.normal(2000, 3, 180), "dose": rng.normal(size=180)})
    table["y"] = table.year - 2000 + table.dose + rng.normal(size=180)
    false = table.assign(year=np.where(site < 4, 1, 1000) * table.year)
    model = dmtl.fit(false, "y", "site", folds=0)
    summary = model.summary()
    assert summary.to_dict()["camps"] == [[*map(str, range(4, 12))], [*map(str, range(4))]]
    assert "Camps: 2" in str(summary)
    assert any("honest majority" in note for note in summary.notes)
    own = table[site < 4]
    assert np.allclose(model.predict(own), dmtl.fit(own, "y", "site", folds=0).predict(own), atol=0.1)


def test_without_a_majority_later_summaries_cannot_change_a_model():
    own_tasks, _ = fit_first_summaries(draw_rows(6, loss="logistic"), "logistic")
    design = own_tasks[0].design
    sealed = [task.first_summary for task in own_tasks]

    def find_prior(later):
        versions = [(rank, number, one[rank]) for number, one in enumerate((sealed, later)) for rank in range(6)]
        records = [
            Record(rank, number, b"", np.zeros(0), (encode_summaries([summary]),), design)
            for rank, number, summary in versions
        ]
        return Conclusions(records, range(12), design).safe_conclusions.compute_prior(0).mean

    assert np.array_equal(find_prior([sealed[0]] * 6), find_prior(sealed))


@pytest.mark.parametrize("dispersion", [0.0, 0.01, 2.0])
def test_the_losses_of_counts_are_comparable_between_dispersions(dispersion):
    y = np.array([0.0, 1.0, 7.0, 30.0])
    rows = Observations("poisson", np.ones((4, 1)), y, np.ones(4), np.zeros(4), dispersion)
    loss = compute_negative_log_likelihood(rows, np.log([5.0])) + compute_loss_offsets(y, dispersion).sum()
    law = nbinom(1 / dispersion, 1 / (1 + 5 * dispersion)) if dispersion else poisson(5)
    factorials = -poisson(1).logpmf(y).sum() - len(y)
    assert loss + factorials == pytest.approx(-law.logpmf(y).sum())


def test_tasks_without_deviation_or_noise_cannot_hide_the_few_columns_that_matter_among_many():
    rng = np.random.default_rng(0)
    datasets = draw_rows(20, rows=20, features=110)
    for rank, data in enumerate(datasets):
        slopes = np.append(rng.normal(size=4), np.zeros(106)) if rank < 16 else 0.01 * rng.normal(size=110)
        noise = float(rank < 16)
        y, test_y = (x @ slopes + noise * rng.normal(size=len(x)) for x in (data.x, data.test_x))
        datasets[rank] = replace(data, y=y, test_y=test_y)
    variances = fit_first_summaries(datasets)[1].estimate.diagonal[:-1]
    assert variances[:4].min() > 20 * np.median(variances)


@pytest.mark.parametrize(("informed", "deviation"), [(1, 0.03), (2, 0.2)])
def test_a_fifth_in_whose_rows_a_rare_column_hardly_varies_cannot_make_its_slope_wild(informed, deviation):
    datasets = draw_rows(20, rows=30, seed=1)
    for rank, data in enumerate(datasets):
        data.y[:] += 3 * data.x[:, 0] * (rank >= 16)
        data.x[:, 0] *= deviation if rank >= 16 else rank < informed
    tasks = build(datasets)
    others = range(informed, 16)
    assert measure_error(tasks, run(tasks, "complete").models, others) < 1.3 * measure_error_alone(tasks, others)


def test_a_relay_that_selects_withholds_a_fifth_and_leaves_the_others_better_than_alone():
    tasks = build(draw_rows(10, features=6, spread=0.1))
    result = run(tasks, nx.star_graph(9), byzantine={0: "forge:aim=mislead,relay=select"})
    missing = [np.count_nonzero(inference_of(result, rank).flags == Flag.MISSING) for rank in range(1, 10)]
    assert sorted(missing) == [1, 1] + [2] * 7
    assert measure_error(tasks, result.models, range(1, 10)) < measure_error_alone(tasks, range(1, 10))
