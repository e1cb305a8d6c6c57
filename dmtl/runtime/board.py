"""The messages of all stacks of a process in one array, from which each stack gathers what its members receive."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from dmtl.core.mailbox import silence
from dmtl.core.types import Block, Outbox
from dmtl.runtime.stacks import Stack

__all__ = ["Board"]


class Board:
    """One row of silence, one for each member, and one for each of its links once a method tells targets apart."""

    def __init__(self, stacks: Sequence[Stack]) -> None:
        self._stacks = stacks
        self._views = {node.view.rank: node.view for stack in stacks for node in stack.nodes}
        self._common = {rank: 1 + at for at, rank in enumerate(self._views)}
        """rank -> row of its message to all targets"""
        self._edges: dict[int, int] = {}
        """rank -> row of its message to the first target; empty as long as all targets get the same"""
        block = stacks[0].block
        self._rows = np.zeros((1 + len(self._views), *block.shape[2:]), block.dtype)
        self._rows[0] = silence(block.dtype)
        self._sources = [self._sources_of(stack) for stack in stacks]

    def post(self, stack: Stack, sent: Outbox | list[Outbox]) -> None:
        """Copy in the messages of a stack: with a row for each member, or an outbox of each."""
        if isinstance(sent, Outbox):
            self._post(stack.nodes[0].view.rank, len(stack.nodes), sent)
            return
        for node, outbox in zip(stack.nodes, sent, strict=True):
            self._post(node.view.rank, 1, outbox)

    def deliver(self) -> None:
        """Fill the blocks of all stacks; what comes from a node in no stack is silence so far."""
        for stack, sources in zip(self._stacks, self._sources, strict=True):
            self._rows.take(sources, 0, stack.block, "clip")  # With "raise" numpy would copy twice.

    def get_messages(self, rank: int) -> Block:
        """Return (k_out, f, d) the last messages of a member, one for each target."""
        targets = len(self._views[rank].targets)
        if self._edges:
            return self._rows[self._edges[rank] : self._edges[rank] + targets]
        row = self._rows[self._common[rank]]
        # This is faster than ``broadcast_to``.
        return np.ndarray((targets, *row.shape), row.dtype, row, 0, (0, *row.strides))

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
        self._sources = [self._sources_of(stack) for stack in self._stacks]

    def _sources_of(self, stack: Stack) -> NDArray[np.intp]:
        """Return (n, 1 + k) the row of each member's own vectors, and those of the messages to it."""
        ranks = [node.view.rank for node in stack.nodes]
        rows = [[self._row(source, rank) for source in self._views[rank].sources] for rank in ranks]
        return np.array([[self._common[rank], *own] for rank, own in zip(ranks, rows, strict=True)], np.intp)

    def _row(self, source: int, target: int) -> int:
        if source in self._edges:
            return self._edges[source] + self._views[source].targets.index(target)
        return self._common.get(source, 0)
