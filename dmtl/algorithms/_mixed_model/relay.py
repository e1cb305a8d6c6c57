"""How records spread between processes, so that each process receives each of them once.

Theory of operation
-------------------
A *bundle* is what a process holds of the records of one process. In each hop, a process offers its neighbours the
hashes of the bundles that have grown. A neighbour whose own bundle has another hash fetches it from one of those that
offer it. If the hashes still differ, it fetches the bundle from all others, in the same hop. So after a hop a process
holds all that its honest neighbours held before it, as if they had sent everything. A relay that offers records and
keeps them back causes traffic, but no delay.

The number of swaps follows from the graph, and nothing that a neighbour says changes it. Most messages are empty.
"""

from __future__ import annotations

import hashlib
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._mixed_model.records import Record
from dmtl.algorithms._mixed_model.session import Session
from dmtl.algorithms._relay.schedule import TURNS, count_hops
from dmtl.algorithms._relay.store import Store
from dmtl.core._joint import Swap
from dmtl.network.weights import Links, eccentricity

__all__ = ["Relay", "hash_records"]

_OFFER = struct.Struct("<I32s")
"""The process from which a bundle comes, and its hash."""
_REQUEST = struct.Struct("<I")


def hash_records(records: Iterable[Record]) -> bytes:
    """Return a hash of some records, in which their order plays no part."""
    return hashlib.sha256(b"".join(sorted(record.header for record in records))).digest()


class Relay:
    """The records of one process, and its part in spreading those of all."""

    def __init__(self, session: Session, process: NDArray[np.int64], links: Links, own: int, most_bytes: int) -> None:
        """``links`` join the processes, of which this is ``own``. A message should have at most ``most_bytes``."""
        self.store = Store(session.codec)
        self._session = session
        self._process: list[int] = process.tolist()
        self._own = own
        self._neighbours = int(links.degree[own])
        self._hops = min(count_hops(2 * eccentricity(links, [0])), links.size - 1)
        senders = session.selection.senders
        largest_share = int(np.bincount(process[list(senders)]).max())
        self._origins_on_a_link = largest_share if links.size == 2 else len(senders)
        affordable = most_bytes // session.codec.record_bytes
        self._slots = max(min(max(largest_share, ceil(len(senders) / TURNS)), affordable), 1)
        self._offer_bytes = links.size * _OFFER.size
        self.message_bytes = max(self._slots * session.codec.record_bytes, self._offer_bytes)
        self.passes = range(0)
        """Those whose records were spread last."""
        self._bundles = defaultdict[int, list[Record]](list)
        self._hashes: dict[int, bytes] = {}
        self._grown: set[int] = set()

    def spread(self, own: Iterable[Record], passes: int, swap: Swap) -> None:
        """Add the records of all processes to the store, up to so many ``passes``."""
        self.passes = range(self.passes.stop, passes)
        self._bundles.clear()
        self._hashes.clear()
        self._grown.clear()
        self._keep(own)
        for _ in range(self._hops):
            offers = self._swap_offers(swap)
            self._fetch(self._choose_holders(offers, asks_all=False), swap)
            self._fetch(self._choose_holders(offers, asks_all=True), swap)

    def _keep(self, records: Iterable[Record]) -> None:
        known = len(self.store.records)
        self.store = self.store.add(record for record in records if record.pass_number in self.passes)
        grown = set()
        for record in self.store.records[known:]:
            grown.add(self._process[record.origin])
            self._bundles[self._process[record.origin]].append(record)
        self._hashes |= {bundle: hash_records(self._bundles[bundle]) for bundle in grown}
        self._grown |= grown

    def _swap_offers(self, swap: Swap) -> dict[int, dict[int, bytes]]:
        """Return, for each bundle that is offered, its hash at the neighbours that offer it."""
        own_offers = b"".join(_OFFER.pack(bundle, self._hashes[bundle]) for bundle in sorted(self._grown))
        self._grown.clear()
        offers = defaultdict[int, dict[int, bytes]](dict)
        for neighbour, message in enumerate(swap([own_offers] * self._neighbours)):
            for bundle, digest in _unpack(_OFFER, message[: self._offer_bytes]):
                offers[bundle][neighbour] = digest
        return offers

    def _choose_holders(self, offers: dict[int, dict[int, bytes]], asks_all: bool) -> list[list[int]]:
        """Return the bundles to fetch from each neighbour, and remove these from the ``offers``."""
        wanted: list[list[int]] = [[] for _ in range(self._neighbours)]
        for bundle, hashes in offers.items():
            holders = [neighbour for neighbour, digest in hashes.items() if digest != self._hashes.get(bundle)]
            if holders and not asks_all:
                holders = [holders[(self._own + bundle) % len(holders)]]  # This spreads the load.
            for neighbour in holders:
                wanted[neighbour].append(bundle)
                del hashes[neighbour]
        return wanted

    def _fetch(self, wanted: Sequence[Sequence[int]], swap: Swap) -> None:
        """Ask each neighbour for some bundles, and send it those for which it asks."""
        queues = []
        for request in swap([b"".join(map(_REQUEST.pack, bundles)) for bundles in wanted]):
            bundles = self._bundles.keys() & {bundle for (bundle,) in _unpack(_REQUEST, request)}
            queues.append([record for bundle in sorted(bundles) for record in self._bundles[bundle]])
        versions = sum(2 if number else 1 for number in self.passes)  # A liar may sign two, but can seal only one.
        for start in range(0, versions * self._origins_on_a_link, self._slots):
            parts = [queue[start : start + self._slots] for queue in queues]
            for message in swap([b"".join(record.words.data for record in part) for part in parts]):
                self._read(message)

    def _read(self, message: bytes) -> None:
        session = self._session
        if count := len(message) // session.codec.record_bytes:
            slots = np.frombuffer(message, session.codec.dtype, count * session.codec.record_words).reshape(count, -1)
            self._keep(session.codec.read_new(slots, session.selection.senders, self.passes, self.store.headers))


def _unpack(entry: struct.Struct, message: bytes) -> Iterator[tuple[Any, ...]]:
    """Yield the whole entries of a message from another process, which may have any length."""
    return entry.iter_unpack(message[: len(message) - len(message) % entry.size])
