"""The cost of encrypting a TCP edge with AES-GCM, beside that of the HMAC-SHA256 tag of release 0.4.0.

    python benchmarks/speed/edge_encryption.py [--repeats 7]

One process sends messages through a link on loopback and receives them. The figures are medians of its processor time
for both ends, with the two protections in turns.
"""

from __future__ import annotations

import hmac
import os
import socket
import sys
from functools import partial
from pathlib import Path
from statistics import median
from time import process_time
from unittest.mock import patch

from dmtl.runtime.links import link

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import alternated, parser, table

SIZES = (80, 8_000, 800_000, 32_000_000)
TAG_BYTES = 32


class Tag:
    """The protection of release 0.4.0 in the place of the cipher: an HMAC over number, kind and payload."""

    def __init__(self, key: bytes) -> None:
        self._keyed = hmac.new(key, digestmod="sha256")
        self._frames = 0

    def encrypt(self, kind: int, payload: bytes, output: bytearray) -> None:
        output += payload
        output += self._next_tag(kind, payload)

    def decrypt(self, kind: int, frame: memoryview) -> bytes | None:
        payload = bytes(frame[:-TAG_BYTES])
        return payload if hmac.compare_digest(frame[-TAG_BYTES:], self._next_tag(kind, payload)) else None

    def _next_tag(self, kind: int, payload: bytes) -> bytes:
        tag = self._keyed.copy()
        tag.update(self._frames.to_bytes(8, "little") + bytes([kind]))
        tag.update(payload)
        self._frames += 1
        return tag.digest()


def time_cipher(size: int) -> float:
    """Return the processor seconds in which a message of that size is sent and received."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        sender = link.Link(link.Keyed(socket.create_connection(server.getsockname()), b"there", b"back"), size)
        receiver = link.Link(link.Keyed(server.accept()[0], b"back", b"there"), size)
    message = os.urandom(size)
    count = min(2000, max(2, 50_000_000 // size))
    start = process_time()
    for _ in range(count):
        sender.send(message)
        while (received := receiver.receive()) is None and not receiver.failure:
            sender.progress()
    seconds = process_time() - start
    assert received == message
    sender.close()
    receiver.close()
    return seconds / count


def time_tag(size: int) -> float:
    """Return the same with the tag."""
    with patch.multiple(link, Cipher=Tag, encrypted_length=lambda length: length + TAG_BYTES):
        return time_cipher(size)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--repeats", type=int, default=7, help="turns of each protection")
    repeats = flags.parse_args().repeats
    rows = []
    for size in SIZES:
        pairs = alternated(repeats, partial(time_tag, size), partial(time_cipher, size))
        tag, cipher = (median(seconds) for seconds in zip(*pairs, strict=True))
        rows.append([f"{size:,}", f"{tag * 1e6:,.0f}", f"{cipher * 1e6:,.0f}", f"{cipher / tag:.2f}"])
    print(table(["bytes of a message", "tag, µs", "AES-GCM, µs", "ratio"], rows))


if __name__ == "__main__":
    main()
