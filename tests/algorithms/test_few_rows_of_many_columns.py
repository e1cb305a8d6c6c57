"""Few rows of many dense columns, as with embeddings, give no wild model."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.data import Dataset
from dmtl.stats.mixed import alone_by_laplace
from tests.support.mixed import build


def measure_alone(x, y, loss, count=20):
    """Return the test metrics of learning alone from the first ``count`` rows."""
    (task,) = build([Dataset(x[:count], y[:count], x[:0], y[:0], x[count:], y[count:], int(y.max()) + 1)], loss)
    return task.evaluate(fit_baseline_models([task])[0])


def draw_separating_column(separated_rows, margin, seed=0):
    """Return 200 columns of noise, of which the first separates the classes in the first ``separated_rows``."""
    x = np.random.default_rng(seed).normal(size=(420, 200))
    y = np.arange(420) % 2
    x[:separated_rows, 0] = ((2 * y - 1) * (margin + np.abs(x[:, 0])))[:separated_rows]
    return x, y


def test_a_column_that_separates_the_training_rows_by_chance_does_not_decide():
    losses = [measure_alone(*draw_separating_column(20, 0.0, seed), "logistic")["test_loss"] for seed in range(12)]
    assert np.median(losses) < 2 * np.log(2)
    assert max(losses) < 3.5 * np.log(2)


def test_a_flattened_sparse_model_keeps_the_shares_of_the_classes():
    x = np.random.default_rng(0).normal(size=(420, 200))
    y = 1 * (np.arange(420) % 5 == 0)
    x[:20, 0] = np.sort(x[:20, 0])[y[:20].argsort().argsort()]
    assert measure_alone(x, y, "logistic")["test_error"] < 0.35


def test_a_column_that_truly_separates_the_classes_is_still_found():
    assert measure_alone(*draw_separating_column(420, 1.0), "logistic")["test_error"] < 0.05


def test_doubt_about_a_column_changes_no_predicted_class(monkeypatch):
    rows = draw_separating_column(420, 0.0)
    doubting = measure_alone(*rows, "logistic")
    monkeypatch.setattr(alone_by_laplace, "MANY_PARAMETERS", np.inf)
    trusting = measure_alone(*rows, "logistic")
    assert doubting["test_error"] == trusting["test_error"] < 0.1
    assert doubting["test_loss"] != trusting["test_loss"]


def test_a_column_that_separates_too_many_rows_for_chance_keeps_its_steep_slope():
    assert measure_alone(*draw_separating_column(420, 0.0), "logistic", 32)["test_loss"] < 0.08


def test_doubt_about_a_column_leaves_a_rare_class_rare():
    x = np.random.default_rng(5).normal(size=(420, 200))
    y = 1 * (np.arange(420) % 10 == 0)
    x[:, 0] += 4 * y
    assert measure_alone(x, y, "logistic")["test_loss"] < -0.1 * np.log(0.1) - 0.9 * np.log(0.9)


def test_doubt_about_a_column_does_not_shrink_the_log_rates_of_counts(monkeypatch):
    rng = np.random.default_rng(3)
    x = rng.normal(size=(420, 200))
    y = rng.poisson(np.exp(1.5 * x[:, 0] - 1)).astype(float)
    tasks = build([Dataset(x[:20], y[:20], x[:0], y[:0], x[20:], y[20:], 0)] * 2, "poisson")
    (model,) = fit_baseline_models(tasks[:1])
    assert np.abs(model[:-1]).argmax() == 0
    monkeypatch.setattr(alone_by_laplace, "MANY_PARAMETERS", np.inf)
    np.testing.assert_allclose(fit_baseline_models(tasks[1:])[0], model)


def measure_auto(tables, metric):
    """Return each site's metric after they have learnt together from the first 20 rows."""
    tasks = [(x[:20], y[:20], x[20:], y[20:]) for x, y in tables]
    return dmtl.simulate("complete", tasks, "auto", loss="logistic").history[metric][-1]


def test_a_site_with_such_a_column_still_gains_from_related_sites():
    tables = [draw_separating_column(20 * (seed == 5), 0.0, seed) for seed in range(6)]
    for x, y in tables:
        x[:, 1:] += 0.15 * (2 * y[:, None] - 1)
    losses = measure_auto(tables, "test_loss")
    assert losses[5] < 2 * losses[:5].max()


def test_sites_that_each_have_a_true_column_of_their_own_keep_it_under_auto():
    tables = [draw_separating_column(420, 0.0, seed) for seed in range(5, 9)]
    assert (
        measure_auto([(np.roll(x, site, axis=1), y) for site, (x, y) in enumerate(tables)], "test_error").mean() < 0.1
    )


@pytest.mark.parametrize("size", [1e-3, 1e-6])
def test_a_column_that_is_tiny_in_one_training_row_gets_no_huge_slope(size):
    rng = np.random.default_rng(0)
    y = np.arange(220) % 3
    x = np.maximum(rng.normal(size=(220, 300)) + 0.3 * rng.normal(size=(3, 300))[y], 0)
    x[:20, 0] = size * (np.arange(20) == 0)
    assert measure_alone(x, y, "softmax")["test_loss"] < np.log(3)
