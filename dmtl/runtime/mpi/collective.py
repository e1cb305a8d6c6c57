"""The ``Collective`` of an MPI rank: it asks questions before round 0 by collective operations.

Theory of operation
-------------------
A rank whose file is missing must not leave the others waiting for its answer. So each answer is preceded by a record of
fixed size: whether the rank has failed, what it is asked, and how long its answer is. From the same table all ranks
conclude the same: to go on, or to leave and compare their errors (``handshake.agree``). A rank that fails takes part in
one more question, as a failure; ``close`` is the last one for those that do not.

Short answers are part of the record, so that only long ones need a second call. The first record has no room for an
answer: it has the same size in every release, so that ranks of different releases can tell each other apart.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from math import ceil
from typing import TYPE_CHECKING, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError, DmtlError
from dmtl.data.collective import Collective

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = ["ElsewhereError", "MpiCollective"]

LONGEST = 2**28
"""bytes of the answers of all ranks"""
SHORT = 2**13
"""The most bytes of an answer that is part of its record."""
ALL_SHORT = 2**17
"""The same for all ranks together, because unused room is sent too."""
_HEADER_BYTES = 16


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
        self._room = 0

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Return the answers of all ranks; raise ElsewhereError if one has failed."""
        from dmtl.runtime.mpi.shutdown import collective_setup

        assert self._open, f"{topic} is asked after the ranks have agreed"
        digest = int.from_bytes(hashlib.sha256(f"{topic} {SHORT} {ALL_SHORT}".encode()).digest()[:7], "little")
        table, beginnings = self._gather_records(digest, len(fact), fact)
        lengths = table[:, 1]
        if (lengths < 0).any():
            self._open = False
            raise ElsewhereError("another rank has failed")
        if (table[:, 0] != digest).any():
            self._open = False
            raise ConfigError(
                "the ranks run different things: other settings, or another version of dmtl. "
                "Start all ranks with the same command."
            )
        if lengths.sum() > LONGEST:
            self._open = False
            raise ConfigError(
                f"the processes would exchange {ceil(lengths.sum() / 2**20):,} MiB before round 0, for "
                f"{topic.partition(',')[0]!r}, and the limit is {LONGEST // 2**20} MiB. Lower the number of features, "
                f"classes or tasks, or run without mpirun, in one process."
            )
        if lengths.max() <= beginnings.shape[1]:
            return [answer[:length].tobytes() for answer, length in zip(beginnings, lengths, strict=True)]
        received = np.empty(int(lengths.sum()), np.uint8)
        starts = np.concatenate(([0], np.cumsum(lengths)[:-1]))
        with collective_setup(self._comm):
            self._comm.Allgatherv(np.frombuffer(fact, np.uint8), (received, (lengths.tolist(), starts.tolist())))
        view = received.data.toreadonly()  # Copies would double the memory that a large job needs here.
        answers = [view[start : start + length] for start, length in zip(starts, lengths, strict=True)]
        return cast("list[bytes]", answers) if lengths.min() > SHORT else [*map(bytes, answers)]

    def deliver(self, topic: str, messages: Sequence[bytes]) -> Sequence[bytes | bytearray]:
        """Return the message of each rank for this one; raise ElsewhereError if a rank has failed."""
        from dmtl.runtime.mpi._all_to_all import exchange_messages

        self.exchange(topic, b"")  # A process that has failed would not take part.
        return exchange_messages(self._comm, messages)

    def close(self, failed: bool = False) -> None:
        """Ask the last question; ``failed`` tells the others not to wait for this rank."""
        if self._open and failed:
            self._open = False
            self._gather_records(0, -1, b"")
        elif self._open:
            self.compare_and_close(b"")

    def compare_and_close(self, identity: bytes) -> bool:
        """Ask the last question, and return whether all ranks have this ``identity``."""
        identities = self.exchange("end", identity)
        self._open = False
        return len(set(identities)) == 1

    def _gather_records(self, digest: int, length: int, fact: bytes) -> tuple[NDArray[np.int64], NDArray[np.uint8]]:
        """Return (ranks, 2) the digest and the length of each rank, and the beginning of its answer."""
        from dmtl.runtime.mpi.shutdown import collective_setup

        record = np.array([digest, length], np.int64).tobytes() + fact[: self._room].ljust(self._room, b"\0")
        table = np.empty((self.size, len(record) // 8), np.int64)
        with collective_setup(self._comm):
            self._comm.Allgather(np.frombuffer(record, np.int64), table)
        self._room = min(SHORT, ALL_SHORT // self.size) // 8 * 8
        return table[:, :2], table.view(np.uint8)[:, _HEADER_BYTES:]
