"""The board: an array of all messages of a round, from which nodes, batches and other processes read their own.

A row of the board is one message, of the shape (f, d).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any

import numpy as np

from dmtl.core._batched.ragged import make_layout
from dmtl.core._batched.values import Batched, Indices
from dmtl.core.channel import Channel
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.node import Node
from dmtl.core.types import Block, Outbox

ALL = -1
"""The target of a link that stands for the common message, which a rank sends to all its neighbours."""

Link = tuple[int, int]
"""A pair of a source rank and a target rank or ``ALL``."""


class Board:
    """The latest messages of nodes that share a message format, and those on ``remote`` links from other processes.

    The rows are, in this order: the mark of a missing message (``make_silence_marker``), the remote messages, the
    common message of each node, and one message for each link from a node. The rows of the links are not touched, and
    so take no memory, until their node sends different messages to different targets.
    """

    def __init__(self, nodes: Sequence[Node], remote_links: Sequence[Link] = ()) -> None:
        common_links = ((node.view.rank, ALL) for node in nodes)
        # Scattered among the others, the rows of attackers would touch every large page of memory.
        senders = sorted(nodes, key=lambda node: not node.attack)
        edge_links = ((node.view.rank, target) for node in senders for target in node.view.targets)
        self._row_by_link = {
            link: row for row, link in enumerate(chain(remote_links, common_links, edge_links), start=1)
        }
        shape, dtype = nodes[0].message_format
        self.rows: Block = np.zeros((1 + len(self._row_by_link), *shape), dtype)
        self.silence: Block = self.rows[:1]
        """A missing message, bitwise equal to that in a new mailbox, because checkpoints store such rows."""
        self.silence.reshape(-1)[-1:] = make_silence_marker(dtype)
        self.is_written = np.zeros(len(self.rows), bool)
        """Whether the row of each link is in use. Any other link carries the common message of its source."""
        self.is_written[1 : 1 + len(remote_links)] = True
        self.version = 0
        """The number of changes of ``is_written``."""
        self._is_common = np.zeros(len(self.rows), bool)
        self._is_common[0] = self._is_common[1 + len(remote_links) :][: len(nodes)] = True
        self._decoded_rows: dict[Any, tuple[Block, Indices]] = {}

    def decode(self, channel: Channel) -> tuple[Block, Indices]:
        """Return the rows in use, decoded from a method's own encoding, and the index of each row among these.

        The result is kept until ``forget_decoded_rows``, so that a message is decoded once for all its receivers.
        """
        key = channel.compressor, channel.dtype
        if key not in self._decoded_rows:
            is_used = self._is_common | self.is_written
            self._decoded_rows[key] = channel.decode(self.rows[is_used]), is_used.cumsum() - 1
        return self._decoded_rows[key]

    def forget_decoded_rows(self) -> None:
        """Drop the result of ``decode``, because there are new messages."""
        self._decoded_rows.clear()

    def find_rows(self, links: Iterable[Link]) -> Indices:
        """Return the row of each link. A link without a row gets row 0, which holds a missing message."""
        return np.array([self._row_by_link.get(link, 0) for link in links], np.intp)

    def post(self, node: Node, outbox: Outbox) -> None:
        """Replace the messages of a node. A ``Writer`` is faster if that happens in every round."""
        Writer(self, [node]).post(outbox)

    def write_remote(self, start: int, count: int, messages: Block) -> None:
        """Store the messages of ``count`` remote links from the index ``start`` on. A single one stands for all."""
        self.rows[1 + start : 1 + start + count] = messages

    def make_reader(self, links: Sequence[Link]) -> Callable[[Block], object]:
        """Return a function that copies the latest messages on some links into its argument."""
        return Reader(self, links).read


class Writer:
    """Copies the outbox of a node or of a batch onto the board."""

    def __init__(self, board: Board, nodes: Sequence[Node]) -> None:
        views = [node.view for node in nodes]
        self._board = board
        self._common_rows = _slice_if_consecutive(board.find_rows((view.rank, ALL) for view in views))
        self._edge_rows = _slice_if_consecutive(
            board.find_rows((view.rank, target) for view in views for target in view.targets)
        )
        self._layout = make_layout([len(view.targets) for view in views]) if len(views) > 1 else None
        self._version = -1
        self._has_edges = False

    def post(self, outbox: Outbox) -> None:
        """Replace the nodes' messages on the board by those in ``outbox``."""
        board = self._board
        layout = self._layout
        if self._version != board.version:  # The members of a batch may have had other writers.
            self._version = board.version
            self._has_edges = bool(board.is_written[self._edge_rows].any())
            if self._has_edges:
                self._mark_edges()
        vector: Any
        for row, vector in enumerate(outbox.common):
            board.rows[self._common_rows, row] = vector.rows if type(vector) is Batched else vector
        if outbox.edges is not None:
            if not self._has_edges:
                self._mark_edges()
            board.rows[self._edge_rows] = layout.flatten(outbox.edges) if layout else outbox.edges
        elif self._has_edges:
            common_messages = self.get_common_messages()
            board.rows[self._edge_rows] = common_messages[layout.owners] if layout else common_messages

    def get_common_messages(self) -> Block:
        """Return the message that each node has last posted for all its neighbours."""
        return self._board.rows[self._common_rows]

    def _mark_edges(self) -> None:
        """Mark the rows of the nodes' links as in use."""
        self._has_edges = True
        if not self._board.is_written[self._edge_rows].all():
            self._board.is_written[self._edge_rows] = True
            self._board.version += 1


def _slice_if_consecutive(rows: Indices) -> Indices | slice:
    """Return the row indices as a slice if they are consecutive, because a slice is faster to write."""
    return slice(rows[0], rows[-1] + 1) if len(rows) and (np.diff(rows) == 1).all() else rows


class Reader:
    """Reads the latest messages on some links from the board."""

    def __init__(self, board: Board, links: Sequence[Link]) -> None:
        self._board = board
        self._edge_rows = board.find_rows(links)
        self._common_rows = board.find_rows((source, ALL) for source, _ in links)
        self._rows = self._common_rows
        self._version = -1

    @classmethod
    def for_nodes(cls, board: Board, nodes: Sequence[Node]) -> Reader:
        """Return a reader in the layout of mailboxes: for each node its own message, and then those of its sources."""
        links = []
        for node in nodes:
            rank = node.view.rank
            links += [(rank, ALL), *[(source, rank) for source in node.view.sources]]
        return cls(board, links)

    def read(self, out: Block, encoded_channel: Channel | None = None) -> None:
        """Copy the messages into ``out`` (m, f, d), as they are or as ``encoded_channel`` decodes them."""
        board = self._board
        if self._version != board.version:
            self._version = board.version
            self._rows = np.where(board.is_written[self._edge_rows], self._edge_rows, self._common_rows)
        messages = board.rows
        rows = self._rows
        if encoded_channel:
            messages, indices = board.decode(encoded_channel)
            rows = indices[rows]
        messages.take(rows, 0, out, "clip")  # With "raise" numpy would copy twice.
