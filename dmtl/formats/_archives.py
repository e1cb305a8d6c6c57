"""Reads the names of the files of hosts, and the members of their archives; ``host_files`` describes the format."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Mapping
from functools import lru_cache
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import NamedTuple

from dmtl._inputs.files import open_regular
from dmtl.core.errors import ResultsError

__all__ = ["BLOCK", "LARGEST", "Place", "Stamp", "list_folder", "list_members", "parse_name"]

BLOCK = 512
"""bytes to which a member of a tar archive is filled up"""
LARGEST = 2**40
"""bytes of an archive"""
_MAGIC, _MAGIC_AT = b"ustar", 257
_NAME = re.compile(r"(?P<host>[^.]+)\.(?P<run>\d{1,9})(?P<round>\.\d{6,12})?\.(?P<kind>jsonl|tar)")
_STAMP = re.compile(r"([0-9a-f]{10}|)\.([0-9]{1,9})\.([0-9a-f]{10})")


class Stamp(NamedTuple):
    """The run and the start that have written something. An archive has it as the name of a member's owner."""

    run: str = ""
    """The random name of the run's first start; empty if the run began in a format before 11."""
    number: int = 0
    """The number of the start."""
    start: str = ""
    """Its random name; empty if there is no stamp."""

    @staticmethod
    @lru_cache(maxsize=64)
    def parse(text: str) -> Stamp:
        """Return the stamp in a text, or an empty one."""
        match = _STAMP.fullmatch(text)
        return Stamp(match[1], int(match[2]), match[3]) if match else Stamp()

    def __str__(self) -> str:
        return f"{self.run}.{self.number}.{self.start}" if self.start else ""


class FileName(NamedTuple):
    """The parts of the name of a host's file."""

    host: str
    run: int
    kind: str
    """jsonl or tar"""
    round: int | None
    """The round of an archive of checkpoints."""


class Place(NamedTuple):
    """Where a member is."""

    path: Path
    start: int = -1
    """place of its first byte; -1: it is the whole file"""
    size: int = 0
    written: int = 0
    """when, in seconds since 1970; 0: unknown"""
    stamp: Stamp = Stamp()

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


def list_folder(folder: Path) -> list[Path]:
    """Return the sorted paths in a run folder; raise ResultsError if it cannot be listed."""
    try:
        return sorted(folder.iterdir())
    except OSError as error:
        raise ResultsError(f"{folder}: {error.strerror or error}. Give the folder of a run.") from None


def parse_name(name: str) -> FileName | None:
    """Return the parts of a name, or None if it is not that of a host's file."""
    match = _NAME.fullmatch(name)
    if not match:
        return None
    return FileName(
        match["host"], int(match["run"]), match["kind"], int(match["round"][1:]) if match["round"] else None
    )


def list_members(path: Path) -> Mapping[str, Place]:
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
    if size < BLOCK:
        return by_name
    try:
        with open_regular(path, LARGEST) as file, mmap(file.fileno(), 0, access=ACCESS_READ) as content:
            at = 0 if _header(content, 0) else _next_header(content, 0)
            while at >= 0:
                header = _header(content, at)
                assert header is not None
                start = at + BLOCK
                end = start + header.size + -header.size % BLOCK
                at = end if _header(content, end) else _next_header(content, start)
                # A member that was cut off reaches into the next one, or beyond the end.
                if header.isreg() and end <= (at if at >= 0 else len(content)):
                    stamp = Stamp.parse(header.uname)
                    by_name[header.name] = Place(path, start, header.size, int(header.mtime), stamp)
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
    if not 0 <= at <= len(content) - BLOCK or content[at + _MAGIC_AT : at + _MAGIC_AT + 5] != _MAGIC:
        return None
    try:
        header = tarfile.TarInfo.frombuf(content[at : at + BLOCK], "utf-8", "replace")
    except tarfile.HeaderError:
        return None
    return header if header.size >= 0 else None
