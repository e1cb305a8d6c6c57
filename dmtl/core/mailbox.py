"""The message buffers of one rank, and the matrix product that averages them.

A mailbox is one contiguous array of shape (1 + k, f, d). Row 0 holds the vectors that this rank sends to all
neighbours, and the other rows hold those that it receives. A message is copied once, into row 0, and is sent from
there. The plain average is then a single matrix-vector product, and a screen measures all distances in one pass. Every
transport only fills a mailbox, which is why MPI and the simulator deliver the same bytes.

A missing message is marked by *silence*: a quiet NaN with a special payload in the last number of its row. A transport
writes the marker into every row before a round. A row that still has it afterwards holds no message, because nothing
arrived or because the sender transmitted silence. So a silent rank causes no time-out on a synchronous transport, and a
watchdog can see which messages are missing without calling MPI.

Invariants: the rows of an inbox are read-only and valid for one round; row p is from ``view.sources[p]``; and sums run
in the order of the rows, so that all transports round alike.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import compress
from math import prod
from typing import Any
from weakref import ref

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core._batched.functions import get_node_rows
from dmtl.core._batched.ragged import Layout, Ragged, find_layout
from dmtl.core._batched.values import Indices, PerNode, count_nodes, select_nodes, unbatch_nodes
from dmtl.core.arrays import find_unique, is_on_device
from dmtl.core.types import Block, Inbox, Mask, Mat, Outbox, Vec, View

# The marker by item size. It is a quiet NaN, because some processors alter a signalling one when they copy it.
_SILENCE = {4: 0x7FC0D417, 8: 0x7FF8D417D417D417}

MAX_NORM = {4: 1e15, 8: 1e100}
"""The largest norm of a valid message, by item size. It is far beyond any model, and its square does not overflow."""

MIN_DEFERRED_BYTES = 2**17
"""The size beyond which an inbox is deferred. A smaller one may belong to a batch of nodes."""

_SMALL = 4096
"""Up to this many numbers ``dot`` has less overhead than ``matmul``. Above, it would copy non-contiguous rows."""

_LONG = 2**18
"""Rows with at least this many numbers are averaged in chunks."""
_CHUNK = 2**16


def make_silence_marker(dtype: DTypeLike) -> Any:
    """Return the marker of a missing message, as a float32, float64 or uint32."""
    size = np.dtype(dtype).itemsize
    return np.array([_SILENCE[size]], dtype=f"u{size}").view(dtype)[0]


def list_silent_rows(block: Block) -> list[int]:
    """Return the indices of the rows of ``block`` (k, f, d) that hold no message."""
    rows: list[int] = np.flatnonzero(find_silent(block)).tolist()
    return rows


def find_silent(block: Block) -> Mask:
    """Return a mask that is true for the rows of ``block`` (k, f, d) that hold no message."""
    if not block.size:
        return np.zeros(len(block), bool)
    is_silent: Mask = block.reshape(len(block), -1)[:, -1].view(f"u{block.itemsize}") == _SILENCE[block.itemsize]
    return is_silent


def compute_weighted_sum(weights: Vec, rows: Mat, out: Vec | None = None) -> tuple[Vec, float]:
    """Return ``weights @ rows`` and its squared norm, which is not finite if any row is not.

    The squared norm is cheap, and saves searching all rows for NaN. A long result is written into ``out``, if given.
    """
    if is_on_device(rows):
        value = weights @ rows
        return value, value.dot(value)
    if rows.shape[1] >= _LONG or (out is not None and rows.size > _SMALL):
        return _sum_in_chunks(weights, rows, np.empty(rows.shape[1], rows.dtype) if out is None else out)
    value = weights.dot(rows) if rows.size <= _SMALL else np.matmul(weights, rows)
    return value, value.dot(value)


def sum_weighted_rows(weights: Vec, rows: Mat, out: Vec | None = None) -> Vec:
    """Return the sum of ``compute_weighted_sum`` without its norm, for which the host would wait for a device."""
    return weights @ rows if is_on_device(rows) else compute_weighted_sum(weights, rows, out)[0]


def _sum_in_chunks(weights: Vec, rows: Mat, value: Vec) -> tuple[Vec, float]:
    """Compute ``compute_weighted_sum`` in chunks, taking the norm of each while it is in the processor's cache."""
    squared_norm = 0.0
    for start in range(0, len(value), _CHUNK):
        chunk = value[start : start + _CHUNK]
        np.matmul(weights, rows[:, start : start + _CHUNK], out=chunk)
        squared_norm += float(chunk.dot(chunk))
    return value, squared_norm


