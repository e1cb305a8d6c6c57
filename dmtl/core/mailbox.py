"""The message buffers of one rank, and the one product that averages them.

Theory of operation
-------------------
A mailbox is one contiguous block (1 + k, f, d): row 0 holds the vectors that this rank sends to all neighbours, the
rows below those that it receives. A message is copied once, into row 0, and is sent from there. So the plain average is
a single matrix-vector product over the block, and a screen measures all distances in one pass. Every transport fills a
mailbox and does nothing else, which is why MPI and the simulator hand out the same bytes.

*Silence* is a value: a quiet NaN with a payload of its own (``silence``) in the last number of a row. A transport
writes it into every row before a round; a row that still has it afterwards holds no message, because nothing arrived or
because the sender transmitted silence. That costs no time-out on a synchronous transport, and a watchdog can see which
messages are missing without calling MPI.

Invariants: rows handed out are read-only and valid for one round; row p is from ``view.sources[p]``; sums run in the
order of the rows, so that all transports round alike.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import compress
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core.types import Block, Inbox, Mask, Mat, Outbox, Vec, View

__all__ = [
    "CAP",
    "Mailbox",
    "delayed",
    "inbox_of",
    "per_edge",
    "restrict",
    "silence",
    "silent_inbox",
    "silent_rows",
    "weighted_sum",
]

# A quiet NaN: some processors change the payload of a signalling one when they copy it.
_SILENCE = {4: 0x7FC0D417, 8: 0x7FF8D417D417D417}

CAP = {4: 1e15, 8: 1e100}
"""Largest norm of a message by item size: far beyond any model, and its square still far from overflow."""

_SMALL = 4096
"""Numbers up to which ``dot`` is quicker to call than ``matmul``; beyond, ``dot`` would copy rows with gaps between."""

_LONG, _BLOCK = 2**18, 2**16
"""numbers in a row from which it is averaged in parts, and in each part"""


def silence(dtype: DTypeLike) -> Any:
    """Return the number that marks a row without a message, as float32, float64 or uint32."""
    size = np.dtype(dtype).itemsize
    return np.array([_SILENCE[size]], dtype=f"u{size}").view(dtype)[0]


def silent_rows(block: Block) -> list[int]:
    """Return the rows of ``block`` (k, f, d) that hold no message."""
    tails = block.reshape(len(block), block[:1].size)[:, -1:].copy().view(f"u{block.itemsize}")
    found: list[int] = np.flatnonzero(tails == _SILENCE[block.itemsize]).tolist()
    return found


def weighted_sum(weights: Vec, rows: Mat, out: Vec | None = None) -> tuple[Vec, float]:
    """Return ``weights @ rows`` (d,) and its squared norm, which is not finite if any row was not.

    Long sums are written into ``out``, if given.

    The squared norm costs little and spares a search for NaN in all rows.
    """
    if rows.shape[1] >= _LONG or (out is not None and rows.size > _SMALL):
        return _blockwise(weights, rows, np.empty(rows.shape[1], rows.dtype) if out is None else out)
    value = weights.dot(rows) if rows.size <= _SMALL else np.matmul(weights, rows)
    return value, value.dot(value)


def _blockwise(weights: Vec, rows: Mat, value: Vec) -> tuple[Vec, float]:
    """Do the same for long rows: the norm of a part is computed while the processor's cache still has it."""
    square = 0.0
    for first in range(0, len(value), _BLOCK):
        part = value[first : first + _BLOCK]
        np.matmul(weights, rows[:, first : first + _BLOCK], out=part)
        square += float(part.dot(part))
    return value, square


class Mailbox:
    """Buffers for messages of ``shape`` (f, d) between one rank and its neighbours."""

    __slots__ = ("_common", "_fresh", "_silence", "_tails", "edges", "received", "sent")

    def __init__(
        self, view: View, shape: tuple[int, int], dtype: DTypeLike = np.float64, block: Block | None = None
    ) -> None:
        """``block`` (1 + k_in, f, d) is the memory for its rows; None: its own."""
        k, (f, d) = len(view.sources), shape
        block = np.zeros((1 + k, f, d), dtype) if block is None else block
        self.sent: Mat = block[0]
        """(f, d) the message to every target that gets none of its own"""
        self.received: Block = block[1:]
        """(k_in, f, d) where a transport writes; row p is from ``sources[p]``"""
        self.edges: Block = np.zeros((len(view.targets), f, d), dtype)
        """(k_out, f, d) messages that differ by target"""
        self._silence = _SILENCE[block.itemsize]
        self._tails = _last_numbers(block, f * d)
        # These views are made once, because making them takes longer than to copy a short message.
        self._common = [block[0, row] for row in range(f)]
        self._fresh = inbox_of(block, np.zeros(k, dtype=np.int64))

    def post(self, outbox: Outbox) -> bool:
        """Copy an outbox in; return whether every target gets a message of its own."""
        common, edges = outbox
        for row, vector in enumerate(common):
            if vector is not self._common[row]:
                self._common[row][...] = vector
        if edges is None:
            return False
        self.edges[:] = edges
        return True

    @property
    def rooms(self) -> tuple[Vec, ...]:
        """Where the next outbox may be written, so that it is not copied: once all messages of a round are sent."""
        return tuple(self._common)

    def clear(self) -> None:
        """Mark all rows as silent."""
        self._tails.fill(self._silence)

    def forget(self, rows: int | list[int]) -> None:
        """Mark one row or several as silent."""
        self._tails[rows] = self._silence

    def missing(self) -> list[int]:
        """Return the rows without a message since ``clear``."""
        return [row for row, tail in enumerate(self._tails.tolist()) if tail == self._silence]

    def open(self, age: NDArray[np.int64] | None = None) -> Inbox:
        """Return the messages received; ``age`` (k_in,) where not all are of this round."""
        # Python compares a few integers sooner than numpy begins.
        if age is None and self._silence not in self._tails.tolist():
            return self._fresh
        age = self._fresh.age.copy() if age is None else age.copy()
        age[self.missing()] = -1
        age.flags.writeable = False
        return self._fresh._replace(age=age)


