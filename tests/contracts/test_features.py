"""What every feature map guarantees, over all registered names."""

from __future__ import annotations

from dataclasses import fields

import numpy as np
import pytest

from dmtl.data.features import map_features
from dmtl.data.pool import Dataset
from dmtl.settings.registry import find_component, list_component_names

COLUMNS = 3

each = pytest.mark.parametrize("name", list_component_names("features"))


def dataset(dtype: type = np.float64) -> Dataset:
    rng = np.random.default_rng(0)
    arrays = []
    for rows in (12, 0, 5):  # nothing is held out
        arrays += [rng.standard_normal((rows, COLUMNS)).astype(dtype), rng.standard_normal(rows)]
    for array in arrays:
        array.flags.writeable = False
    return Dataset(*arrays, label="a", truth=np.ones(COLUMNS + 1), half=np.arange(12) < 6)


@each
def test_the_map_depends_on_the_columns_and_the_seed_only(name: str) -> None:
    component, x = find_component("features", name)(), dataset().x
    assert np.array_equal(component.drawn(COLUMNS, 7)(x), component.drawn(COLUMNS, 7)(x))
    assert len(component.drawn(COLUMNS + 1, 7)(np.ones((2, COLUMNS + 1)))) == 2


@each
def test_rows_are_mapped_one_by_one_in_double_precision(name: str) -> None:
    rows, x = find_component("features", name)().drawn(COLUMNS, 7), dataset().x
    separately = np.concatenate([rows(x[i : i + 1]) for i in range(len(x))])
    np.testing.assert_allclose(rows(x), separately, rtol=0, atol=1e-14)
    single = dataset(np.float32).x
    assert rows(single).dtype == np.float64
    assert np.array_equal(rows(single), rows(single.astype(np.float64)))


@each
def test_all_rows_of_a_rank_are_mapped_and_targets_stay(name: str) -> None:
    data, rows = dataset(), find_component("features", name)().drawn(COLUMNS, 7)
    new = map_features(data, rows)
    for part in ("x", "held_x", "test_x"):
        assert np.array_equal(getattr(new, part), rows(getattr(data, part)))
    assert new.held_x.shape == (0, new.x.shape[1])
    assert new.truth is None
    for field in fields(data):
        if field.name not in ("x", "held_x", "test_x", "truth"):
            assert getattr(new, field.name) is getattr(data, field.name)
