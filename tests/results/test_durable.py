"""What is on the disk before an older file goes, and members that one call cannot write."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from dmtl.formats import host_files
from dmtl.formats.durable import make_folder
from dmtl.formats.host_files import HostFiles
from dmtl.results.storage.folder import open_atomically
from tests.support.shortcuts import find_run_members


@pytest.fixture
def disk(monkeypatch) -> list[tuple[str, object]]:
    """The calls that decide what a power cut leaves: ("sync", inode), ("replace", name) and ("unlink", name)."""
    calls: list[tuple[str, object]] = []
    replace, unlink = Path.replace, Path.unlink
    monkeypatch.setattr(os, "fsync", lambda handle: calls.append(("sync", os.fstat(handle).st_ino)))
    monkeypatch.setattr(Path, "replace", lambda old, new: (calls.append(("replace", new.name)), replace(old, new)))
    monkeypatch.setattr(
        Path, "unlink", lambda path, **how: (path.exists() and calls.append(("unlink", path.name)), unlink(path, **how))
    )
    return calls


def synced(path: Path) -> tuple[str, int]:
    return "sync", path.stat().st_ino


def checkpoint(rank: int, round: int) -> str:
    return f"rank-{rank:04d}.ckpt-{round:06d}.npz"


@pytest.mark.parametrize("closes", [False, True])
def test_content_is_on_the_disk_before_it_gets_its_name_and_the_name_afterwards(tmp_path, disk, closes):
    with open_atomically(tmp_path / "state") as file:
        file.write(b"new")
        if closes:
            file.close()
    assert disk == [synced(tmp_path / "state"), ("replace", "state"), synced(tmp_path)]
    assert (tmp_path / "state").read_bytes() == b"new"


def test_new_folders_are_on_the_disk_with_their_parents(tmp_path, disk):
    make_folder(tmp_path / "a" / "b")
    assert set(disk) == {synced(tmp_path), synced(tmp_path / "a")}


@pytest.mark.parametrize(("code", "left"), [(errno.EINVAL, b"new"), (errno.EIO, b"old")])
def test_a_disk_that_fails_keeps_the_old_file_and_one_without_fsync_gets_the_new(tmp_path, monkeypatch, code, left):
    def fsync(_):
        raise OSError(code, os.strerror(code))

    (tmp_path / "state").write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", fsync)
    raised = 0
    try:
        with open_atomically(tmp_path / "state") as file:
            file.write(b"new")
    except OSError as error:
        raised = error.errno
    assert raised == (errno.EIO if left == b"old" else 0)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [left]


def test_a_checkpoint_goes_only_when_the_next_one_of_another_rank_is_on_the_disk(tmp_path, disk):
    mine, other = HostFiles(tmp_path, 1), HostFiles(tmp_path, 1)
    for round in (10, 20):
        mine.add(checkpoint(0, round), b"0", round)
        mine.sync()
        other.add(checkpoint(1, round), b"1", round)  # and has not yet waited for the disk
    old, new = sorted(tmp_path.iterdir())
    disk.clear()
    mine.drop(lambda rounds: rounds[:-1])
    assert disk == [synced(new), synced(tmp_path), ("unlink", old.name)]
    mine.close(), other.close()


def test_the_last_state_of_rank_10000_is_not_taken_for_that_of_rank_10001(tmp_path):
    files = HostFiles(tmp_path, 1)
    files.add(checkpoint(10000, 10), b"last", 10)
    files.add(checkpoint(10001, 20), b"other", 20)
    files.drop(lambda rounds: rounds[:-1])
    files.close()
    assert find_run_members(tmp_path)[checkpoint(10000, 10)].read() == b"last"


def test_members_longer_than_one_call_are_whole_although_ranks_write_at_once(tmp_path, monkeypatch, disk):
    """A kernel that writes 4 KiB by one call, and lets the other rank write in between."""
    contents = {rank: bytes([rank + 1]) * 20_000 for rank in (0, 1)}
    first, second, write, meanwhile = HostFiles(tmp_path, 1), HostFiles(tmp_path, 1), os.write, []

    def writev(handle, parts):
        written = write(handle, b"".join(parts)[:4096])
        while meanwhile:
            meanwhile.pop()()
        return written

    monkeypatch.setattr(host_files, "MAX_SHARED_MEMBER_BYTES", 2048)
    monkeypatch.setattr(os, "writev", writev)
    for round in (10, 20):
        meanwhile.append(lambda round=round: second.add(checkpoint(1, round), contents[1], round))
        first.add_all([(checkpoint(0, round), contents[0]), (checkpoint(2, round), b"short")], round)
    first.sync()
    assert {synced(find_run_members(tmp_path)[checkpoint(rank, 20)].path) for rank in (0, 2)} <= set(disk)
    first.drop(lambda rounds: rounds[:-1])
    first.close(), second.close()
    stored = {name: member.read() for name, member in find_run_members(tmp_path).items()}
    assert stored == {checkpoint(rank, 20): content for rank, content in {**contents, 2: b"short"}.items()}


@pytest.mark.parametrize("hosts", ["ab", "ba"])
def test_the_model_of_a_run_that_went_on_elsewhere_is_the_later_one(tmp_path, monkeypatch, hosts):
    for when, host in enumerate(hosts, 1):
        monkeypatch.setattr(host_files, "get_host_prefix", lambda host=host: host)
        monkeypatch.setattr(host_files, "time", lambda when=when: when)
        files = HostFiles(tmp_path, 1)
        files.add("rank-0000.safetensors", b"start %d" % when)
        files.close()
    assert find_run_members(tmp_path)["rank-0000.safetensors"].read() == b"start 2"
