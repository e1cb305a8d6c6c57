"""The launcher's connections to its hosts, none of which can make it wait without limit."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from time import monotonic
from typing import NamedTuple

import msgspec

from dmtl.core.errors import ConfigError
from dmtl.runtime.tcp.host import PULSE, Answers, Orders, Report

__all__ = ["Host", "HostLine", "Inbox", "hang_up"]

_PASSED_ON = ("DMTL_", "OMP_", "OPENBLAS_", "MKL_", "CUDA_")
"""beginnings of the environment variables that ranks get on all hosts"""
_OF_THIS_PYTHON = ("PYTHON", "VIRTUAL_ENV")
"""the same for hosts that use the launcher's Python"""
HANGING_UP = 5.0
"""seconds for which hosts are waited for once the launcher has hung up"""


class Host(NamedTuple):
    """A machine of a network, and how its ranks are started."""

    name: str
    """empty: the launcher's own"""
    size: int
    port: int = 0
    folder: str = ""
    python: str = ""
    """empty: the launcher's own, as for the folder"""

    def __str__(self) -> str:
        return f"host {self.name or 'localhost'!r}"


class Inbox:
    """What all hosts say, and the launcher's signals, in the order of their arrival."""

    def __init__(self) -> None:
        self.clock = 0.0
        """seconds for which the launcher has listened; a host is not to blame for a time in which it was suspended"""
        self._queue: SimpleQueue[tuple[HostLine, Report | None] | int] = SimpleQueue()
        self._last_look = monotonic()

    def put(self, item: tuple[HostLine, Report | None] | int) -> None:
        """Add a host with its report, or with None once it has gone; or a signal, from its handler."""
        self._queue.put(item)

    def get(self) -> tuple[HostLine, Report | None] | int | None:
        """Return the next item; None if none comes within a moment."""
        item = None
        with suppress(Empty):
            item = self._queue.get(timeout=PULSE / 4)
        now = monotonic()
        self.clock += min(now - self._last_look, PULSE)
        self._last_look = now
        if isinstance(item, tuple):
            item[0].last_heard = self.clock
        return item


class HostLine:
    """The process that the agent has started on one host; see ``runtime.tcp.host`` for what it says."""

    def __init__(self, host: Host, first: int, size: int, agent: str, arguments: Sequence[str], inbox: Inbox) -> None:
        """Start the ranks from ``first`` on, of a network of that ``size``."""
        self.host = host
        self.ranks = range(first, first + host.size)
        self.last_heard = 0.0
        """by the clock of the inbox"""
        self.has_spoken = False
        passed_on = _PASSED_ON if host.python else (*_PASSED_ON, *_OF_THIS_PYTHON)
        environment = {key: value for key, value in os.environ.items() if key.startswith(passed_on)}
        python = host.python or sys.executable
        command = [os.path.expanduser(python), "-m", "dmtl.runtime.tcp.host"]
        if host.name:
            variables = shlex.join(f"{key}={value}" for key, value in environment.items())
            program = f"~/{shlex.quote(python[2:])}" if python.startswith("~/") else shlex.quote(python)
            command = [*shlex.split(agent), host.name, f"env {variables} {program} {shlex.join(command[1:])}"]
        try:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
            )
        except OSError as error:
            option = "--agent" if host.name else "--python"
            raise ConfigError(f"cannot start {command[0]!r}: {error.strerror}. Give another {option}.") from None
        self._outgoing: SimpleQueue[Orders | Answers | None] = SimpleQueue()
        self._outgoing.put(
            Orders([*self.ranks], size, list(arguments), host.folder or os.getcwd(), environment, host.port)
        )
        Thread(target=self._write, daemon=True).start()
        Thread(target=self._read, args=(inbox,), daemon=True).start()

    def tell(self, answers: Answers) -> None:
        """Send a line; returns at once."""
        self._outgoing.put(answers)

    def close(self) -> None:
        """Say that no line follows."""
        self._outgoing.put(None)

    def _write(self) -> None:
        assert self.process.stdin
        with suppress(OSError), self.process.stdin as pipe:  # If the host is gone, reading shows it.
            while (line := self._outgoing.get()) is not None:
                pipe.write(msgspec.json.encode(line) + b"\n")
                pipe.flush()

    def _read(self, inbox: Inbox) -> None:
        assert self.process.stdout
        with suppress(OSError, msgspec.DecodeError), self.process.stdout as pipe:
            for line in pipe:
                report = msgspec.json.decode(line, type=Report)
                self.has_spoken = True
                if report.rank is None or report.rank in self.ranks:  # No host speaks for another's ranks.
                    inbox.put((self, report))
        inbox.put((self, None))


def hang_up(lines: Iterable[HostLine]) -> None:
    """Close the lines, wait a little for their processes, and end the agents that are left."""
    lines = list(lines)
    for line in lines:
        line.close()
    deadline = monotonic() + HANGING_UP
    for line in lines:
        try:
            line.process.wait(max(0.0, deadline - monotonic()))
        except subprocess.TimeoutExpired:
            line.process.kill()
            line.process.wait()
