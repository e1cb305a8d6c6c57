"""Squared distances between all rows: their digits, their scratch memory, and the shares of the smallest."""

import tracemalloc

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.screens.common import gram as module
from dmtl.screens.common.gram import compute_gram, compute_squared_distances, select_smallest
from dmtl.screens.nnm import NNM

seeds = st.integers(0, 2**32 - 1)


def exact(rows):
    """All squared distances from the differences, in extended precision."""
    wide = np.asarray(rows, np.longdouble)
    return np.array([[np.sum((x - y) ** 2) for y in wide] for x in wide])


def frozen(rows):
    rows.flags.writeable = False
    return rows


def clusters(rng, m, d):
    """Rows in three clusters far from 0 and from each other, each with clusters of its own."""
    centres = 10.0 ** rng.uniform(0, 9) * rng.standard_normal((3, d))
    rows = centres[rng.integers(3, size=m)] + 10.0 ** rng.uniform(-8, 3, (m, 1)) * rng.standard_normal((m, d))
    rows[m // 2 :] = rows[: m - m // 2]
    rows[-1] += 1e-7 * rng.standard_normal(d)
    return rows


KINDS = {
    "alike": lambda rng, m, d: rng.standard_normal((m, d)),
    "some huge ones": lambda rng, m, d: rng.standard_normal((m, d)) * 10.0 ** (90 * rng.integers(0, 2, (m, 1))),
    "all magnitudes": lambda rng, m, d: rng.standard_normal((m, d)) * 10.0 ** rng.uniform(-60, 90, (m, 1)),
    "a common offset": lambda rng, m, d: 1e-6 * rng.standard_normal((m, d)) + 1e4 * rng.standard_normal(d),
    "whole numbers": lambda rng, m, d: rng.integers(-1, 2, (m, d)).astype(float),
    "clusters": clusters,
}


@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=20, deadline=None)
@given(seeds, st.integers(1, 20), st.sampled_from([1, 30, 2500]), st.booleans())
def test_every_distance_keeps_its_digits_wherever_the_other_rows_are(kind, seed, m, d, single):
    rows = KINDS[kind](np.random.default_rng(seed), m, d)
    if single:
        rows = np.clip(rows, -1e15, 1e15).astype(np.float32)
    distances, expected = compute_squared_distances(frozen(rows)), exact(rows)
    np.testing.assert_array_equal(distances, distances.T)
    np.testing.assert_array_equal(distances[expected == 0], 0.0)
    np.testing.assert_allclose(distances, expected.astype(float), rtol=2e-10)


