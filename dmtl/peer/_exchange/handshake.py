"""What neighbours tell each other before an exchange, and on which edges each list of tensors then travels.

Theory of operation
-------------------
All ranks take *turns* together. A turn begins with a greeting of some twenty bytes on every edge, both ways. It has the
key of the list that the rank wants to exchange, its weight, and the keys of the lists that it can exchange on demand.
Both ends of an edge have both greetings, and so decide alike, without another message, which lists travel on it. Lists
travel in the order of their keys, so no ranks wait for each other in a circle.

A rank that *waits* for the others, because its loop has ended or has come to a checkpoint, wants nothing. Waiting ranks
pass on the keys that they have heard, as often as a path in the graph is long. So in the same turn all of them learn
whether any rank still trains, and either all exchange or all stop waiting.

A rank that can exchange nothing but its own list sends the first piece behind its greeting, which therefore costs no
time. A greeting that is none costs its sender the edge.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from math import inf
from struct import Struct, pack, unpack_from
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.peer._exchange.backend import Wire

__all__ = ["MOST_KEYS", "PAUSE", "PIECE", "Edges", "Greeter", "Greeting"]

PIECE = 2**19 - 1
"""most numbers in one message: on longer ones screens load a compiler, which takes more memory than many a model"""
MOST_KEYS = 32
PAUSE = 2**32 - 1
"""the key of no list, which says that a rank will go on after its wait"""
_HEAD = Struct("<HHId")
_GARBLED = "sends something else than a greeting"


class Greeting(NamedTuple):
    """What a rank says at the beginning of a turn."""

    key: int
    """of the list that it wants to exchange; 0: it waits"""
    serves: Collection[int]
    """keys of the lists that it can exchange"""
    weight: float = 0.0
    """0: it states none"""
    early: int = 0
    """messages of its list that follow at once"""


class Greeter:
    """One rank's greetings."""

    def __init__(self, wire: Wire, sources: Sequence[int], targets: Sequence[int], hops: int) -> None:
        self.wire, self.sources, self.targets, self.hops = wire, sources, targets, hops
        self.around = sorted({*sources, *targets})
        self.turn = 0
        self._rooms = {rank: np.empty(_HEAD.size + 4 * MOST_KEYS, np.uint8) for rank in self.around}

    def greet(self, own: Greeting, early: Sequence[NDArray[Any]] = ()) -> dict[int, Greeting]:
        """Begin a turn; return the greetings of the neighbours that are there."""
        self.turn += 1
        self._say(own, self.around)
        for message in early:
            self.wire.post(self.targets, message)
        return self._hear(self.around)

    def carried(
        self, own: Greeting, heard: Mapping[int, Greeting], pauses: bool = False
    ) -> tuple[dict[int, list[int]], set[int]]:
        """Return for each key the neighbours with which its list is exchanged, and the keys that any rank wants.

        Among these is ``PAUSE`` if a rank that waits ``pauses``.
        """
        wanted = {rank: {own.key, other.key} for rank, other in heard.items()}
        known = {own.key, PAUSE * pauses, *(other.key for other in heard.values())} - {0}
        waiting = [] if own.key else [rank for rank, other in heard.items() if not other.key]
        for _ in range(self.hops if waiting else 0):
            told = sorted(known, key=lambda key: (key not in own.serves, key))[:MOST_KEYS]
            self._say(Greeting(0, told), waiting)
            for rank, other in self._hear(waiting).items():
                wanted[rank] = {*told, *other.serves}
                known.update(other.serves)
        edges: dict[int, list[int]] = {}
        for rank, other in heard.items():
            keys = wanted[rank].intersection(own.serves, other.serves)
            for key in keys:
                edges.setdefault(key, []).append(rank)
            if other.early and other.key not in keys and rank in self.sources:
                for _ in range(other.early):
                    self.wire.collect({rank: np.empty(PIECE)}, flush=False)
        return edges, known

    def _say(self, own: Greeting, ranks: Sequence[int]) -> None:
        head = _HEAD.pack(self.turn & 0xFFFF, own.early, own.key, own.weight)
        self.wire.post(ranks, np.frombuffer(head + pack(f"<{len(own.serves)}I", *own.serves), np.uint8))

    def _hear(self, ranks: Sequence[int]) -> dict[int, Greeting]:
        heard, lengths = {}, self.wire.collect({rank: self._rooms[rank] for rank in ranks}, flush=False)
        for rank in filter(lengths.__contains__, ranks):
            turn, early, key, weight = _HEAD.unpack_from(self._rooms[rank].data)
            count, rest = divmod(lengths[rank] - _HEAD.size, 4)
            if count < 0 or rest or turn != self.turn & 0xFFFF:
                self.wire.give_up(rank, _GARBLED)
            else:
                serves = unpack_from(f"<{count}I", self._rooms[rank].data, _HEAD.size)
                heard[rank] = Greeting(key, serves, weight if 0 < weight < inf else 0.0, early)
        return heard


class Edges:
    """The edges on which one list travels in this turn. They are known after ``open``."""

    def __init__(self, greeter: Greeter, own: Greeting) -> None:
        self.greeter, self.own = greeter, own
        self.heard: Mapping[int, Greeting] = {}
        self.ranks: Sequence[int] = ()
        """the neighbours at their other ends"""
        self.is_open = False

    def open(self, early: Sequence[NDArray[Any]] = ()) -> bool:
        """Greet, unless that has been done; return whether the ``early`` messages have been sent to all targets."""
        if self.is_open:
            return False
        own = self.own._replace(early=len(early))
        heard = self.greeter.greet(own, early)
        self.take(heard, self.greeter.carried(own, heard)[0].get(own.key, ()))
        return bool(early)

    def take(self, heard: Mapping[int, Greeting], ranks: Sequence[int]) -> Edges:
        """Take the result of the greetings."""
        self.heard, self.ranks, self.is_open = heard, ranks, True
        return self
