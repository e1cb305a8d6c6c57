"""The handshake by which two neighbours get an edge over TCP, and the open port of a rank.

Theory of operation
-------------------
The rank that calls and its neighbour show each other that they have the key of their edge (``contacts``) and run the
same experiment:

    caller      its rank, a random number, HMAC("hello")
    neighbour   a random number, HMAC("challenge")
    caller      the first round that it has not begun, its port, HMAC("proof")
    neighbour   the first round that it has not begun, HMAC("welcome")

The last three HMACs and the keys of the two directions of the ``Link`` are made with a secret of this connection: an
HMAC over both random numbers, both ranks and the experiment. So nothing that was recorded is of use on another
connection, in the other direction or in another step.

Both random numbers begin with ``ENCRYPTS``. Releases before 0.5.0 have the same handshake without that mark, and do not
encrypt. Such a rank gets no edge, and since the HMACs cover the mark, its neighbour knows why.

The edge is used from the later of the two rounds, and no other rank takes part. A rank that returns or joins has no
round yet, and names ``RETURNING``. Only ``reach`` waits, and no other rank waits for the caller before it has asked.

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
import struct
from collections import Counter
from collections.abc import Container
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from time import monotonic
from typing import NamedTuple

from dmtl.core.errors import TransportError
from dmtl.runtime.links.addresses import RANK_ASSIGNMENT
from dmtl.runtime.links.contacts import AddressBook, Contact
from dmtl.runtime.links.link import Keyed

__all__ = ["RANK_ASSIGNMENT", "RETURNING", "Arrival", "Arrivals", "EarlierReleaseError", "Reached", "reach"]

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
RETURNING = -1
"""The round that a rank names before it has learnt the present one from its neighbours."""
ENCRYPTS = b"AES-GCM1"
"""The mark of a rank that encrypts its frames. It leaves 24 random bytes in each number of the handshake."""

_NONCE = 32
_RANK = 4
_MAC = 32
_HELLO = _RANK + _NONCE + _MAC
_OFFER = struct.Struct("<qH")
"""round and port of the caller"""
_ANSWER = struct.Struct("<q")
"""round of its neighbour"""


class EarlierReleaseError(TransportError):
    """A neighbour has the key of its edge, but runs a release that does not encrypt."""

    @classmethod
    def of(cls, rank: int, neighbour: int) -> EarlierReleaseError:
        """Return the error that ``rank`` has with that neighbour."""
        return cls(
            f"rank {rank} makes no edge to rank {neighbour}, which runs dmtl 0.4 or earlier and does not encrypt its "
            f"messages: install the same release on all hosts, and resume the run as a whole."
        )


class Reached:
    """The caller's end of a connection to a neighbour that has proved itself."""

    def __init__(self, connection: socket.socket, secret: bytes) -> None:
        self.connection = Keyed(connection, _mac(secret, "inwards"), _mac(secret, "outwards"))
        self._secret = secret
        self._records = _Records(self.connection)

    def ask(self, round: int, port: int) -> None:
        """Ask for an edge from ``round`` on; the caller listens on ``port``."""
        offer = _OFFER.pack(round, port)
        with suppress(OSError):  # The answer will show it.
            self.connection.sendall(offer + _mac(self._secret, "proof", offer))

    def answer(self) -> int | None:
        """Return the round that the neighbour names, None while it has not; raise OSError if it never will."""
        if not (record := self._records.read(_ANSWER.size + _MAC)):
            return None
        if not hmac.compare_digest(record[-_MAC:], _mac(self._secret, "welcome", record[:-_MAC])):
            raise ConnectionError("the answer is not authentic")
        return max(int(_ANSWER.unpack(record[:-_MAC])[0]), RETURNING)


class Arrival(NamedTuple):
    """A caller that has proved itself, and waits for an answer."""

    rank: int
    connection: Keyed
    secret: bytes
    round: int
    port: int


def reach(contact: Contact, key: bytes, rank: int, neighbour: int, identity: str, patience: float) -> Reached | None:
    """Connect ``rank`` to a neighbour, with the ``key`` of their edge; None if that is at none of its addresses.

    Raises EarlierReleaseError if the neighbour does not encrypt.
    """
    for address in contact.routes():
        for _ in range(TRIES):
            try:
                connection = socket.create_connection((address, contact.port), CONNECT)
            except OSError:
                break
            with connection:
                nonce = _draw_nonce()
                hello = rank.to_bytes(_RANK, "little") + nonce
                try:
                    connection.settimeout(patience or None)
                    connection.sendall(hello + _mac(key, "hello", hello))
                    answer = _read(connection, _NONCE + _MAC)
                except ConnectionError:
                    continue
                except OSError:
                    break
                secret = _secret(key, nonce + answer[:_NONCE], rank, neighbour, identity)
                if not hmac.compare_digest(answer[_NONCE:], _mac(secret, "challenge")):
                    break
                if not answer.startswith(ENCRYPTS):
                    raise EarlierReleaseError.of(rank, neighbour)
                return Reached(connection, secret)
    return None


