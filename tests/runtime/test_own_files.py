"""A process that resumes opens the files of its own ranks, and a share of the rest that does not grow with the job."""

from __future__ import annotations

import os
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from benchmarks.speed.resume_opens import count_opens
from dmtl.formats import _archives, _reading, host_files
from dmtl.formats._archives import Stamp
from dmtl.formats._run_files import choose_files
from dmtl.formats.host_files import HostFiles
from dmtl.runtime import _own_files
from dmtl.runtime._own_files import choose_own_files
from dmtl.runtime.connected import Connected

STAMP = Stamp("a" * 10, 1, "b" * 10)


@pytest.fixture
def write(monkeypatch):
    """``write(folder, host, ranks)`` leaves the events and a checkpoint of these ranks, as that host would."""

    def write_files(folder, host, ranks, stamp=STAMP, round=5):
        folder.mkdir(exist_ok=True)
        monkeypatch.setattr(host_files, "get_host_prefix", lambda: host)
        files = HostFiles(folder, 1, stamp=stamp)
        files.log_all((rank, {"event": "start"}) for rank in ranks)
        files.add_all(((f"rank-{rank:04d}.ckpt-{round:06d}.npz", b"state") for rank in ranks), round)
        files.close()

    return write_files


def make_backend(process, process_by_rank, gather):
    collective = SimpleNamespace(rank=process, size=int(process_by_rank.max()) + 1)
    plan = SimpleNamespace(process=process_by_rank)
    return Mock(Connected, collective=collective, plan=plan, gather=gather, together=lambda work: work())


def collect_announcements(folders, process_by_rank):
    """Return what each process sends, given its folder."""
    announcements = []

    def interrupt(numbers):
        announcements.append(numbers[:256])
        raise InterruptedError

    for process, folder in enumerate(folders):
        with pytest.raises(InterruptedError):
            choose_own_files(folder, make_backend(process, process_by_rank, interrupt))
    return announcements


def choose(folders, process, process_by_rank, announcements=None):
    announcements = announcements or collect_announcements(folders, process_by_rank)
    return choose_own_files(folders[process], make_backend(process, process_by_rank, lambda _: announcements))


def select_states(files, ranks):
    return {name: location for name, location in files.members.items() if int(name[5:9]) in ranks}


@pytest.mark.parametrize("is_cyclic", [False, True])
def test_a_process_opens_no_more_files_at_1024_ranks_than_at_128(tmp_path, write, monkeypatch, is_cyclic):
    opens = Mock(wraps=_archives.open_regular)
    for module in (_archives, _reading):
        monkeypatch.setattr(module, "open_regular", opens)
    counts = []
    for size in (128, 1024):
        folder = tmp_path / str(size)
        process_by_rank = np.arange(size) // 4
        ranks_by_process = np.arange(size).reshape(-1, 4)
        hosts = size // 32
        for host in range(hosts):
            ranks = ranks_by_process[host::hosts] if is_cyclic else ranks_by_process[8 * host : 8 * host + 8]
            write(folder, f"node{host:02d}", ranks.ravel().tolist())
        folders = [folder] * (size // 4)
        announcements = collect_announcements(folders, process_by_rank)
        all_files = choose_files(folder)
        counts.append(0)
        for process in range(0, size // 4, 3):
            expected = select_states(all_files, ranks_by_process[process])
            _archives._scan_archive.cache_clear()
            opens.reset_mock()
            files = choose(folders, process, process_by_rank, announcements)
            assert select_states(files, ranks_by_process[process]) == expected
            counts[-1] = max(counts[-1], opens.call_count)
    assert 0 < counts[1] <= counts[0] <= 3


@pytest.mark.parametrize("processes", [2, 3, 5, 12])
def test_any_layout_finds_the_states_of_all_earlier_starts(tmp_path, write, processes):
    random = np.random.default_rng(processes)
    for start, hosts in enumerate(("abc", "cd", "efga"), 1):
        for host, ranks in zip(hosts, np.array_split(random.permutation(12), len(hosts)), strict=True):
            write(tmp_path, host, ranks.tolist(), STAMP._replace(number=start), round=5 * start)
    process_by_rank = random.permutation(12) % processes
    for process in range(processes):
        ranks = np.flatnonzero(process_by_rank == process)
        states = select_states(choose([tmp_path] * processes, process, process_by_rank), ranks)
        assert states == select_states(choose_files(tmp_path), ranks)
        assert len(states) == 3 * len(ranks)


@pytest.mark.parametrize("stamp", [Stamp(), STAMP._replace(run="c" * 10)], ids=["format 10", "another run"])
def test_all_files_are_read_unless_all_name_the_same_run(tmp_path, write, stamp):
    for rank in range(3):
        write(tmp_path, f"node{rank}", [rank], stamp if rank == 2 else STAMP)
    files = choose([tmp_path] * 3, 0, np.arange(3))
    assert (files.events, files.members) == (choose_files(tmp_path).events, choose_files(tmp_path).members)


def test_the_word_of_a_process_with_another_disk_does_not_count(tmp_path, write):
    folders = [tmp_path / "first", tmp_path / "second"]
    for rank, folder in enumerate(folders):
        write(folder, "node", [rank])
    for rank in range(2):
        files = choose(folders, rank, np.arange(2))
        assert (len(files.events), len(select_states(files, [rank]))) == (1, 1)


@pytest.mark.parametrize("spans", [[], [7], [0, 0, 0] * 80, [2**62, 1, 2**62] * 2])
def test_no_announcement_hides_the_files_of_a_process_s_own_host(tmp_path, write, monkeypatch, spans):
    write(tmp_path, "anna", [1])
    write(tmp_path, "bert", [0])
    monkeypatch.setattr(_own_files, "get_host_prefix", lambda: "bert")
    first, second = collect_announcements([tmp_path] * 2, np.arange(2))
    for announcement in (spans, [*second[:2], *spans]):
        assert select_states(choose([tmp_path] * 2, 0, np.arange(2), [first, announcement]), [0])


@pytest.mark.mpi
def test_a_real_attacked_job_opens_no_more_files_on_more_hosts(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", os.environ.copy())  # The benchmark sets variables.
    counts = []
    for hosts in (2, 3):
        (tmp_path / str(hosts)).mkdir()
        counts.append(count_opens(tmp_path / str(hosts), 2 * hosts, hosts))
    assert 0 < counts[1] <= counts[0]
