"""The records that one rank holds, and the order in which it relays them.

A rank sends each record once as soon as it has room. Free room is filled with older records in turn, which repairs
lost messages and serves ranks that come late. Flooding k records over a distance of h links takes at most
h + k / slots rounds (Topkis, "Concurrent broadcast for information dissemination", IEEE TSE 11, 1985).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Generic

import numpy as np

from dmtl.algorithms._relay.codec import LetterCodec, R
from dmtl.algorithms._relay.seal import Letter
from dmtl.core.arrays import Mat
from dmtl.core.errors import ResultsError

__all__ = ["Store"]


@dataclass(frozen=True, eq=False)
class Store(Generic[R]):
    """Records in the order of their arrival. It never changes, and ranks in one process share the records."""

    codec: LetterCodec[R]
    records: tuple[R, ...] = ()

    @cached_property
    def headers(self) -> frozenset[bytes]:
        """The headers of all records."""
        return frozenset(record.header for record in self.records)

    def add(self, records: Iterable[R]) -> Store[R]:
        """Return the store with further records. Two of one task and pass prove a lie, and a third adds nothing."""
        added = list(records)
        # Only one first record has the sealed hash, so there is nothing to count in the first pass.
        if any(record.pass_number for record in added):
            added = self._drop_third_versions(added)
        larger = Store(self.codec, (*self.records, *added))
        vars(larger)["headers"] = self.headers.union([record.header for record in added])
        return larger

    def _drop_third_versions(self, records: list[R]) -> list[R]:
        counts = Counter((record.origin, record.pass_number) for record in self.records if record.pass_number)
        kept = []
        for record in records:
            key = (record.origin, record.pass_number)
            if not record.pass_number or counts[key] < 2:
                kept.append(record)
                counts[key] += 1
        return kept

    def choose(self, sent: int, slots: int, turn: int) -> list[R]:
        """Return the records of one message: those after the first ``sent``, then recent ones by ``turn``."""
        chosen = list(self.records[sent : sent + slots])
        free = min(slots, len(self.records)) - len(chosen)
        return chosen + [self.records[(turn * slots + step) % sent] for step in range(free)]

    def find_first_letter(self, origin: int) -> Letter | None:
        """Return the sealed letter of a rank, if it is here."""
        first = (record for record in self.records if (record.origin, record.pass_number) == (origin, 0))
        return next((self.codec.open(record.words) for record in first), None)

    def __array__(self, dtype: Any = None, copy: Any = None) -> Mat:
        """Return the records (count, words), which is what a checkpoint saves."""
        words = np.array([record.words for record in self.records], self.codec.dtype)
        return words.reshape(len(self.records), self.codec.record_words)

    def from_checkpoint(self, words: Mat) -> Store[R]:
        """Return the store that a checkpoint has saved; raise ResultsError if it is damaged."""
        if words.dtype == self.codec.dtype and words.shape[1:] == (self.codec.record_words,):
            records = [record for row in words if (record := self.codec.read(row, is_trusted=True))]
            if len(records) == len(words):
                return Store(self.codec, tuple(records))
        raise ResultsError("the records in the checkpoint are damaged, or of another model. Start a new run.")
