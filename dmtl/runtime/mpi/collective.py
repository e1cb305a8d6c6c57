"""The ``Collective`` of an MPI rank: it asks questions before round 0 by collective operations.

Theory of operation
-------------------
A rank whose file is missing must not leave the others waiting for its answer. So each answer is preceded by a record of
fixed size: whether the rank has failed, what it is asked, and how long its answer is. From the same table all ranks
conclude the same: to go on, or to leave and compare their errors (``handshake.agree``). A rank that fails takes part in
one more question, as a failure; ``close`` is the last one for those that do not.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from math import ceil
from typing import TYPE_CHECKING

import numpy as np

from dmtl.core.errors import ConfigError, DmtlError
from dmtl.data.collective import Collective

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = ["ElsewhereError", "MpiCollective"]

LONGEST = 2**28
"""bytes of the answers of all ranks"""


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
        from dmtl.runtime.mpi.shutdown import collective_setup

        assert self._open, f"{topic} is asked after the ranks have agreed"
        digest = int.from_bytes(hashlib.sha256(topic.encode()).digest()[:7], "little")
        table = self._records(digest, len(fact))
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
        received = np.empty(int(lengths.sum()), np.uint8)
        starts = np.concatenate(([0], np.cumsum(lengths)[:-1]))
        with collective_setup(self._comm):
            self._comm.Allgatherv(np.frombuffer(fact, np.uint8), (received, (lengths.tolist(), starts.tolist())))
        return [received[start : start + length].tobytes() for start, length in zip(starts, lengths, strict=True)]

    def deliver(self, topic: str, messages: Sequence[bytes]) -> Sequence[bytes | bytearray]:
        """Return the message of each rank for this one; raise ElsewhereError if a rank has failed."""
        from dmtl.runtime.mpi._all_to_all import exchange_messages

        self.exchange(topic, b"")  # A process that has failed would not take part.
        return exchange_messages(self._comm, messages)

    def close(self, failed: bool = False) -> None:
        """Ask the last question; ``failed`` tells the others not to wait for this rank."""
        if not self._open:
            return
        if failed:
            self._open = False
            self._records(0, -1)
        else:
            self.exchange("end", b"")
            self._open = False

    def _records(self, digest: int, length: int) -> np.ndarray[tuple[int, int], np.dtype[np.int64]]:
        from dmtl.runtime.mpi.shutdown import collective_setup

        table = np.empty((self._comm.size, 2), np.int64)
        with collective_setup(self._comm):
            self._comm.Allgather(np.array([digest, length], np.int64), table)
        return table
