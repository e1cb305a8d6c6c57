"""What every shift of features guarantees, over all registered names."""

from __future__ import annotations

from dataclasses import fields

import numpy as np
import pytest

from dmtl.data.pool import Dataset
from dmtl.settings.registry import find_component, list_component_names


def dataset(held: int) -> Dataset:
    rng = np.random.default_rng(0)
    arrays = []
    for rows in (12, held, 5):
        arrays += [rng.standard_normal((rows, 9)), rng.standard_normal(rows)]
    for array in arrays:
        array.flags.writeable = False
    return Dataset(*arrays, label="a", truth=np.ones(10), half=np.arange(12) < 6)


@pytest.mark.parametrize("name", list_component_names("shift"))
@pytest.mark.parametrize("held", [0, 4])
def test_all_features_of_a_rank_change_and_targets_stay(name: str, held: int) -> None:
    data, component = dataset(held), find_component("shift", name)()
    new, again, next_rank = (component.shifted(data, rank, 4, 7) for rank in (1, 1, 2))
    for field in fields(data):
        before, after = getattr(data, field.name), getattr(new, field.name)
        if field.name not in ("x", "held_x", "test_x", "truth"):
            assert after is before
        elif field.name != "truth":
            assert after.shape == before.shape
            assert np.isfinite(after).all()
            assert not np.isclose(after, before).all(axis=1).any()
            assert np.array_equal(after, getattr(again, field.name))
            assert not len(after) or not np.array_equal(after, getattr(next_rank, field.name))
    assert new.truth is None
