"""Faults in data files: each is refused with the file, the column and the row."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.data.pool import Pool

GOOD: dict[str, Any] = {
    "x": np.arange(12.0).reshape(6, 2),
    "y": np.array([0, 1, 0, 1, 0, 1]),
    "task": np.array(["b", "b", "b", "a", "a", "a"]),
}


def write_npz(folder: Path, arrays: dict[str, Any]) -> Path:
    np.savez(folder / "own.npz", **arrays)
    return folder / "own.npz"


def load(path: Path, **settings_: Any) -> Pool:
    return File(str(path), **settings_).load(1, 0)


def npz(**arrays: Any) -> Callable[[Path], Path]:
    """A file with other arrays than ``GOOD``; None leaves one out."""
    kept = {name: value for name, value in (GOOD | arrays).items() if value is not None}
    return lambda folder: write_npz(folder, kept)


def text(content: str | bytes, name: str = "own.csv") -> Callable[[Path], Path]:
    def write(folder: Path) -> Path:
        if name.endswith("csv"):
            pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        return folder / name

    return write


def truncated(folder: Path) -> Path:
    path = write_npz(folder, GOOD)
    path.write_bytes(path.read_bytes()[:-40])
    return path


def corrupted(folder: Path) -> Path:
    path = write_npz(folder, GOOD)
    path.write_bytes(path.read_bytes().replace(GOOD["x"].tobytes(), bytes(96)))
    return path


HOLE, ENDLESS = GOOD["x"].copy(), GOOD["x"].copy()
HOLE[3, 1], ENDLESS[5, 0] = np.nan, np.inf
BAD: dict[str, tuple[Callable[[Path], Path], dict[str, Any], str]] = {
    "missing file": (lambda folder: folder / "no.npz", {}, r"no\.npz'"),
    "suffix": (text("", "own.ods"), {}, r"own\.ods' .*\.npz, \.csv, \.tsv, \.parquet"),
    "no features array": (npz(x=None, z=GOOD["x"]), {}, r"own\.npz' .*'x' or 'X' .*y, task, z"),
    "misspelt name": (npz(), {"task": "tsk"}, "'tsk'.*'task'.*task=NAME"),
    "no target": (npz(y=None), {}, "'y'.*target=NAME"),
    "no group": (npz(), {"group": "g"}, "'g'.*group=NAME"),
    "nan": (npz(x=HOLE), {}, r"'x\[:, 1\]', row 4 is nan"),
    "inf": (npz(x=None, X=ENDLESS), {}, r"'X\[:, 0\]', row 6 is inf"),
    "nan target": (npz(y=HOLE[:, 1]), {}, "'y', row 4 has no value.*missing=mean"),
    "short target": (npz(y=GOOD["y"][:4]), {}, "'y' has 4 rows .* 6"),
    "short test": (npz(test=np.ones(2, dtype=bool)), {}, "'test' has 2 rows"),
    "wrong test": (npz(test=np.arange(6)), {}, "'test', row 3 is 2"),
    "objects": (npz(y=np.array([None] * 6)), {}, "'y' cannot be read"),
    "complex": (npz(x=GOOD["x"] * 1j), {}, "complex128"),
    "dates": (npz(task=np.zeros(6, dtype="M8[s]")), {}, "'task' holds datetime64"),
    "one axis": (npz(x=np.ones(6)), {}, "'x' has 1 axes"),
    "three axes": (npz(y=np.ones((6, 1, 1))), {}, "'y' has 3 axes"),
    "no rows": (npz(x=np.ones((0, 2)), y=np.ones(0), task=np.ones(0)), {}, "no rows"),
    "no features": (npz(x=np.ones((6, 0))), {}, "no features"),
    "small tasks": (npz(task=np.array([7, 7, 7, 7, 8, 8])), {"least": 5}, "no task has 5 rows"),
    "truncated": (truncated, {}, r"own\.npz' cannot be read"),
    "corrupted": (corrupted, {}, "'x' cannot be read"),
    "corrupted parquet": (text(b"PAR1", "own.parquet"), {}, r"own\.parquet' cannot be read|needs pyarrow|needs pandas"),
    "one class": (npz(y=np.ones(6, dtype=int)), {"target_kind": "classes"}, "values is 1; .* 2 to 100"),
    "too many classes": (npz(y=np.arange(6) + 5), {"classes": 3}, "values is 6; .* 2 to 3"),
    "fractions": (npz(y=np.arange(6) / 2), {"classes": 3}, r"'y' has fractions such as 0\.5"),
    "text for regression": (npz(y=GOOD["task"]), {"classes": 0}, "'y' holds text.*'a'"),
    "csv text": (text("a,b,y,task\n" + "1,u,0,1\n" * 3), {}, "'b', row 1 is 'u'.*categories=onehot.*drop=b"),
    "csv name": (text("a,y,taks\n" + "1,0,1\n" * 3), {"task": "task1"}, "'task1'.*'taks'"),
    "csv hole": (text("a,y,task\n1,0,1\n,0,1\n1,1,1\n"), {}, "'a', row 2"),
    "csv inf": (text("a,y,task\n1,0,1\n2,0,1\ninf,1,1\n"), {}, "'a', row 3 is inf"),
    "csv empty": (text(""), {}, r"own\.csv' cannot be read"),
    "csv header": (text("a,y,task\n"), {}, "no rows"),
    "csv ragged": (text("a,y,task\n1,0,1\n1,2,3,4,5\n"), {}, "line 3"),
    "csv long rows": (text("a,y,task\n" + "1,0,1,9\n" * 3), {}, "longer than its header"),
    "csv index": (text(",a,y,task\n" + "0,1,0,1\n" * 3), {}, "index=False"),
}


@pytest.mark.parametrize("fault", BAD)
def test_a_fault_is_refused_in_one_line_with_its_place(fault: str, tmp_path: Path) -> None:
    write, settings_, named = BAD[fault]
    with pytest.raises(ConfigError, match=named) as caught:
        load(write(tmp_path), **settings_)
    assert "\n" not in str(caught.value)


@given(data=st.binary(max_size=300), suffix=st.sampled_from(["npz", "csv"]))
@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
def test_random_bytes_are_refused(data: bytes, suffix: str, tmp_path: Path) -> None:
    pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
    (tmp_path / f"own.{suffix}").write_bytes(data)
    with pytest.raises(ConfigError):
        load(tmp_path / f"own.{suffix}")


def test_a_file_with_one_wrong_byte_gives_the_same_pool_or_is_refused(tmp_path: Path) -> None:
    path = write_npz(tmp_path, GOOD)
    whole, expected = path.read_bytes(), load(path)
    refused = 0
    for offset in range(0, len(whole), 13):
        damaged = bytearray(whole)
        damaged[offset] ^= 0xFF
        path.write_bytes(damaged)
        try:
            assert np.array_equal(load(path).x, expected.x)
        except ConfigError:
            refused += 1
    assert refused > len(whole) / 13 / 4


def test_a_folder_of_different_files_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="no files"):
        load(tmp_path)
    write_npz(tmp_path, {"x": GOOD["x"], "y": GOOD["y"]}).rename(tmp_path / "a.npz")
    write_npz(tmp_path, {"x": GOOD["x"][:, :1], "y": GOOD["y"]}).rename(tmp_path / "b.npz")
    with pytest.raises(ConfigError, match=r"b\.npz' .* '.*a\.npz'"):
        load(tmp_path)
    write_npz(tmp_path, GOOD).rename(tmp_path / "b.npz")
    with pytest.raises(ConfigError, match=r"b\.npz', array 'task'"):
        load(tmp_path)
    (tmp_path / "a.csv").write_text("a,y\n1,2\n")
    with pytest.raises(ConfigError, match="suffix"):
        load(tmp_path)


@pytest.mark.parametrize(
    ("settings_", "named"),
    [
        ({"classes": 1}, "classes=1"),
        ({"classes": -2}, "classes=-2"),
        ({"task": "y"}, "y, y"),
        ({"group": "test"}, "test"),
    ],
)
def test_settings_out_of_range_are_refused(settings_: dict[str, Any], named: str) -> None:
    with pytest.raises(ConfigError, match=f"'file' has .*{named}"):
        File("own.npz", **settings_)
