"""The rounds of ``mixed-model`` with ``flooding=processes``: a process relays for all its ranks.

Theory of operation
-------------------
On reliable links, flooding gives every rank the same records, whatever way they take. So a process keeps them in one
store, checks each once, and passes it on once to each neighbouring process that it did not come from. A whole pass
fits into one round, and between rounds a rank's state holds its own records only.

A simulated Byzantine rank that relays nothing of the honest ranks still cuts the graph. Which records get around such
ranks follows from the graph, and each rank fits only these. So the honest ranks have the bits of ``flooding=ranks``.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from math import ceil

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._mixed.records import Record
from dmtl.algorithms._mixed.schedule import TURNS, count_hops
from dmtl.algorithms._mixed.session import Session
from dmtl.algorithms._mixed.state import State
from dmtl.algorithms._mixed.store import Store
from dmtl.core._joint import JointRounds, Member, Swap
from dmtl.network.weights import eccentricity, linked

__all__ = ["ProcessFlooding"]

INBOX_BYTES = 2**25
"""Beyond this size of the messages from all neighbouring processes, they are swapped more often instead."""


class ProcessFlooding(JointRounds):
    """The records of one process, and the passes of its ranks."""

    def __init__(self, members: Sequence[Member], process: NDArray[np.int64]) -> None:
        self._members = members
        self._session: Session = members[0].algorithm.session
        codec = self._session.codec
        selection = self._session.selection
        self._store = Store(codec)
        self._flooded_passes = 0

        processes = int(process.max()) + 1
        links = selection.links
        between = linked(np.column_stack((process[links.source], process[links.target])), processes, directed=False)
        self._neighbours = int(between.degree[process[members[0].view.rank]])
        largest_share = int(np.bincount(process[list(selection.senders)]).max())
        self._records_on_a_link = largest_share if processes == 2 else len(selection.senders)
        self._hops = min(count_hops(2 * eccentricity(between, [0])), processes - 1)
        affordable = INBOX_BYTES // (codec.record_bytes * max(int(between.degree.max()), 1))
        self._slots = max(min(max(largest_share, ceil(len(selection.senders) / TURNS)), affordable), 1)
        self.words = self._slots * codec.record_words if self._hops else 0

    def play(self, states: Sequence[State], round: int, swap: Swap) -> Sequence[State]:
        """Flood the records and fit, if a pass ends in this round."""
        passes = self._session.schedule.count_passes_ending(round)
        if passes <= self._flooded_passes:
            return states
        self._flood([record for state in states for record in state.store.records], passes, swap)
        after = list(states)
        for (kept, reachable), indices in self._group_by_records(states, passes).items():
            records = [record for record in self._store.records if record.origin in reachable]
            records = self._session.keep_connected(self._members[indices[0]].view.rank, records)
            subsets = range(len(self._session.subsets))
            conclusions = (self._session.conclude(records, kept, subset) for subset in subsets)  # one fit at a time
            members = [self._members[index] for index in indices]
            ended = members[0].algorithm.end_pass(members, [states[index] for index in indices], passes, conclusions)
            for index, state in zip(indices, ended, strict=True):
                after[index] = state
        return after

    def _flood(self, own: Sequence[Record], passes: int, swap: Swap) -> None:
        """Add the records of all processes to the store; after a resume also those of earlier passes."""
        fresh = [record for record in own if self._flooded_passes <= record.pass_number < passes]
        records_on_a_link = (passes - self._flooded_passes) * self._records_on_a_link
        self._flooded_passes = passes
        self._store = self._store.add(fresh)
        if not self._hops:
            return
        senders = self._session.selection.senders
        queues = [deque(fresh) for _ in range(self._neighbours)]
        for _ in range(self._hops + (records_on_a_link - 1) // self._slots):  # Topkis's bound; see ``store``
            messages = np.zeros((len(queues), self._slots, self._session.codec.record_words), self._session.codec.dtype)
            for message, queue in zip(messages, queues, strict=True):
                for slot in range(min(len(queue), self._slots)):
                    message[slot] = queue.popleft().words
            received = swap(messages.reshape(len(queues), -1)).reshape(messages.shape)
            for source, message in zip(queues, received, strict=True):
                known = len(self._store.records)
                self._store = self._store.add(self._session.read(message, senders, passes, self._store.headers))
                for queue in queues:
                    if queue is not source:
                        queue.extend(self._store.records[known:])

    def _group_by_records(
        self, states: Sequence[State], passes: int
    ) -> dict[tuple[frozenset[int], frozenset[int]], list[int]]:
        """Return the members that end a pass, by the tasks that they keep and those among these that reach them."""
        groups = defaultdict[tuple[frozenset[int], frozenset[int]], list[int]](list)
        for index, (member, state) in enumerate(zip(self._members, states, strict=True)):
            if state.passes < passes:
                rank = member.view.rank
                groups[self._session.selection.find_kept(rank), self._session.find_reachable(rank)].append(index)
        return groups
