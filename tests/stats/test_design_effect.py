"""The discount of rows that come in groups, against the design effects of the models that drew them."""

import numpy as np
import pytest

from dmtl.stats.design_effect import discount_groups


def draw(seed, correlation, constant_columns, sizes=10, groups=300, columns=5):
    """Return rows whose errors have the variance 4, with some columns constant in a group and the others drawn anew."""
    rng = np.random.default_rng(seed)
    group = np.repeat(np.arange(groups), sizes)
    x = rng.normal(size=(len(group), columns))
    x[:, :constant_columns] = rng.normal(size=(groups, constant_columns))[group]
    errors = correlation**0.5 * rng.normal(size=groups)[group] + (1 - correlation) ** 0.5 * rng.normal(size=len(group))
    return x, x.sum(axis=1) + 2 * errors, group


@pytest.mark.parametrize(("correlation", "constant_columns"), [(1.0, 5), (0.5, 5), (0.5, 2), (0.8, 0)])
def test_weights_follow_the_mean_design_effect_and_the_noise_stays(correlation, constant_columns):
    x, y, group = draw(0, correlation, constant_columns)
    factors, noise, _ = discount_groups(x, y[:, None], np.ones(len(y)), group, has_noise=True)
    assert 1 / factors == pytest.approx(1 + 9 * correlation * (constant_columns + 1) / 6, rel=0.12)
    rows = np.column_stack((x, np.ones(len(y))))
    model, squares, *_ = np.linalg.lstsq(rows, y + noise)
    assert model == pytest.approx(np.linalg.lstsq(rows, y)[0], abs=1e-10)
    assert factors[0] * squares[0] / (len(y) - 6) == pytest.approx(4, rel=0.2)


def test_copies_count_once_however_many_there_are():
    x, y, group = draw(1, 1.0, 5, sizes=np.arange(40) % 8 * 5 + 1, groups=40)
    factors, noise, _ = discount_groups(x, y[:, None], np.ones(len(y)), group, has_noise=True)
    assert np.bincount(group, factors) == pytest.approx(1, abs=0.05)
    assert (factors * noise) @ x == pytest.approx(0, abs=1e-9)


def test_a_weight_of_classes_is_a_number_of_rows():
    x, y, group = draw(2, 0.6, 3, sizes=4, groups=40)
    labels = 1.0 * np.column_stack((y > 0, y <= 0))
    counts = np.arange(len(y)) % 3 + 1
    weighted = discount_groups(x, labels, 1.0 * counts, group, has_noise=False)
    x, labels, group = (np.repeat(column, counts, axis=0) for column in (x, labels, group))
    repeated = discount_groups(x, labels, np.ones(len(x)), group, has_noise=False)
    assert np.repeat(weighted.factors, counts) == pytest.approx(repeated.factors)
    assert weighted.factors.max() < 0.5


def test_most_tasks_with_independent_rows_are_left_alone():
    draws = (draw(seed, 0.0, 3, groups=15) for seed in range(40))
    discounts = [discount_groups(x, y[:, None], np.ones(len(y)), group, True) for x, y, group in draws]
    assert sum(discount is None for discount in discounts) >= 36


@pytest.mark.parametrize("group", [np.zeros(12, int), np.arange(12)])
def test_one_group_and_single_rows_say_nothing_about_a_correlation(group):
    x, y, _ = draw(3, 1.0, 5, sizes=3, groups=4)
    assert discount_groups(x, y[:, None], np.ones(12), group, has_noise=True) is None
