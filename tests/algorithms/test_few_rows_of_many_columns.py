"""Few rows of many dense columns, as with embeddings, give no wild model."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.algorithms._alone import fit_baseline_models
from dmtl.data import Dataset
from tests.support.mixed import build


def measure_alone(x, y, loss):
    """Return the test metrics of learning alone from the first 20 rows."""
    (task,) = build([Dataset(x[:20], y[:20], x[:0], y[:0], x[20:], y[20:], int(y.max()) + 1)], loss)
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


@pytest.mark.parametrize("size", [1e-3, 1e-6])
def test_a_column_that_is_tiny_in_one_training_row_gets_no_huge_slope(size):
    rng = np.random.default_rng(0)
    y = np.arange(220) % 3
    x = np.maximum(rng.normal(size=(220, 300)) + 0.3 * rng.normal(size=(3, 300))[y], 0)
    x[:20, 0] = size * (np.arange(20) == 0)
    assert measure_alone(x, y, "softmax")["test_loss"] < np.log(3)