def inbox_of(block: Block, age: NDArray[np.int64]) -> Inbox:
    """Return read-only views of ``block`` (1 + k, f, d), the local vectors first, as an inbox."""
    shown = block.view()
    shown.flags.writeable = False
    age.flags.writeable = False
    rows = tuple(shown.swapaxes(0, 1))
    return Inbox(shown[1:], age, rows, shown.reshape(len(block), -1), CAP[block.itemsize])


def silent_inbox(sources: int, shape: tuple[int, int], dtype: np.dtype[Any]) -> Inbox:
    """Return the inbox of a rank that has heard nothing; ranks share a small one, which is read-only."""
    make = _silent if (1 + sources) * shape[0] * shape[1] <= _SMALL else _silent.__wrapped__
    return make(sources, *shape, dtype)


@lru_cache(maxsize=64)
def _silent(sources: int, f: int, d: int, dtype: np.dtype[Any]) -> Inbox:
    block = np.zeros((1 + sources, f, d), dtype)
    _last_numbers(block, f * d).fill(_SILENCE[block.itemsize])
    return inbox_of(block, np.full(sources, -1 if f * d else 0, np.int64))


def delayed(inbox: Inbox, ages: NDArray[np.int64], past: Sequence[Block]) -> Inbox:
    """Return ``inbox`` with the message that is ``ages[p]`` rounds older in row p, or with silence where that is -1.

    ``past`` holds the messages of the rounds before, the newest last.
    """
    block = inbox.flat.copy().reshape(len(inbox.flat), *inbox.messages.shape[1:])
    # Row 0 is the local vector, which no link delays.
    for row in np.flatnonzero(ages):
        block[1 + row] = past[-ages[row]][row] if ages[row] > 0 else silence(block.dtype)
    tails = _last_numbers(block, inbox.flat.shape[1])
    # The delayed message may itself be silence, and has no age then.
    there = tails != _SILENCE[block.itemsize] if len(tails) else ages >= 0
    return inbox_of(block, np.where(there, ages + np.maximum(inbox.age, 0), -1))


def per_edge(outbox: Outbox, targets: int, shape: tuple[int, int], dtype: np.dtype[Any]) -> Block:
    """Return the honest messages (k_out, f, d), one per target and read-only, as an attack gets them."""
    if outbox.edges is not None:
        block = outbox.edges.view()
    else:
        # All targets share these bytes, which is one reason why an attack gets them read-only.
        block = np.broadcast_to(np.asarray(outbox.common, dtype).reshape(shape), (targets, *shape))
    block.flags.writeable = False
    return block


def restrict(view: View, valid: Mask, renormalises: bool = False) -> View:
    """Restrict a view to the neighbours in ``valid`` (k_in,); the self weight takes the rest, or all in proportion."""
    kept = np.concatenate(([True], valid))
    weights = view.weights[kept]
    if renormalises and weights.any():
        weights /= weights.sum()
    weights[0] = 1 - weights[1:].sum()  # exactly 1 where no neighbour is left, so that the local vector stays as it is
    return view._replace(
        sources=tuple(compress(view.sources, valid)),
        weights=weights,
        couplings=view.couplings[valid],
        trust=view.trust[valid],
    )


def _last_numbers(block: Block, size: int) -> NDArray[np.unsignedinteger[Any]]:
    """Return the last number of each neighbour's message as bits; none if messages are empty."""
    # A method without messages has rows of length 0, and no last number.
    if size == 0:
        return np.zeros(0, dtype=np.uint64)
    return block.reshape(len(block), size)[1:, -1].view(f"u{block.itemsize}")
