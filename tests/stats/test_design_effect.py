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


def fit_discounted(x, y, group, is_even=False):
    """Return the discount, and the model, its covariance and the noise variance as if the new rows were independent."""
    discount = discount_groups(x, y[:, None], np.ones(len(y)), group, has_noise=True, is_even=is_even)
    roots = np.sqrt(discount.factors)
    rows = np.column_stack((discount.rows[0], np.ones(len(y)))) * roots[:, None]
    model, squares, *_ = np.linalg.lstsq(rows, discount.rows[1] * roots)
    noise = squares[0] / (len(y) - len(model))
    return discount, model, noise * np.linalg.inv(rows.T @ rows), noise


@pytest.mark.parametrize("sizes", [10, np.arange(300) % 3 * 5 + 5])
@pytest.mark.parametrize(("correlation", "constant_columns"), [(0.999, 5), (0.5, 5), (0.5, 2), (0.8, 0)])
def test_free_and_constant_columns_get_generalised_least_squares(correlation, constant_columns, sizes):
    x, y, group = draw(0, correlation, constant_columns, sizes)
    _, model, covariance, noise = fit_discounted(x, y, group)
    table = np.column_stack((x, np.ones(len(y)), y))
    blocks = [table[group == label] for label in range(300)]
    sums = sum(rows.T @ np.linalg.solve(correlation + (1 - correlation) * np.eye(len(rows)), rows) for rows in blocks)
    errors = np.sqrt(4 * np.diagonal(np.linalg.inv(sums[:-1, :-1])))
    assert noise == pytest.approx(4, rel=0.15)
    assert np.sqrt(np.diagonal(covariance)) == pytest.approx(errors, rel=0.12)
    assert (np.abs(model - np.linalg.solve(sums[:-1, :-1], sums[:-1, -1])) < 0.3 * errors).all()


def test_a_diagnosis_keeps_its_slopes_on_features_that_are_measured_with_noise():
    x, y, group = draw(4, 1.0, 5)
    x = x + np.random.default_rng(0).normal(size=x.shape)
    rows = np.column_stack((x, np.ones(len(y))))
    assert fit_discounted(x, y, group)[1] == pytest.approx(np.linalg.lstsq(rows, y)[0])


def test_the_noise_of_five_groups_is_unbiased():
    draws = (draw(seed, 0.8, 0, sizes=30, groups=5) for seed in range(100))
    noises = [fit_discounted(x, y, g)[3] for x, y, g in draws if discount_groups(x, y[:, None], np.ones(150), g, True)]
    assert len(noises) > 95
    assert np.mean(noises) == pytest.approx(4, rel=0.12)


def test_copies_count_once_however_many_there_are():
    x, y, group = draw(1, 1.0, 5, sizes=np.arange(40) % 8 * 5 + 1, groups=40)
    discount, model, _, noise = fit_discounted(x, y, group)
    first_rows = np.unique(group, return_index=True)[1]
    expected, squares, *_ = np.linalg.lstsq(np.column_stack((x, np.ones(len(y))))[first_rows], y[first_rows])
    assert np.bincount(group, discount.factors) == pytest.approx(1, abs=0.05)
    assert model == pytest.approx(expected, abs=1e-3)
    assert noise == pytest.approx(squares[0] / 34, rel=0.15)


def test_even_sums_follow_from_the_plain_sums_and_powers_of_two():
    from scipy.linalg import sqrtm

    x, y, group = draw(5, 0.8, 2, sizes=np.arange(40) % 8 + 3, groups=40)
    discount, model, *_ = fit_discounted(x, y, group, is_even=True)
    scales = np.outer(x.std(axis=0), x.std(axis=0))
    inverse_root = np.linalg.inv(sqrtm(np.cov(x.T) / scales))
    gains = inverse_root @ (np.cov(discount.rows[0].T) / scales) @ inverse_root
    assert gains == pytest.approx(np.diag(np.exp2(np.log2(np.diagonal(gains)).round())), abs=1e-9)
    assert (np.diagonal(gains)[2:] > 3).all()
    assert model == pytest.approx(np.linalg.lstsq(np.column_stack((x, np.ones(len(y)))), y)[0])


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
