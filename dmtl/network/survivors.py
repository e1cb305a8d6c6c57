"""The graph that is left to a rank where some links are silent."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import View
from dmtl.network.generators.common import from_edges
from dmtl.network.topology import Topology
from dmtl.network.weights import Graph, Links, Mixing, linked

__all__ = ["Survivors", "parts"]


class Survivors(Topology):
    """A connected part of an undirected graph, numbered anew in the same order.

    The links keep their weights, and that of a lost one goes to the self weight. So symmetric weights stay symmetric.
    """

    def __init__(self, whole: Topology, members: NDArray[np.int64], working: NDArray[np.bool_]) -> None:
        """``members`` (n,) are its ranks in the ``whole``, ascending; ``working`` (m,) marks links of the whole."""
        self.members = members
        self._whole, self._working = whole, working
        links, values, own = whole.mixing
        kept = working & np.isin(links.source, members)
        pairs = np.searchsorted(members, np.stack((links.source[kept], links.target[kept]), axis=1))
        left = linked(pairs, len(members), directed=False)
        lost = np.bincount(links.target, values * ~working, links.size)
        super().__init__(self._graph(left), Mixing(left, values[kept], (own + lost)[members]))

    def _graph(self, left: Links) -> Graph:
        """Return the links with the attributes that they have in the whole."""
        given: Any = self._whole.given
        if isinstance(given, Links):
            return left
        graph = from_edges(left.size, left.pairs.tolist(), False)
        for pair, ends in zip(left.pairs.tolist(), self.members[left.pairs].tolist(), strict=True):
            graph.edges[pair].update(given.edges[ends])
        return graph

    def rows(self, rank: int) -> NDArray[np.intp]:
        """Return the places, among the sources that a member has in the whole, of those that it has here."""
        start, end = self._whole.mixing.links.start[rank : rank + 2]
        return np.flatnonzero(self._working[start:end])

    def view(self, rank: int, seed: int = 0, stochastic: bool = False, colluders: tuple[int, ...] = ()) -> View:
        """Return the view, in the new numbers, of the member that is ``rank`` in the whole."""
        return super().view(int(np.searchsorted(self.members, rank)), seed, stochastic, colluders)


def parts(whole: Topology, silent: Sequence[int]) -> tuple[NDArray[np.int64], NDArray[np.bool_]]:
    """Return (n,) the number of each rank's connected part, and (m,) the links that work in both directions.

    ``silent`` are places in ``Links.source``.
    """
    from scipy.sparse import csr_array  # here, because only the survivors of a death need it
    from scipy.sparse.csgraph import connected_components

    links = whole.mixing.links
    working = np.ones(len(links.source), np.bool_)
    working[list(silent)] = False
    working &= working[np.lexsort((links.target, links.source))]
    ends = links.source[working], links.target[working]
    graph = csr_array((np.ones(len(ends[0])), ends), (links.size, links.size))
    return connected_components(graph, directed=False)[1], working
