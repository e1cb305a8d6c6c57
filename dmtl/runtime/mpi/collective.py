"""The ``Collective`` of an MPI rank: it asks questions before round 0 by collective operations.

Theory of operation
-------------------
A rank whose file is missing must not leave the others waiting for its answer. So each answer is preceded by a record of
fixed size: whether the rank has failed, what it is asked, and how long its answer is. From the same table all ranks
conclude the same: to go on, or to leave and compare their errors (``handshake.agree``). A rank that fails takes part in
one more question, as a failure; ``close`` is the last one for those that do not.

The answers follow in a second call, at their true lengths, once all ranks have checked the claimed lengths against
``LONGEST``. The record has the same size in every release, so that ranks of different releases can tell each other
apart.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from itertools import accumulate
from math import ceil
from typing import TYPE_CHECKING, cast

import numpy as np

from dmtl.core.errors import ConfigError, DmtlError
from dmtl.data.collective import Collective

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = ["ElsewhereError", "MpiCollective", "gather_contents", "gather_records"]

LONGEST = 2**28
"""bytes of the answers of all ranks"""
_LARGEST_COPY = 2**13
"""Longer answers are views of one buffer, because copies would double the memory that a large job needs."""
_PROTOCOL = "true lengths"
"""Part of each digest. It must change with the calls that follow a record, which other releases would not match."""
_FAILED = -1


class ElsewhereError(DmtlError):
    """Another rank has failed, and says why."""


class MpiCollective(Collective):
    """A rank of an MPI job that plans its run."""

    delivers = True

    def __init__(self, comm: MPI.Intracomm) -> None:
        """All ranks of ``comm`` take part."""
        super().__init__(comm.rank, comm.size)
        self._comm = comm
        self._open = True

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Return the answers of all ranks; raise ElsewhereError if one has failed."""
        assert self._open, f"{topic} is asked after the ranks have agreed"
        digest = int.from_bytes(hashlib.sha256(f"{topic} {_PROTOCOL}".encode()).digest()[:7], "little")
        digests, lengths = gather_records(self._comm, digest, len(fact))
        if min(lengths) < 0:
            self._open = False
            raise ElsewhereError("another rank has failed")
        if set(digests) != {digest}:
            self._open = False
            raise ConfigError(
                "the ranks run different things: other settings, or another version of dmtl. "
                "Start all ranks with the same command."
            )
        if sum(lengths) > LONGEST:
            self._open = False
            raise ConfigError(
                f"the processes would exchange {ceil(sum(lengths) / 2**20):,} MiB before round 0, for "
                f"{topic.partition(',')[0]!r}, and the limit is {LONGEST // 2**20} MiB. Lower the number of features, "
                f"classes or tasks, or run without mpirun, in one process."
            )
        answers = gather_contents(self._comm, fact, lengths)
        return cast("list[bytes]", answers) if min(lengths) > _LARGEST_COPY else [*map(bytes, answers)]

    def deliver(self, topic: str, messages: Sequence[bytes]) -> Sequence[bytes | bytearray]:
        """Return the message of each rank for this one; raise ElsewhereError if a rank has failed."""
        from dmtl.runtime.mpi._all_to_all import exchange_messages

        self.exchange(topic, b"")  # A process that has failed would not take part.
        return exchange_messages(self._comm, messages)

    def close(self, failed: bool = False) -> None:
        """Ask the last question; ``failed`` tells the others not to wait for this rank."""
        if self._open and failed:
            self._open = False
            gather_records(self._comm, 0, _FAILED)
        elif self._open:
            self.compare_and_close(b"")

    def compare_and_close(self, identity: bytes) -> bool:
        """Ask the last question, and return whether all ranks have this ``identity``."""
        identities = self.exchange("end", identity)
        self._open = False
        return len(set(identities)) == 1


def gather_records(comm: MPI.Intracomm, first: int, second: int) -> tuple[list[int], list[int]]:
    """Return the first and the second number of every rank, as Python's integers, whose sums cannot overflow."""
    from dmtl.runtime.mpi.shutdown import collective_setup  # This loads MPI.

    table = np.empty((comm.size, 2), np.int64)
    with collective_setup(comm):
        comm.Allgather(np.array([first, second], np.int64), table)
    return table[:, 0].tolist(), table[:, 1].tolist()


def gather_contents(comm: MPI.Intracomm, content: bytes, lengths: Sequence[int]) -> list[memoryview]:
    """Return the content of every rank, read-only. All ranks pass the same ``lengths``, which they have checked."""
    from dmtl.runtime.mpi.shutdown import collective_setup

    *starts, total = accumulate(lengths, initial=0)
    received = np.zeros(total, np.uint8)  # A rank that sends less than it claims must not expose stale memory.
    if total:
        with collective_setup(comm):
            comm.Allgatherv(np.frombuffer(content, np.uint8), (received, (lengths, starts)))
    view = received.data.toreadonly()
    return [view[start : start + length] for start, length in zip(starts, lengths, strict=True)]
