"""What every partition guarantees, over all registered names."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.data.pool import Pool
from dmtl.settings.registry import find_component, list_component_names


def pool_of(ranks: int, groups: int, seed: int) -> Pool:
    """Groups of 1 to 4 rows, each of one class and one task, and as many tasks as ranks."""
    rng = np.random.default_rng(seed)
    group = rng.permutation(np.repeat(np.arange(groups), rng.integers(1, 5, groups)))
    label, task = rng.integers(0, 3, groups), np.concatenate([np.arange(ranks), rng.integers(0, ranks, groups - ranks)])
    y = label[group].astype(np.float64)
    return Pool(np.zeros((len(group), 1)), y, task=task[group], group=group, classes=3)


@pytest.mark.parametrize("name", list_component_names("partition"))
@given(ranks=st.integers(1, 5), more=st.integers(0, 30), seed=st.integers(0, 2**32))
@settings(deadline=None, max_examples=25)
def test_shares_are_a_disjoint_cover_and_divide_no_group(name: str, ranks: int, more: int, seed: int) -> None:
    pool = pool_of(ranks, 12 * ranks + more, seed)
    try:
        shares = find_component("partition", name)().assign(pool, ranks, seed)
    except ConfigError as error:
        assume("100 draws" not in str(error))  # an extreme skew may fail, and nothing else
        raise
    assert len(shares) == ranks
    assert np.array_equal(np.sort(np.concatenate(shares)), np.arange(len(pool.y)))
    for rows in shares:
        assert len(rows) > 0
        assert (np.diff(rows) > 0).all()
        assert rows.dtype == np.int64
    owners = np.concatenate([np.unique(pool.group[rows]) for rows in shares])
    assert len(np.unique(owners)) == len(owners)


@pytest.mark.parametrize("name", list_component_names("partition"))
def test_the_partition_depends_on_the_seed_unless_nothing_is_drawn(name: str) -> None:
    y = np.repeat(np.arange(4.0), 50)
    pool = Pool(np.zeros((200, 1)), y, task=np.arange(200) % 4, group=np.arange(200), classes=4)
    component = find_component("partition", name)()
    one, again, other = (component.assign(pool, 4, seed) for seed in (1, 1, 2))
    assert all(np.array_equal(a, b) for a, b in zip(one, again, strict=True))
    by_task = all(np.array_equal(rows, np.flatnonzero(pool.task == rank)) for rank, rows in enumerate(one))
    assert all(np.array_equal(a, b) for a, b in zip(one, other, strict=True)) == by_task
