"""Exact means and broadcasts along a spanning tree of the graph, with messages to neighbours only.

Theory of operation
-------------------
Each exchange builds its own tree, so ranks that have died or left are passed by. Neighbours swap *labels*, which hold
the best root that a rank knows and its distance from it, once for each hop of the graph's diameter. A rank's parent is
its neighbour with the smallest label. Labels fall towards the root, so honest ranks never wait for each other in a
cycle. Sums then travel up the tree, and the root's result travels down: all ranks get equal bits.

A message that is missing, not finite, or has a negative weight is left out. A rank that loses its parent in an exchange
takes the result of its own subtree, so each result is a mean of some ranks' values. As with any plain average, one
Byzantine rank can choose the result. The tree is therefore never used behind a screen.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from dmtl.core.types import Vec
from dmtl.peer._exchange.backend import Wire


def swap_rows(wire: Wire, ranks: Sequence[int], row: Vec) -> dict[int, Vec]:
    """Send a vector to some neighbours, and return theirs that have the same length and are finite."""
    wire.post(ranks, row)
    return _receive_rows(wire, ranks, row)


def _receive_rows(wire: Wire, ranks: Sequence[int], template: Vec) -> dict[int, Vec]:
    rows = {rank: np.empty_like(template) for rank in ranks}
    lengths = wire.collect(rows)
    return {rank: row for rank, row in rows.items() if lengths.get(rank) == row.nbytes and np.isfinite(row).all()}


class SpanningTree:
    """One rank's place in a tree over the ranks that take part in an exchange."""

    def __init__(self, wire: Wire, ranks: Sequence[int], hops: int, priority: int) -> None:
        """Build the tree with the neighbours ``ranks``. Its root has the smallest ``priority``, which is unique."""
        label = float(priority), 0.0
        parent = -1
        for _ in range(hops):
            for rank, (root, depth) in sorted(swap_rows(wire, ranks, np.array(label)).items()):
                if 0 <= depth < hops and (root, depth + 1) < label:
                    label, parent = (root, depth + 1), rank
        for rank in ranks:
            wire.post([rank], np.array([float(rank == parent)]))
        answers = _receive_rows(wire, ranks, np.zeros(1))
        self.neighbours = set(answers)
        """The neighbours that have taken part."""
        self.bytes_sent = 0
        self._wire = wire
        self._parents = [parent] if parent in answers else []
        self._children = [rank for rank in sorted(answers) if answers[rank][0] and rank != parent]

    def add_up(self, terms: Vec, weight_count: int) -> Vec:
        """Return the sum of all ranks' finite ``terms``, whose last ``weight_count`` entries are not negative."""

        def receive(ranks: Sequence[int]) -> list[Vec]:
            rows = _receive_rows(self._wire, ranks, terms).values()
            return [row for row in rows if (row[-weight_count:] >= 0).all()]

        total = terms
        for row in receive(self._children):
            if np.isfinite(larger_total := total + row).all():
                total = larger_total
        self._wire.post(self._parents, total)
        total = [*receive(self._parents), total][0]
        self._wire.post(self._children, total)
        self._wire.collect({})
        self.bytes_sent += terms.nbytes * (len(self._parents) + len(self._children))
        return total

    def broadcast(self, values: Vec) -> Vec:
        """Return the root's ``values``."""
        values = [*_receive_rows(self._wire, self._parents, values).values(), values][0]
        self._wire.post(self._children, values)
        self._wire.collect({})
        return values
