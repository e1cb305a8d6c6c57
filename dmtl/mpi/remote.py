"""The edges of an asynchronous exchange between machines.

Theory of operation
-------------------
At most one message is in flight per edge. It is sent in synchronous mode, so its request completes only when the
receiver has begun to receive it; only then does the next one leave, with the newest content of that moment. Therefore a
slow receiver costs its sender neither memory nor time, and messages that were overtaken are never transmitted.

That makes one message in each round trip. Ranks that wait for news need one in each flight, so their edges have two
*lanes*, which are used in turn. Each has its own tag and at most one message in flight.

No method blocks or raises. Each method may be called in any round, and a call does whatever is possible now:
``Outgoing.progress`` and ``Incoming.read`` move the messages.

A neighbour with two messages in one lane, or one of another size, violates the protocol, and its edge is given up. If
messages have an optional part, there are frames of two sizes.

*Why not MPI_Put.* Over TCP it completes only when the target calls MPI too, and one towards a dead rank never does.
"""

from __future__ import annotations

import zlib
from itertools import cycle
from typing import Any, cast

import numpy as np
from mpi4py import MPI
from numpy.typing import DTypeLike, NDArray

from dmtl.core.mailbox import make_silence_marker
from dmtl.core.types import Mat
from dmtl.runtime.links.failures import DIED, FLOODS, list_failed_ranks

MAX_READS = 4
"""The maximum number of messages read from one neighbour per round, so that it cannot keep this rank busy for ever."""

_FRONT = 0
_LAST = 1
_CHECKSUM = -2
_BACK = -1
_MARGIN_WORDS = 2
"""The number of 64-bit words before the payload, and also after it."""


