"""How a rank that is not in this MPI job gets an edge to its neighbours while these run.

Theory of operation
-------------------
A rank that others may connect to listens on a port, and has a secret key (``contacts``). From it follows the key of
each edge. The rank that arrives and its neighbour show each other that they have that key and run the same experiment:

    arriving    its rank, a random number, HMAC("hello")
    neighbour   a random number, HMAC("challenge")
    arriving    HMAC("proof")
    neighbour   the first round of the edge, HMAC("welcome"); then its last message

The last three HMACs and the keys of the two directions of the ``Link`` are made with a secret of this connection: an
HMAC over both random numbers, both ranks and the experiment. So nothing that was recorded is of use on another
connection, in the other direction or in another step.

The neighbour answers between two of its rounds, and decides by itself from which round on the edge is used. So nothing
has to be agreed, and no other rank notices. The rank that arrives begins with the earliest of these rounds, and its
later neighbours wait for it. Only ``reach`` and ``ask`` wait; they run in the rank that arrives, and no other rank
waits for it before it has asked.

*Strangers* get no byte. In a round a rank accepts at most ``MOST`` connections and reads 68 bytes of each. It keeps at
most ``MOST`` that have not said hello, for ``LONGEST`` seconds. The oldest makes room for a new one, so silent
connections keep no neighbour out. Of those that have said hello it keeps ``EACH`` for a rank.

*Not covered.* The key proves that somebody may read the files of this user. A Byzantine rank of the same user may read
them too, and take the place of a dead rank.
"""

from __future__ import annotations

import hmac
import secrets
import socket
from collections import Counter
from collections.abc import Container
from contextlib import suppress
from time import monotonic
from typing import NamedTuple

from dmtl.runtime.links.contacts import Contact
from dmtl.runtime.links.link import Keyed

__all__ = ["SEAT", "Arrivals", "Reached", "ask", "edge_key", "reach"]

SEAT = "DMTL_SEAT"
"""Environment variable that tells a rank its place in a network without MPI."""
MOST = 64
"""Connections that may be open without having said hello."""
EACH = 2
"""Connections in the name of one rank that may be in the middle of the handshake."""
LONGEST = 10.0
"""Seconds in which a connection must say hello, and for which a rank that is not expected may wait."""
CONNECT = 5.0
"""Seconds in which a host must answer."""
TRIES = 3
"""Connections to a port that hangs up: it may have made room before the hello arrived."""

_NONCE, _RANK, _ROUND, _MAC = 32, 4, 8, 32
_HELLO = _RANK + _NONCE + _MAC


class Reached(NamedTuple):
    """A connection to a neighbour that has proved itself, and has not been asked yet to take this rank in."""

    connection: Keyed
    secret: bytes


def edge_key(key: str, rank: int) -> bytes:
    """Return the key with which ``rank`` proves itself to the owner of a ``key``."""
    return _mac(bytes.fromhex(key), "edge", rank.to_bytes(_RANK, "little"))


def reach(contact: Contact, key: bytes, rank: int, neighbour: int, identity: str, patience: float) -> Reached | None:
    """Connect ``rank``, whose ``edge_key`` is ``key``, to a neighbour; None if that is at none of its addresses."""
    for address in contact.routes():
        for _ in range(TRIES):
            try:
                connection = socket.create_connection((address, contact.port), CONNECT)
            except OSError:
                break
            with connection:
                nonce = secrets.token_bytes(_NONCE)
                try:
                    connection.settimeout(patience or None)
                    connection.sendall(rank.to_bytes(_RANK, "little") + nonce + _mac(key, "hello", nonce))
                    answer = _read(connection, _NONCE + _MAC)
                except ConnectionError:
                    continue
                except OSError:
                    break
                secret = _secret(key, nonce + answer[:_NONCE], rank, neighbour, identity)
                if not hmac.compare_digest(answer[_NONCE:], _mac(secret, "challenge")):
                    break
                return Reached(Keyed(connection, _mac(secret, "inwards"), _mac(secret, "outwards")), secret)
    return None


def ask(reached: Reached) -> int | None:
    """Ask a neighbour to take this rank in; return the first round of the edge, None if it does not."""
    connection, secret = reached
    with suppress(OSError):
        connection.sendall(_mac(secret, "proof"))
        answer = _read(connection, _ROUND + _MAC)
        if hmac.compare_digest(answer[_ROUND:], _mac(secret, "welcome", answer[:_ROUND])):
            return int.from_bytes(answer[:_ROUND], "little")
    connection.close()
    return None


