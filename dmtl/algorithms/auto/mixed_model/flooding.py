"""The rounds of ``mixed-model`` with ``flooding=processes``, in which a process relays records for all its ranks.

A record is the authenticated summary of one task's rows. In a pass, one record of each task is flooded, and then the
ranks fit the population. The members are the ranks of this process.

Theory of operation
-------------------
On reliable links, flooding gives every rank the same records, whatever path they take. So a process keeps them in one
store, checks each once, and passes it on to the neighbouring processes that lack it; see ``relay``. A whole pass fits
into one round, and between rounds a rank's state holds its own records only.

A simulated Byzantine rank that relays nothing of the honest ranks still cuts the graph. The graph determines the
records that get around such ranks, and each rank fits only these. So the results of the honest ranks are bitwise equal
to those of ``flooding=ranks``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.auto.mixed_model.relay import Relay
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.algorithms.auto.mixed_model.shared_folds import SharedFolds
from dmtl.algorithms.auto.mixed_model.state import State
from dmtl.core._joint import JointRounds, Member, Swap
from dmtl.network.weights import build_links

MAX_INBOX_BYTES = 2**25
"""The largest total size of the messages from all neighbouring processes. More data takes more exchanges."""


class ProcessFlooding(JointRounds):
    """The joint rounds of all ranks of one process, which share one store of records."""

    def __init__(self, members: Sequence[Member], process_of_rank: NDArray[np.int64]) -> None:
        self._members = members
        self._session: Session = members[0].algorithm.session
        own_process = int(process_of_rank[members[0].view.rank])
        links = self._session.selection.links
        pairs = np.column_stack((process_of_rank[links.source], process_of_rank[links.target]))
        process_links = build_links(pairs, int(process_of_rank.max()) + 1, directed=False)
        max_bytes = MAX_INBOX_BYTES // max(int(process_links.degree.max()), 1)
        self._relay = Relay(self._session, process_of_rank, process_links, own_process, max_bytes)
        self._folds = SharedFolds(self._session, process_of_rank, process_links, own_process, max_bytes)
        self.message_bytes = max(self._relay.message_bytes, self._folds.message_bytes)

    def run_round(self, states: Sequence[State], round: int, swap: Swap) -> Sequence[State]:
        """Return the members' next states. If a pass ends in this round, flood the records and fit first."""
        passes = self._session.schedule.count_passes_ending(round)
        if passes <= self._relay.passes.stop:
            return states
        self._relay.spread_records([record for state in states for record in state.store.records], passes, swap)
        next_states = list(states)
        groups = self._group_by_records(states, passes)
        is_last = passes == self._session.schedule.passes
        is_one_group = [len(indices) for indices in groups.values()] == [len(states)]
        if is_last and not is_one_group:
            self._folds.fit((), (), swap)  # The neighbours wait for this process's messages.
        for (kept_tasks, reachable_tasks), indices in groups.items():
            records = [record for record in self._relay.store.records if record.origin in reachable_tasks]
            records = self._session.select_connected_records(self._members[indices[0]].view.rank, records)
            subsets = range(len(self._session.subsets))
            models = self._folds.fit(records, kept_tasks, swap) if is_last and is_one_group else {}
            # A generator keeps one fit in memory at a time.
            conclusions = (
                models.get(subset) or self._session.fit_subset(records, kept_tasks, subset) for subset in subsets
            )
            members = [self._members[index] for index in indices]
            ended_states = members[0].algorithm.end_pass(
                members, [states[index] for index in indices], passes, conclusions
            )
            for index, state in zip(indices, ended_states, strict=True):
                next_states[index] = state
        return next_states

    def _group_by_records(
        self, states: Sequence[State], passes: int
    ) -> dict[tuple[frozenset[int], frozenset[int]], list[int]]:
        """Return the indices of the members that end a pass, grouped by their kept and their reachable tasks."""
        groups = defaultdict[tuple[frozenset[int], frozenset[int]], list[int]](list)
        for index, (member, state) in enumerate(zip(self._members, states, strict=True)):
            if state.passes < passes:
                rank = member.view.rank
                groups[self._session.selection.find_kept(rank), self._session.find_reachable_tasks(rank)].append(index)
        return groups
