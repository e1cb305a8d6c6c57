"""The files of a run: all ranks of a host append to the same ones, so their number does not grow with the ranks.

node07-3f2a.1.jsonl          events of all ranks of that host, one per line, the rank first
node07-3f2a.1.tar            final states and trained models, as rank-0003.npz and rank-0003.safetensors
node07-3f2a.1.000500.tar     checkpoints of round 500

Theory of operation
-------------------
No rank matters more than another: each opens the files for appending and writes every line and every member by one call
of ``write``. Processes of one kernel append one after the other, on network file systems too, so nothing is mixed up.
Other hosts have other files: the name holds a part of the kernel's boot id, because containers may share a host name.

Linux writes less than 2 GiB by one call, and not every shared file system has locks. So a member above 1 GiB goes into
an archive that only its rank writes, such as node07-3f2a-rank-0003.1.tar. A run that is resumed on other hosts has
members of one name in several archives; the one that was written last counts.

A process that is killed while it writes leaves the beginning of a line or of a member. So each line begins with a line
break of its own, and a member that does not end where the next one begins is skipped: the reader looks for the next
header. What the other ranks have written is never lost.

The number in the names is that of the run's first start in the folder. A run that overwrites another one has other
names, so no rank can delete what a faster one has already written. Runs in different folders may have the same number,
so first events and members also have a ``Stamp``, by which ``choose_files`` tells them apart.

In folders of format 1 each rank has files of its own, with the names that members have now. They are read in
the same way, and ``dmtl unpack`` makes them.
"""

from __future__ import annotations

import os
import re
import socket
import tarfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from hashlib import sha256
from itertools import islice
from pathlib import Path
from time import time
from typing import Any

import msgspec

from dmtl.formats._archives import BLOCK, LARGEST, Place, Stamp, list_folder, list_members, parse_name
from dmtl.formats._run_files import choose_files
from dmtl.formats.durable import sync, sync_path

__all__ = ["LARGEST", "HostFiles", "Place", "Stamp", "host", "last_run", "members", "remove_old"]

_NAME_BYTES, _CHECKSUM = 100, slice(148, 154)
_BATCH, _PARTS = 2**18, 512
"""bytes and parts from which records are written; one call takes up to 1,024 parts"""
_LINES = 128
"""events that are formatted by one call"""
SHARED = 2**30
"""bytes of a member in an archive of several ranks"""
_ENCODER = msgspec.json.Encoder(enc_hook=lambda array: array.tolist())


@cache
def host() -> str:
    """Return the name that this host's files begin with."""
    name = re.sub(r"[^\w-]", "-", socket.gethostname().partition(".")[0])[:40] or "host"
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
    except OSError:
        boot = b""
    return f"{name}-{sha256(boot).hexdigest()[:4]}"


