"""Lets one write of a command fail, as on a full disk. A test tries the first write, then the second, and so on.

A write is a system call that creates, fills, flushes or renames something below a folder, or that prints to standard
output or error. A fault either happens once and writes nothing, or it lasts: the write is then cut in half, and all
later ones to the same device fail. The folder is one device, and the two streams are another. Empty files still
fit on a disk that has no room for content.

``dmtl_with_fault`` runs the command in this process, and does not reach the processes that it spawns. For MPI ranks::

    mpirun -n 3 python -m tests.support.write_faults FOLDER RANK NUMBER once|lasting ARGUMENTS...
"""

from __future__ import annotations

import builtins
import errno
import io
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryFile
from unittest.mock import patch

from dmtl.__main__ import main
from tests.support.commands import Done

__all__ = ["Fault", "dmtl_with_fault", "inject"]

_STREAMS = ("stdout", "stderr")


@dataclass
class Fault:
    """The fault of the write with this ``number``, counted from 1. With 0 the writes are only listed."""

    folder: Path
    number: int = 0
    is_lasting: bool = False
    writes: list[tuple[str, str]] = field(default_factory=list)
    """The system call and the target of each write. The target is a path, "stdout" or "stderr"."""

    @property
    def target(self) -> str:
        """The target of the write that has failed first, or an empty string if none has."""
        return self.writes[self.number - 1][1] if 0 < self.number <= len(self.writes) else ""

    def admit(self, call: str, target: str, size: int = 0) -> int:
        """Count a write of ``size`` bytes, and return how many may be written, or raise OSError."""
        if target not in _STREAMS and not Path(target).is_relative_to(self.folder.resolve()):
            return size
        self.writes.append((call, target))
        if len(self.writes) > self.number:
            is_full = self.is_lasting and self.target and (self.target in _STREAMS) == (target in _STREAMS)
            if not is_full or (call == "create" and self.writes[self.number - 1][0] in ("write", "fsync")):
                return size
        elif len(self.writes) < self.number:
            return size
        elif self.is_lasting and size > 1:
            return size // 2
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class _FaultyFile(io.FileIO):
    fault: Fault
    target: str

    def write(self, content) -> int:
        content = bytes(content)
        return super().write(content[: self.fault.admit("write", self.target, len(content))]) if content else 0


def _locate(descriptor: int) -> str:
    return os.path.realpath(f"/proc/self/fd/{descriptor}")


@contextmanager
def inject(fault: Fault, descriptors: tuple[int, int] = (1, 2)) -> Iterator[None]:
    """Apply the fault to this process. Standard output and error go to the ``descriptors``."""
    real_open = io.open
    real = {name: getattr(os, name) for name in ("open", "mkdir", "replace", "write", "fsync")}

    def open_descriptor(path, flags, mode=0o777, **options):
        if flags & os.O_CREAT and not os.path.lexists(path):
            fault.admit("create", os.path.realpath(path))
        return real["open"](path, flags, mode, **options)

    def open_file(file, mode="r", buffering=-1, encoding=None, errors=None, newline=None, closefd=True, opener=None):
        if not set(mode) & set("wax+"):
            return real_open(file, mode, buffering, encoding, errors, newline, closefd, opener)
        opener = opener or (lambda path, flags: open_descriptor(path, flags, 0o666))
        raw = _FaultyFile(file, mode.replace("b", "").replace("t", ""), closefd, opener)
        raw.fault = fault
        raw.target = _locate(raw.fileno())
        if buffering == 0:
            return raw
        buffer = io.BufferedRandom(raw) if "+" in mode else io.BufferedWriter(raw)
        return buffer if "b" in mode else io.TextIOWrapper(buffer, encoding, errors, newline, buffering == 1)

    def make_folder(path, *arguments, **options):
        if not os.path.lexists(path):
            fault.admit("mkdir", os.path.realpath(path))
        real["mkdir"](path, *arguments, **options)

    def replace(source, path, **options):
        fault.admit("rename", os.path.realpath(path))
        real["replace"](source, path, **options)

    def write(descriptor, *parts):
        content = b"".join(parts)
        return real["write"](descriptor, content[: fault.admit("write", _locate(descriptor), len(content))])

    def sync(descriptor):
        fault.admit("fsync", _locate(descriptor))  # The test does not wait for the disk.

    calls = {"open": open_descriptor, "mkdir": make_folder, "replace": replace, "write": write, "fsync": sync}
    with ExitStack() as stack:
        stack.enter_context(patch.multiple(os, **calls, writev=lambda descriptor, parts: write(descriptor, *parts)))
        for module in (builtins, io):
            stack.enter_context(patch.object(module, "open", open_file))
        for name, descriptor in zip(_STREAMS, descriptors, strict=True):
            raw = _FaultyFile(descriptor, "w", closefd=False)
            raw.fault = fault
            raw.target = name
            stream = io.TextIOWrapper(io.BufferedWriter(raw), "utf-8", line_buffering=name == "stderr")
            stack.enter_context(stream)  # Closing raises if the command has left bytes that cannot be written.
            stack.enter_context(patch.object(sys, name, stream))
        yield


def dmtl_with_fault(fault: Fault, *arguments: str) -> Done:
    """Run ``dmtl`` with these arguments and this fault."""
    code = 0
    with TemporaryFile("w+", encoding="utf-8") as stdout, TemporaryFile("w+", errors="replace") as stderr:
        with patch.object(sys, "argv", ["dmtl", *arguments]), inject(fault, (stdout.fileno(), stderr.fileno())):
            try:
                main()
            except SystemExit as leaving:
                code = int(leaving.code or 0)
        for file in (stdout, stderr):
            file.seek(0)
        return Done(code, stdout.read(), stderr.read())


def _run_rank(folder: str, rank: str, number: str, duration: str, *arguments: str) -> None:
    """Run a rank of the command. That with the fault lists its writes in FOLDER.writes, a line for each."""
    from dmtl.mpi.launchers import detect_launcher

    sys.argv[1:] = arguments
    if own_rank := detect_launcher().rank:  # Rank 0 wins the race for the folder, and writes the common files.
        patch("dmtl.runtime.run_files.claim_start", return_value=own_rank).start()
    if own_rank != int(rank):
        main()
    with open(f"{folder}.writes", "w", buffering=1) as log:

        class LoggedWrites(list):
            def append(self, write) -> None:  # A rank may end without returning.
                super().append(write)
                print(*write, file=log)

        with inject(Fault(Path(folder), int(number), duration == "lasting", LoggedWrites())):
            main()


if __name__ == "__main__":
    _run_rank(*sys.argv[1:])
