"""Shifts of features: rotated images and noise, and their place in the preparation of the data."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.cli.main import cli
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.data.scale import compute_pixel_scale, compute_statistics, standardise
from dmtl.data.shift import Noise, Rotation
from dmtl.planner.plan import Plan, plan
from dmtl.settings.config import parse_config
from tests.support.shortcuts import draw_dataset


def dataset(x: np.ndarray) -> Dataset:
    m = len(x)
    return Dataset(x, np.zeros(m), x[:0], np.zeros(0), x[: m // 2], np.zeros(m // 2))


def images(side: int, count: int = 3, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).random((count, side, side))


def rotated(component: Rotation, pictures: np.ndarray) -> np.ndarray:
    x = pictures.reshape(len(pictures), -1)
    return component.shifted(dataset(x), 0, 8, 0).x.reshape(pictures.shape)


# rotation


@given(side=st.integers(1, 9), quarters=st.integers(-5, 5), seed=st.integers(0, 2**16))
@settings(max_examples=20)
def test_a_rotation_by_90_degrees_permutes_the_pixels_anticlockwise(side: int, quarters: int, seed: int) -> None:
    pictures = images(side, seed=seed)
    expected = pictures
    for _ in range(quarters % 4):  # the pixel in row i, column j goes to row side-1-j, column i
        moved = np.empty_like(expected)
        for i in range(side):
            for j in range(side):
                moved[:, side - 1 - j, i] = expected[:, i, j]
        expected = moved
    assert np.array_equal(rotated(Rotation(str(90 * quarters)), pictures), expected)


@pytest.mark.parametrize(("angle", "side"), [(30.0, 5), (137.0, 8)])
def test_other_angles_are_interpolated_bilinearly_about_the_centre(angle: float, side: int) -> None:
    pictures = images(side, 2)
    turned, a, centre = rotated(Rotation(str(angle)), pictures), np.deg2rad(angle), (side - 1) / 2
    for i in range(side):
        for j in range(side):
            right, up = j - centre, centre - i
            # the pixel at (right, up) comes from the point that is rotated clockwise from it
            was_right, was_up = right * np.cos(a) + up * np.sin(a), up * np.cos(a) - right * np.sin(a)
            row, column = centre - was_up, centre + was_right
            expected = np.zeros(2)
            for r in (int(np.floor(row)), int(np.floor(row)) + 1):
                for c in (int(np.floor(column)), int(np.floor(column)) + 1):
                    weight = max(0.0, 1 - abs(row - r)) * max(0.0, 1 - abs(column - c))
                    expected += weight * pictures[:, np.clip(r, 0, side - 1), np.clip(c, 0, side - 1)]
            np.testing.assert_allclose(turned[:, i, j], expected, atol=1e-9)


def test_ranks_have_the_angles_in_turn_or_draw_them() -> None:
    assert [Rotation().angle(rank, 3) for rank in range(6)] == [0, 90, 180, 270, 0, 90]
    assert [Rotation("15x-30.5").angle(rank, 3) for rank in range(3)] == [15, -30.5, 15]
    drawn = np.array([Rotation(degrees=45.0).angle(rank, 3) for rank in range(400)])
    assert np.abs(drawn).max() <= 45
    assert drawn.std() == pytest.approx(45 / np.sqrt(3), rel=0.1)
    assert abs(drawn.mean()) < 5
    assert Rotation(degrees=45.0).angle(0, 4) != drawn[0]


# noise


def test_noise_grows_with_the_rank_and_differs_between_parts_seeds_and_ranks() -> None:
    x = np.random.default_rng(0).standard_normal((400, 25))
    for rank in range(4):
        new = Noise(0.8).shifted(dataset(x), rank, 4, 1)
        added = new.x - x
        assert added.std() == pytest.approx(0.8 * (rank + 1) / 4, rel=0.05)
        assert abs(added.mean()) < 0.04
        assert np.abs(np.corrcoef(added[:200].ravel(), (new.test_x - x[:200]).ravel())[0, 1]) < 0.06
    x = np.zeros((50, 4))
    one, seed, rank = (Noise().shifted(dataset(x), r, 4, s).x * 4 / (r + 1) for r, s in ((0, 0), (0, 1), (1, 0)))
    for other in (seed, rank):
        assert np.abs(np.corrcoef(one.ravel(), other.ravel())[0, 1]) < 0.3


# in a run


def job(**more: Any) -> Plan:
    return plan(parse_config({"data": "synthetic:rows=20,features=9", "ranks": 4, "standardise": "own", **more}))


def test_features_are_shifted_before_standardisation_and_poison() -> None:
    run = job(shift="rotation", byzantine=[{"ranks": [1], "poison": "label-flip"}])
    for rank in range(4):
        raw = draw_dataset(run.pool, run.rows[rank], 0.3, 0.0, 0, rank)
        rotated = Rotation().shifted(raw, rank, 4, 0)
        expected = standardise(rotated, compute_pixel_scale([compute_statistics(rotated.x)]))
        data = run.dataset(rank)
        assert np.array_equal(data.x, expected.x)
        assert np.array_equal(data.test_x, expected.test_x)
        assert np.array_equal(data.y, -expected.y if rank == 1 else expected.y)
        assert np.array_equal(data.test_y, expected.test_y)


def test_a_poison_takes_the_shifted_data_of_another_rank() -> None:
    run = job(shift="noise:0.5", byzantine=[{"ranks": [1], "poison": "wrong-task:whose=2"}])
    assert np.array_equal(run.dataset(1).x, run.dataset(2).x)


def test_a_report_warns_if_runs_have_different_shifts(tmp_path: Path) -> None:
    settings = ["run", "--data", "synthetic:rows=20,features=9", "--ranks", "4", "--rounds", "3", "-q"]
    for folder, more in (("baseline", ["--algorithm", "local"]), ("shifted", ["--shift", "rotation:0x180"])):
        assert CliRunner().invoke(cli, [*settings, *more, "--out", str(tmp_path / folder)]).exit_code == 0
    assert 'angles = "0x180"' in (tmp_path / "shifted" / "config.toml").read_text("utf-8")
    done = CliRunner().invoke(cli, ["report", str(tmp_path / "baseline"), str(tmp_path / "shifted"), "--json"])
    assert "differ in shift" in done.output


# refusals


@pytest.mark.parametrize(
    ("make", "match"),
    [
        (lambda: Rotation().shifted(dataset(np.zeros((4, 10))), 0, 4, 0), "'rotation' .* 10 features"),
        (lambda: Rotation("0x"), "'rotation' has angles='0x'"),
        (lambda: Rotation("nan"), "'rotation' has angles='nan'"),
        (lambda: Rotation(degrees=-1.0), "'rotation' has degrees=-1.0"),
        (lambda: Rotation(degrees=181.0), "'rotation' has degrees=181.0"),
        (lambda: Rotation("0x90", 45.0), "'rotation' has angles and degrees"),
        (lambda: Noise(-0.1), "'noise' has sigma=-0.1"),
        (lambda: Noise(float("inf")), "'noise' has sigma=inf"),
    ],
)
def test_settings_out_of_range_are_refused(make: Callable[[], object], match: str) -> None:
    with pytest.raises(ConfigError, match=match):
        make()
