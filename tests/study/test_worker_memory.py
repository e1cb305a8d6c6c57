"""The workers of a study fit the memory that their runs need, and compute with one thread."""

import os
from pathlib import Path

import numpy as np
import pytest

from dmtl.runtime import _resources
from dmtl.study import _workers
from dmtl.study.runs import Done
from tests.support.commands import dmtl
from tests.support.waiting import wait_until

RUN_BYTES = 2**28


def fill_memory(key, settings):
    np.ones(RUN_BYTES, np.uint8)
    if folder := settings.get("meeting"):
        Path(folder, key).touch()
        wait_until(lambda: len(os.listdir(folder)) == 2)
    return Done(key, [{"pid": os.getpid()}])


def count_threads(key, settings):
    import scipy.linalg  # noqa: F401  (It has a library of its own.)
    from threadpoolctl import threadpool_info

    return Done(key, threadpool_info())


def test_workers_are_added_only_if_each_has_room_for_the_largest_run(tmp_path, monkeypatch):
    monkeypatch.setattr(_workers, "_PROBE_SECONDS", 3600)
    started = []
    worker_class = _workers._Worker
    monkeypatch.setattr(_workers, "_Worker", lambda: started.append(worker_class()) or started[-1])
    [*_workers.compute_runs({key: {} for key in "abc"}, 2, fill_memory, memory=2 * RUN_BYTES)]
    assert len(started) == 1
    runs = {"a": {}, "b": {"meeting": str(tmp_path)}, "c": {"meeting": str(tmp_path)}}
    assert len({run.rows[0]["pid"] for run in _workers.compute_runs(runs, 2, fill_memory, memory=2**40)}) == 2


@pytest.mark.parametrize(("flags", "count"), [((), 3), (("--jobs", "8"), 8)])
def test_only_the_default_number_of_jobs_follows_the_memory(flags, count, tmp_path, monkeypatch):
    monkeypatch.setattr("dmtl.cli.study.count_workers", lambda: 8)
    monkeypatch.setattr("dmtl.cli.study.measure_free_memory", lambda: 3 * RUN_BYTES)
    monkeypatch.setattr("dmtl.cli.study.estimate_cost", lambda *_: (1.0, RUN_BYTES))
    options = "--over algorithm=local,diffusion --ranks 4 --rounds 2 --dry-run --out"
    assert f"{count} side by side" in dmtl("study", *options.split(), str(tmp_path), *flags).stderr


@pytest.mark.parametrize(
    ("files", "variables", "mebibytes"),
    [
        ({}, {}, 900),
        ({"memory.max": str(500 * 2**20), "memory.stat": f"anon {100 * 2**20}\nanon_thp 7\nfile {2**28}\n"}, {}, 400),
        ({}, {"SLURM_MEM_PER_NODE": "300"}, 300),
        ({}, {"SLURM_MEM_PER_CPU": "50", "SLURM_CPUS_ON_NODE": "4"}, 200),
    ],
)
def test_free_memory_is_the_least_that_the_system_a_group_and_slurm_allow(
    files, variables, mebibytes, tmp_path, monkeypatch
):
    for name, text in {"meminfo": f"MemAvailable:  {900 * 1024} kB\n", "membership": "0::/\n", **files}.items():
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(_resources, "_MEMORY_FILE", tmp_path / "meminfo")
    monkeypatch.setattr(_resources, "_CGROUP_MEMBERSHIP_FILE", tmp_path / "membership")
    monkeypatch.setattr(_resources, "_CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(_resources, "measure_resident_memory", lambda: 0)
    monkeypatch.setattr(os, "environ", variables)
    assert _resources.measure_free_memory() == mebibytes * 2**20


@pytest.mark.skipif(_resources.count_cores() < 2, reason="BLAS takes at most a thread for each core")
@pytest.mark.parametrize(("variables", "count"), [({}, 1), ({"OMP_NUM_THREADS": "2"}, 2)])
def test_a_worker_has_one_thread_unless_a_number_is_stated(variables, count, monkeypatch):
    for name in ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "DMTL_THREADS"):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    (result,) = _workers.compute_runs({"key": {}}, 2, count_threads)
    assert {library["num_threads"] for library in result.rows} == {count}
