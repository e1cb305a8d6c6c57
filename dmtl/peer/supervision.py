"""The hook by which a study decides the settings of a user's loop, and learns which peers have joined."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from dmtl.peer.peer import Peer


class Supervisor(Protocol):
    """Whoever runs a loop. Its choices override the arguments of ``join`` and the options of the environment."""

    @property
    def method(self) -> Any:
        """The method, or None to keep that of the loop."""

    def adjust_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        """Return the settings with which a rank joins, given those of its loop."""

    def add_peer(self, peer: Peer) -> None:
        """Take note of a peer that has joined in this process."""


supervisors: list[Supervisor] = []
"""The supervisor of the loops in all threads of this process, if there is one."""


@contextmanager
def supervise(supervisor: Supervisor) -> Iterator[None]:
    """Let ``join`` obey a supervisor within a ``with`` block."""
    supervisors.append(supervisor)
    try:
        yield
    finally:
        supervisors.pop()
