"""The edges of an asynchronous exchange between ranks that share memory.

Theory of operation
-------------------
Each rank has a segment of shared memory that only it writes: a header of counters and two slots. Readers copy from it
whenever they like. No process waits or takes a lock.

It is a sequence lock (Lamport, "Concurrent reading and writing", Communications of the ACM 20(11), 1977). Messages 1,
2, 3 ... go to the two slots in turn. The writer sets ``begun`` to the message's number before it touches the slot and
``whole`` after the slot is full. A reader copies the slot of message ``whole`` and then reads ``begun``: if the writer
has begun message ``whole`` + 2 meanwhile, it was writing into that slot and the copy may be torn, so the reader tries
again. Differences from the paper: with two slots a reader is disturbed only by a writer that sends two messages during
one copy.

Invariants: a header and its slots have one writer; a full memory barrier separates every access to a counter from the
accesses to the slots, on both sides, or a processor might reorder them.

*Why no messages here.* A copy needs no action of the neighbour, so one that computes for a long time or has stopped
costs nothing, and all that a round asks of MPI is a memory barrier.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core.errors import TransportError
from dmtl.core.mailbox import silence
from dmtl.core.types import Block, Mat
from dmtl.runtime.links._processes import watch_process
from dmtl.runtime.links.failures import DIED, pid_space

if TYPE_CHECKING:
    from mpi4py import MPI

__all__ = ["Reader", "SharedMemory", "Writer", "segment_size"]

Fence = Callable[[], object]
"""A full memory barrier: no load and no store crosses it, on any processor."""

HEADER = 64
"""Bytes in front of the slots: a cache line of counters."""
_BEGUN, _WHOLE, _LAST, _ROWS, _PID, _PID_SPACE = range(6)

TRIES = 8
"""Torn copies after which a reader leaves a message for its next round."""


def segment_size(rows: int, shape: tuple[int, int], dtype: DTypeLike) -> int:
    """Return the bytes of a header and two slots of ``rows`` messages of ``shape`` (f, d), in whole cache lines."""
    size = HEADER + 2 * rows * shape[0] * shape[1] * np.dtype(dtype).itemsize
    return -(-size // HEADER) * HEADER


def _slots(segment: NDArray[np.uint8], rows: int, shape: tuple[int, int], dtype: DTypeLike) -> NDArray[Any]:
    """Return the slots (2, rows, f, d) of a segment."""
    size = segment_size(rows, shape, dtype) - HEADER
    numbers = 2 * rows * shape[0] * shape[1]
    return segment[HEADER : HEADER + size].view(dtype)[:numbers].reshape(2, rows, *shape)


class Writer:
    """The only process that writes a segment."""

    def __init__(
        self, segment: NDArray[np.uint8], rows: int, shape: tuple[int, int], dtype: DTypeLike, fence: Fence
    ) -> None:
        """``segment``: ``segment_size(rows, shape, dtype)`` bytes; ``rows``: 1, or one per target."""
        self.count = 0
        """messages sent"""
        self._header = segment[:HEADER].view(np.int64).data  # A memoryview reads one number quicker than an array.
        self._slots = _slots(segment, rows, shape, dtype)
        self._fence = fence
        self._slots[0, :, -1, -1] = silence(dtype)  # ``finish`` repeats this if nothing was ever sent.
        for index, number in enumerate((0, 0, 0, rows, os.getpid(), pid_space())):
            self._header[index] = number

    def send(self, messages: Mat | Block) -> None:
        """Publish one message (f, d) for all targets, or (rows, f, d), one for each target."""
        self.count += 1
        self._header[_BEGUN] = self.count
        self._fence()  # The counter must be visible before the slot changes, and the slot before the next counter.
        self._slots[self.count & 1] = messages
        self._fence()
        self._header[_WHOLE] = self.count

    def finish(self) -> None:
        """Repeat the newest message and mark it as the last."""
        self._header[_LAST] = self.count + 1
        self.send(self._slots[self.count & 1])


class Reader:
    """A process that reads another one's segment, a ``Source``."""

    def __init__(
        self, segment: NDArray[np.uint8], index: int, shape: tuple[int, int], dtype: DTypeLike, fence: Fence
    ) -> None:
        """``index``: which row is for this reader, where the writer has one per target."""
        self._header = segment[:HEADER].view(np.int64).data
        same_space = self._header[_PID_SPACE] == pid_space()  # Otherwise the number means another process, or none.
        self._process = watch_process(self._header[_PID]) if same_space else None
        self.seen = 0
        """the number of the message that was read last"""
        self.finished = False
        """whether that was the writer's last"""
        rows = self._header[_ROWS]
        self._malformed = not (rows == 1 or rows > index) or segment_size(rows, shape, dtype) > len(segment)
        """whether the segment has another layout than an honest writer's"""
        if self._malformed:  # An empty one is read, so that no method needs to ask.
            segment = np.zeros(segment_size(1, shape, dtype), np.uint8)
            rows = 1
            self._header = segment[:HEADER].view(np.int64).data
        self._slots = _slots(segment, rows, shape, dtype)[:, index if rows > 1 else 0]
        self._copy = np.empty(shape, dtype)
        self._fence = fence

    def read(self, out: Mat) -> bool:
        """Copy the newest message to ``out`` (f, d); return False, and leave ``out`` as it is, if there is none."""
        for _ in range(TRIES):
            message = self._header[_WHOLE]
            if message == self.seen:
                return False
            self._fence()
            self._copy[...] = self._slots[message & 1]  # It does not go to ``out``, because it may be torn.
            self._fence()
            # Two slots: message + 1 went to the other one, and only message + 2 overwrites what was copied.
            if self._header[_BEGUN] < message + 2:
                out[...] = self._copy
                self.seen = message
                self.finished = self._header[_LAST] == message
                return True
        return False

    def failure(self) -> str:
        """Return why no message will come any more, as far as is known; empty while one may."""
        if self._malformed:
            return "laid out its memory in another way"
        return DIED if self._process and self._process.has_ended() else ""