class Arrivals:
    """The open port of a rank, and the connections that have not been taken in yet."""

    def __init__(self, listener: socket.socket, book: AddressBook, identity: str) -> None:
        """``identity``: digest of what all ranks have in common."""
        listener.setblocking(False)
        self.book = book
        self.identity = identity
        self.port: int = listener.getsockname()[1]
        self.outdated: dict[int, EarlierReleaseError] = {}
        """the neighbours that have called or answered with a release that does not encrypt"""
        self._listener = listener
        self._open: list[_Visitor] = []
        """the oldest first"""

    def proven(self, expected: Container[int]) -> list[Arrival]:
        """Return the ranks in ``expected`` that have shown their proof; never waits."""
        with suppress(OSError):  # Nobody is there, or the port is closed.
            for _ in range(MOST):
                self._open.append(_Visitor(self._listener.accept()[0]))
        if not self._open:
            return []
        arrivals = dict[int, Arrival]()
        kept = []
        counts = Counter[int | None]()
        for visitor in reversed(self._open):
            sound = self._hear(visitor)
            rank = visitor.rank
            if sound and visitor.offer and rank is not None and rank in expected and rank not in arrivals:
                secret = visitor.secret
                connection = Keyed(visitor.connection, _mac(secret, "outwards"), _mac(secret, "inwards"))
                round, port = visitor.offer
                arrivals[rank] = Arrival(rank, connection, secret, max(round, RETURNING), port)
            # One that has proved itself stays, because this rank may not have noticed yet that the old edge is lost.
            elif sound and monotonic() < visitor.deadline and counts[rank] < (MOST if rank is None else EACH):
                counts[rank] += 1
                kept.append(visitor)
            else:
                visitor.connection.close()
        self._open = kept[::-1]
        return list(arrivals.values())

    def welcome(self, arrival: Arrival, round: int) -> None:
        """Take a caller in; ``round`` is the first that this rank has not begun."""
        answer = _ANSWER.pack(round)
        with suppress(OSError):  # It has gone again, which its link will show.
            arrival.connection.sendall(answer + _mac(arrival.secret, "welcome", answer))
            if arrival.round == RETURNING and arrival.port:
                address = ip_address(arrival.connection.getpeername()[0])
                if isinstance(address, IPv6Address):
                    address = address.ipv4_mapped or address
                self.book.note_move(arrival.rank, str(address), arrival.port)

    def close(self) -> None:
        """Close the port."""
        while self._open:
            self._open.pop().connection.close()
        self._listener.close()

    def _hear(self, visitor: _Visitor) -> bool:
        """Take the steps of the handshake that are possible now; return whether the visitor may stay."""
        try:
            if visitor.offer:
                return not visitor.read(1)  # This raises if the caller has hung up.
            if visitor.rank is None and (hello := visitor.read(_HELLO)):
                rank = int.from_bytes(hello[:_RANK], "little")
                theirs = hello[_RANK:-_MAC]
                key = self.book.keys.get(rank)
                if not (key and hmac.compare_digest(hello[-_MAC:], _mac(key, "hello", hello[:-_MAC]))):
                    return False
                if not theirs.startswith(ENCRYPTS):
                    self.outdated[rank] = EarlierReleaseError.of(self.book.rank, rank)
                    return False
                ours = _draw_nonce()
                visitor.rank = rank
                visitor.secret = _secret(key, theirs + ours, rank, self.book.rank, self.identity)
                visitor.deadline = float("inf")  # It asks between two of its rounds, however slow they are.
                visitor.connection.sendall(ours + _mac(visitor.secret, "challenge"))
            elif visitor.rank is not None and (proof := visitor.read(_OFFER.size + _MAC)):
                if not hmac.compare_digest(proof[-_MAC:], _mac(visitor.secret, "proof", proof[:-_MAC])):
                    return False
                visitor.offer = _OFFER.unpack(proof[:-_MAC])
                visitor.deadline = monotonic() + LONGEST
                return not visitor.read(1)
        except OSError:
            return False
        return True


class _Records:
    """Reads records of known lengths from a connection, without waiting."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.connection = connection
        self._received = b""

    def read(self, length: int) -> bytes:
        """Return the next record, empty while a part of it is missing; raise OSError if that will not come."""
        with suppress(BlockingIOError):
            self._received += _part(self.connection, length - len(self._received))
        if len(self._received) < length:
            return b""
        record = self._received
        self._received = b""
        return record


class _Visitor(_Records):
    """A connection that has not been taken in."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection)
        self.deadline = monotonic() + LONGEST
        self.rank: int | None = None
        """None before its hello"""
        self.secret = b""
        self.offer: tuple[int, ...] = ()
        """its round and port; empty before its proof"""


def _draw_nonce() -> bytes:
    return ENCRYPTS + secrets.token_bytes(_NONCE - len(ENCRYPTS))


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
