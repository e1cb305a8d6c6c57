"""One job across three hosts: the same bits, also over a slow and lossy network, and a whole host that dies."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from dmtl.runtime.links._news import MAX_STEPS
from tests.mpi import hosts
from tests.mpi.hosts import ADDRESSES, PLACES, across
from tests.mpi.jobs import DATA, events, has_event, wait_for_round
from tests.support.runs import final
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.mpi

HOSTS = sorted(ADDRESSES)
RANKS = range(6)
COMMON = (*DATA, "--eval-every", "1", "--quiet")


@pytest.fixture(scope="module", autouse=True)
def _hosts_can_be_made():
    missing = [name for name in ("unshare", "nsenter", "ip") if shutil.which(name) is None]
    if missing:
        pytest.skip(f"hosts are made with {', '.join(missing)}, not found here")
    done = subprocess.run([*across(), "true"], capture_output=True, text=True, timeout=TIMEOUT)
    if done.returncode:
        pytest.skip(f"hosts cannot be made here: {'; '.join(done.stderr.strip().splitlines()[-2:])}")


def final_bits(folder: Path, rank: int) -> dict[str, bytes]:
    return {name: array.tobytes() for name, array in final(folder, rank).items()}


@pytest.mark.parametrize(
    ("delay", "loss"), [(0.002, 0.01), pytest.param(0.0, 0.0, marks=pytest.mark.slow)], ids=["slow and lossy", "fast"]
)
def test_three_hosts_end_in_the_simulators_bits_over_any_network(mpirun, tmp_path, delay, loss):
    flags = (*COMMON, "--rounds", "50", "--algorithm", "gradient-tracking", "--byzantine", "1", "--attack", "alie")
    done = mpirun(6, *flags, "--out", str(tmp_path / "mpi"), launcher=PLACES, before=across(delay, loss))
    assert done.returncode == 0, done.stderr
    packets, lost = map(int, re.search(r"hosts: (\d+) packets, (\d+) lost", done.stderr).groups())
    assert packets > 50
    assert (lost > 0) == (loss > 0)
    alone = [sys.executable, *flags, "--ranks", "6", "--out", str(tmp_path / "simulated")]
    subprocess.run(alone, check=True, capture_output=True, timeout=TIMEOUT)
    for rank in RANKS:
        ours = final_bits(tmp_path / "mpi", rank)
        assert ours == final_bits(tmp_path / "simulated", rank), f"rank {rank}"
        assert "x" in " ".join(ours)
    starts = [events(tmp_path / "mpi", rank)[0]["host"] for rank in RANKS]
    assert starts == [host for host in HOSTS for _ in range(2)]


def test_asynchronous_ranks_on_the_named_interface_use_each_message_a_few_times(mpirun, tmp_path, monkeypatch):
    monkeypatch.setenv("SPARE", "1")
    flags = ("--interface", "10.0.0.0/24", "--transport", "async", "--algorithm", "laplacian:strength=auto")
    launcher = ("--host", ",".join(HOSTS), "--bind-to", "none", "--prtemca", "prte_if_include", "eth0")
    done = mpirun(3, *COMMON, *flags, "--out", str(tmp_path), launcher=launcher, before=across(0.02))
    assert done.returncode == 0, done.stderr
    assert not any(has_event(tmp_path, rank, "lost") for rank in range(3))
    ages = [[line["age"] for line in events(tmp_path, rank) if line["event"] == "round"][1:] for rank in range(3)]
    # A rank that is behind may catch up on old messages, but the first to reach a round may not.
    for round_ages in zip(*ages, strict=True):
        assert any(min(pair) == 0 and max(pair) < MAX_STEPS for pair in round_ages)


def test_when_a_whole_host_dies_the_other_hosts_ranks_finish_and_each_dead_rank_is_named_once(mpirun, gate, tmp_path):
    gate.close(500)
    rounds, victims = 600, [2, 3]
    flags = (*COMMON, "--rounds", str(rounds), "--out", str(tmp_path))
    job = mpirun(6, *flags, launcher=("--with-ft", "ulfm", *PLACES), before=across(delay=0.001), wait=False)
    try:
        wait_for_round(job, tmp_path, RANKS, 20)
        starts = [events(tmp_path, rank)[0] for rank in victims]
        assert {start["host"] for start in starts} == {HOSTS[1]}
        for start in starts:
            os.kill(start["pid"], signal.SIGKILL)
        gate.open()
        _, printed = job.communicate(timeout=TIMEOUT)
    finally:
        job.kill()
        job.communicate()
    assert job.returncode == 0, printed
    # One rank may name both, or two ranks one each.
    assert sorted(map(int, re.findall(r"rank (\d+) died", printed))) == victims, printed
    for rank in RANKS:
        last = events(tmp_path, rank)[-1]
        if rank in victims:
            assert last["event"] == "round", last
            assert last["round"] < rounds, "it was killed too late"
        else:
            assert (last["event"], last["round"]) == ("end", rounds), last
            assert final_bits(tmp_path, rank)


@pytest.mark.parametrize(
    "lost", [HOSTS[0], pytest.param(HOSTS[1], marks=pytest.mark.slow)], ids=["the host of the launcher", "another host"]
)
def test_a_network_without_mpi_outlives_any_host(gate, tmp_path, lost):
    """Everything on that host is killed at once, the launcher too if it is there."""
    gate.close(200)
    out, rounds = tmp_path / "out", 300
    agent = shlex.join([sys.executable, hosts.__file__, "enter"])
    launch = [sys.executable, "-m", "dmtl", "launch", "--hosts", ",".join(f"{name}:2" for name in HOSTS)]
    run = shlex.join([*launch, "--agent", agent, "--", *COMMON[3:], "--rounds", str(rounds), "--out", str(out)])
    # The hosts exist for as long as this shell, which is not killed with the first of them.
    keep = ["sh", "-c", f"{run} & wait; read end"]
    job = subprocess.Popen(
        [*across(delay=0.0005), *keep], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    survivors = [rank for rank in RANKS if HOSTS[rank // 2] != lost]
    try:
        wait_for_round(job, out, RANKS, 50)
        kill_host(events(out, HOSTS.index(lost) * 2)[0]["pid"])
        gate.open()
        wait_until(lambda: all(has_event(out, rank, "end") for rank in survivors), job)
    finally:
        job.communicate("end", timeout=TIMEOUT)
    for rank in RANKS:
        last = events(out, rank)[-1]
        assert (last["event"] == "end") == (rank in survivors), last


def kill_host(pid: int) -> None:
    """Kill all processes on the host of ``pid``, but for the shell that keeps the hosts."""
    for process in _on_the_host_of(pid):
        with suppress(OSError):
            if b"read end" not in Path(f"/proc/{process}/cmdline").read_bytes():
                os.kill(process, signal.SIGKILL)


def _on_the_host_of(pid: int) -> list[int]:
    host, pids = os.readlink(f"/proc/{pid}/ns/net"), []
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(entry / "ns" / "net") == host:
                pids.append(int(entry.name))
    return pids


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scheduler", "variables", "nodes"),
    [
        ("pbs", {"PBS_JOBID": "1.head", "PBS_ENVIRONMENT": "PBS_BATCH"}, "PBS_NODEFILE"),
        ("lsf", {"LSB_JOBID": "1"}, "LSB_DJOB_HOSTFILE"),
    ],
)
def test_a_batch_script_starts_its_ranks_on_all_hosts_that_the_scheduler_gives(tmp_path, scheduler, variables, nodes):
    (tmp_path / "nodes").write_text("".join(f"{host}\n" * 2 for host in HOSTS))
    size = ("--nodes", "3", "--ranks", "6", "--time", "10", "--out", str(tmp_path / "job.sh"))
    run = (*COMMON[2:], "--rounds", "20", "--out", str(tmp_path / "out"))
    subprocess.run([sys.executable, "-m", "dmtl", scheduler, *size, "--", *run], check=True, timeout=TIMEOUT)
    environment = {**os.environ, **variables, nodes: str(tmp_path / "nodes")}
    job = [*across(), "bash", str(tmp_path / "job.sh")]
    done = subprocess.run(job, env=environment, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    assert sorted(events(tmp_path / "out", rank)[0]["host"] for rank in RANKS) == [host for host in HOSTS for _ in "12"]
