"""A few of the random files of tests/tools/odd_files.py: read exactly, or refused in one sentence."""

import importlib.util
from pathlib import Path

import pytest

pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
spec = importlib.util.spec_from_file_location("odd_files", Path(__file__).parents[2] / "tests/tools/odd_files.py")
odd_files = importlib.util.module_from_spec(spec)
spec.loader.exec_module(odd_files)


def test_odd_and_damaged_files_are_read_exactly_or_refused(tmp_path):
    ways = {odd_files.check(seed, tmp_path) for seed in range(150)}
    assert {"whole table: read", "whole graph: read", "damaged table: refused"} <= ways
