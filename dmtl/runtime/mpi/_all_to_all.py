"""All-to-all exchanges of messages, for use before round 0."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from mpi4py import MPI

from dmtl.runtime.links._clock import pause_polling, read_waiting_clock
from dmtl.runtime.mpi.shutdown import guard_collective_calls

__all__ = ["exchange_messages", "gather_directly"]

_TAG = 7002
_GATHER_TAG = 7003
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


def gather_directly(comm: MPI.Intracomm, message: bytes, max_bytes: int) -> list[bytes]:
    """Send ``message`` to all processes at once, and return that of each. The call is collective.

    A message of more than ``max_bytes`` is not received, and counts as empty.
    """
    buffers = {comm.rank: bytearray(message)}
    status = MPI.Status()
    start_time = read_waiting_clock()
    with guard_collective_calls(comm):
        requests = [comm.Isend(message, target, _GATHER_TAG) for target in range(comm.size) if target != comm.rank]
        while len(buffers) < comm.size:
            pause_polling(read_waiting_clock() - start_time)
            for source in range(comm.size):
                if source not in buffers and (match := comm.Improbe(source, _GATHER_TAG, status)) is not None:
                    length = status.Get_elements(MPI.BYTE)
                    buffers[source] = bytearray(length if length <= max_bytes else 0)
                    if length <= max_bytes:
                        requests.append(match.Irecv(buffers[source]))
        MPI.Request.Waitall(requests)
    return [bytes(buffers[source]) for source in range(comm.size)]


def _split_into_blocks(message: bytes | bytearray) -> list[memoryview]:
    return [memoryview(message)[start : start + _BLOCK_BYTES] for start in range(0, len(message), _BLOCK_BYTES)]
