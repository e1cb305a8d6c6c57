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
names, so no rank can delete what a faster one has already written, and a reader takes the latest run only.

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
from mmap import ACCESS_READ, mmap
from pathlib import Path
from time import time
from typing import Any, NamedTuple

import msgspec

from dmtl._inputs.files import open_regular
from dmtl.core.errors import ResultsError
from dmtl.formats.durable import sync, sync_path

__all__ = ["HostFiles", "Place", "event_files", "host", "last_run", "members", "remove_old"]

_BLOCK = 512
"""bytes to which a member of a tar archive is filled up"""
_MAGIC, _MAGIC_AT = b"ustar", 257
_NAME_BYTES, _CHECKSUM = 100, slice(148, 154)
_BATCH, _PARTS = 2**18, 512
"""bytes and parts from which records are written; one call takes up to 1,024 parts"""
_LINES = 128
"""events that are formatted by one call"""
SHARED = 2**30
"""bytes of a member in an archive of several ranks"""
LARGEST = 2**40
"""bytes of an archive"""
_ENCODER = msgspec.json.Encoder(enc_hook=lambda array: array.tolist())
_NAME = re.compile(r"(?P<host>[^.]+)\.(?P<run>\d{1,9})(?P<round>\.\d{6,12})?\.(?P<kind>jsonl|tar)")


class Place(NamedTuple):
    """Where a member is."""

    path: Path
    start: int = -1
    """place of its first byte; -1: it is the whole file"""
    size: int = 0
    written: int = 0
    """when, in seconds since 1970; 0: unknown"""

    def read(self, most: int = LARGEST) -> bytes:
        """Return its content; raise OSError if it cannot be read, or has more than ``most`` bytes."""
        with open_regular(self.path, most if self.start < 0 else LARGEST) as file:
            if self.start < 0:
                return file.read()
            if self.size > most:
                raise OSError(f"it has more than {most} bytes")
            file.seek(self.start)
            return file.read(self.size)

    def __str__(self) -> str:
        return str(self.path)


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

    def __init__(self, folder: Path, run: int, mode: int = 0o666) -> None:
        """``run`` is the number of the run's first start; new files have the permissions of ``mode`` at most."""
        self._mode = mode
        self.folder, self.run = folder, run
        self._open: dict[str, int] = {}
        self._unsynced: set[str] = set()

    def log(self, rank: int, event: Mapping[str, Any]) -> None:
        """Append an event of a rank; arrays become lists, NaN and infinity null."""
        self.log_all([(rank, event)])

    def log_all(self, events: Iterable[tuple[int, Mapping[str, Any]]]) -> None:
        """Append events, each with its rank."""
        now, name = round(time(), 3), f"{host()}.{self.run}.jsonl"
        whole = ({"rank": rank, **event, "time": now} for rank, event in events)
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
                (_head(name, len(content), now), content, bytes(-len(content) % _BLOCK)),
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
            match = _NAME.fullmatch(path.name)
            if match and match["round"] and re.fullmatch(r"(-rank-\d+)?", match["host"].removeprefix(host())):
                archives[path] = int(match["round"][1:])
        unwanted = set(wanted(sorted(set(archives.values()))))
        for old in sorted((path for path in archives if archives[path] in unwanted), key=archives.__getitem__):
            later = [path for path, round in archives.items() if round > archives[old]]
            if {_owner(name) for path in later for name in _members(path)}.issuperset(map(_owner, _members(old))):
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


def _head(name: str, size: int, when: int) -> bytes:
    """Return the header of a member; ``tarfile`` takes ten times as long, and most differ in the name alone."""
    text = name.encode()
    if len(text) > _NAME_BYTES:
        return _make_head(name, size, when)
    blank, checksum = _blank_head(size, when)
    return b"%b%b%06o%b" % (text, blank[len(text) : _CHECKSUM.start], checksum + sum(text), blank[_CHECKSUM.stop :])


@lru_cache(maxsize=64)
def _blank_head(size: int, when: int) -> tuple[bytes, int]:
    """Return the header of a member without a name, and its checksum: the sum of its bytes."""
    blank = _make_head("", size, when)
    return blank, int(blank[_CHECKSUM], 8)