class Frame:
    """The buffer of one message.

    It holds a counter, a last-message flag, the payload, a checksum and the counter again.
    """

    def __init__(self, shape: tuple[int, int], dtype: DTypeLike) -> None:
        size = shape[0] * shape[1] * np.dtype(dtype).itemsize
        # The payload takes whole words, so that counters are aligned and all bytes have one type.
        payload_words = -(-size // 8)
        self.buffer = np.zeros(payload_words + 2 * _MARGIN_WORDS, np.int64)
        """The array that is transmitted."""
        self.payload: NDArray[Any] = (
            self.buffer[_MARGIN_WORDS:-_MARGIN_WORDS].view(np.uint8)[:size].view(dtype).reshape(shape)
        )
        """A view of the payload within the buffer, of shape (f, d)."""

    def seal(self, count: int, is_last: bool) -> None:
        """Write the counters, the last-message flag and the checksum around the payload. ``count`` is at least 1."""
        # The counter is at both ends, since a message may be cut or arrive in chunks.
        self.buffer[_FRONT] = self.buffer[_BACK] = count
        self.buffer[_LAST] = is_last
        self.buffer[_CHECKSUM] = self._compute_checksum()

    def count(self) -> int:
        """Return the counter of a received message, or 0 if the message is corrupt."""
        count = int(self.buffer[_FRONT])
        is_intact = count == self.buffer[_BACK] and self.buffer[_CHECKSUM] == self._compute_checksum()
        return count if is_intact else 0

    @property
    def is_last(self) -> bool:
        """Whether this is the last message of its sender."""
        return bool(self.buffer[_LAST])

    def _compute_checksum(self) -> int:
        # The counters alone would not show damage between them.
        return zlib.crc32(self.buffer[:_CHECKSUM].data)


def _make_frames(shape: tuple[int, int], dtype: DTypeLike, optional_words: int) -> dict[int, Frame]:
    """Return a frame for each length d that a message may have."""
    f, d = shape
    return {length: Frame((f, length), dtype) for length in (d - optional_words, d)}


class Outgoing:
    """The sending end of an asynchronous edge to a rank on another machine."""

    def __init__(
        self,
        comm: MPI.Intracomm,
        target: int,
        shape: tuple[int, int],
        dtype: DTypeLike,
        lanes: int = 1,
        optional_words: int = 0,
    ) -> None:
        self._frames = [_make_frames(shape, dtype, optional_words) for _ in range(lanes)]
        self._newest_message: Mat = self._frames[0][shape[1]].payload
        self._newest_message[-1, -1] = make_silence_marker(dtype)  # ``finish`` repeats this if nothing was ever sent.
        # A standard send may complete as soon as MPI has buffered the message, which reveals nothing about the
        # receiver.
        self._requests = [
            {
                length: cast(MPI.Prequest, comm.Ssend_init(frame.buffer, target, lane))
                for length, frame in frames.items()
            }
            for lane, frames in enumerate(self._frames)
        ]
        self._lane = 0
        self._count = self._sent_count = 0
        self._is_finishing = False
        self.is_done = False
        """Whether the last message has been received, or never will be."""

    def send(self, message: Mat) -> None:
        """Send ``message`` (f, d) as soon as possible. The array must remain valid until the next call."""
        self._newest_message = message
        self._count += 1
        self.progress()

    def finish(self) -> None:
        """Repeat the newest message and mark it as the last."""
        self._is_finishing = True
        self._count += 1
        self.progress()

    def progress(self) -> bool:
        """Send the newest message if the previous one of its lane has been received.

        Returns False if a message is still in flight or if the edge was already done, and otherwise True.
        """
        try:
            has_unsent_message = self._sent_count < self._count
            lanes = [self._requests[self._lane]] if has_unsent_message else self._requests
            if self.is_done or not all(request.Test() for lane in lanes for request in lane.values()):
                return False
            if has_unsent_message:
                self._sent_count = self._count
                # The message is copied, so that the caller may change its message while this one is in flight.
                length = self._newest_message.shape[1]
                frame = self._frames[self._lane][length]
                frame.payload[...] = self._newest_message
                frame.seal(self._count, self._is_finishing)
                lanes[0][length].Start()
                self._lane = (self._lane + 1) % len(self._frames)
            else:
                self.is_done = self._is_finishing
        except MPI.Exception:  # The receiver is dead.
            self.is_done = True
        return True

    def close(self) -> None:
        """Free the requests."""
        for lane in self._requests:
            for request in lane.values():
                request.Free()


class Incoming:
    """The receiving end of an asynchronous edge from a rank on another machine. It implements ``Source``."""

    def __init__(
        self,
        comm: MPI.Intracomm,
        source: int,
        shape: tuple[int, int],
        dtype: DTypeLike,
        lanes: int = 1,
        optional_words: int = 0,
    ) -> None:
        self._comm = comm
        self._tags = cycle(range(lanes))
        self._source = source
        frames = _make_frames(shape, dtype, optional_words)
        self._frames_by_size = {frame.buffer.nbytes: frame for frame in frames.values()}
        self._frame = frames[shape[1]]
        self.last_counter = 0
        self.only_first = False
        """Whether all messages but the first are left for later."""
        self._violation = ""
        self._request: MPI.Request | None = None
        """The request of the message that is being received, if any."""
        self.finished = False
        """Whether the message that was read last was its sender's last."""

    def read(self, out: Mat) -> bool:
        """Copy the newest intact message to ``out`` (f, d) and return True, or return False if none is new."""
        has_new_message = False
        for _ in range(MAX_READS):
            if not self._poll_frame():
                break
            count = self._frame.count()
            if count > self.last_counter:  # A frame with a wrong checksum has the count 0.
                self.last_counter = count
                self.finished = self._frame.is_last
                has_new_message = True
                length = self._frame.payload.shape[1]
                out[:, :length] = self._frame.payload
                out[:, length:] = 0
        return has_new_message

    def describe_failure(self) -> str:
        """Return the reason why no more messages will arrive, or an empty string while the edge works."""
        return self._violation or (DIED if self._source in list_failed_ranks(self._comm) else "")

    def _poll_frame(self) -> bool:
        """Advance the receipt of the next message, and return whether the frame now holds a complete one."""
        if self.finished or self._violation or (self.only_first and self.last_counter):
            return False
        try:
            if self._request is None:
                self._request = self._start_receive()
            if self._request is None or not self._request.Test():
                return False
        except MPI.Exception:
            self._violation = DIED
            return False
        self._request = None
        return True

    def _start_receive(self) -> MPI.Request | None:
        """Start to receive the next message and return its request, or None if none has come.

        The result is also None if the message is malformed or a second one has come. The edge has then failed for good.
        """
        status = MPI.Status()
        message = self._comm.Improbe(self._source, MPI.ANY_TAG, status)
        if message is None:
            return None
        if self._comm.Iprobe(self._source, status.Get_tag()):  # A second one came before the first was received.
            self._violation = FLOODS
        elif status.Get_tag() != next(self._tags) or status.Get_elements(MPI.BYTE) not in self._frames_by_size:
            self._violation = "sent a message of another size or kind"
        else:
            self._frame = self._frames_by_size[status.Get_elements(MPI.BYTE)]
            return message.Irecv(self._frame.buffer)
        return None
