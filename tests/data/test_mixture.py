"""Mixtures of linear classifiers: sizes, shares, and labels compared with the components."""

from __future__ import annotations

from itertools import product
from math import erf

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.mixture import Mixture, Recipe
from dmtl.data.pool import Pool


def drawn(component: Mixture, ranks: int = 4, seed: int = 0) -> tuple[Pool, Recipe, np.ndarray]:
    """The pool, its parameters, and (m, M) the label that each component gives to each row without noise."""
    pool, recipe = component.load(ranks, seed), component.recipe(ranks, seed)
    return pool, recipe, (pool.x @ recipe.components.T > 0).astype(float)


def test_sizes_shares_and_components_have_their_distributions() -> None:
    recipe = Mixture(features=4000).recipe(3000, 1)
    assert recipe.rows.min() >= 50
    assert recipe.rows.max() == 1000
    # log l ~ N(4, 2^2): a half below e^4 = 54.6, and P(l >= 950) = P(N(0, 1) > (log 950 - 4) / 2) = 0.0767
    assert np.mean(recipe.rows < 50 + 54.6) == pytest.approx(0.5, abs=0.03)
    assert np.mean(recipe.rows == 1000) == pytest.approx(0.0767, abs=0.02)
    np.testing.assert_allclose(recipe.shares.sum(axis=1), 1)
    np.testing.assert_allclose(recipe.shares.mean(axis=0), 1 / 3, atol=0.03)
    assert recipe.shares.var() == pytest.approx((1 / 3) * (1 - 1 / 3) / (3 * 0.4 + 1), rel=0.06)
    assert np.abs(recipe.components).max() <= 1
    assert recipe.components.var() == pytest.approx(1 / 3, rel=0.05)


def test_rows_are_uniform_and_test_rows_are_fixed() -> None:
    pool, recipe, _ = drawn(Mixture(features=20))
    assert np.array_equal(np.bincount(pool.task[~pool.test]), recipe.rows)
    assert (np.bincount(pool.task[pool.test]) == 1000).all()
    assert np.abs(pool.x).max() <= 1
    assert pool.x.var() == pytest.approx(1 / 3, rel=0.02)
    for task in range(4):  # also where a component has most rows: features do not depend on it
        assert np.abs(pool.x[pool.task == task].mean(axis=0)).max() < 5 / np.sqrt(3 * (pool.task == task).sum())


def test_a_single_component_labels_by_its_sign_and_the_noise() -> None:
    pool, _, labels = drawn(Mixture(components=1, noise=0.0))
    assert np.array_equal(pool.y, labels[:, 0])
    pool, recipe, _ = drawn(Mixture(components=1, noise=3.0, features=30))
    z = pool.x @ recipe.components[0]
    for low in np.arange(-3, 3, 1.0):
        inside = (low <= z) & (z < low + 1)
        # P(y = 1) = P(N(0, 3^2) > -z), by its values at the two ends
        ends = [0.5 * (1 + erf(edge / 3 / np.sqrt(2))) for edge in (low, low + 1)]
        slack = 4 * 0.5 / np.sqrt(inside.sum())
        assert ends[0] - slack < pool.y[inside].mean() < ends[1] + slack


def test_components_label_their_share_of_the_rows_in_random_order() -> None:
    pool, recipe, labels = drawn(Mixture(noise=0.0, test_rows=4000, features=40), 6, 3)
    assert (labels == pool.y[:, None]).any(axis=1).all()
    for task, m in product(range(6), range(3)):
        first, second = (labels[:, k] for k in range(3) if k != m)
        differs = (pool.task == task) & (labels[:, m] != first) & (first == second)
        belongs = pool.y[differs] == labels[differs, m]  # such a row belongs to m exactly if it has the label of m
        pi = recipe.shares[task, m]
        for part in (belongs, belongs[: len(belongs) // 2]):
            assert abs(part.mean() - pi) < 4.5 * np.sqrt(pi * (1 - pi) / len(part)) + 2e-3


def test_the_true_mixture_is_the_best_predictor() -> None:
    pool, recipe, labels = drawn(Mixture(test_rows=4000, features=40), 8, 0)
    accuracies = []
    for task, pi in enumerate(recipe.shares):
        rows = pool.task == task
        accuracy = np.mean((labels[rows] @ pi > 0.5) == pool.y[rows])
        # the components agree in some rows and differ in others; for each such case the larger side is right
        cases = np.array(list(product((0.0, 1.0), repeat=3)))
        frequency = [np.mean((labels[rows] == case).all(axis=1)) for case in cases]
        possible = sum(f * max(case @ pi, 1 - case @ pi) for f, case in zip(frequency, cases, strict=True))
        assert accuracy == pytest.approx(possible, abs=0.03)
        assert accuracy > max(np.mean(labels[rows, m] == pool.y[rows]) for m in range(3)) - 0.01
        accuracies.append(accuracy)
    assert np.mean(accuracies) > 0.8


def test_tasks_depend_on_the_seed_and_not_on_the_number_of_ranks() -> None:
    one, other, fixed = (
        Mixture(tasks=tasks, features=5, test_rows=50).load(ranks, seed)
        for tasks, ranks, seed in ((0, 3, 0), (0, 3, 1), (3, 9, 0))
    )
    assert np.array_equal(one.x, fixed.x)
    assert np.array_equal(one.y, fixed.y)
    m = min(len(one.x), len(other.x))
    assert not np.isclose(one.x[:m], other.x[:m]).all(axis=1).any()


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        *(("tasks", -1), ("components", 0), ("features", 0), ("test_rows", 0)),
        *(("alpha", 0.0), ("alpha", float("nan")), ("noise", -1.0)),
    ],
)
def test_settings_out_of_range_are_refused(setting: str, value: float) -> None:
    with pytest.raises(ConfigError, match=f"'mixture' has {setting}={value}"):
        Mixture(**{setting: value})  # type: ignore[arg-type]