def _make_head(name: str, size: int, when: int) -> bytes:
    header = tarfile.TarInfo(name)
    header.size, header.mtime = size, when
    return header.tobuf(tarfile.GNU_FORMAT)


def last_run(folder: Path) -> int:
    """Return the number of the latest run with files in a folder; 0 if there is none."""
    return max((int(match["run"]) for match, _ in _files(folder)), default=0)


def event_files(folder: Path) -> list[Path]:
    """Return the files with events of the latest run."""
    return [path for match, path in _latest(folder) if match["kind"] == "jsonl"]


def members(folder: Path) -> dict[str, Place]:
    """Return all members of the latest run by name, and the files of single ranks; the newest of a name counts."""
    by_name = {path.name: Place(path) for path in folder.glob("rank-*") if path.suffix in (".npz", ".safetensors")}
    for match, path in _latest(folder):
        if match["kind"] == "tar":
            new = _members(path).items()
            by_name |= {name: at for name, at in new if name not in by_name or at.written >= by_name[name].written}
    return by_name


def remove_old(folder: Path, run: int) -> None:
    """Delete the files of the runs before ``run``, and those of single ranks and processes; 0: none."""
    if not run:
        return
    old = [path for match, path in _files(folder) if int(match["run"]) < run]
    records = [path for path in folder.glob("fit-*.json") if re.fullmatch(r"fit-\d{4,5}", path.stem)]
    for path in (*old, *folder.glob("rank-*"), *folder.glob(".rank-*"), *records):
        path.unlink(missing_ok=True)


def _files(folder: Path) -> list[tuple[re.Match[str], Path]]:
    """Return the files of all hosts with the parts of their names."""
    try:
        paths = sorted(folder.iterdir())
    except OSError as error:
        raise ResultsError(f"{folder}: {error.strerror or error}. Give the folder of a run.") from None
    return [(match, path) for path in paths if (match := _NAME.fullmatch(path.name))]


def _latest(folder: Path) -> list[tuple[re.Match[str], Path]]:
    files = _files(folder)
    last = max((int(match["run"]) for match, _ in files), default=0)
    return [(match, path) for match, path in files if int(match["run"]) == last]


def _members(path: Path) -> Mapping[str, Place]:
    """Return the complete members of an archive."""
    try:
        status = path.stat()
    except OSError:
        return {}
    return _archive(path, status.st_size, status.st_mtime_ns)


@lru_cache(maxsize=16)
def _archive(path: Path, size: int, changed: int) -> Mapping[str, Place]:
    """Return the complete members of an archive, which may hold anything; ``size`` and ``changed`` are its state."""
    by_name: dict[str, Place] = {}
    if size < _BLOCK:
        return by_name
    try:
        with open_regular(path, LARGEST) as file, mmap(file.fileno(), 0, access=ACCESS_READ) as content:
            at = 0 if _header(content, 0) else _next_header(content, 0)
            while at >= 0:
                header = _header(content, at)
                assert header is not None
                start = at + _BLOCK
                end = start + header.size + -header.size % _BLOCK
                at = end if _header(content, end) else _next_header(content, start)
                # A member that was cut off reaches into the next one, or beyond the end.
                if header.isreg() and end <= (at if at >= 0 else len(content)):
                    by_name[header.name] = Place(path, start, header.size, int(header.mtime))
    except (OSError, ValueError):
        pass
    return by_name


def _next_header(content: mmap, start: int) -> int:
    """Return the place of the first header from ``start`` on; -1 if there is none."""
    at = start
    while (at := content.find(_MAGIC, at + _MAGIC_AT) - _MAGIC_AT) >= start:
        if _header(content, at):
            return at
        at += 1
    return -1


def _header(content: mmap, at: int) -> tarfile.TarInfo | None:
    """Return the header at a place; None if there is none."""
    if not 0 <= at <= len(content) - _BLOCK or content[at + _MAGIC_AT : at + _MAGIC_AT + 5] != _MAGIC:
        return None
    try:
        header = tarfile.TarInfo.frombuf(content[at : at + _BLOCK], "utf-8", "replace")
    except tarfile.HeaderError:
        return None
    return header if header.size >= 0 else None
