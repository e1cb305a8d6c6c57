"""Runs without a stated folder never share one, even if they start together."""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import run

import pytest

from dmtl.planner.plan import plan
from dmtl.results.storage.folder import locate_run_folder
from dmtl.results.storage.new_folder import assign_new_folder
from dmtl.settings.config import parse_config


def test_equal_jobs_that_have_written_nothing_yet_get_different_folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run_plan = plan(parse_config({"data": "synthetic", "ranks": 3, "rounds": 2, "algorithm": "diffusion:0.1"}), 3)
    with ThreadPoolExecutor(4) as pool:
        jobs = [pool.submit(assign_new_folder, run_plan, lambda numbers: [list(numbers)], True) for _ in range(4)]
    first = locate_run_folder(run_plan.config)
    expected = {first, *(Path(f"{first}-{number}") for number in (2, 3, 4))}
    assert {locate_run_folder(job.result().config) for job in jobs} == expected


def test_a_reserved_folder_that_stays_empty_is_given_back(tmp_path):
    code = "import pathlib, dmtl.results.storage.new_folder as m; m._reserve_folder(pathlib.Path('runs/a'), 1)"
    run([sys.executable, "-c", code], cwd=tmp_path, check=True)
    assert not any((tmp_path / "runs").iterdir())


LOOPS = """
import os, sys, numpy as np, dmtl
os.chdir(sys.argv[1])
for _ in range(4):
    with dmtl.join() as peer:
        peer.average(np.ones(2))
"""


@pytest.mark.mpi
def test_short_loops_in_a_row_get_different_folders(mpirun, tmp_path):
    assert mpirun(2, "-c", LOOPS, str(tmp_path)).returncode == 0
    assert len([*tmp_path.glob("runs/*/config.toml")]) == 4
