"""Where the ranks of a job listen, and who reaches them there: on loopback, and on hosts made of name spaces."""

from __future__ import annotations

import os
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from dmtl.runtime.links.contacts import AddressBook
from tests.mpi import hosts
from tests.mpi.hosts import ADDRESSES, across
from tests.mpi.jobs import (
    DATA,
    ENDLESS,
    check_as_if_never_stopped,
    check_returned,
    events,
    has_event,
    send,
    wait_for_round,
)
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.mpi

DMTL = (sys.executable, "-m", "dmtl")
RUN = (*DATA[3:], "--pace", "0.01", "--eval-every", "10", "--quiet")
ENTER = (sys.executable, hosts.__file__, "enter")


def run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)


@contextmanager
def running(*command: str):
    job = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        yield job
    finally:
        job.terminate()
        job.communicate(timeout=TIMEOUT)


def listening(folder: Path, rank: int) -> dict[int, str]:
    """Port -> address for the sockets on which the process of a rank listens, according to the kernel."""
    process, held, ports = Path(f"/proc/{events(folder, rank)[0]['pid']}"), set(), {}
    for descriptor in (process / "fd").iterdir():
        with suppress(OSError):
            held.add(os.readlink(descriptor))
    for table, family in (("tcp", socket.AF_INET), ("tcp6", socket.AF_INET6)):
        with suppress(FileNotFoundError):
            for fields in map(str.split, (process / "net" / table).read_text().splitlines()[1:]):
                if fields[3] == "0A" and f"socket:[{fields[9]}]" in held:
                    digits, port = fields[1].split(":")
                    words = [int(digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(digits), 8)]
                    ports[int(port, 16)] = socket.inet_ntop(family, b"".join(words))
    return ports


@pytest.fixture
def _hosts():
    if run("sh", "-c", shlex.join([*across(), "true"])).returncode:
        pytest.skip("hosts cannot be made here")


@pytest.mark.slow
def test_a_new_rank_joins_a_network_without_mpi_that_listens_on_loopback_only(gate, tmp_path):
    gate.slow_down(20)
    flags = (*RUN, "--rounds", "1000", "--join", "2@any", "--out", str(tmp_path))
    with running(*DMTL, "launch", "-n", "2", "--", *flags) as job:
        wait_for_round(job, tmp_path, range(2), 10)
        assert [list(listening(tmp_path, rank).values()) for rank in range(2)] == [["127.0.0.1"]] * 2
        with running(*DMTL, "rejoin", str(tmp_path), "--rank", "2") as new:
            wait_for_round(new, tmp_path, [2], 10)
            wait_for_round(new, tmp_path, [2], events(tmp_path, 2)[-1]["round"] + 10)
            assert list(listening(tmp_path, 2).values()) == ["127.0.0.1"]
            gate.open()
            assert new.wait(TIMEOUT) == 0
        assert job.wait(TIMEOUT) == 0
    check_returned(tmp_path, 2)


def test_without_returns_no_port_stays_open(tmp_path):
    flags = (*RUN, "--rounds", str(ENDLESS), "--no-returns", "--out", str(tmp_path))
    with running(*DMTL, "launch", "-n", "2", "--", *flags) as job:
        wait_for_round(job, tmp_path, range(2), 10)
        assert [listening(tmp_path, rank) for rank in range(2)] == [{}, {}]
        assert not list(tmp_path.glob(".*.contacts"))
        refused = run(*DMTL, "rejoin", str(tmp_path), "--rank", "1")
    assert (refused.returncode, "has --no-returns" in refused.stderr) == (2, True), refused.stderr


@pytest.mark.parametrize("flag", ["--returns", pytest.param("--no-returns", marks=pytest.mark.slow)])
def test_a_job_with_ulfm_on_one_machine_waits_for_ranks_on_loopback_or_nowhere(mpirun, ulfm, tmp_path, flag):
    flags = (*RUN, "--rounds", str(ENDLESS), flag, "--out", str(tmp_path))
    job = mpirun(2, *DATA[:3], *flags, launcher=ulfm, wait=False)
    try:
        wait_for_round(job, tmp_path, range(2), 10)
        books = [AddressBook.read(tmp_path, rank, {1 - rank}) for rank in range(2)]
        ports = {book.own.port: "127.0.0.1" for book in books if book.own}
        assert len(ports) == (2 if flag == "--returns" else 0)
        assert listening(tmp_path, 0) | listening(tmp_path, 1) == ports
    finally:
        job.terminate()
        job.communicate(timeout=TIMEOUT)


