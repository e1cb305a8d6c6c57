"""The bytes of one message between machines, and what they must look like to be accepted."""

from __future__ import annotations

import zlib
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

__all__ = ["Frame"]

_FRONT = 0
_LAST = 1
_CHECKSUM = -2
_BACK = -1
_AROUND = 2
"""64-bit words before the payload, and after it"""


class Frame:
    """A buffer for one message: counter, whether it is the last, payload, checksum, counter."""

    def __init__(self, shape: tuple[int, int], dtype: DTypeLike) -> None:
        size = shape[0] * shape[1] * np.dtype(dtype).itemsize
        # Whole words, so that counters are aligned and all bytes have one type.
        filled = -(-size // 8)
        self.buffer = np.zeros(filled + 2 * _AROUND, np.int64)
        """what is transmitted"""
        self.payload: NDArray[Any] = self.buffer[_AROUND:-_AROUND].view(np.uint8)[:size].view(dtype).reshape(shape)
        """(f, d)"""

    def seal(self, count: int, last: bool) -> None:
        """Write everything but the payload; ``count`` is at least 1."""
        # At both ends, since a message may be cut or arrive in chunks.
        self.buffer[_FRONT] = self.buffer[_BACK] = count
        self.buffer[_LAST] = last
        self.buffer[_CHECKSUM] = self._checksum()

    def count(self) -> int:
        """Return the counter of a received message; 0 if any byte of it is wrong."""
        count = int(self.buffer[_FRONT])
        intact = count == self.buffer[_BACK] and self.buffer[_CHECKSUM] == self._checksum()
        return count if intact else 0

    @property
    def last(self) -> bool:
        """Whether its sender sends no more."""
        return bool(self.buffer[_LAST])

    def _checksum(self) -> int:
        # The counters alone would not show damage between them.
        return zlib.crc32(self.buffer[:_CHECKSUM].data)
