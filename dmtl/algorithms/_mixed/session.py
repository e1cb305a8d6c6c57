"""What the ranks of one process have in common during a run of ``mixed-model``.

Everything here is a cache of a pure function. A record is checked and factorised once in a process, and ranks that hold
the same records share one fit, with the bits that each would get alone.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Sequence
from typing import cast

import numpy as np

from dmtl._mixed.own_task import OwnTask
from dmtl.algorithms._mixed.conclusions import Conclusions
from dmtl.algorithms._mixed.records import Author, Codec, Record, Seal
from dmtl.algorithms._mixed.schedule import Schedule, find_nearest
from dmtl.core._summary import Summary
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Inbox, Task
from dmtl.network.weights import Links

__all__ = ["Session"]

REMEMBERED_FITS = 3


class Session:
    """The design, the schedule and the seals of a run, and the caches of a process."""

    def __init__(self, codec: Codec, schedule: Schedule, links: Links, site_secret: bytes = b"") -> None:
        self.codec = codec
        self.design = codec.design
        self.schedule = schedule
        self._links = links
        self._site_secret = site_secret
        self._seals: dict[int, Seal] = {}
        self._run = b""
        self._tasks: dict[int, OwnTask] = {}
        self._authors: dict[int, Author] = {}
        self._first_summaries: dict[int, Summary] = {}
        self._records: dict[bytes, Record] = {}
        self._wanted: dict[int, frozenset[int]] = {}
        self._distinct_wanted: dict[frozenset[int], frozenset[int]] = {}
        self._conclusions: dict[tuple[frozenset[bytes], frozenset[int]], Conclusions] = {}

    def prepare(self, rank: int, task: Task) -> OwnTask:
        """Return what a rank of this process computes from its rows."""
        if rank not in self._tasks:
            likelihood = cast(Likelihood, task)
            rows = likelihood._observations() if isinstance(task, Likelihood) else None
            if rows is None or (rows.family, rows.x.shape[1]) != (self.design.family, self.design.features):
                raise CompatibilityError(
                    f"'mixed-model' needs the same loss and features on all ranks, and rank {rank} has others. "
                    f"Give all ranks the same."
                )
            self._tasks[rank] = OwnTask(likelihood, rows, self.design)
            self._authors[rank] = Author(rank, rows, self._site_secret)
        return self._tasks[rank]

    def announce(self, rank: int, task: Task, forge: Callable[[Summary], Summary] | None = None) -> bytes:
        """Return the seal of a rank's first summary, which a Byzantine rank may ``forge``."""
        summary = self.prepare(rank, task).first_summary
        self._first_summaries[rank] = forge(summary) if forge else summary
        return self._authors[rank].announce(self._first_summaries[rank])

    def accept(self, announcements: Sequence[bytes]) -> None:
        """Keep what all ranks have announced before round 0."""
        seals = {rank: Seal.parse(announcement) for rank, announcement in enumerate(announcements)}
        self._seals = {rank: seal for rank, seal in seals.items() if seal}
        self._run = hashlib.sha256(b"dmtl mixed-model" + b"".join(announcements)).digest()

    def issue_first(self, rank: int, task: Task) -> list[Record]:
        """Return the record of the summary that a rank has sealed."""
        return self.issue(rank, task, self._first_summaries.get(rank) or self.prepare(rank, task).first_summary, 0)

    def issue(self, rank: int, task: Task, summary: Summary, pass_number: int) -> list[Record]:
        """Return a record of a rank of this process; none if the rank has announced that it shares nothing."""
        if rank not in self._seals:
            return []
        self.prepare(rank, task)
        record = self.codec.issue(self._authors[rank], summary, pass_number, self._run)
        return [self._records.get(record.header, record)]

    def receive(self, rank: int, inbox: Inbox, known: Collection[bytes]) -> list[Record]:
        """Return the authentic records in a rank's messages that it wants and whose headers are not ``known``."""
        codec = self.codec
        slots = self.schedule.slots
        if not len(inbox.age):
            return []
        words = inbox.messages.reshape(len(inbox.age), -1)[:, : slots * codec.record_words]
        words = words.reshape(len(inbox.age), slots, codec.record_words)
        headers = np.ascontiguousarray(words[:, :, : codec.header_words]).reshape(-1, codec.header_words)
        keys = headers.view(f"V{headers[0].nbytes}").ravel().tolist()
        unknown = [index for index, key in enumerate(keys) if key not in known]
        arrived: dict[bytes, Record] = {}
        wanted = self.find_wanted(rank)
        for index in unknown:
            origin, pass_number = headers[index, :2].tolist()
            source, slot = divmod(index, slots)
            if origin - 1 not in wanted or not pass_number < self.schedule.passes or keys[index] in arrived:
                continue
            if inbox.age[source] < 0:
                continue
            record = self._records.get(keys[index])
            if record is None or record.words.tobytes() != words[source, slot].tobytes():
                record = codec.read(words[source, slot], self._seals, self._run)
            if record is not None:
                arrived[record.header] = record
                if len(self._records) < 4 * self.schedule.passes * len(self._seals):  # a liar can sign without end
                    self._records.setdefault(record.header, record)
        return list(arrived.values())

    def find_wanted(self, rank: int) -> frozenset[int]:
        """Return the ranks whose summaries a rank keeps."""
        if rank not in self._wanted:
            nearest = frozenset(find_nearest(self._links, rank, self.schedule.nearest)[0])
            shared = self._distinct_wanted.setdefault(nearest, nearest)
            # A set that is not full is a whole component of the graph, and the same for all its members.
            is_whole = len(nearest) < self.schedule.nearest or len(nearest) == self._links.size
            self._wanted.update(dict.fromkeys(nearest if is_whole else [rank], shared))
        return self._wanted[rank]

    def conclude(self, rank: int, records: Sequence[Record], passes: int) -> Conclusions:
        """Return the conclusions from the records of the first ``passes``."""
        records = [record for record in records if record.pass_number < passes]
        wanted = self.find_wanted(rank)
        key = (frozenset(record.header for record in records), wanted)
        conclusions = self._conclusions.pop(key, None) or Conclusions(records, sorted(wanted), self.design)
        self._conclusions[key] = conclusions
        if len(self._conclusions) > REMEMBERED_FITS:
            del self._conclusions[next(iter(self._conclusions))]
        return conclusions