class Mailbox:
    """The buffers for messages of ``shape`` (f, d) between one rank and its neighbours.

    ``block`` (1 + k_in, f, d) is existing memory to use for the buffers. By default the mailbox allocates its own.
    """

    __slots__ = ("_common", "_fresh", "_silence", "_tails", "edges", "received", "sent")

    short_message: Mat | None = None
    """The beginning of ``sent`` that may travel alone, or None if all messages travel whole."""

    def __init__(
        self, view: View, shape: tuple[int, int], dtype: DTypeLike = np.float64, block: Block | None = None
    ) -> None:
        k = len(view.sources)
        f, d = shape
        block = np.zeros((1 + k, f, d), dtype) if block is None else block
        self.sent: Mat = block[0]
        """The message for all targets, of shape (f, d)."""
        self.received: Block = block[1:]
        """The buffer (k_in, f, d) into which a transport writes. Row p is from ``sources[p]``."""
        self.edges: Block = np.zeros((len(view.targets), f, d), dtype)
        """The messages (k_out, f, d), if they differ between targets."""
        self._silence = _SILENCE[block.itemsize]
        self._tails = _view_last_numbers(block, f * d)
        # These views are created once, because that takes longer than copying a short message.
        self._common = [block[0, row] for row in range(f)]
        self._fresh = make_inbox(block, np.zeros(k, dtype=np.int64))

    def post(self, outbox: Outbox) -> bool:
        """Copy an outbox into the buffers. Return whether each target gets a separate message."""
        common, edges = outbox
        for row, vector in enumerate(common):
            if vector is not self._common[row]:
                self._common[row][...] = vector
        if edges is None:
            return False
        self.edges[:] = edges
        return True

    def choose_common_message(self) -> Mat:
        """Return the part of the message for all targets that has to travel."""
        return self.sent

    @property
    def rooms(self) -> tuple[Vec, ...]:
        """The send buffers. Once a round is sent, the next outbox may be computed in them, which saves a copy."""
        return tuple(self._common)

    def clear(self) -> None:
        """Mark all messages as missing."""
        self._tails.fill(self._silence)

    def forget(self, rows: int | list[int]) -> None:
        """Mark the messages in one row or in several rows as missing."""
        self._tails[rows] = self._silence

    def missing(self) -> list[int]:
        """Return the rows into which no message has arrived since ``clear``."""
        return [row for row, tail in enumerate(self._tails.tolist()) if tail == self._silence]

    def open(self, age: NDArray[np.int64] | None = None) -> Inbox:
        """Return the received messages as an inbox. Pass their ``age`` (k_in,) if some are from earlier rounds."""
        # For a few integers, a Python list is faster than a call of numpy.
        if age is None and self._silence not in self._tails.tolist():
            return self._fresh
        age = self._fresh.age.copy() if age is None else age.copy()
        age[self.missing()] = -1
        age.flags.writeable = False
        return self._fresh._replace(age=age)


