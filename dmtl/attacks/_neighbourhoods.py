"""The neighbourhoods of an attack's targets: whose messages each target averages, with which weights."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.attacks._received import honest_rows
from dmtl.attacks.omniscient import Knowledge
from dmtl.core.types import Block, Inbox, Mask, Mat, Vec, View

__all__ = ["Neighbourhood", "Observation"]


class Neighbourhood(NamedTuple):
    """What one honest target averages, for one vector of the messages."""

    rank: int
    """the target"""
    rows: Mat
    """(1 + k, d) its own vector first, then its neighbours', ascending; its own again in place of Byzantine ones"""
    weights: Vec
    """(1 + k,) its mixing weights, in the same order"""
    byzantine: Mask
    """(k,) which of its neighbours are Byzantine"""

    @property
    def honest(self) -> Mat:
        """(1 + h, d) its own vector and those of its honest neighbours."""
        kept: Mat = self.rows[np.concatenate(([True], ~self.byzantine))]
        return kept

    @property
    def nearest(self) -> float:
        """Distance to its nearest honest neighbour; 0 if it has none."""
        distances = np.linalg.norm(self.honest[1:] - self.rows[0], axis=1)
        return float(distances.min()) if len(distances) else 0.0


class Observation(NamedTuple):
    """One round as a Byzantine rank observes it."""

    messages: dict[int, Mat]
    """honest rank -> its message (f, d), for those that were received"""
    local: Mat
    """(f, d) the attacker's own honest message"""
    view: View
    known: Knowledge | None
    """None: the graph is unknown"""

    @classmethod
    def of(cls, outbox: Block, inbox: Inbox, view: View, known: Knowledge | None) -> Observation:
        """Collect the honest messages of a round."""
        messages = {view.sources[row]: inbox.messages[row] for row in np.flatnonzero(honest_rows(inbox, view))}
        return cls(messages, outbox.sum(axis=0) / max(len(outbox), 1), view, known)

    def around(self, rank: int, row: int) -> Neighbourhood | None:
        """Return the neighbourhood of a target; None if it is Byzantine or its message was not received.

        ``row`` is the vector of the messages. A message that the target receives and the attacker does not is
        replaced by one that the attacker receives.
        """
        if rank not in self.messages:
            return None
        sources, weights = self._sources(rank)
        colluders = {self.view.rank, *self.view.colluders}
        byzantine = np.array([source in colluders for source in sources], dtype=np.bool_)
        spare = self._substitutes(rank, sources)
        unknown = [source for source in sources if source not in colluders and source not in self.messages]
        known = self.messages | {source: spare[index % len(spare)] for index, source in enumerate(unknown)}
        vectors = [known.get(source, self.messages[rank])[row] for source in (rank, *sources)]
        return Neighbourhood(rank, np.array(vectors), weights, byzantine)

    def _sources(self, rank: int) -> tuple[tuple[int, ...], Vec]:
        """Return a target's sources and its weights, itself first.

        Without knowledge of the graph: all neighbours of the attacker and the attacker itself, with equal weights.
        """
        if self.known is not None:
            sources = self.known.topology.sources(rank)
            weights = self.known.topology.mixing.row(rank)
        else:
            sources = tuple(sorted({self.view.rank, *self.view.sources} - {rank}))
            weights = np.full(1 + len(sources), 1 / (1 + len(sources)))
        return sources, weights.astype(self.view.weights.dtype)

    def _substitutes(self, rank: int, sources: tuple[int, ...]) -> list[Mat]:
        """Return the messages that may replace unknown ones, of ranks that are no neighbours of the target if any."""
        others = [source for source in self.messages if source != rank]
        strangers = [source for source in others if source not in sources]
        return [self.messages[source] for source in strangers or others] or [self.local]
