"""The messages of all node batches of a process in one array, from which each gathers what its members receive."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache

import numpy as np
from numpy.typing import NDArray

from dmtl.core.mailbox import silence
from dmtl.core.types import Block, Outbox
from dmtl.runtime._node_batches import NodeBatch

__all__ = ["Board"]


class Board:
    """One row of silence, one for each member, and one for each of its links once a method tells targets apart."""

    def __init__(self, batches: Sequence[NodeBatch]) -> None:
        self._batches = batches
        self._views = {node.view.rank: node.view for batch in batches for node in batch.nodes}
        self._common = {rank: 1 + at for at, rank in enumerate(self._views)}
        """rank -> row of its message to all targets"""
        self._edges: dict[int, int] = {}
        """rank -> row of its message to the first target; empty as long as all targets get the same"""
        block = batches[0].block
        self._rows = np.zeros((1 + len(self._views), *block.shape[2:]), block.dtype)
        self._rows[0] = silence(block.dtype)
        self._sources = [self._sources_of(batch) for batch in batches]

    def post(self, batch: NodeBatch, sent: Outbox | list[Outbox]) -> None:
        """Copy in the messages of a batch: with a row for each member, or an outbox of each."""
        if isinstance(sent, Outbox):
            self._post(batch.nodes[0].view.rank, len(batch.nodes), sent)
            return
        for node, outbox in zip(batch.nodes, sent, strict=True):
            self._post(node.view.rank, 1, outbox)

    def deliver(self) -> None:
        """Fill the blocks of all batches; what comes from a node in no batch is silence so far."""
        for batch, sources in zip(self._batches, self._sources, strict=True):
            self._rows.take(sources, 0, batch.block, "clip")  # With "raise" numpy would copy twice.

    def get_messages(self, rank: int) -> Block:
        """Return (k_out, f, d) the last messages of a member, one for each target."""
        targets = len(self._views[rank].targets)
        if self._edges:
            return self._rows[self._edges[rank] : self._edges[rank] + targets]
        row = self._rows[self._common[rank]]
        # This is faster than ``broadcast_to``.
        return np.ndarray((targets, *row.shape), row.dtype, row, 0, (0, *row.strides))

    def select(self, links: Sequence[tuple[int, int]]) -> Callable[[], Block]:
        """Return a function that gathers the last messages (m, f, d) on some links.

        A link is a member and the index of one of its targets.
        """

        @cache
        def find_rows(by_edge: bool) -> NDArray[np.intp]:
            rows = [self._edges[rank] + index if by_edge else self._common[rank] for rank, index in links]
            return np.array(rows, np.intp)

        return lambda: self._rows.take(find_rows(bool(self._edges)), 0)

    def _post(self, rank: int, nodes: int, outbox: Outbox) -> None:
        """Copy in the messages of so many members, from a rank on."""
        if outbox.edges is not None and not self._edges:
            self._tell_targets_apart()
        common = self._rows[self._common[rank] : self._common[rank] + nodes]
        for row, vectors in enumerate(outbox.common):
            common[:, row] = vectors
        if self._edges:
            first = self._edges[rank]
            targets = len(self._views[rank].targets)
            edges = self._rows[first : first + nodes * targets].reshape(nodes, targets, *common.shape[1:])
            edges[...] = common[:, None] if outbox.edges is None else outbox.edges

    def _tell_targets_apart(self) -> None:
        targets = np.array([len(view.targets) for view in self._views.values()])
        self._edges = dict(zip(self._views, (len(self._rows) + targets.cumsum() - targets).tolist(), strict=True))
        self._rows = np.concatenate((self._rows, self._rows[1:].repeat(targets, axis=0)))
        self._sources = [self._sources_of(batch) for batch in self._batches]

    def _sources_of(self, batch: NodeBatch) -> NDArray[np.intp]:
        """Return (n, 1 + k) the row of each member's own vectors, and those of the messages to it."""
        ranks = [node.view.rank for node in batch.nodes]
        rows = [[self._row(source, rank) for source in self._views[rank].sources] for rank in ranks]
        return np.array([[self._common[rank], *own] for rank, own in zip(ranks, rows, strict=True)], np.intp)

    def _row(self, source: int, target: int) -> int:
        if source in self._edges:
            return self._edges[source] + self._views[source].targets.index(target)
        return self._common.get(source, 0)