class ShorteningMailbox(Mailbox):
    """A mailbox for messages (1, q) whose last ``optional_words`` do not travel if they are all 0.

    A transport may write just the short message into a row. The two words at its end are marked too, so ``open`` can
    tell it from a missing message and from one of any other length, and restores the zeros.
    """

    __slots__ = ("_length", "_seams", "short_message")

    def __init__(self, view: View, shape: tuple[int, int], dtype: DTypeLike, optional_words: int) -> None:
        super().__init__(view, shape, dtype)
        length = shape[1] - optional_words
        self.short_message = self.sent[:, :length]
        self._length = length
        self._seams = self.received[:, 0, length - 1 : length + 1]

    def choose_common_message(self) -> Mat:
        """Return the short message if the rest is 0, and otherwise the whole one."""
        assert self.short_message is not None
        return self.sent if np.count_nonzero(self.sent[0, self._length :]) else self.short_message

    def clear(self) -> None:
        """Mark all messages as missing."""
        super().clear()
        self._seams.fill(self._silence)

    def forget(self, rows: int | list[int]) -> None:
        """Mark the messages in one row or in several rows as missing."""
        super().forget(rows)
        self._seams[rows] = self._silence

    def open(self, age: NDArray[np.int64] | None = None) -> Inbox:
        """Fill up the short messages with zeros, and return all messages as an inbox."""
        for row in self.missing():
            last_word, next_word = self._seams[row].tolist()
            if last_word != self._silence and next_word == self._silence:
                self.received[row, 0, self._length :] = 0
        return super().open(age)


def make_inbox(block: Block, age: NDArray[np.int64]) -> Inbox:
    """Wrap ``block`` (1 + k, f, d), whose first row is the local message, in a read-only inbox."""
    if is_on_device(block):
        return DeviceInbox(block, age)
    if type(block) is not np.ndarray and count_nodes(block):
        return _make_batched_inbox(block, age)
    read_only_block = block.view()
    read_only_block.flags.writeable = False
    age.flags.writeable = False
    rows = tuple(read_only_block.swapaxes(0, 1))
    return Inbox(read_only_block[1:], age, rows, read_only_block.reshape(len(block), -1), MAX_NORM[block.itemsize])


def _make_batched_inbox(block: Any, age: Any) -> Inbox:
    """Return the result of ``make_inbox`` for the blocks of a batch of nodes."""
    layout = find_layout(block, count_nodes(block))
    entries = layout.flatten(block).view()
    entries.flags.writeable = False
    rows = tuple([layout.unflatten(vectors) for vectors in entries.swapaxes(0, 1)])
    flat = layout.unflatten(entries.reshape(layout.total, -1))
    return _BatchedInbox(layout.unflatten(entries)[1:], age, rows, flat, MAX_NORM[entries.itemsize])


def _flatten_block(inbox: Inbox) -> tuple[Layout, Block]:
    """Return the layout of an inbox, and the local and received messages (m, f, d) of all its nodes."""
    layout = find_layout(inbox.flat, count_nodes(inbox.flat))
    return layout, layout.flatten(inbox.flat).reshape(layout.total, *inbox.messages.shape[1:])


class _BatchedInbox(Inbox, PerNode):
    """The inbox of a batch of nodes. Nodes are selected from one block, so that the fields remain views of it."""

    __slots__ = ()

    @property
    def valid(self) -> Mask:
        if not self._is_one_block():
            return super().valid
        layout = find_layout(self.flat, self._count_nodes())
        flat = layout.flatten(self.flat)
        is_valid = layout.tail.flatten(self.age) >= 0
        with np.errstate(all="ignore"):
            # One inner product over the whole buffer usually proves that no message is too large.
            if not (is_valid.all() and np.vdot(flat, flat) <= self.cap**2 / 4):
                is_valid &= (np.vecdot(flat, flat) <= self.cap**2)[layout.tail_entries]
        valid: Mask = layout.tail.unflatten(is_valid)
        return valid

    def _is_one_block(self) -> bool:
        """Return whether ``messages`` is still the view of ``flat``. A wrapper may have replaced it."""
        buffers: Any = (self.messages, self.flat)
        messages, flat = (part.buffer if type(part) is Ragged else get_node_rows(part, 1)[0] for part in buffers)
        return messages.base is flat.base and prod(messages.shape[1:]) == flat.shape[1]

    def _count_nodes(self) -> int:
        return count_nodes(self.flat)

    def _select_nodes(self, indices: Indices) -> Inbox:
        if not self._is_one_block():
            return Inbox(*select_nodes(tuple(self), indices))
        layout, block = _flatten_block(self)
        return make_inbox(*select_nodes((layout.unflatten(block), self.age), indices))

    def _unbatch_nodes(self, indices: Indices) -> list[Inbox]:
        if not self._is_one_block():
            return unbatch_nodes(Inbox(*self), indices)
        layout, block = _flatten_block(self)
        return [
            make_inbox(*block_and_age) for block_and_age in unbatch_nodes((Ragged(block, layout), self.age), indices)
        ]


