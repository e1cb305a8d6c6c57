"""How tests wait for other processes: for an event, and never for a time."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from math import inf
from pathlib import Path

__all__ = ["TIMEOUT", "Gate", "wait_until"]

TIMEOUT = 400
"""Seconds after which a process is taken to hang.

It is far more than a busy machine needs, and less than the default patience of 600 s, which no test may sit out.
"""


def wait_until(condition: Callable[[], object], *processes) -> None:
    """Return once the condition holds; fail if one of the processes ends before."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        ended = [process for process in processes if process.poll() is not None]
        if condition():
            return
        assert not ended, ended[0].communicate(timeout=TIMEOUT)
        assert time.monotonic() < deadline, f"the event has not come within {TIMEOUT} s"
        time.sleep(0.005)


class Gate:
    """Keeps a run from ending before a test has done what it must do while the run lasts.

    The fixture ``gate`` puts it into all MPI and TCP ranks that the test starts; see ``startup/sitecustomize.py``.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def close(self, round: int) -> None:
        """Let no rank begin that round. Call it before the ranks start."""
        self._path.write_text(json.dumps([round, inf]))

    def slow_down(self, round: int) -> None:
        """Let the ranks crawl from that round on, for a test that needs rounds: a rank is taken in between two."""
        self._path.write_text(json.dumps([round, 0.2]))

    def open(self) -> None:
        """Let the ranks run freely."""
        self._path.unlink(missing_ok=True)
