"""The split of a rank's rows into training, held-out and test data, standardisation, and the choice of tasks."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from dmtl.api.simulate import simulate
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset, Pool
from dmtl.data.scale import standardise
from dmtl.data.split import choose_tasks, draw_stratified_order
from dmtl.settings.registry import find_component
from tests.support.shortcuts import draw_dataset


def pool_of(label: np.ndarray, sizes: np.ndarray | int = 1, classes: int = 0, test: np.ndarray | None = None) -> Pool:
    """One task; group g has ``sizes[g]`` rows of class ``label[g]``; x is (row, group), to identify the rows."""
    group = np.repeat(np.arange(len(label)), sizes)
    x = np.column_stack([np.arange(len(group)), group]).astype(np.float64)
    y = label[group].astype(np.float64)
    return Pool(x, y, np.zeros(len(group), dtype=np.int64), group, classes, labels=("Ann",), test=test)


def split(pool: Pool, test: float, held_out: float, seed: int = 0, rank: int = 0) -> Dataset:
    return draw_dataset(pool, np.arange(len(pool.y)), test, held_out, seed, rank)


@settings(max_examples=50)
@given(
    label=st.lists(st.integers(0, 3), min_size=4, max_size=40),
    fractions=st.tuples(st.floats(0.01, 0.99), st.floats(0, 0.99)),
    seed=st.integers(0, 2**32),
)
def test_a_split_loses_no_row_divides_no_group_and_keeps_every_class_in_training(
    label: list[int], fractions: tuple[float, float], seed: int
) -> None:
    assume(len(label) > len(set(label)))  # otherwise a class must leave training
    pool = pool_of(np.array(label), np.random.default_rng(seed).integers(1, 5, len(label)), classes=4)
    data = split(pool, *fractions, seed)
    parts = (data.x, data.held_x, data.test_x)
    assert np.array_equal(np.sort(np.concatenate([x[:, 0] for x in parts])), np.arange(len(pool.y)))
    groups = np.concatenate([np.unique(x[:, 1]) for x in parts])
    assert len(np.unique(groups)) == len(groups)
    assert set(data.y) == set(label)
    assert len(data.test_y) > 0
    for x, y in ((data.x, data.y), (data.held_x, data.held_y), (data.test_x, data.test_y)):
        assert np.array_equal(y, pool.y[x[:, 0].astype(int)])
    assert data.half is not None
    group, first = np.unique(data.x[:, 1], return_index=True)
    assert all(len(np.unique(data.half[data.x[:, 1] == number])) == 1 for number in group)
    for value in range(4):
        second = data.half[first][data.y[first] == value]
        assert abs(int(second.sum()) - int((~second).sum())) <= 1


@settings(max_examples=50)
@given(each=st.integers(2, 30), test=st.floats(0.1, 0.6), held=st.floats(0, 0.5), seed=st.integers(0, 2**32))
def test_parts_have_the_given_size_and_the_classes_in_proportion(
    each: int, test: float, held: float, seed: int
) -> None:
    data = split(pool_of(np.repeat(np.arange(3), each), classes=3), test, held, seed)
    spare = 3 * each - 3
    tested = max(1, min(spare, int(test * (3 * each) + 0.5)))
    assert len(data.test_y) == tested
    assert len(data.held_y) == min(spare - tested, int(held * (3 * each - tested) + 0.5))
    for y in (data.test_y, np.concatenate([data.test_y, data.held_y])):
        assert np.ptp(np.bincount(y.astype(int), minlength=3)) <= 1


def test_ranks_and_seeds_have_different_splits() -> None:
    pool = pool_of(np.zeros(50))
    one, same, rank, seed = (split(pool, 0.5, 0.2, s, r) for s, r in ((0, 0), (0, 0), (0, 1), (1, 0)))
    assert np.array_equal(one.x, same.x)
    assert not np.array_equal(one.x, rank.x)
    assert not np.array_equal(one.x, seed.x)


def test_test_rows_fixed_by_the_source_are_kept() -> None:
    test = np.arange(20) % 4 == 0
    data = split(pool_of(np.arange(20) % 2, classes=2, test=test), 0.9, 0.2)
    assert np.array_equal(data.test_x[:, 0], np.flatnonzero(test))
    assert len(data.held_y) == 3


@pytest.mark.parametrize(
    ("pool", "named"),
    [
        (pool_of(np.zeros(0)), "rank 3 .* train"),
        (pool_of(np.zeros(5), test=np.ones(5, dtype=bool)), r"rank 3 \('Ann'\) .* train"),
        (pool_of(np.zeros(4), 2, test=np.array([1, 1, 0, 0, 1, 0, 0, 0], dtype=bool)), "group 2"),
    ],
)
def test_a_rank_that_cannot_be_trained_is_refused(pool: Pool, named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        split(pool, 0.5, 0.2, rank=3)


@pytest.mark.parametrize("task", ["logistic", "hinge", "softmax", "least-squares"])
def test_a_rank_with_one_class_of_two_learns_the_other_from_its_neighbours(task: str) -> None:
    rng, size = np.random.default_rng(0), 120
    x, of, test = rng.standard_normal((size, 2)), np.repeat(np.arange(3), size // 3), np.arange(size) % 2 == 0
    y = (x.sum(axis=1) > 0).astype(np.float64)
    kept = np.flatnonzero(test | (of > 0) | (y == 0))  # rank 0 trains on one class and is tested on both
    pool = Pool(x[kept], y[kept], of[kept], np.arange(len(kept)), 2, test=test[kept])
    data = [draw_dataset(pool, np.flatnonzero(pool.task == rank), 0.5, 0, 0, rank) for rank in range(3)]
    assert set(data[0].y) == {0.0}
    tasks = [find_component("task", task)().build(rows) for rows in data]
    errors = {
        name: simulate("complete", tasks, f"{name}:step_size=0.3", rounds=200).history["test_error"][-1, 0]
        for name in ("local", "diffusion")
    }
    assert errors["diffusion"] < 0.1
    assert errors["local"] > 0.3


@pytest.mark.parametrize(("test", "held"), [(-0.1, 0), (1, 0), (0.5, 1), (0.5, -0.1), (float("nan"), 0)])
def test_fractions_out_of_range_are_refused(test: float, held: float) -> None:
    with pytest.raises(ConfigError, match=f"=({test}|{held}) "):
        split(pool_of(np.zeros(9)), test, held)


def test_a_rank_with_rows_of_one_task_has_its_label_and_parameters() -> None:
    base = pool_of(np.zeros(10))
    labels, truth = ("Ann", "Bob"), np.arange(6.0).reshape(2, 3)
    pool = Pool(base.x, base.y, np.arange(10) % 2, base.group, labels=labels, truth=truth)
    mixed, bob = split(pool, 0.5, 0), draw_dataset(pool, np.arange(1, 10, 2), 0.5, 0, 0, 0)
    assert (mixed.label, mixed.truth) == ("", None)
    assert bob.label == "Bob"
    assert np.array_equal(bob.truth, [3, 4, 5])


@settings(max_examples=50)
@given(counts=st.lists(st.integers(1, 30), min_size=1, max_size=5), seed=st.integers(0, 2**32))
def test_every_prefix_of_a_spread_out_order_has_the_labels_in_proportion(counts: list[int], seed: int) -> None:
    labels = np.repeat(np.arange(float(len(counts))), counts)
    order = draw_stratified_order(labels, np.random.default_rng(seed))
    assert np.array_equal(np.sort(order), np.arange(len(labels)))
    running = np.cumsum(labels[order][:, None] == np.arange(len(counts)), axis=0)
    ideal = np.arange(1, len(labels) + 1)[:, None] * np.array(counts) / len(labels)
    assert np.abs(running - ideal).max() <= len(counts) / 2 + 0.5


# standardisation


@settings(max_examples=30)
@given(seed=st.integers(0, 2**32), rows=st.integers(2, 20))
def test_standardising_keeps_the_predictions_of_the_generating_parameters(seed: int, rows: int) -> None:
    rng = np.random.default_rng(seed)
    x = [rng.standard_normal((m, 3)) * [1, 100, 0.01] + [5, -7, 0] for m in (rows, 3, 4)]
    truth = rng.standard_normal(4)
    y = [part @ truth[:-1] + truth[-1] for part in x]
    data = standardise(Dataset(x[0], y[0], x[1], y[1], x[2], y[2], truth=truth))
    assert data.truth is not None
    for part, target in ((data.x, data.y), (data.held_x, data.held_y), (data.test_x, data.test_y)):
        np.testing.assert_allclose(part @ data.truth[:-1] + data.truth[-1], target, atol=1e-9)
    np.testing.assert_allclose(data.x.mean(axis=0), 0, atol=1e-9)
    np.testing.assert_allclose(data.x.std(axis=0), 1, rtol=1e-9)


@pytest.mark.parametrize("value", [0.0, 0.1, 1e-200])
def test_a_constant_feature_is_only_shifted(value: float) -> None:
    x = np.full((7, 1), value)
    data = standardise(Dataset(x, x[:, 0], x[:0], x[:0, 0], x + 2, x[:, 0]))
    np.testing.assert_allclose(data.x, 0, atol=1e-15)
    np.testing.assert_allclose(data.test_x, 2)


# choice of tasks


def tasks_pool() -> Pool:
    task = np.repeat(np.arange(10), 2)
    test = np.arange(20) % 2 == 0
    return Pool(task[:, None] * 1.0, task * 10.0, task, np.arange(20), truth=np.eye(10), test=test)


@pytest.mark.parametrize(
    ("spec", "tasks"), [("0-7", range(8)), ("0,3,5-9", [0, 3, 5, 6, 7, 8, 9]), ("9,0", [9, 0]), ("1, 3 - 4", [1, 3, 4])]
)
def test_chosen_tasks_are_renumbered_in_the_given_order(spec: str, tasks: list[int]) -> None:
    pool, tasks = choose_tasks(tasks_pool(), spec), list(tasks)
    assert np.array_equal(np.unique(pool.task), np.arange(len(tasks)))
    assert np.array_equal(np.array(tasks)[pool.task], pool.x[:, 0])
    assert np.array_equal(pool.y, 10 * pool.x[:, 0])
    assert pool.labels == tuple(map(str, tasks))
    assert np.array_equal(np.argmax(pool.truth, axis=1), tasks)
    assert np.array_equal(pool.test, pool.group % 2 == 0)


@pytest.mark.parametrize(
    ("spec", "named"),
    [
        ("0-10", "'0-10': there are 10 tasks"),
        ("7-3", "range at '7-3'"),
        ("", "malformed at ''"),
        ("1,,2", "malformed at ''"),
        ("-1", "malformed at '-1'"),
        ("1" * 5000, "malformed"),
        ("\u0661", "malformed"),
        ("1-3,2", "twice"),
    ],
)
def test_a_wrong_choice_of_tasks_is_refused(spec: str, named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        choose_tasks(tasks_pool(), spec)