@pytest.mark.parametrize(("m", "d"), [(2, 1025), (9, 40_000), (10, 1000), (35, 1025)])
def test_tiles_and_blocks_cover_every_column_and_every_pair(m, d):
    rows = np.random.default_rng(1).standard_normal((m, d))
    np.testing.assert_allclose(
        compute_gram(frozen(rows)), (rows - rows[0]) @ (rows - rows[0]).T, rtol=0, atol=1e-11 * d
    )
    np.testing.assert_allclose(compute_gram(rows, is_uncentred=True), rows @ rows.T, rtol=0, atol=1e-11 * d)
    which = np.array([m - 1, 0, m // 2])
    part = rows[which] - rows[m - 1]
    np.testing.assert_allclose(compute_gram(rows, which), part @ part.T, rtol=0, atol=1e-11 * d)


def test_a_huge_vector_changes_no_bit_of_the_distances_between_the_others():
    rng = np.random.default_rng(2)
    for d in (5, 3000):
        rows = rng.standard_normal((9, d))
        attacked = rows.copy()
        attacked[4] = 1e90 * rng.standard_normal(d)
        others = np.ix_([0, 1, 2, 3, 5, 6, 7, 8], [0, 1, 2, 3, 5, 6, 7, 8])
        np.testing.assert_array_equal(
            compute_squared_distances(attacked)[others], compute_squared_distances(rows)[others]
        )


def test_misleading_first_columns_cost_no_digits():
    rng = np.random.default_rng(3)
    rows = rng.standard_normal((6, 5000))
    rows[:, 1024:] *= 1e-3
    rows[:, 1024:] += 1e6 * rng.standard_normal(3976)
    assert not module._convert_gram_to_squares(compute_gram(rows[:, :1024], is_uncentred=True))[1].any()
    np.testing.assert_allclose(compute_squared_distances(frozen(rows)), exact(rows).astype(float), rtol=2e-10)


def test_nested_clusters_take_at_most_one_product_per_row(monkeypatch):
    calls = []
    counted = lambda rows, *more, **options: calls.append(len(rows)) or compute_gram(rows, *more, **options)  # noqa: E731
    monkeypatch.setattr(module, "compute_gram", counted)
    monkeypatch.setattr(module, "_MAX_SMALL_WORK", 0)
    rows = np.tril(
        np.tile(10.0 ** (90 - 7 * np.arange(13)), (13, 1)), -1
    )  # each far nearer to the next than to the last
    np.testing.assert_allclose(compute_squared_distances(rows), exact(rows).astype(float), rtol=2e-10)
    assert 4 < len(calls) <= 14


def test_scratch_memory_does_not_grow_with_columns():
    rows = np.random.default_rng(4).standard_normal((10, 400_000)).astype(np.float32)
    rows[7:] = rows[3:6]  # equal rows are multiplied once more
    tracemalloc.start()
    compute_squared_distances(rows)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 3 * 10 * module.TILE * 8 < rows.astype(np.float64).nbytes / 8


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_rows_of_a_message_of_several_vectors_have_gaps_between_them(dtype):
    block = frozen(np.random.default_rng(5).standard_normal((7, 3, 3000)).astype(dtype))
    for row in range(3):
        np.testing.assert_allclose(
            compute_squared_distances(block[:, row]), compute_squared_distances(block[:, row].copy()), rtol=1e-12
        )
    weights = np.full(7, 1 / 7, dtype)
    mixed = NNM(1)(block[:, 1], weights, None, None)
    np.testing.assert_allclose(mixed, NNM(1)(block[:, 1].copy(), weights, None, None), rtol=0, atol=1e-6)


def test_a_single_row_and_empty_rows_have_distances_of_0():
    assert compute_squared_distances(np.ones((1, 3))).tolist() == [[0.0]]
    assert compute_squared_distances(np.ones((3, 0))).tolist() == [[0.0] * 3] * 3


# shares


def test_ties_at_the_border_share_the_last_places():
    scores = np.array([3.0, 1.0, 2.0, 2.0, 2.0, 9.0])
    np.testing.assert_array_equal(select_smallest(scores, 1), [0, 1, 0, 0, 0, 0])
    np.testing.assert_allclose(select_smallest(scores, 3), [0, 1, 2 / 3, 2 / 3, 2 / 3, 0])
    np.testing.assert_array_equal(select_smallest(scores, 6), np.ones(6))
    np.testing.assert_array_equal(select_smallest(np.zeros(4), 1), np.full(4, 0.25))
    np.testing.assert_array_equal(select_smallest(np.array([[1.0, 2.0], [2.0, 1.0]]), 1), np.eye(2))


@settings(max_examples=30, deadline=None)
@given(seeds, st.integers(1, 12), st.integers(1, 12))
def test_shares_sum_to_the_count_and_rounding_separates_no_ties(seed, m, count):
    rng = np.random.default_rng(seed)
    scores = rng.integers(0, 4, m).astype(float)
    shares = select_smallest(scores, min(count, m))
    assert shares.sum() == pytest.approx(min(count, m))
    np.testing.assert_allclose(select_smallest(scores * (1 + 1e-12 * rng.standard_normal(m)), min(count, m)), shares)


# nearest-neighbour mixing on these distances


def test_mixing_separates_neighbours_far_from_the_local_vector():
    rows = np.full((5, 3), 1e8)
    rows[0] = 0.0
    rows[1:, 0] += [0.0, 1.0, 4.0, 9.0]
    mixed = NNM(f=3)(rows, np.full(5, 0.2), None, None)
    np.testing.assert_array_equal(mixed[1:, 0] - 1e8, [0.5, 0.5, 2.5, 6.5])
