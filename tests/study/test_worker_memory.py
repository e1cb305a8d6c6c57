"""The workers of a study fit the memory that their runs need, and compute with one thread."""

import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from dmtl.cli.study import measure_memory_share
from dmtl.runtime import _resources
from dmtl.study import _workers
from dmtl.study.runs import Done
from tests.support.commands import dmtl
from tests.support.waiting import TIMEOUT, wait_until

RUN_BYTES = 2**28
FIRST_VERSION_USAGE = f"rss {2**25}\nshmem {2**26}\ntotal_cache {2**28}\ntotal_rss {2**26}\ntotal_shmem {2**27}\n"
CALLER = f"""
import os, subprocess, sys
FILL = "b'x' * {RUN_BYTES}"
exec(FILL)
subprocess.run([sys.executable, "-c", FILL])
os.execv(sys.executable, [sys.executable, "-c", sys.argv[1]])
"""
PEAKS = f"""
import subprocess, sys
from dmtl.runtime._resources import measure_peak_memory
print(measure_peak_memory())
subprocess.run([sys.executable, "-c", "b'x' * {3 * RUN_BYTES // 2}"])
print(measure_peak_memory())
"""


def fill_memory(key, settings):
    np.ones(RUN_BYTES, np.uint8)
    if folder := settings.get("meeting"):
        Path(folder, key).touch()
        wait_until(lambda: len(os.listdir(folder)) == 2)
    return Done(key, [{"pid": os.getpid()}])


def hold_memory(key, settings):
    if key == "first":
        held = np.ones(RUN_BYTES, np.uint8)
        Path(settings["folder"], "holding").touch()
        wait_until(Path(settings["folder"], "seen").exists)
        del held
    return Done(key, [])


def count_threads(key, settings):
    import scipy.linalg  # noqa: F401  (It has a library of its own.)
    from threadpoolctl import threadpool_info

    return Done(key, threadpool_info())


def test_workers_are_added_only_if_each_has_room_for_the_largest_run(tmp_path, monkeypatch):
    monkeypatch.setattr(_workers, "_PROBE_SECONDS", 3600)
    started = []
    worker_class = _workers._Worker
    monkeypatch.setattr(_workers, "_Worker", lambda turn: started.append(worker_class(turn)) or started[-1])
    [*_workers.compute_runs({key: {} for key in "abc"}, 2, fill_memory, memory=2 * RUN_BYTES)]
    assert len(started) == 1
    runs = {"a": {}, "b": {"meeting": str(tmp_path)}, "c": {"meeting": str(tmp_path)}}
    assert len({run.rows[0]["pid"] for run in _workers.compute_runs(runs, 2, fill_memory, memory=2**40)}) == 2


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the memory of another process")
def test_a_first_run_that_outlasts_the_probe_shows_its_memory_before_it_ends(tmp_path, monkeypatch):
    started, looks = [], []
    worker_class, wait = _workers._Worker, _workers.wait

    def wait_and_count(connections, timeout):
        if (tmp_path / "holding").exists():
            looks.append(len(started))
        if len(looks) == 3:
            (tmp_path / "seen").touch()
        return wait(connections, 0.01)

    monkeypatch.setattr(_workers, "_Worker", lambda turn: started.append(worker_class(turn)) or started[-1])
    monkeypatch.setattr(_workers, "wait", wait_and_count)
    monkeypatch.setattr(_workers, "monotonic", lambda: _workers._PROBE_SECONDS if looks else 0)
    runs = {key: {"folder": str(tmp_path)} for key in ("first", "second")}
    assert len([*_workers.compute_runs(runs, 2, hold_memory, memory=2 * RUN_BYTES)]) == 2
    assert len(started) == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the peak since the start of a program")
def test_the_peak_of_a_program_includes_its_children_but_not_its_caller():
    done = subprocess.run([sys.executable, "-c", CALLER, PEAKS], capture_output=True, text=True, timeout=TIMEOUT)
    own_peak, peak_with_child = map(int, done.stdout.split())
    assert 2**20 < own_peak < RUN_BYTES < peak_with_child


def test_the_ranks_of_one_machine_share_its_free_memory(monkeypatch):
    monkeypatch.setattr("dmtl.cli.study.measure_free_memory", lambda: 4 * RUN_BYTES)
    for name, value in {"SIZE": "8", "RANK": "0", "LOCAL_SIZE": "4"}.items():
        monkeypatch.setenv(f"OMPI_COMM_WORLD_{name}", value)
    assert measure_memory_share() == RUN_BYTES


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
        ({"memory.max": str(500 * 2**20), "memory.stat": f"anon {2**26}\nfile {2**28}\nshmem {2**27}\n"}, {}, 308),
        ({"memory.limit_in_bytes": str(500 * 2**20), "memory.stat": FIRST_VERSION_USAGE}, {}, 308),
        ({}, {"SLURM_MEM_PER_NODE": "300"}, 290),
        ({}, {"SLURM_MEM_PER_CPU": "50", "SLURM_CPUS_ON_NODE": "4"}, 190),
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
    monkeypatch.setattr(_resources, "measure_resident_memory", lambda: 10 * 2**20)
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
