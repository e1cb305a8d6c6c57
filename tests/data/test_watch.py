"""Exercises recorded by a watch: whole recordings in one part, and the features of windows."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.pool import Pool
from dmtl.data.watch import Watch, _compute_window_features
from tests.support.shortcuts import draw_dataset


@pytest.fixture(scope="module")
def pool() -> Pool:
    if find_spec("seglearn") is None:
        pytest.skip("the recordings are in the optional package seglearn")
    return Watch(step=3.0).load(10, 0)


def test_ten_people_have_two_recordings_of_each_exercise(pool: Pool) -> None:
    assert pool.x.shape[1] == 111
    assert pool.classes == 7
    assert pool.labels == tuple(str(person) for person in range(1, 11))
    recordings, first = np.unique(pool.group, return_index=True)
    assert len(recordings) == 140
    for person in range(10):
        exercises = pool.y[first][pool.task[first] == person].astype(int)
        assert np.array_equal(np.bincount(exercises), np.full(7, 2))
    assert all(len(np.unique(pool.y[pool.group == recording])) == 1 for recording in recordings)


def test_exercises_can_be_told_apart_and_none_is_missing_in_training_or_test(pool: Pool) -> None:
    errors = []
    for person in range(10):
        data = draw_dataset(pool, np.flatnonzero(pool.task == person), 0.5, 0.0, 0, person)
        assert set(data.y) == set(data.test_y) == set(range(7))
        scale = data.x.std(axis=0) + 1e-12
        centres = np.stack([data.x[data.y == c].mean(axis=0) for c in range(7)]) / scale
        nearest = np.linalg.norm(data.test_x[:, None] / scale - centres, axis=2).argmin(axis=1)
        errors.append((nearest != data.test_y).mean())
    assert np.mean(errors) < 0.5  # guessing: 0.86; half the training is of the other arm


def test_the_features_of_a_window_are_as_documented() -> None:
    windows = np.random.default_rng(0).standard_normal((4, 8, 100)) + 2
    f = _compute_window_features(windows)
    assert f.shape == (4, 111)
    np.testing.assert_allclose(f[:, 0], windows[:, 0].mean(axis=1))
    np.testing.assert_allclose(f[:, 8:16], windows.std(axis=2))
    np.testing.assert_allclose(f[:, 32:40], np.median(windows, axis=2))
    np.testing.assert_allclose(f[0, 96], np.corrcoef(windows[0])[0, 1])
    np.testing.assert_allclose(f[3, 110], np.corrcoef(windows[3])[4, 5])
    moved = windows.copy()
    moved[:, 0] += 10
    changed = np.flatnonzero(~np.isclose(f, _compute_window_features(moved), atol=1e-9).all(axis=0))
    assert changed.tolist() == [0, 16, 24, 32, 40, 48, 64]  # mean, five quantiles, root mean square
    assert np.isfinite(_compute_window_features(np.zeros((2, 8, 100)))).all()  # a sensor without signal


@pytest.mark.parametrize(("window", "step"), [(0, 1), (float("nan"), 1), (2, 0)])
def test_windows_out_of_range_are_refused(window: float, step: float) -> None:
    wrong = f"step={step}" if window == 2 else f"window={window}"
    with pytest.raises(ConfigError, match=f"'watch' has {wrong}"):
        Watch(window, step)


def test_a_window_longer_than_a_recording_is_refused(pool: Pool) -> None:
    with pytest.raises(ConfigError, match="window=60"):
        Watch(window=60).load(1, 0)


def test_loading_imports_neither_seglearn_nor_scikit_learn(pool: Pool) -> None:
    code = (
        "import sys; from dmtl.data import Digits, Watch; Watch(step=9.0).load(1, 0); "
        "Digits().load(1, 0) if sys.argv[1] == 'True' else None; "
        "sys.exit(any(name in sys.modules for name in ('seglearn', 'sklearn', 'pandas', 'scipy')))"
    )
    has_digits = str(find_spec("sklearn") is not None)
    assert subprocess.run([sys.executable, "-c", code, has_digits], check=False).returncode == 0


@pytest.mark.parametrize("size", [5, 50, 51, 52, 100])
def test_the_quartiles_have_the_bits_with_which_stored_runs_were_hashed(size: int) -> None:
    windows = np.random.default_rng(0).standard_normal((30, 8, size))
    quartiles = np.concatenate(np.quantile(windows, (0.0, 0.25, 0.5, 0.75, 1.0), axis=-1), axis=1)
    np.testing.assert_array_equal(_compute_window_features(windows)[:, 16:56], quartiles)


def test_a_second_load_computes_no_features_and_shares_no_array(pool: Pool, monkeypatch) -> None:
    Watch(step=3.0).load(10, 0).x[:] = 0
    monkeypatch.setattr("dmtl.data.watch._compute_window_features", None)
    np.testing.assert_array_equal(Watch(step=3.0).load(10, 0).x, pool.x)
    assert pool.x.any()
