"""What every data set guarantees, over all registered names."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data._published import PUBLISHED_SETS
from dmtl.data.pool import Data, Pool
from dmtl.data.scale import standardise
from dmtl.settings.registry import find_component, list_component_names
from tests.support.published import fill_cache
from tests.support.shortcuts import draw_dataset


def rows() -> list[tuple[list[int], int]]:
    """What a function of the user's own may return."""
    return [([number, -number], number % 2) for number in range(20)]


@pytest.fixture(scope="module", params=list_component_names("data"))
def loaded(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Data, Pool]]:
    """A data set and its pool for four ranks and the seed 7."""
    name, settings = request.param, {}
    if name == "file":
        settings["path"] = str(tmp_path_factory.mktemp("data") / "file.npz")
        x = np.random.default_rng(0).standard_normal((40, 3))
        np.savez(Path(settings["path"]), x=x, y=x @ np.ones(3), task=np.arange(40) % 4)
    if name in ("images", "mnist", "fashion-mnist", "cifar10", "cifar100"):
        settings["path"] = str(tmp_path_factory.mktemp("data") / "images.npz")
        shape = (3, 32, 32) if "cifar" in name else (28, 28)
        np.savez(Path(settings["path"]), x=np.random.default_rng(0).random((40, *shape)), y=np.arange(40) % 4)
    if name == "samples":
        settings["source"] = f"{__name__}:rows"
    source = find_component("data", name)(**settings)
    with pytest.MonkeyPatch.context() as patch:
        if name in PUBLISHED_SETS:
            fill_cache(patch, tmp_path_factory.mktemp("cache"), name)
        try:
            pool = source.load(4, 7)
        except ConfigError as error:
            if "pip install" not in str(error):
                raise
            pytest.skip(str(error))
        yield source, pool


def test_a_pool_is_finite_and_its_tasks_are_numbered_without_gaps(loaded: tuple[Data, Pool]) -> None:
    _, pool = loaded
    (m, p), tasks = pool.x.shape, pool.task_count
    assert pool.x.dtype == pool.y.dtype == np.float64
    assert (np.isfinite(pool.x) | (np.isnan(pool.x) & bool(pool.missing))).all()
    assert np.isfinite(pool.y).all()
    assert pool.y.shape == pool.task.shape == pool.group.shape == (m,)
    assert np.array_equal(np.unique(pool.task), np.arange(tasks))
    assert len(set(pool.labels)) == len(pool.labels)
    assert len(pool.labels) in (0, tasks)
    assert pool.truth is None or pool.truth.shape == (tasks, p + 1)
    assert pool.classes == 0 or set(np.unique(pool.y)) <= set(range(pool.classes))
    assert (np.ptp(pool.x, axis=0) == 0).mean() < 1 / 3  # only images have constant features, their blank edges


def test_the_same_seed_gives_the_same_pool(loaded: tuple[Data, Pool]) -> None:
    source, pool = loaded
    again = source.load(4, 7)
    for part in ("x", "y", "task", "group", "test"):
        assert np.array_equal(getattr(pool, part), getattr(again, part), equal_nan=part == "x")


def test_every_task_can_be_split_and_standardised(loaded: tuple[Data, Pool]) -> None:
    _, pool = loaded
    pool = replace(pool, x=np.nan_to_num(pool.x)) if pool.missing else pool
    for task in range(min(8, pool.task_count)):
        rows = np.flatnonzero(pool.task == task)
        data = standardise(draw_dataset(pool, rows, 0.5, 0.2, 0, task))
        assert len(data.y) + len(data.held_y) + len(data.test_y) == len(rows)
        assert np.isfinite(data.test_x).all()
        np.testing.assert_allclose(data.x.mean(axis=0), 0, atol=1e-9)
