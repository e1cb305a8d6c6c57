"""Processes that share a machine compute with one BLAS thread, in a shell without any variable for threads."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from dmtl.runtime._resources import count_cores
from tests.support.commands import dmtl
from tests.support.waiting import TIMEOUT

VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "DMTL_THREADS")
WITHOUT_VARIABLES = ("env", *(f"--unset={name}" for name in VARIABLES))
COUNT = """
import json, os, sys
import numpy as np
from threadpoolctl import threadpool_info, threadpool_limits

def count():
    return sorted({library["num_threads"] for library in threadpool_info() if library["user_api"] == "blas"})

threadpool_limits(3)  # as on a machine with three cores
"""
BLOCK = """
from dmtl.mpi.threads import limit_threads

variables = dict(os.environ)
with limit_threads():
    with limit_threads():
        assert "scipy" not in sys.modules
    import scipy.linalg
    during = count()
assert variables == dict(os.environ)
print(json.dumps([during, count()]))
"""
ENTRY_POINTS = """
import pandas as pd, scipy.linalg
import dmtl
from dmtl.runtime.runner import Runner

threadpool_limits(3)
advance = Runner.advance
counts = set()
Runner.advance = lambda *arguments: (counts.update(count()), advance(*arguments))[1]
X = np.random.default_rng(0).normal(size=(40, 2))
y = X @ [1, 2] + np.sin(np.arange(40))
tasks = np.repeat(["a", "b"], 20)
calls = {
    "fit": lambda: dmtl.fit(pd.DataFrame({"x": X[:, 0], "y": y, "site": tasks}), "y", "site", folds=0),
    "estimator": lambda: dmtl.MultiTaskRegressor("auto").fit(X, y, tasks),
    "data": lambda: dmtl.simulate("ring", data="synthetic", ranks=3, rounds=2),
    "arrays": lambda: dmtl.simulate("complete", [(X, y)] * 4, byzantine={3: "sign-flip"}, rounds=2).defence,
}
for name, call in calls.items():
    counts.clear()
    call()
    assert (counts, count()) == ({int(sys.argv[1])}, [3]), (name, counts, count())
"""
SCREEN = """
from threadpoolctl import threadpool_info

def screen(vectors):
    assert {library["num_threads"] for library in threadpool_info()} == {1}
    return vectors.mean(axis=0)
"""
OWN_LOOP = """
import dmtl

with dmtl.join(topology="complete", out=sys.argv[1]) as peer:
    peer.average(np.ones(3))
    assert count() == [3]
"""


def run_python(program: str, *arguments: str, variables: tuple[str, ...] = ()) -> str:
    command = [*WITHOUT_VARIABLES, *variables, sys.executable, "-c", COUNT + program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_block_has_one_thread_also_in_a_library_that_it_loads_and_all_get_their_number_back():
    assert json.loads(run_python(BLOCK)) == [[1], [3]]


@pytest.mark.skipif(count_cores() < 2, reason="OpenBLAS starts no more threads than there are cores")
@pytest.mark.parametrize("name", VARIABLES)
def test_a_stated_number_wins(name):
    program = "threadpool_limits(2)\n" * (name == "OMP_NUM_THREADS") + BLOCK
    assert json.loads(run_python(program, variables=(f"{name}=2",)))[0] == [2]


def test_a_process_without_a_launcher_keeps_its_threads():
    run_python(ENTRY_POINTS, "3")


@pytest.mark.mpi
def test_each_entry_point_has_one_thread_under_a_launcher(mpirun):
    done = mpirun(2, "-c", COUNT + ENTRY_POINTS, "1", before=WITHOUT_VARIABLES)
    assert done.returncode == 0, done.stderr


@pytest.mark.mpi
@pytest.mark.skipif(count_cores() < 2, reason="a process with one core has one thread")
@pytest.mark.parametrize("is_stated", [False, True])
def test_a_loop_of_the_user_keeps_its_threads_and_is_told_once_what_to_export(mpirun, tmp_path, is_stated):
    unbound = ("--bind-to", "none") if mpirun.open_mpi else ()
    before = () if is_stated else WITHOUT_VARIABLES
    done = mpirun(2, "-c", COUNT + OWN_LOOP, str(tmp_path / "run"), before=before, launcher=unbound)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("export OMP_NUM_THREADS=1") == (not is_stated)


@pytest.mark.mpi
def test_each_rank_of_the_command_has_one_thread(mpirun, tmp_path):
    (tmp_path / "own.py").write_text(SCREEN)
    run = ("run", "--rounds", "1", "--screen", f"{tmp_path}/own.py:screen", "--out", str(tmp_path / "run"))
    done = mpirun(3, "-m", "dmtl", *run, before=WITHOUT_VARIABLES, launcher=("--bind-to", "none") * mpirun.open_mpi)
    assert done.returncode == 0, done.stderr


def test_each_worker_of_the_command_for_studies_has_one_thread(tmp_path):
    (tmp_path / "own.py").write_text(SCREEN)
    study = "study --data synthetic:tasks=3 --rounds 1 --seeds 2 --over screen=own.py:screen --jobs 2 --out study"
    command = [*WITHOUT_VARIABLES, sys.executable, "-m", "dmtl", *study.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    assert "AssertionError" not in done.stderr


def test_dmtls_variable_wins_over_that_of_a_blas_library(monkeypatch):
    assert json.loads(run_python(BLOCK, variables=("DMTL_THREADS=1", "OPENBLAS_NUM_THREADS=2")))[0] == [1]
    for name, text in zip(VARIABLES, ("8", "1", "", "2"), strict=True):
        monkeypatch.setenv(name, text)
    assert dmtl("--version").code == 0
    assert [os.environ[name] for name in VARIABLES] == ["8", "2", "2", "2"]