class SharedMemory:
    """An MPI window with a segment for each rank of this machine, which all of them may read."""

    def __init__(self, comm: MPI.Intracomm, size: int) -> None:
        """``size``: bytes of this rank's own segment. Collective over ``comm``.

        Raises TransportError where there is not so much shared memory.
        """
        from mpi4py import MPI

        self._comm = cast("MPI.Intracomm", comm.Split_type(MPI.COMM_TYPE_SHARED))
        info = MPI.Info.Create({"alloc_shared_noncontig": "true"})  # A segment lies near its owner's core.
        try:
            self._window = MPI.Win.Allocate_shared(size, 1, info, self._comm)
        except MPI.Exception as error:
            raise TransportError(
                f"the {self._comm.size} ranks of this machine cannot share {size} bytes each: {error}. "
                f"Give it more shared memory (/dev/shm), share a smaller model, or use the synchronous transport."
            ) from error
        info.Free()
        self._window.Lock_all(MPI.MODE_NOCHECK)
        ranks = MPI.Group.Translate_ranks(self._comm.group, None, comm.group)
        self.local_rank = {rank: index for index, rank in enumerate(ranks)}
        """rank of ``comm`` -> its segment, for all ranks of this machine"""
        self.fence = self._window.Sync
        """a full memory barrier; local"""

    def segment(self, rank: int) -> NDArray[np.uint8]:
        """Return the segment of a rank of this machine; it shows every later write."""
        memory: NDArray[np.uint8] = np.asarray(self._window.Shared_query(self.local_rank[rank])[0])
        return memory

    def barrier(self) -> None:
        """Wait until every rank of this machine has prepared its segment; collective."""
        self.fence()
        self._comm.Barrier()
        self.fence()

    def close(self) -> None:
        """Free the memory; collective, so all ranks of this machine must be alive."""
        self._window.Unlock_all()
        self._window.Free()
        self._comm.Free()
