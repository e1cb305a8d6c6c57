"""The spreading of records between processes, such that each process receives each record once.

A record is the authenticated summary of one task, which issues one in each pass of the fit. Neighbours are processes
here, and ``swap`` exchanges one message with each of them.

Theory of operation
-------------------
A *bundle* is the set of records from one process, as far as a given process holds them. In each hop, a process offers
its neighbours the hashes of the bundles that have grown. A neighbour whose own bundle has another hash fetches it from
one of those that offer it. If the hashes still differ, it fetches the bundle from all others, in the same hop. So after
a hop a process holds all records that its honest neighbours held before the hop, as if they had sent everything. A
relay that offers records and withholds them causes traffic, but no delay. Neighbours with equal stores make each other
no offers, which on a dense graph would outweigh the records.

The number of exchanges follows from the graph, and no message of a neighbour changes it. Most messages are empty.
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

from dmtl.algorithms._relay.schedule import TURNS, count_hops
from dmtl.algorithms._relay.store import Store
from dmtl.algorithms.auto.mixed_model.records import Record
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.core._joint import Swap
from dmtl.network.weights import Links, compute_eccentricity

_OFFER = struct.Struct("<I32s")
"""The layout of an offer, which names the process from which a bundle comes and the bundle's hash."""
_REQUEST = struct.Struct("<I")


def hash_records(records: Iterable[Record]) -> bytes:
    """Return a hash of the ``records`` that does not depend on their order."""
    return hashlib.sha256(b"".join(sorted(record.header for record in records))).digest()


class Relay:
    """The store of records of one process, which exchanges them with the neighbouring processes."""

    def __init__(
        self, session: Session, process_of_rank: NDArray[np.int64], links: Links, own_process: int, max_bytes: int
    ) -> None:
        """Plan the hops and the message size of ``own_process``.

        ``links`` is the graph of the processes. A message should have at most ``max_bytes``.
        """
        self.store = Store(session.codec)
        self._session = session
        self._process: list[int] = process_of_rank.tolist()
        self._own = own_process
        self._neighbours = int(links.degree[own_process])
        self._hops = min(count_hops(2 * compute_eccentricity(links, [0])), links.size - 1)
        senders = session.selection.senders
        largest_share = int(np.bincount(process_of_rank[list(senders)]).max())
        self._origins_on_a_link = largest_share if links.size == 2 else len(senders)
        max_records = max_bytes // session.codec.compact_bytes
        self._slots = max(min(max(largest_share, ceil(len(senders) / TURNS)), max_records), 1)
        self._offer_bytes = links.size * _OFFER.size
        self.message_bytes = max(self._slots * session.codec.compact_bytes, self._offer_bytes)
        self.passes = range(0)
        """The passes whose records were spread last."""
        self._bundles = defaultdict[int, list[Record]](list)
        self._hashes: dict[int, bytes] = {}
        self._grown: set[int] = set()

    def spread_records(self, own_records: Iterable[Record], passes: int, swap: Swap) -> None:
        """Spread ``own_records``, and store the records of all processes for the new passes below ``passes``."""
        self.passes = range(self.passes.stop, passes)
        self._bundles.clear()
        self._hashes.clear()
        self._grown.clear()
        self._store_records(own_records)
        for _ in range(self._hops):
            offers = self._exchange_offers(swap)
            self._fetch_bundles(self._choose_requests(offers, asks_all=False), swap)
            self._fetch_bundles(self._choose_requests(offers, asks_all=True), swap)

    def _store_records(self, records: Iterable[Record]) -> None:
        """Store the new ``records`` of the current passes, and update the hashes of the bundles that have grown."""
        previous_count = len(self.store.records)
        self.store = self.store.add(record for record in records if record.pass_number in self.passes)
        grown_bundles = set()
        for record in self.store.records[previous_count:]:
            grown_bundles.add(self._process[record.origin])
            self._bundles[self._process[record.origin]].append(record)
        self._hashes |= {bundle: hash_records(self._bundles[bundle]) for bundle in grown_bundles}
        self._grown |= grown_bundles

    def _exchange_offers(self, swap: Swap) -> dict[int, dict[int, bytes]]:
        """Exchange offers with the neighbours, and return the offered hashes by bundle and then by neighbour."""
        own_offers = b"".join(_OFFER.pack(bundle, self._hashes[bundle]) for bundle in sorted(self._grown))
        self._grown.clear()
        offers = defaultdict[int, dict[int, bytes]](dict)
        own_hash = hash_records(self.store.records)
        messages = [b"" if store_hash == own_hash else own_offers for store_hash in swap([own_hash] * self._neighbours)]
        for neighbour, message in enumerate(swap(messages)):
            for bundle, digest in _unpack_entries(_OFFER, message[: self._offer_bytes]):
                offers[bundle][neighbour] = digest
        return offers

    def _choose_requests(self, offers: dict[int, dict[int, bytes]], asks_all: bool) -> list[list[int]]:
        """Return the bundles to fetch from each neighbour, and remove these from the ``offers``.

        A bundle whose hash differs from the local one is fetched from one neighbour, or from all if ``asks_all`` is
        true.
        """
        requests: list[list[int]] = [[] for _ in range(self._neighbours)]
        for bundle, hashes in offers.items():
            holders = [neighbour for neighbour, digest in hashes.items() if digest != self._hashes.get(bundle)]
            if holders and not asks_all:
                holders = [holders[(self._own + bundle) % len(holders)]]  # This spreads the load.
            for neighbour in holders:
                requests[neighbour].append(bundle)
                del hashes[neighbour]
        return requests

    def _fetch_bundles(self, wanted_bundles: Sequence[Sequence[int]], swap: Swap) -> None:
        """Fetch the ``wanted_bundles`` from each neighbour, and send each neighbour the bundles that it requests."""
        queues = []
        for request in swap([b"".join(map(_REQUEST.pack, bundles)) for bundles in wanted_bundles]):
            bundles = self._bundles.keys() & {bundle for (bundle,) in _unpack_entries(_REQUEST, request)}
            queues.append([record for bundle in sorted(bundles) for record in self._bundles[bundle]])
        # An attacker can sign two versions of a later record, but only one first record has its announced hash.
        max_versions = sum(2 if pass_number else 1 for pass_number in self.passes)
        for start in range(0, max_versions * self._origins_on_a_link, self._slots):
            parts = [queue[start : start + self._slots] for queue in queues]
            for message in swap([*map(self._session.codec.pack_compactly, parts)]):
                self._read_records(message)

    def _read_records(self, message: bytes) -> None:
        """Store the new authentic records of a ``message``."""
        session = self._session
        if len(message) >= session.codec.compact_bytes:
            slots = session.codec.unpack_compactly(message)
            self._store_records(
                session.codec.read_new(slots, session.selection.senders, self.passes, self.store.headers)
            )


def _unpack_entries(layout: struct.Struct, message: bytes) -> Iterator[tuple[Any, ...]]:
    """Yield the structs of this ``layout`` in a ``message`` of any length, and ignore an incomplete last one."""
    return layout.iter_unpack(message[: len(message) - len(message) % layout.size])