@pytest.mark.slow
@pytest.mark.usefixtures("_hosts")
def test_a_rank_returns_on_another_host_to_a_job_with_ulfm_on_several_without_any_setting(mpirun, ulfm, gate, tmp_path):
    gate.slow_down(20)
    out = tmp_path / "out"
    back = shlex.join([*ENTER, "carl", *DMTL, "rejoin", str(out), "--rank", "2"])
    os.mkfifo(go := tmp_path / "go")
    before = (*across(), "sh", "-c", f'"$@" & read _ < {go}; {back} || kill $!; wait', "sh")
    flags = (*RUN, "--rounds", "1200", "--out", str(out))
    job = mpirun(3, *DATA[:3], *flags, launcher=(*ulfm, *hosts.PLACES), before=before, wait=False)
    try:
        wait_for_round(job, out, range(3), 10)
        send(out, signal.SIGKILL, 2)
        go.write_text("\n")
        wait_until(lambda: has_event(out, 2, "joined"), job)
        gate.open()
        job.communicate(timeout=TIMEOUT)
    finally:
        job.kill()
    check_returned(out, 2)


@pytest.mark.slow
@pytest.mark.usefixtures("_hosts")
@pytest.mark.parametrize("interface", ["eth0", "10.0.0.0/8"])
def test_ranks_on_several_hosts_listen_on_the_chosen_interface_only(gate, tmp_path, interface):
    gate.close(20)
    launch = (*DMTL, "launch", "--hosts", "anna,bert", "--agent", shlex.join(ENTER), "--")
    with running(*across(), *launch, *RUN, "--rounds", "300", "--interface", interface, "--out", str(tmp_path)) as job:
        wait_for_round(job, tmp_path, range(2), 10)
        addresses = [list(listening(tmp_path, rank).values()) for rank in range(2)]
        gate.open()
        assert job.wait(TIMEOUT) == 0
    assert addresses == [[ADDRESSES["anna"]], [ADDRESSES["bert"]]]
    check_as_if_never_stopped(tmp_path)


@pytest.mark.slow
@pytest.mark.usefixtures("_hosts")
def test_hosts_that_cannot_reach_each_other_are_an_error_and_no_networks_of_one(tmp_path):
    launch = (*DMTL, "launch", "--hosts", "anna,bert", "--agent", shlex.join(ENTER), "--", *RUN, "--rounds", "10")
    cut = shlex.join([*ENTER, "bert", "ip route del 10.0.0.0/24"])
    done = run(*across(), "sh", "-c", f"{cut} && {shlex.join([*launch, '--out', str(tmp_path)])}")
    assert (done.returncode, "cannot connect in either direction" in done.stderr) == (4, True), done.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("_hosts")
@pytest.mark.parametrize("interface", ["auto", "all", "eth0"])
def test_a_rank_returns_from_another_host_only_if_the_job_listens_beyond_loopback(gate, tmp_path, interface):
    gate.slow_down(20)
    out = tmp_path / "out"
    flags = (*RUN, "--rounds", "1200", "--interface", interface, "--out", str(out))
    launch = shlex.join([*DMTL, "launch", "-n", "3", "--", *flags])
    back = shlex.join([*ENTER, "bert", *DMTL, "rejoin", str(out), "--rank", "2"])
    os.mkfifo(go := tmp_path / "go")
    with running(*across(), "sh", "-c", f"{launch} & read _ < {go}; {back} || kill $!; wait") as job:
        wait_for_round(job, out, range(3), 10)
        send(out, signal.SIGKILL, 2)
        go.write_text("\n")
        wait_until(lambda: has_event(out, 2, "joined") or job.poll() is not None)
        gate.open()
        printed = job.communicate(timeout=TIMEOUT)[1]
    if interface == "auto":
        assert "listens on its loopback only" in printed
    else:
        check_returned(out, 2)


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="this host has no IPv6")
def test_ranks_connect_over_ipv6(gate, tmp_path):
    gate.close(20)
    flags = (*RUN, "--rounds", "300", "--interface", "::1", "--out", str(tmp_path))
    with running(*DMTL, "launch", "-n", "2", "--", *flags) as job:
        wait_for_round(job, tmp_path, range(2), 10)
        assert list(listening(tmp_path, 0).values()) == ["::1"]
        gate.open()
        assert job.wait(TIMEOUT) == 0
    check_as_if_never_stopped(tmp_path)


@pytest.mark.slow
def test_an_edge_that_is_given_up_is_named_in_a_warning(tmp_path):
    flags = (*RUN, "--rounds", str(ENDLESS), "--patience", "2", "--out", str(tmp_path))
    with running(*DMTL, "launch", "-n", "3", "--", *flags) as job:
        wait_for_round(job, tmp_path, range(3), 10)
        send(tmp_path, signal.SIGSTOP, 2)
        try:
            assert any("goes on without rank 2" in line for line in job.stderr)
        finally:
            send(tmp_path, signal.SIGKILL, 2)