class DeviceInbox(Inbox):
    """An inbox over a ``block`` (1 + k, f, d) on a device, which checks its messages at most once.

    The mask ``is_within_cap`` (k,) saves that check, and its wait for the device, if the caller has made it.
    """

    _is_within_cap: Mask | None

    def __new__(cls, block: Any, age: NDArray[np.int64], is_within_cap: Mask | None = None) -> DeviceInbox:
        """Create the inbox."""
        rows = tuple([type(block)(vectors) for vectors in block.tensor.unbind(1)])
        inbox = tuple.__new__(cls, (block[1:], age, rows, block.reshape(len(block), -1), MAX_NORM[block.itemsize]))
        inbox._is_within_cap = is_within_cap
        return inbox

    @property
    def valid(self) -> Mask:
        """A mask (k,) of the messages that arrived, are finite and are within the cap."""
        if self._is_within_cap is None:
            messages = self.flat[1:]
            self._is_within_cap = np.vecdot(messages, messages) <= self.cap**2
        return self._is_within_cap & (self.age >= 0)

    @classmethod
    def _make(cls, fields: Any) -> Any:  # type: ignore[override]
        return Inbox._make(fields)  # ``_replace`` calls this.


def lend_array(array: Block) -> Block:
    """Return a view that stays alive as long as any view of it does, which a weak reference can tell."""
    return np.asarray(array.data)  # A view of an ordinary view would refer only to the owner of the memory.


class DeferredInbox(Inbox):
    """An inbox that calls ``assemble`` for its block (1 + k, f, d), unless a view of the last result still exists.

    A state keeps the inbox of its last round. With arrays of its own, a process would hold a model for each link.
    """

    _assemble: Callable[[], Block]
    _get_block: Callable[[], Block | None]

    def __new__(cls, assemble: Callable[[], Block], age: NDArray[np.int64], cap: float) -> DeferredInbox:
        """Create the inbox, whose three arrays are properties."""
        inbox = tuple.__new__(cls, (None, age, None, None, cap))
        inbox._assemble = assemble
        inbox._get_block = lambda: None
        return inbox

    def load(self) -> Inbox:
        """Return an ordinary inbox with the same messages."""
        if (block := self._get_block()) is None:
            block = self._assemble()
            if is_on_device(block):
                return make_inbox(block, self.age)
            block = lend_array(block)
            self._get_block = ref(block)
        return make_inbox(block, self.age)

    messages = property(lambda self: self.load().messages)
    rows = property(lambda self: self.load().rows)
    flat = property(lambda self: self.load().flat)
    valid = property(lambda self: self.load().valid)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.load())

    def __getitem__(self, index: Any) -> Any:
        return self.load()[index]

    def __reduce__(self) -> tuple[Any, ...]:
        return Inbox, tuple(self.load())

    @classmethod
    def _make(cls, fields: Any) -> Any:  # type: ignore[override]
        return Inbox._make(fields)  # ``_replace`` calls this.


def load_inbox(inbox: Inbox) -> Inbox:
    """Return an inbox with arrays, for a caller that reads them more than once."""
    return inbox.load() if isinstance(inbox, DeferredInbox) else inbox


def make_first_inbox(sources: int, shape: tuple[int, int], dtype: np.dtype[Any]) -> Inbox:
    """Return the inbox before round 0, in which all messages are missing."""
    if (1 + sources) * shape[0] * shape[1] * dtype.itemsize <= MIN_DEFERRED_BYTES:
        return make_silent_inbox(sources, shape, dtype)
    return DeferredInbox(
        lambda: make_silent_inbox(sources, shape, dtype).flat.reshape(-1, *shape),
        np.full(sources, -1, np.int64),
        MAX_NORM[dtype.itemsize],
    )


