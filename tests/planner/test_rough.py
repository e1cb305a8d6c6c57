"""The digest of generated data: blind to their last bits, and to nothing that changes a result."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from dmtl import load, plan
from dmtl.data.pool import Pool
from dmtl.planner.common.rough import hash_rows_roughly, round_decimals
from dmtl.results.earlier.digests import has_same_data

ROWS = [np.arange(2000), np.arange(2000, 4000)]


def pool_of(seed: int) -> Pool:
    rng = np.random.default_rng(seed)
    return Pool(rng.normal(size=(4000, 20)), rng.normal(size=4000), np.arange(4000) // 2000, np.arange(4000))


@pytest.mark.parametrize("seed", range(20))
def test_the_last_bits_of_all_numbers_do_not_count(seed):
    pool = pool_of(seed)
    errors = 1e-15 * np.random.default_rng(seed + 100).normal(size=pool.x.shape)
    other = replace(pool, x=pool.x + errors, y=np.nextafter(pool.y, 9))
    assert hash_rows_roughly(other, ROWS) == hash_rows_roughly(pool, ROWS)


def test_one_other_number_sign_gap_place_or_row_counts():
    pool = pool_of(0)
    changed = [pool.x.copy() for _ in range(4)]
    changed[0][3000, 7] += 1e-3
    changed[1][5, 5] *= -1
    changed[2][0, 0] = np.nan
    changed[3][[10, 11]] = pool.x[[11, 10]]
    pools = [pool, replace(pool, y=pool.y[::-1]), *(replace(pool, x=x) for x in changed)]
    assert len({hash_rows_roughly(pool, ROWS[::-1]), *(hash_rows_roughly(one, ROWS) for one in pools)}) == 7


def test_weights_of_links_count_without_their_last_bits():
    texts = [round_decimals(f"(0, 1, {{'weight': {weight!r}}})") for weight in (0.3, 0.1 + 0.2, 0.3000001)]
    assert texts[0] == texts[1] != texts[2]


def test_a_stored_digest_of_all_bits_still_names_its_data():
    planned, other = (plan(load({"data": "synthetic:rows=20", "seed": seed}), 3) for seed in (0, 1))
    assert [has_same_data(planned, one) for one in (planned.exact_identity, planned.data_identity)] == [True, True]
    assert [has_same_data(planned, one) for one in (other.exact_identity, other.data_identity)] == [False, False]
