"""``run_mpi.sh --setup`` does without an optional package that has no wheel, but not without any other."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.waiting import TIMEOUT

PROJECT = """
[build-system]
requires = []
build-backend = "backend"
backend-path = ["."]

[project.optional-dependencies]
formats = ["h5py>=1", "openpyxl>=1"]
dev = ["dmtl[formats]", "polars>=1"]
"""
BACKEND = """
import shutil
def build_editable(folder, *_, **__):
    shutil.copy("dmtl-1-py3-none-any.whl", folder)
    return "dmtl-1-py3-none-any.whl"
"""
EXTRAS = "Provides-Extra: dev\n" + "".join(
    f"Requires-Dist: {name}>=1; extra == 'dev'\n" for name in ("h5py", "openpyxl", "polars")
)


def write_wheel(folder: Path, name: str, metadata: str = "") -> None:
    with zipfile.ZipFile(folder / f"{name}-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n{metadata}")
        wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{name}-1.dist-info/RECORD", "")


@pytest.mark.every_case
@pytest.mark.parametrize("missing", ["", "h5py", "openpyxl"])
def test_only_an_optional_compiled_package_may_be_missing(missing, tmp_path):
    shutil.copy(Path(__file__).parents[2] / "run_mpi.sh", tmp_path)
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    (tmp_path / "backend.py").write_text(BACKEND)
    write_wheel(tmp_path, "dmtl", EXTRAS)
    available = {"h5py", "openpyxl", "polars"} - {missing}
    for name in available:
        write_wheel(tmp_path, name)
    offline = {"PIP_NO_INDEX": "1", "PIP_CONFIG_FILE": os.devnull, "PIP_FIND_LINKS": str(tmp_path)}
    done = subprocess.run(
        [tmp_path / "run_mpi.sh", "--setup", "dev"],
        env={**os.environ, **offline, "PYTHON": sys.executable},
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    if missing == "openpyxl":
        assert done.returncode == 1
        assert "No matching distribution found for openpyxl" in done.stderr
        assert not list(tmp_path.glob(".venv/.dmtl-*"))  # The next call tries again.
        return
    assert done.returncode == 0, done.stderr
    installed = {path.name.partition("-")[0] for path in tmp_path.glob(".venv/lib/*/site-packages/*-1.dist-info")}
    assert installed == {"dmtl", *available}
    assert [path.read_text() for path in tmp_path.glob(".venv/left-out.txt")] == ["h5py>=1\n"] * bool(missing)
    assert ("no wheels for h5py>=1" in done.stderr) == bool(missing)
