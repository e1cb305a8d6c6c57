"""The headers that neighbours swap before an exchange, and the edges on which each tensor group then travels.

Theory of operation
-------------------
All ranks take *turns* in lockstep. A turn begins with a header of some twenty bytes on every edge, in both directions.
It holds the key of the group that the rank wants to exchange, its weight, and the keys of the groups that it can serve
on demand. Both ends of an edge have both headers, so they decide alike, without a further message, which groups travel
on it. Groups travel in the order of their keys, which rules out a deadlock.

A rank is *idle* if its loop has ended or has reached a checkpoint: it requests nothing. Idle ranks forward the keys
that they have heard of, once for each hop of the graph's diameter. So they all learn in the same turn whether any rank
is still training, and either all of them exchange or all of them stop waiting.

A rank that can exchange only its own group sends the first chunks *eagerly*, right behind its header, which therefore
adds no latency. A malformed header costs its sender the edge.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from math import inf
from struct import Struct, pack, unpack_from
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.peer._exchange.backend import Wire

__all__ = ["CHUNK_LENGTH", "MAX_KEYS", "PAUSE", "ActiveEdges", "Handshake", "Header"]

CHUNK_LENGTH = 2**19 - 1
"""most numbers in one message; on longer vectors screens load a compiler, which takes more memory than many models"""
MAX_KEYS = 32
PAUSE = 2**32 - 1
"""a key of no group, by which an idle rank says that it will train again"""
_FIXED_FIELDS = Struct("<HHId")
"""turn, number of eager messages, key and weight; the served keys follow"""


class Header(NamedTuple):
    """What a rank announces at the beginning of a turn."""

    key: int
    """key of the group that it wants to exchange; 0 if it is idle"""
    served_keys: Collection[int]
    """keys of the groups that it can exchange on demand"""
    weight: float = 0.0
    """0 if it states no weight"""
    eager_messages: int = 0
    """number of messages of its group that follow at once"""


class Handshake:
    """One rank's side of the exchange of headers."""

    def __init__(self, wire: Wire, sources: Sequence[int], targets: Sequence[int], hops: int) -> None:
        self.wire = wire
        self.sources = sources
        self.targets = targets
        self.hops = hops
        self.neighbours = sorted({*sources, *targets})
        self.turn = 0
        self._buffers = {rank: np.empty(_FIXED_FIELDS.size + 4 * MAX_KEYS, np.uint8) for rank in self.neighbours}

    def swap_headers(self, own: Header, eager: Sequence[NDArray[Any]] = ()) -> dict[int, Header]:
        """Begin a turn, and return the headers of the neighbours that are still connected."""
        self.turn += 1
        self._send(own, self.neighbours)
        for message in eager:
            self.wire.post(self.targets, message)
        return self._receive(self.neighbours)

    def negotiate(
        self, own: Header, headers: Mapping[int, Header], pausing: bool = False
    ) -> tuple[dict[int, list[int]], set[int]]:
        """Return the neighbours with which each key's group is exchanged, and all keys that any rank requests.

        The requested keys include ``PAUSE`` if an idle rank is only ``pausing``.
        """
        requested_on_edge = {rank: {own.key, header.key} for rank, header in headers.items()}
        requested = {own.key, PAUSE if pausing else 0, *(header.key for header in headers.values())} - {0}
        idle = [] if own.key else [rank for rank, header in headers.items() if not header.key]
        for _ in range(self.hops if idle else 0):
            forwarded = sorted(requested, key=lambda key: (key not in own.served_keys, key))[:MAX_KEYS]
            self._send(Header(0, forwarded), idle)
            for rank, header in self._receive(idle).items():
                requested_on_edge[rank] = {*forwarded, *header.served_keys}
                requested.update(header.served_keys)
        partners: dict[int, list[int]] = {}
        for rank, header in headers.items():
            keys = requested_on_edge[rank].intersection(own.served_keys, header.served_keys)
            for key in keys:
                partners.setdefault(key, []).append(rank)
            if header.key not in keys and rank in self.sources:
                for _ in range(header.eager_messages):  # discard chunks of a group that this rank does not have
                    self.wire.collect({rank: np.empty(CHUNK_LENGTH)}, flush=False)
        return partners, requested

    def _send(self, own: Header, ranks: Sequence[int]) -> None:
        fixed = _FIXED_FIELDS.pack(self.turn & 0xFFFF, own.eager_messages, own.key, own.weight)
        keys = pack(f"<{len(own.served_keys)}I", *own.served_keys)
        self.wire.post(ranks, np.frombuffer(fixed + keys, np.uint8))

    def _receive(self, ranks: Sequence[int]) -> dict[int, Header]:
        headers = {}
        lengths = self.wire.collect({rank: self._buffers[rank] for rank in ranks}, flush=False)
        for rank in ranks:
            if rank not in lengths:
                continue
            turn, eager_messages, key, weight = _FIXED_FIELDS.unpack_from(self._buffers[rank].data)
            key_count, extra_bytes = divmod(lengths[rank] - _FIXED_FIELDS.size, 4)
            if key_count < 0 or extra_bytes or turn != self.turn & 0xFFFF:
                self.wire.give_up(rank, "sends a malformed header")
            else:
                served_keys = unpack_from(f"<{key_count}I", self._buffers[rank].data, _FIXED_FIELDS.size)
                headers[rank] = Header(key, served_keys, weight if 0 < weight < inf else 0.0, eager_messages)
        return headers


class ActiveEdges:
    """The edges on which one tensor group travels in this turn. They are known after ``resolve``."""

    def __init__(self, handshake: Handshake, own: Header) -> None:
        self.handshake = handshake
        self.own = own
        self.headers: Mapping[int, Header] = {}
        self.ranks: Sequence[int] = ()
        """the neighbours at the other ends of the edges"""
        self._is_resolved = False

    def resolve(self, eager: Sequence[NDArray[Any]] = ()) -> bool:
        """Do the handshake, unless it is done; return whether the ``eager`` messages were sent to all targets."""
        if self._is_resolved:
            return False
        own = self.own._replace(eager_messages=len(eager))
        headers = self.handshake.swap_headers(own, eager)
        partners, _ = self.handshake.negotiate(own, headers)
        self.set_result(headers, partners.get(own.key, ()))
        return bool(eager)

    def set_result(self, headers: Mapping[int, Header], ranks: Sequence[int]) -> None:
        """Store the result of a handshake."""
        self.headers = headers
        self.ranks = ranks
        self._is_resolved = True