class Arrivals:
    """The open port of a rank that runs, and the connections that have not been taken in yet."""

    def __init__(self, listener: socket.socket, contact: Contact, rank: int, identity: str) -> None:
        """``identity``: digest of what all ranks have in common."""
        listener.setblocking(False)
        self._listener, self.contact = listener, contact
        self._rank, self._identity = rank, identity
        self._open: list[_Visitor] = []
        """the oldest first"""

    def proven(self, expected: Container[int]) -> list[tuple[int, Keyed, bytes]]:
        """Return (rank, connection, secret) of the ranks in ``expected`` that have shown their proof; never waits."""
        with suppress(OSError):  # nobody is there, or the port is closed
            for _ in range(MOST):
                self._open.append(_Visitor(self._listener.accept()[0]))
        if not self._open:
            return []
        found, kept, counts = dict[int, tuple[int, Keyed, bytes]](), [], Counter[int | None]()
        for visitor in reversed(self._open):
            sound = self._hear(visitor)
            rank, secret = visitor.rank, visitor.secret
            if sound and visitor.proved and rank is not None and rank in expected and rank not in found:
                found[rank] = rank, Keyed(visitor.connection, _mac(secret, "outwards"), _mac(secret, "inwards")), secret
            # One that has proved itself stays, because this rank may not have noticed yet that the old process is dead.
            elif sound and monotonic() < visitor.deadline and counts[rank] < (MOST if rank is None else EACH):
                counts[rank] += 1
                kept.append(visitor)
            else:
                visitor.connection.close()
        self._open = kept[::-1]
        return list(found.values())

    def welcome(self, secret: bytes, rank: int, first: int) -> bytes:
        """Return the answer to a rank that is taken in from round ``first`` on; its message follows."""
        round = first.to_bytes(_ROUND, "little")
        return round + _mac(secret, "welcome", round)

    def close(self) -> None:
        """Close the port."""
        while self._open:
            self._open.pop().connection.close()
        self._listener.close()

    def _hear(self, visitor: _Visitor) -> bool:
        """Take the steps of the handshake that are possible now; return whether the visitor may stay."""
        try:
            if visitor.rank is None and (hello := visitor.read(_HELLO)):
                rank, theirs = int.from_bytes(hello[:_RANK], "little"), hello[_RANK:-_MAC]
                key, ours = edge_key(self.contact.key, rank), secrets.token_bytes(_NONCE)
                if not hmac.compare_digest(hello[-_MAC:], _mac(key, "hello", theirs)):
                    return False
                visitor.rank, visitor.secret = rank, _secret(key, theirs + ours, rank, self._rank, self._identity)
                visitor.deadline = float("inf")  # it asks once all its neighbours have answered, however slow they are
                visitor.connection.sendall(ours + _mac(visitor.secret, "challenge"))
            elif visitor.rank is not None and not visitor.proved and (proof := visitor.read(_MAC)):
                visitor.proved, visitor.deadline = True, monotonic() + LONGEST
                return hmac.compare_digest(proof, _mac(visitor.secret, "proof"))
        except OSError:
            return False
        return True


class _Visitor:
    """A connection that has not been taken in."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.connection, self.deadline = connection, monotonic() + LONGEST
        self.rank: int | None = None
        """None before its hello"""
        self.secret, self.proved = b"", False
        self._received = b""

    def read(self, length: int) -> bytes:
        """Return the next record, empty while a part of it is missing; raise OSError if that will not come."""
        with suppress(BlockingIOError):
            self._received += _part(self.connection, length - len(self._received))
        if len(self._received) < length:
            return b""
        record, self._received = self._received, b""
        return record


def _mac(key: bytes, purpose: str, content: bytes = b"") -> bytes:
    return hmac.digest(key, f"dmtl {purpose}\0".encode() + content, "sha256")


def _secret(key: bytes, nonces: bytes, rank: int, neighbour: int, identity: str) -> bytes:
    """Return what only the two ends of this connection can compute."""
    return _mac(key, "secret", nonces + f"{rank} to {neighbour}: {identity}".encode())


def _read(connection: socket.socket, length: int) -> bytes:
    """Return exactly so many bytes; raise OSError if they do not come."""
    received = b""
    while len(received) < length:
        received += _part(connection, length - len(received))
    return received


def _part(connection: socket.socket, most: int) -> bytes:
    if not (part := connection.recv(most)):
        raise ConnectionError("the other end has closed the connection")
    return part
