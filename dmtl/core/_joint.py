"""Rounds that all nodes of a process take at once, for a method whose ranks would all relay the same messages."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.messages import View
from dmtl.core.task import Task

__all__ = ["GatherHashes", "JointRounds", "Member", "Swap"]

Swap = Callable[[Sequence[bytes]], list[bytes]]
"""Sends message i to neighbouring process i, and returns what they have sent; nothing for a dead one.

Two processes are neighbours if a link joins two of their ranks. They are in ascending order.
"""

GatherHashes = Callable[[Mapping[int, bytes]], Mapping[int, bytes]]
"""From SHA-256 hashes that some ranks of this process announce to those of all processes; a collective call."""


class Member(NamedTuple):
    """A node of the process."""

    algorithm: Any
    task: Task
    view: View


class JointRounds(ABC):
    """Takes the place of ``send`` and ``step`` of all nodes of a process."""

    message_bytes = 0
    """The most bytes in a message between two processes."""

    @abstractmethod
    def __init__(self, members: Sequence[Member], process: NDArray[np.int64]) -> None:
        """``process`` (n,) has the process of each rank of the run."""

    @abstractmethod
    def play(self, states: Sequence[Any], round: int, swap: Swap) -> Sequence[Any]:
        """Return the states of the members after a round. All processes call ``swap`` equally often."""
