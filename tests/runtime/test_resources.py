"""Large nodes, pretended: their cores, their control groups and their shared memory."""

from __future__ import annotations

import os
import resource
import shutil
from types import SimpleNamespace

import numpy as np
import pytest

from dmtl.cli.study import count_workers
from dmtl.core.errors import TransportError
from dmtl.mpi.local_job import share_cores
from dmtl.mpi.world import _relocate_segments
from dmtl.planner.plan import plan
from dmtl.runtime import _resources
from dmtl.runtime.groups import place_ranks
from dmtl.runtime.local import forked
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl
from tests.support.runs import check_equal

DATA = "synthetic:rows=9,features=2"


@pytest.fixture
def groups(monkeypatch, tmp_path):
    """Pretend 256 cores, 1 TiB and 1,024 open files, and return the folder of the control groups."""
    sysconf = os.sysconf
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(256)), raising=False)
    monkeypatch.setattr(os, "sysconf", lambda name: 2**28 if name == "SC_PHYS_PAGES" else sysconf(name))
    monkeypatch.setattr(_resources, "_CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(_resources, "_CGROUP_MEMBERSHIP_FILE", tmp_path / "membership")
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "1")
    for name in [name for name in os.environ if name.startswith(("SLURM_", "LSB_", "NSLOTS"))]:
        monkeypatch.delenv(name)
    (tmp_path / "membership").write_text("2:memory:/job/step\n1:cpu,cpuacct:/job/step\n0::/job/step\n")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, limits[1]))
    yield tmp_path
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_a_simulation_on_256_cores_has_the_models_and_the_verdict_of_one_process(groups, monkeypatch):
    run = ("run", "--data", DATA, "--ranks", "400", "--topology", "random-regular:d=6", "--rounds", "3")
    run = (*run, "--byzantine", "4", "--screen", "median", "--out")
    many = dmtl(*run, str(groups / "many"))
    assert "400 ranks in 25 processes" in many.stderr
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0})
    one = dmtl(*run, str(groups / "one"))
    check_equal(groups / "many", groups / "one", 400)
    verdicts = [done.stderr.split("without attack")[1].split("results are in")[0] for done in (many, one)]
    assert verdicts[0] == verdicts[1]


@pytest.mark.parametrize(
    ("files", "processes"),
    [
        ({}, 192),
        ({"job/cpu.max": "350000 100000", "job/step/cpu.max": "max 100000", "memory.max": "max"}, 4),
        ({"cpu,cpuacct/cpu.cfs_quota_us": "200000", "cpu,cpuacct/cpu.cfs_period_us": "100000"}, 2),
        ({"cpu,cpuacct/cpu.cfs_quota_us": "-1", "cpu,cpuacct/cpu.cfs_period_us": "100000"}, 192),
        ({"job/memory.max": str(3 * 2**30)}, 3),
        ({"memory/job/step/memory.limit_in_bytes": "1000"}, 1),
    ],
)
def test_processes_stay_within_open_files_and_the_limits_of_control_groups(groups, files, processes):
    for name, content in files.items():
        (groups / name).parent.mkdir(parents=True, exist_ok=True)
        (groups / name).write_text(content)
    assert _resources.limit_processes(_resources.count_cores(), 5, 2**30) == processes


def test_threads_of_all_processes_fit_on_the_cores(groups, monkeypatch):
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "64")
    assert forked.choose_process_count(plan(parse_config({"data": DATA, "ranks": 256}))) == 4
    for name in ("OMP_NUM_THREADS", "DMTL_THREADS"):
        monkeypatch.delenv(name, raising=False)
    assert share_cores(32) == {"OMP_NUM_THREADS": "8"}
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    assert share_cores(32) == {"OMP_NUM_THREADS": "3"}


def test_a_study_has_no_more_workers_than_fit_into_memory(groups, monkeypatch):
    monkeypatch.setattr("dmtl.cli.study.measure_resident_memory", lambda: 2**30)
    assert count_workers() == 256
    (groups / "memory.max").write_text(str(2**33))
    assert count_workers() == 8


@pytest.mark.parametrize(
    ("variables", "workers"),
    [
        ({"CPUS_ON_NODE": "4"}, 4),
        (
            {
                "CPUS_ON_NODE": "12",
                "CPUS_PER_TASK": "3",
                "STEP_TASKS_PER_NODE": "4(x2)",
                "PROCID": "0",
                "STEP_NUM_TASKS": "8",
            },
            3,
        ),
        (
            {"CPUS_ON_NODE": "12", "CPUS_PER_TASK": "3", "STEP_TASKS_PER_NODE": "4(x2)"},
            12,
        ),  # No launcher has started it.
        ({"CPUS_PER_TASK": "3", "NTASKS_PER_NODE": "2"}, 6),
        ({"CPUS_ON_NODE": "1000"}, 256),
        ({"CPUS_ON_NODE": "many"}, 256),
    ],
)
def test_a_study_keeps_to_the_cores_that_slurm_has_granted_without_an_affinity(groups, monkeypatch, variables, workers):
    for name, value in variables.items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    assert count_workers() == workers


@pytest.mark.parametrize("name", ["NSLOTS", "LSB_DJOB_NUMPROC"])
def test_a_study_keeps_to_the_slots_of_grid_engine_and_lsf(groups, monkeypatch, name):
    for slots, workers in (("3", 3), ("1000", 256), ("many", 256), ("1", 1)):
        monkeypatch.setenv(name, slots)
        assert count_workers() == workers
    monkeypatch.setenv("SLURM_CPUS_ON_NODE", "4")
    assert count_workers() == 4


def test_sockets_and_mappings_do_not_grow_with_the_pairs_of_processes():
    places = place_ranks(plan(parse_config({"data": DATA, "ranks": 40, "topology": "complete"})), 40)
    shared = forked.Fork(places, 40, (1, 3), np.dtype(float))
    for ends in shared.sockets.values():
        for end in ends:
            end.close()
    assert (len(shared.sockets), len({id(room.base) for room in shared.buffers.values()})) == (39, 1)
    assert forked._find_hubs(6, [(4, 2), (5, 1), (0, 4)]) == [0, 1, 0, 3, 0, 1]


def test_a_limit_on_processes_is_explained(monkeypatch):
    def refuse():
        raise BlockingIOError(11, "Resource temporarily unavailable")

    monkeypatch.setattr(os, "fork", refuse)
    with pytest.raises(TransportError, match="only 1 of the simulation's 3 processes"):
        forked.run_in_processes(3, print)


@pytest.mark.parametrize(("megabytes", "ranks", "moves"), [(4, 2, True), (64, 2, False), (64, 256, True)])
def test_segments_leave_a_shared_memory_that_is_too_small(monkeypatch, megabytes, ranks, moves):
    free = {"/dev/shm": megabytes * 2**20, "job": 2**40, "full": 0}
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=free[path]))
    environment = {"OMPI_COMM_WORLD_LOCAL_SIZE": str(ranks), "PMIX_SERVER_TMPDIR": "job"}
    assert list(_relocate_segments(environment).values()) == ["job"] * moves
    assert not _relocate_segments(environment | {"PMIX_SERVER_TMPDIR": "full"})
    assert not _relocate_segments(environment | {"OMPI_MCA_btl_sm_backing_directory": "mine"})
