"""The records that ranks relay: a model and the z-scores of the features, sealed or signed by their author.

A record is a vector of single precision: origin + 1, edition, the 64 bytes of a signature, the slopes, the z-scores.
The hash of edition 0 was announced before round 0, so it is the same for all ranks, and its author had seen no other
record. Later editions are signed, so that a relay cannot alter them; their author may know all earlier ones.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._mixed.records import SIGNATURE_BYTES, Author, Seal
from dmtl.core.types import Mat, Task, Vec

__all__ = ["EDITIONS", "HEADER", "SLOTS", "Store", "count_numbers", "digest", "write_record"]

EDITIONS = 3
SLOTS = 3
"""records in a message"""
MOST_ORIGINS = 41
"""A rank keeps the records of itself and of the first 40 ranks that it hears of."""
HEADER = 2 + SIGNATURE_BYTES
_LARGEST = 1e10
"""With larger numbers, a record could make the message of an honest relay too long to be valid."""


def count_numbers(task: Task) -> int:
    """Return the length of a record."""
    return HEADER + task.dim + task.dim // max(task.intercepts, 1)


def digest(record: Vec) -> bytes:
    """Return the hash of a record without its signature."""
    return hashlib.sha256(record[:2].astype("<f4").tobytes() + record[HEADER:].astype("<f4").tobytes()).digest()


def write_record(author: Author, edition: int, task: Task, slopes: Vec, z_scores: Vec | None = None) -> Vec:
    """Return a signed record."""
    record = np.zeros(count_numbers(task), np.float32)
    record[:2] = author.rank + 1, edition
    for start, numbers in ((HEADER, slopes), (HEADER + task.dim, z_scores)):
        if numbers is not None:
            record[start : start + len(numbers)] = np.clip(numbers, -_LARGEST, _LARGEST)
    record[2:HEADER] = np.frombuffer(author.sign(digest(record)), np.uint8)
    return record


class Store(NamedTuple):
    """The first and the latest record of each origin, in the order of their arrival."""

    records: Mat
    sent: NDArray[np.int64]
    """how often each has been relayed"""

    @property
    def origins(self) -> NDArray[np.int64]:
        """The author of each record."""
        return self.records[:, 0].astype(np.int64) - 1

    def choose(self) -> NDArray[np.intp]:
        """Return the records for the next message: those that have been sent least often."""
        return np.argsort(self.sent, kind="stable")[:SLOTS]

    def count_message(self) -> Store:
        """Return the store after that message."""
        return self._replace(sent=self.sent + np.bincount(self.choose(), minlength=len(self.sent)))

    def pair(self, without: int) -> tuple[Mat, Mat]:
        """Return the first and the latest record of each origin but one, by ascending origin."""
        places = [np.flatnonzero(self.origins == origin) for origin in np.unique(self.origins) if origin != without]
        first, latest = ([int(place[end]) for place in places] for end in (0, -1))
        return self.records[first], self.records[latest]

    def add(self, candidates: list[Vec], seals: Mapping[int, Seal]) -> Store:
        """Return the store with those ``candidates`` that are new and authentic."""
        records = list(self.records)
        sent = self.sent.tolist()
        places = {(origin, edition > 0): at for at, (origin, edition) in enumerate(self.records[:, :2].tolist())}
        has_changed = False
        for candidate in candidates:
            origin, edition = candidate[:2].tolist()
            place = places.get((origin, edition > 0), len(records))
            if place < len(records) and records[place][1] >= edition:
                continue
            has_room = (origin, False) in places if edition else sum(not later for _, later in places) < MOST_ORIGINS
            if has_room and edition in range(EDITIONS) and _is_authentic(candidate, seals.get(origin - 1)):
                places[origin, edition > 0] = place
                records[place : place + 1] = [candidate.astype(np.float32)]
                sent[place : place + 1] = [0]
                has_changed = True
        return Store(np.array(records), np.array(sent, np.int64)) if has_changed else self


def _is_authentic(record: Vec, seal: Seal | None) -> bool:
    signature = record[2:HEADER]
    if seal is None or np.abs(record).max() > _LARGEST or (signature != signature.clip(0, 255).round()).any():
        return False
    if not record[1]:
        return digest(record) == seal.first_hash
    return seal.has_signed(digest(record), signature.astype(np.uint8).tobytes())
