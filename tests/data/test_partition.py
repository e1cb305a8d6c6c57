"""Partitions one by one: the distributions of classes and sizes over the ranks, and refusals."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, make_rng
from dmtl.data.partition import IID, Dirichlet, DirichletGroups, Natural, QuantitySkew, Shards
from dmtl.data.pool import Partition, Pool
from dmtl.formats.migration import migrate_settings
from dmtl.settings.specs import make_from_spec


def pool_of(classes: int = 10, each: int = 100, group: int = 1, tasks: int = 1) -> Pool:
    """Classes of equal size in shuffled order; ``group`` consecutive rows belong together."""
    y = np.random.default_rng(0).permutation(np.repeat(np.arange(float(classes)), each))
    m = np.arange(len(y))
    return Pool(np.zeros((len(y), 1)), y, task=m % tasks, group=m // group, classes=classes)


REGRESSION = Pool(np.zeros((9, 1)), np.zeros(9), task=np.zeros(9, dtype=np.int64), group=np.arange(9))


def table(pool: Pool, shares: list[np.ndarray]) -> np.ndarray:
    """(ranks, classes) the number of rows."""
    return np.stack([np.bincount(pool.y[rows].astype(int), minlength=pool.classes) for rows in shares])


def dirichlet_variance(ranks: int, alpha: float) -> float:
    return (1 / ranks) * (1 - 1 / ranks) / (ranks * alpha + 1)


# the same distribution on all ranks


def test_natural_gives_rank_r_the_rows_of_task_r() -> None:
    pool = pool_of(tasks=7)
    for rank, rows in enumerate(Natural().assign(pool, 7, 0)):
        assert np.array_equal(rows, np.flatnonzero(pool.task == rank))


@settings(max_examples=30)
@given(sizes=st.lists(st.integers(1, 9), min_size=8, max_size=40), seed=st.integers(0, 2**32))
def test_iid_sizes_differ_by_at_most_the_largest_group(sizes: list[int], seed: int) -> None:
    group = np.repeat(np.arange(len(sizes)), sizes)
    pool = Pool(np.zeros((len(group), 1)), np.zeros(len(group)), task=np.zeros_like(group), group=group)
    assert np.ptp([len(rows) for rows in IID().assign(pool, 8, seed)]) <= max(sizes)


def test_iid_ranks_have_every_class_in_proportion() -> None:
    counts = table(pool_of(), IID().assign(pool_of(), 5, 0))
    assert (counts.sum(axis=1) == 200).all()
    # 20 +- 5 standard deviations of a hypergeometric draw
    assert np.abs(counts - 20).max() <= 5 * np.sqrt(20 * 0.9 * 0.8)


# label skew


def test_dirichlet_shares_have_the_variance_of_the_distribution() -> None:
    pool = pool_of(classes=200, each=50)
    for alpha in (0.5, 1e6):
        parts = table(pool, Dirichlet(alpha).assign(pool, 4, 3)) / 50
        assert parts.var() == pytest.approx(dirichlet_variance(4, alpha), rel=0.15, abs=1e-4)


@settings(max_examples=20)
@given(least=st.integers(1, 40), groups=st.sampled_from([-1, 1, 3, 10]), seed=st.integers(0, 2**32))
def test_label_skews_leave_no_rank_with_fewer_rows_than_least(least: int, groups: int, seed: int) -> None:
    for component in (Dirichlet(0.5, least), DirichletGroups(groups, 1.0, least)):
        assert min(len(rows) for rows in component.assign(pool_of(), 4, seed)) >= least


@settings(max_examples=20)
@given(ranks=st.sampled_from([2, 5, 10]), per_rank=st.integers(1, 3), seed=st.integers(0, 2**32))
def test_shards_give_a_rank_few_classes_and_equal_sizes(ranks: int, per_rank: int, seed: int) -> None:
    counts = table(pool_of(), Shards(per_rank).assign(pool_of(), ranks, seed))
    touched = int(np.ceil(10 / (ranks * per_rank))) + (10 % (ranks * per_rank) > 0)  # classes in one shard
    assert (counts > 0).sum(axis=1).max() <= per_rank * touched
    assert np.ptp(counts.sum(axis=1)) <= per_rank


@pytest.mark.parametrize("ranks", [4, 7, 25])
def test_shards_give_each_rank_test_rows_of_its_classes_in_any_order_of_rows(ranks: int) -> None:
    shuffled = pool_of(each=120)
    by_label = np.argsort(shuffled.y, kind="stable")
    shuffled = replace(shuffled, test=np.isin(np.arange(1200), by_label[::6]))
    test_last = replace(shuffled.take_rows(np.argsort(shuffled.test, kind="stable")), group=np.arange(1200))
    counts = []
    for pool in (shuffled, test_last):
        shares = Shards().assign(pool, ranks, 3)
        assert sorted(np.concatenate(shares)) == list(range(1200))
        training = table(pool, [rows[~pool.test[rows]] for rows in shares])
        test = table(pool, [rows[pool.test[rows]] for rows in shares])
        assert np.abs(test - training / 5).max() < 2
        assert not test[training == 0].any()
        counts.append((training.tolist(), test.tolist()))
    assert counts[0] == counts[1]


def test_shards_of_a_regression_give_test_rows_to_the_rank_with_the_nearest_targets() -> None:
    rows = np.arange(40)
    pool = Pool(np.zeros((40, 1)), rows / 7, rows * 0, rows, test=rows % 4 == 3)
    assert all(np.ptp(share) == len(share) - 1 for share in Shards(1).assign(pool, 5, 0))


def test_shards_of_a_stored_run_keep_their_division() -> None:
    pool = replace(pool_of(), test=np.arange(1000) >= 800)
    stored = make_from_spec(
        "partition", migrate_settings({"format": 8, "twin": True, "partition": {"name": "shards"}})["partition"]
    )
    shards = np.array_split(np.argsort(pool.y, kind="stable"), 14)
    drawn = make_rng(5, Purpose.PARTITION).permutation(14).reshape(7, 2)
    expected = [sorted([*shards[first], *shards[second]]) for first, second in drawn]
    assert [rows.tolist() for rows in stored.assign(pool, 7, 5)] == expected


def sets_of(counts: np.ndarray) -> set[frozenset[int]]:
    """The sets of classes that were divided together: their columns are nearly proportional."""
    return {frozenset(np.flatnonzero(row > 0.9).tolist()) for row in np.corrcoef(counts.T)}


@pytest.mark.parametrize("groups", [3, 5])
def test_the_classes_of_a_set_are_divided_together_and_sets_are_random(groups: int) -> None:
    pool = pool_of(classes=10, each=2000)
    by_seed = [sets_of(table(pool, DirichletGroups(groups, alpha=0.4).assign(pool, 30, seed))) for seed in (1, 2)]
    for sets in by_seed:
        assert sorted(number for one in sets for number in one) == list(range(10))
        assert sorted(map(len, sets)) == sorted(map(len, np.array_split(np.arange(10), groups)))
    assert by_seed[0] != by_seed[1]


def test_shares_of_a_set_have_the_variance_of_a_dirichlet_multinomial() -> None:
    ranks, alpha, each = 4, 0.4, 50
    pool = pool_of(classes=400, each=each)
    parts = table(pool, DirichletGroups(alpha=alpha).assign(pool, ranks, 3)) / each
    of_p = dirichlet_variance(ranks, alpha)
    of_counts = (1 / ranks * (1 - 1 / ranks) - of_p) / each  # E p (1 - p) / each
    # 1600 numbers, of which 1200 are free: the standard error of a variance is about 4 %
    assert parts.var() == pytest.approx(of_p + of_counts, rel=0.12)
    even = pool_of(classes=2, each=5000)  # p is 1/n, and the multinomial counts alone vary
    counts = table(even, DirichletGroups(alpha=1e9).assign(even, 50, 0))
    assert counts.var() == pytest.approx(5000 / 50 * (1 - 1 / 50), rel=0.5)


# quantity skew


def test_sizes_have_the_variance_of_the_distribution_and_classes_stay_in_proportion() -> None:
    pool, ranks, seeds = pool_of(each=20), 5, 100
    for alpha in (0.3, 2.0):
        drawn = [[len(rows) for rows in QuantitySkew(alpha).assign(pool, ranks, seed)] for seed in range(seeds)]
        assert ((np.array(drawn) - 5) / 175).var() == pytest.approx(dirichlet_variance(ranks, alpha), rel=0.25)
    large = pool_of(classes=4, each=5000)
    counts = table(large, QuantitySkew(1.0, least=300).assign(large, 5, 0))
    sizes = counts.sum(axis=1, keepdims=True)
    assert (np.abs(counts / sizes - 0.25) < 5 * np.sqrt(0.25 * 0.75 / sizes)).all()


@settings(max_examples=40)
@given(
    largest=st.integers(1, 12),
    ranks=st.integers(1, 6),
    alpha=st.sampled_from([1e-3, 0.1, 50.0]),
    seed=st.integers(0, 999),
)
def test_sizes_are_met_to_within_the_largest_group(largest: int, ranks: int, alpha: float, seed: int) -> None:
    counts = np.random.default_rng(seed).integers(1, largest + 1, 150)
    m = int(counts.sum())
    pool = Pool(np.zeros((m, 1)), np.zeros(m), np.zeros(m, dtype=np.int64), np.repeat(np.arange(150), counts))
    rng = make_rng(seed, Purpose.PARTITION)
    rng.permutation(150)
    part = rng.dirichlet(np.full(ranks, alpha))
    first = np.array([5, 5 + largest])[:, None]  # what each rank has before the parts are assigned, between these two
    low, high = first + part * (m - ranks * first[::-1])
    sizes = np.array([len(rows) for rows in QuantitySkew(alpha).assign(pool, ranks, seed)])
    assert (sizes > low - largest - 1).all()
    assert (sizes < high + largest + 1).all()
    assert sizes.min() >= 5
    assert sizes.sum() == m


# refusals


@pytest.mark.parametrize(
    ("component", "pool", "ranks", "named"),
    [
        (Natural(), pool_of(tasks=65), 10, "65 tasks .* 10 ranks.*--tasks 0-9, or start 65 ranks"),
        (Natural(), pool_of(), 4, "1 task .* 4 ranks.*Start 1 rank, .*--partition iid"),
        (Natural(), Pool(np.zeros((2, 1)), np.zeros(2), np.array([0, 2]), np.arange(2)), 3, "task 1 .* no rows"),
        (IID(), pool_of(5, 2), 11, "'iid' needs 11 .* 10.*at most 10 ranks"),
        (Shards(2), pool_of(5, 2), 6, "'shards' needs 12 .* 10.*per_rank"),
        (Dirichlet(least=300), pool_of(), 4, "'dirichlet' with alpha=0.5 .* least=300"),
        (DirichletGroups(least=300), pool_of(), 4, "'dirichlet-groups' with alpha=0.4 .* least=300"),
        (DirichletGroups(11), pool_of(), 4, "groups=11, .* 10 classes"),
        (QuantitySkew(least=300), pool_of(), 4, "4 ranks least=300 .* 1000 rows in 1000 groups"),
        (Dirichlet(), REGRESSION, 2, "'dirichlet' .* regression"),
        (DirichletGroups(), REGRESSION, 2, "'dirichlet-groups' .* regression"),
    ],
)
def test_impossible_partitions_are_refused(component: Partition, pool: Pool, ranks: int, named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        component.assign(pool, ranks, 0)


@pytest.mark.parametrize(
    ("make", "named"),
    [
        (lambda: Dirichlet(alpha=0), "'dirichlet' has alpha=0"),
        (lambda: Dirichlet(alpha=float("nan")), "'dirichlet' has alpha=nan"),
        (lambda: Dirichlet(least=0), "'dirichlet' has least=0"),
        (lambda: Shards(0), "'shards' has per_rank=0"),
        (lambda: DirichletGroups(0), "'dirichlet-groups' has groups=0"),
        (lambda: DirichletGroups(-2), "'dirichlet-groups' has groups=-2"),
        (lambda: DirichletGroups(alpha=0), "'dirichlet-groups' has alpha=0"),
        (lambda: QuantitySkew(float("inf")), "'quantity-skew' has alpha=inf"),
    ],
)
def test_settings_out_of_range_are_refused(make: Callable[[], object], named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        make()