def make_silent_inbox(sources: int, shape: tuple[int, int], dtype: np.dtype[Any]) -> Inbox:
    """Return an inbox in which all messages are missing. Small ones are shared between ranks."""
    is_small = (1 + sources) * shape[0] * shape[1] * dtype.itemsize <= MIN_DEFERRED_BYTES
    make = _make_cached_silent_inbox if is_small else _make_cached_silent_inbox.__wrapped__
    return make(sources, *shape, dtype)


@lru_cache(maxsize=64)
def _make_cached_silent_inbox(sources: int, f: int, d: int, dtype: np.dtype[Any]) -> Inbox:
    block = np.zeros((1 + sources, f, d), dtype)
    _view_last_numbers(block, f * d).fill(_SILENCE[block.itemsize])
    return make_inbox(block, np.full(sources, -1 if f * d else 0, np.int64))


def apply_delays(inbox: Inbox, ages: NDArray[np.int64], past: Sequence[Block]) -> Inbox:
    """Simulate late and lost messages: row p gets the message of ``ages[p]`` rounds ago, or silence if that is -1.

    ``past`` holds the messages of the previous rounds, the newest last; its first block also stands for all earlier
    rounds. For a batch, ``ages`` has all its links.
    """
    layout, block = _flatten_block(inbox)
    block = block.copy()
    links = layout.tail
    rows = layout.tail_entries  # No link delays a node's own vector.
    block[rows[ages < 0]] = make_silence_marker(block.dtype)
    for age in find_unique(ages[ages > 0]).tolist() if past else ():
        late_links = np.flatnonzero(ages == age)
        block[rows[late_links]] = links.flatten(past[-min(age, len(past))])[late_links]
    # The delayed message may itself be silence, and has no age then.
    is_missing = find_silent(block)[rows] | (ages < 0)
    total_ages = np.where(is_missing, -1, ages + np.maximum(links.flatten(inbox.age), 0))
    return make_inbox(layout.unflatten(block), links.unflatten(total_ages))


def expand_outbox(outbox: Outbox, targets: int, shape: tuple[int, int], dtype: np.dtype[Any]) -> Block:
    """Expand an outbox into one read-only message for each target, of shape (k_out, f, d), as an attack needs it."""
    if outbox.edges is not None and is_on_device(outbox.edges):
        device_block: Block = outbox.edges
        return device_block
    if outbox.edges is None and outbox.common and is_on_device(outbox.common[0]):
        return np.broadcast_to(np.stack(outbox.common).astype(dtype, copy=False), (targets, *shape))
    if outbox.edges is not None:
        block = outbox.edges.view()
    else:
        # All targets share these bytes, which is one reason why an attack gets them read-only.
        block = np.broadcast_to(np.asarray(outbox.common, dtype).reshape(shape), (targets, *shape))
    block.flags.writeable = False
    return block


def restrict_view(view: View, valid: Mask, renormalises: bool = False) -> View:
    """Restrict a view to the sources for which ``valid`` is true. Its targets stay as they are.

    The weight of the other neighbours goes to the local vector, or with ``renormalises`` to all remaining rows in
    proportion.
    """
    is_valid_row = np.concatenate(([True], valid))
    return view._replace(
        sources=tuple(compress(view.sources, valid)),
        weights=rebalance_weights(view.weights[is_valid_row], renormalises),
        couplings=view.couplings[valid],
        trust=view.trust[valid],
    )


def rebalance_weights(weights: Vec, renormalises: bool) -> Vec:
    """Make the weights (..., 1 + k) sum to one in place, and return them.

    The missing weight goes to the first entry, the rank's own, or with ``renormalises`` to all in proportion.
    """
    if renormalises:
        total = weights.sum(axis=-1, keepdims=True)
        weights /= total + (total == 0)
    # With no neighbour left this is exactly 1, so the local vector is unchanged.
    weights[..., 0] = 1 - weights[..., 1:].sum(axis=-1)
    return weights


def _view_last_numbers(block: Block, size: int) -> NDArray[np.unsignedinteger[Any]]:
    """Return a view of the bits of the last number in each neighbour's message, where silence is marked."""
    # A method without messages has rows of length 0, and no last number.
    if size == 0:
        return np.zeros(0, dtype=np.uint64)
    return block.reshape(len(block), size)[1:, -1].view(f"u{block.itemsize}")
