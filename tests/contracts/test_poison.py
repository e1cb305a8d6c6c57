"""What every poison guarantees, over all registered names."""

from __future__ import annotations

from dataclasses import fields

import numpy as np
import pytest

from dmtl.data.pool import Dataset
from dmtl.data.split import replace_training_rows
from dmtl.settings.registry import find_component, list_component_names


def dataset(classes: int, seed: int = 0) -> Dataset:
    rng = np.random.default_rng(seed)
    arrays = []
    for rows in (30, 10, 20):
        arrays += [rng.standard_normal((rows, 3)), rng.integers(0, classes or 5, rows).astype(np.float64)]
    for array in arrays:
        array.flags.writeable = False
    return Dataset(*arrays, classes=classes, label="a", truth=np.ones(4))


def poisoned(name: str, data: Dataset, seed: int = 1) -> Dataset:
    """The data of rank 0 of 4 as its task sees them."""
    poison = find_component("poison", name)()
    other = data if poison.source(0, 4) == 0 else replace_training_rows(data, dataset(data.classes, seed=2))
    return poison(other, np.random.default_rng(seed))


@pytest.mark.parametrize("classes", [0, 2, 5])
@pytest.mark.parametrize("name", list_component_names("poison"))
def test_only_training_rows_change_and_keep_their_form(name: str, classes: int) -> None:
    data = dataset(classes)
    new = poisoned(name, data)
    for field in fields(data):
        if field.name not in ("x", "y"):
            assert getattr(new, field.name) is getattr(data, field.name)
    assert new.x.shape == data.x.shape
    assert new.y.shape == data.y.shape
    assert classes == 0 or set(new.y) <= set(range(classes))
    assert not (np.array_equal(new.x, data.x) and np.array_equal(new.y, data.y))
    again = poisoned(name, data)
    assert np.array_equal(new.x, again.x)
    assert np.array_equal(new.y, again.y)