class HostFiles:
    """The files of this host for one run, as one process writes them."""

    def __init__(self, folder: Path, run: int, mode: int = 0o666, stamp: Stamp | None = None) -> None:
        """``run`` is the number of the run's first start; new files have the permissions of ``mode`` at most."""
        self._mode = mode
        self._stamp = str(stamp or "")
        self.folder, self.run = folder, run
        self._open: dict[str, int] = {}
        self._unsynced: set[str] = set()

    def log(self, rank: int, event: Mapping[str, Any]) -> None:
        """Append an event of a rank; arrays become lists, NaN and infinity null."""
        self.log_all([(rank, event)])

    def log_all(self, events: Iterable[tuple[int, Mapping[str, Any]]]) -> None:
        """Append events, each with its rank."""
        now, name = round(time(), 3), f"{host()}.{self.run}.jsonl"
        plain = {"time": now}
        stamped = {"stamp": self._stamp, **plain} if self._stamp else plain
        whole = (
            {"rank": rank, **event, **(stamped if event.get("event") == "start" else plain)} for rank, event in events
        )
        self._append_all((name, (_lines(batch),)) for batch in iter(lambda: list(islice(whole, _LINES)), []))

    def add(self, name: str, content: bytes, round: int | None = None) -> None:
        """Append a member to the archive of final states, or to that of the checkpoints of a ``round``."""
        self.add_all([(name, content)], round)

    def add_all(self, members: Iterable[tuple[str, bytes]], round: int | None = None) -> None:
        """Append members, each a name and its content."""
        end, now = f".{self.run}.tar" if round is None else f".{self.run}.{round:06d}.tar", int(time())
        shared = host() + end
        self._append_all(
            (
                shared if len(content) <= SHARED else f"{host()}-{_owner(name)}{end}",
                (_head(name, len(content), now, self._stamp), content, bytes(-len(content) % BLOCK)),
            )
            for name, content in members
        )

    def sync(self) -> None:
        """Wait until all that was added is on the disk."""
        for name in self._unsynced:
            if name in self._open:
                sync(self._open[name])
            else:
                with suppress(FileNotFoundError):  # a checkpoint that has been deleted since
                    sync_path(self.folder / name)
        self._unsynced.clear()
        sync_path(self.folder)

    def drop(self, wanted: Callable[[list[int]], list[int]]) -> None:
        """Delete those of this host's checkpoints that ``wanted`` returns, given the rounds of all, ascending.

        The last state of a rank stays: a rank that has died may return.
        """
        archives = dict[Path, int]()
        for path in self.folder.glob(f"{host()}*.{self.run}.*.tar"):
            name = parse_name(path.name)
            if name and name.round is not None and re.fullmatch(r"(-rank-\d+)?", name.host.removeprefix(host())):
                archives[path] = name.round
        unwanted = set(wanted(sorted(set(archives.values()))))
        for old in sorted((path for path in archives if archives[path] in unwanted), key=archives.__getitem__):
            later = [path for path, round in archives.items() if round > archives[old]]
            owners = {_owner(member) for path in later for member in list_members(path)}
            if owners.issuperset(map(_owner, list_members(old))):
                # Other ranks have written there too, and may not have waited for the disk yet.
                for path in (*later, self.folder):
                    sync_path(path)
                old.unlink(missing_ok=True)

    def close(self) -> None:
        """Close all files."""
        for name in list(self._open):
            self._close(name)

    def _close(self, name: str) -> None:
        if name in self._open:
            os.close(self._open.pop(name))

    def _append_all(self, records: Iterable[tuple[str, Sequence[bytes]]]) -> None:
        """Append whole records to their files, many short ones by one call; those before an error are written."""
        name, parts, size = "", list[bytes](), 0
        try:
            for file, record in records:
                if parts and file != name:
                    full, parts, size = parts, [], 0
                    self._append(name, full)
                name = file
                parts += record
                size += sum(map(len, record))
                if size >= _BATCH or len(parts) >= _PARTS:
                    full, parts, size = parts, [], 0
                    self._append(name, full)
        finally:
            if parts:
                self._append(name, parts)

    def _append(self, name: str, parts: Sequence[bytes]) -> None:
        """Append by one call, which no other process interrupts."""
        if name not in self._open:
            if name.endswith(".tar"):  # one checkpoint after the other
                for old in [known for known in self._open if known.endswith(".tar")]:
                    self._close(old)
            # A pipe without a reader would block.
            flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
            self._open[name] = os.open(self.folder / name, flags, self._mode)
        if name.endswith(".tar"):
            self._unsynced.add(name)
        written = os.writev(self._open[name], parts)
        if written < sum(map(len, parts)):  # the disk is nearly full, or the content longer than one call can write
            for part in parts:
                while written < len(part):
                    written += os.write(self._open[name], memoryview(part)[written:])
                written -= len(part)


def _lines(events: list[dict[str, Any]]) -> bytes:
    """Return a line for each event, which begins with a line break of its own."""
    parts = msgspec.json.format(_ENCODER.encode(events), indent=0)[1:-1].split(b'}, {"rank": ')
    if len(parts) > len(events):  # an event has a list of such tables
        return b"".join(b"\n%b\n" % msgspec.json.format(_ENCODER.encode(event), indent=0) for event in events)
    return b"\n%b\n" % b'}\n\n{"rank": '.join(parts)


def _owner(member: str) -> str:
    """Return the rank that a member is of, as "rank-0003"."""
    return member.partition(".")[0]


def _head(name: str, size: int, when: int, stamp: str) -> bytes:
    """Return the header of a member; ``tarfile`` takes ten times as long, and most differ in the name alone."""
    text = name.encode()
    if len(text) > _NAME_BYTES:
        return _make_head(name, size, when, stamp)
    blank, checksum = _blank_head(size, when, stamp)
    return b"%b%b%06o%b" % (text, blank[len(text) : _CHECKSUM.start], checksum + sum(text), blank[_CHECKSUM.stop :])


@lru_cache(maxsize=64)
def _blank_head(size: int, when: int, stamp: str) -> tuple[bytes, int]:
    """Return the header of a member without a name, and its checksum: the sum of its bytes."""
    blank = _make_head("", size, when, stamp)
    return blank, int(blank[_CHECKSUM], 8)


def _make_head(name: str, size: int, when: int, stamp: str) -> bytes:
    header = tarfile.TarInfo(name)
    header.size, header.mtime = size, when
    header.uname = stamp
    return header.tobuf(tarfile.GNU_FORMAT)


def last_run(folder: Path) -> int:
    """Return the highest number of a run with files in a folder, which a new run has to exceed; 0 if there is none."""
    return max((name.run for path in list_folder(folder) if (name := parse_name(path.name))), default=0)


def members(folder: Path) -> Mapping[str, Place]:
    """Return the states and models of all starts of the folder's run, by name; see ``choose_files``."""
    return choose_files(folder).members


def remove_old(folder: Path, run: int) -> None:
    """Delete the files of the runs before ``run``, and those of single ranks and processes; 0: none."""
    if not run:
        return
    old = [path for path in list_folder(folder) if (name := parse_name(path.name)) and name.run < run]
    records = [path for path in folder.glob("fit-*.json") if re.fullmatch(r"fit-\d{4,5}", path.stem)]
    for path in (*old, *folder.glob("rank-*"), *folder.glob(".rank-*"), *records):
        path.unlink(missing_ok=True)
