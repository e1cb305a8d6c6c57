"""One edge over TCP: encrypted frames of fixed kinds and sizes on a socket that never blocks.

Theory of operation
-------------------
A frame is one byte for its kind, and an encrypted payload whose length follows from the kind. So a receiver knows how
much may come before it reads, and a neighbour that sends anything else loses its edge. At most one message more than
the present one is read ahead; the rest stays in the socket, and a flood stops at the sender.

Every frame passes through the cipher of its direction (``_cipher``). So a frame that was changed, repeated, left out,
moved, sent back or taken from another connection ends the edge, before anything in it is used. The network sees the
kind, the length and the time of a frame.

TCP keeps frames in order, so the n-th message on a link belongs to the n-th round in which the link is used, and no
round number is sent.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from time import monotonic, sleep

from dmtl.runtime.links._cipher import Cipher, encrypted_length
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links.failures import DIED, DROPPED

__all__ = ["FORGED", "Keyed", "Link"]

FORGED = "sent something that is not authentic, or the network has changed it"

_MESSAGE, _HEARTBEAT, _END, _DROP = range(4)
_CHAIN_BYTES = 2
_READ = 2**20
_PAUSE = 1e-3


class Keyed(socket.socket):
    """A connection whose ends have proved themselves, with the keys of its two directions."""

    def __init__(self, connection: socket.socket, sending: bytes, receiving: bytes) -> None:
        """Take over a ``connection``."""
        timeout = connection.gettimeout()
        super().__init__(fileno=connection.detach())
        self.settimeout(timeout)
        self.sending = Cipher(sending)
        self.receiving = Cipher(receiving)


class Link:
    """One end of an edge between two processes."""

    def __init__(self, connection: Keyed, size: int) -> None:
        """``size``: bytes of a message."""
        connection.setblocking(False)
        with suppress(OSError):  # Some systems refuse it once the other end has gone, which reading will show.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = connection
        payloads = {_MESSAGE: size, _HEARTBEAT: _CHAIN_BYTES, _END: 0, _DROP: 0}
        self._lengths = {kind: 1 + encrypted_length(length) for kind, length in payloads.items()}
        """kind -> bytes of a whole frame"""
        self._ahead = 2 * max(self._lengths.values())
        """bytes that are read before they are needed"""
        self._outgoing = bytearray()
        self._incoming = bytearray()
        self._closed = ""
        self.failure = ""
        """why no message will come any more; empty while one may"""
        self.finished = False
        """whether the other end has sent its last message"""
        self.last_sign = read_waiting_clock()
        """when anything arrived last"""
        self.chain = 0
        """number of waiting ranks behind the neighbour, by its last heartbeat"""

    def fileno(self) -> int:
        """Return the file descriptor, to wait for."""
        return self._socket.fileno()

    @property
    def flushed(self) -> bool:
        """Whether everything sent has left this process."""
        return not self._outgoing or bool(self.failure)

    def send(self, message: bytes) -> None:
        """Send a message; returns at once."""
        self._send(_MESSAGE, message)

    def heartbeat(self, chain: int) -> None:
        """Tell the neighbour that this rank waits, with ``chain`` waiting ranks behind it."""
        self._send(_HEARTBEAT, min(chain, 2**15).to_bytes(_CHAIN_BYTES, "little"))

    def receive(self) -> bytes | None:
        """Return the next message; None if it has not arrived, or never will."""
        self.progress()
        while self._incoming:
            kind = self._incoming[0]
            if kind not in self._lengths:
                self._fail("sent something that is no message")
                return None
            end = self._lengths[kind]
            if len(self._incoming) < end:
                break
            with memoryview(self._incoming)[1:end] as encrypted:
                payload = self._socket.receiving.decrypt(kind, encrypted)
            del self._incoming[:end]
            if payload is None:
                self._fail(FORGED)
                return None
            if kind == _MESSAGE:
                return payload
            if kind == _HEARTBEAT:
                self.chain = int.from_bytes(payload, "little")
            elif kind == _DROP:
                self._fail(DROPPED)
            else:
                self.finished = True
        if self._closed:
            self._fail(self._closed)
        return None

    def wait(self, seconds: float) -> bytes | None:
        """Return the next message, for which it waits up to ``seconds``; None if it does not come."""
        end = monotonic() + seconds
        while (message := self.receive()) is None and not self.failure and monotonic() < end:
            sleep(_PAUSE)
        return message

    def progress(self) -> None:
        """Send and receive as much as is possible without waiting."""
        if self.failure:
            return
        try:
            while self._outgoing:
                del self._outgoing[: self._socket.send(self._outgoing)]
        except BlockingIOError:
            pass
        except OSError:  # Reading finds that out too, after the neighbour's last frames.
            self._outgoing.clear()
        try:
            while len(self._incoming) < self._ahead and not self._closed:
                received = self._socket.recv(min(_READ, self._ahead))
                self._incoming += received
                self.last_sign = read_waiting_clock()
                if not received:
                    self._closed = DIED
        except BlockingIOError:
            pass
        except OSError:
            self._closed = DIED

    def finish(self) -> None:
        """Tell the neighbour that no message follows."""
        self._send(_END, b"")

    def drop(self) -> None:
        """Close the connection, and tell a neighbour that wakes up later that this rank has not died."""
        self._send(_DROP, b"")
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()
        self.failure = self.failure or "was closed"

    def _send(self, kind: int, payload: bytes) -> None:
        if not self.failure:
            self._outgoing.append(kind)
            self._socket.sending.encrypt(kind, payload, self._outgoing)
            self.progress()

    def _fail(self, why: str) -> None:
        self.failure = self.failure or why
        self._outgoing.clear()
        self._incoming.clear()
        self._socket.close()
