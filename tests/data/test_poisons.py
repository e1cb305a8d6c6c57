"""Poisons one by one: the training rows that each falsifies, and how."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.data.poison import LabelFlip, NoiseFeatures, RandomLabels, RotateLabels, WrongTask
from dmtl.data.pool import Dataset, Poison
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config


def dataset(y: np.ndarray, classes: int, x: np.ndarray | None = None) -> Dataset:
    empty = np.empty((0, 1))
    x = np.arange(2.0 * len(y)).reshape(-1, 2) if x is None else x
    return Dataset(x, y, empty, np.empty(0), empty, np.empty(0), classes=classes)


@settings(max_examples=40)
@given(share=st.floats(0, 1), by=st.integers(1, 9), classes=st.sampled_from([0, 2, 5]), seed=st.integers(0, 2**32))
def test_the_given_share_of_labels_is_flipped_or_rotated(share: float, by: int, classes: int, seed: int) -> None:
    y = np.arange(40.0) % classes if classes else np.arange(40) + 0.5
    data, count = dataset(y, classes), round(share * 40)
    flipped = LabelFlip(share)(data, np.random.default_rng(seed)).y
    target = classes - 1 - y if classes else -y
    changed = flipped != y
    assert np.array_equal(flipped[changed], target[changed])
    assert changed.sum() == count or classes == 5  # the flip keeps the middle class
    if classes:
        rotated = RotateLabels(share, by)(data, np.random.default_rng(seed)).y
        steps = (rotated - y) % classes
        assert set(steps) <= {0.0, float(by % classes)}
        assert (steps != 0).sum() == (count if by % classes else 0)


@pytest.mark.parametrize("poison", [RotateLabels(0.5), RotateLabels(0.5, by=3), RandomLabels(0.5)])
def test_for_regression_a_share_of_the_labels_is_permuted(poison: Poison) -> None:
    data = dataset(np.random.default_rng(0).standard_normal(40), 0)
    y = poison(data, np.random.default_rng(1)).y
    assert np.array_equal(np.sort(y), np.sort(data.y))
    assert 15 <= (y != data.y).sum() <= 20


def test_random_labels_are_uniform_and_independent_of_the_true_ones() -> None:
    data = dataset(np.arange(8000.0) % 4, 4)
    y = RandomLabels()(data, np.random.default_rng(2)).y
    np.testing.assert_allclose(np.histogram2d(data.y, y, bins=4)[0] / 8000, 1 / 16, atol=0.01)


def test_noise_has_the_size_of_each_column_and_is_independent_of_it() -> None:
    rng = np.random.default_rng(3)
    x = rng.standard_normal((5000, 2)) * [1, 100] + [50, -3]
    noise = NoiseFeatures(scale=2.0)(dataset(np.zeros(5000), 0, x), rng).x
    np.testing.assert_allclose(noise.mean(axis=0), x.mean(axis=0), atol=10)
    np.testing.assert_allclose(noise.std(axis=0), 2 * x.std(axis=0), rtol=0.05)
    assert abs(np.corrcoef(noise[:, 1], x[:, 1])[0, 1]) < 0.05
    some = NoiseFeatures(0.25)(dataset(np.zeros(5000), 0, x), rng).x
    assert (some != x).any(axis=1).sum() == 1250


@pytest.mark.parametrize(("whose", "source"), [(None, 3), (4, 4)])
def test_a_wrong_task_has_the_true_training_rows_of_another_rank(whose: int | None, source: int) -> None:
    poison = {"name": "wrong-task"} if whose is None else {"name": "wrong-task", "whose": whose}
    groups = [{"ranks": [1], "poison": poison}, {"ranks": [source], "poison": "label-flip"}]
    run, honest = (plan(parse_config({"ranks": 5, "byzantine": byzantine})) for byzantine in (groups, []))
    wrong, other, local = run.dataset(1), honest.dataset(source), honest.dataset(1)
    for part in ("x", "y", "half"):
        assert np.array_equal(getattr(wrong, part), getattr(other, part))
        assert not np.array_equal(getattr(local, part), getattr(other, part)) or part == "half"
    assert np.array_equal(wrong.test_x, local.test_x)
    assert np.array_equal(run.dataset(source).y, -other.y)
    assert np.array_equal(run.dataset(0).y, honest.dataset(0).y)


@pytest.mark.parametrize(("whose", "rank", "ranks"), [(1, 1, 5), (5, 1, 5), (None, 0, 1)])
def test_a_wrong_task_needs_another_rank(whose: int | None, rank: int, ranks: int) -> None:
    with pytest.raises(ConfigError, match=f"rank {rank} .* rank {whose or 0}"):
        WrongTask(whose).source(rank, ranks)


@pytest.mark.parametrize(
    ("make", "named"),
    [
        (lambda: LabelFlip(2.0), "'label-flip' has share=2.0"),
        (lambda: NoiseFeatures(share=-1.0), "'noise-features' has share=-1.0"),
        (lambda: NoiseFeatures(scale=float("inf")), "'noise-features' has scale=inf"),
        (lambda: RandomLabels(float("nan")), "'random-labels' has share=nan"),
        (lambda: RotateLabels(1.5), "'rotate-labels' has share=1.5"),
        (lambda: RotateLabels(by=0), "'rotate-labels' has by=0"),
        (lambda: WrongTask(-1), "'wrong-task' has whose=-1"),
    ],
)
def test_settings_out_of_range_are_refused(make, named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        make()
