"""An all-to-all exchange of messages of any length, for use before round 0."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from mpi4py import MPI

from dmtl.mpi.shutdown import guard_collective_calls

_TAG = 7002
_BLOCK_BYTES = 2**30
"""Before version 4, MPI counts in 32 bits. That rules out Alltoallv, whose offsets span all messages."""


def exchange_messages(comm: MPI.Intracomm, messages: Sequence[bytes]) -> list[bytes | bytearray]:
    """Send ``messages[k]`` to process k, and return the message that each process sent here. The call is collective."""
    lengths = np.empty(comm.size, np.uint64)
    buffers: list[bytes | bytearray] = [*messages]
    requests = []
    with guard_collective_calls(comm):
        comm.Alltoall(np.array([*map(len, messages)], np.uint64), lengths)
        for step in range(1, comm.size):
            source = (comm.rank - step) % comm.size
            target = (comm.rank + step) % comm.size
            buffers[source] = bytearray(int(lengths[source]))
            requests += [comm.Irecv(block, source, _TAG) for block in _split_into_blocks(buffers[source])]
            requests += [comm.Isend(block, target, _TAG) for block in _split_into_blocks(messages[target])]
        MPI.Request.Waitall(requests)
    return buffers


def _split_into_blocks(message: bytes | bytearray) -> list[memoryview]:
    return [memoryview(message)[start : start + _BLOCK_BYTES] for start in range(0, len(message), _BLOCK_BYTES)]
