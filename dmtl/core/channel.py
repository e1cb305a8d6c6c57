"""The effects of links on messages: compression, delay, loss, and links that are inactive in some rounds.

A node applies all of this itself, to what it sends and to what it receives. Transports only deliver rows of a fixed
size. A run is therefore bitwise equal on MPI and in the simulator, and every checkpoint includes the messages in
transit.

*Sending.* After an attack has replaced the honest messages, the compressor encodes them as 32-bit words. A method's
own encoding may end with an optional part. If that is 0 in a message for all targets, transports leave it out, and the
receiver's transport restores the zeros; see ``ShorteningMailbox``.

*Receiving.* The messages are decoded. Each row is then replaced by an older message, or marked as missing, if the
link's conditions say so. ``receive`` is a pure function of the messages and the state: a rushing attacker calls it
before it sends, to see its neighbours' messages, and ``Node.step`` calls it again.

*Error feedback.* A compressor with feedback encodes the difference from a copy that both ends of a link hold, and both
add the decoded difference to that copy, as in CHOCO-Gossip. The two copies stay equal only if no message is missing, so
runs with late or lost messages are refused before round 0. A copy that is no longer finite is reset to 0 on both ends,
because a single malicious message would otherwise last for ever. Screens and methods see the neighbours' copies.

*Averaging copies.* A consensus method takes a step of size gamma from its vector x, along the average of all copies
minus its own copy (see ``Damped``). That preserves the sum over all ranks, and a small gamma keeps it stable. For other
methods gamma would change the limit, and without gamma the residual x - c would enter each average and grow under
strong compression. These methods therefore average the exact local vector: mix(x) = a_0 x + sum_j a_j c_j. The fixed
points are unchanged, because there the copies equal the vectors.

That is stable for random-k at any rate if a step is x+ = x - mu (grad f(x) + s (x - mix(x))), with f convex and
L-smooth and mu <= 1 / (L + s). Proof: the map x -> x - mu (grad f(x) + s (1 - a_0) x) multiplies distances by at most
1 - mu s (1 - a_0), and the copies have the weights mu s a_j, so all weights sum to 1. The squared distance of x+ from
the fixed point is then at most an average of those of x and the c_j. In expectation over the drawn coordinates, that
of a new copy is an average of those of the old copy and of x. So the largest of these expectations over all ranks never
grows, and it shrinks if f is strongly convex. ``tests/tools/compressed_methods.py`` measures the stability of the
other compressors.

*Time-varying graphs.* A schedule gives the active links and the mixing weights of each round. An inactive link has the
weight 0, and nothing is received over it.

*Batches.* The channel of a batch of nodes runs the same code, on arrays in which the links of all nodes follow each
other; see ``Layout``.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Container
from copy import copy
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core._batched.functions import get_node_rows
from dmtl.core._batched.ragged import Layout, find_layout
from dmtl.core._batched.values import Batched, count_nodes, each, is_true_on_any_node
from dmtl.core.mailbox import apply_delays, find_silent, make_inbox, make_silence_marker
from dmtl.core.mixing import Damped, Mixer
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Block, Compressor, Inbox, Mask, Mix, Outbox, Vec, View

Age = Callable[[int, int, int], int]
"""A function of round, source and target that returns the age of the arriving message in rounds, or -1 if lost."""

Integers = NDArray[np.int64]

_WORD = np.dtype(np.uint32)


class Links(NamedTuple):
    """The links of one rank in one round of a time-varying graph."""

    weights: Vec
    """The mixing weights (1 + k_in,), the rank's own first. They sum to one, and inactive links have 0."""
    receives: Mask
    """A mask (k_in,) of the sources that send to the rank."""
    sends: Mask
    """A mask (k_out,) of the targets to which the rank sends."""


class LinkSchedule(ABC):
    """A graph that changes from round to round."""

    __slots__ = ()

    directed: bool
    """Whether a link may be active in one direction only."""
    _inactive_is_missing: bool = False
    """Whether a screen counts an inactive link as a missing message, as it does with ``equal_screens``."""

    @abstractmethod
    def row(self, rank: int, round: int) -> Links:
        """Return the links of a rank in a round."""

    @abstractmethod
    def messages(self, rank: int, rounds: int) -> int:
        """Count the messages that a rank sends in the first ``rounds`` rounds."""


class Copies(NamedTuple):
    """The decoded vectors that both ends of each link hold. A field that is not needed has no rows."""

    own: Block
    """The copy (1, f, d) of the message that goes to all targets."""
    edges: Block
    """The copies (k_out, f, d) of the messages for each target, if these differ."""
    theirs: Block
    """The copies (k_in, f, d) of each source's message."""
    sent: Block
    """The exact vectors (1, f, d) of this round. They are dropped at its end."""


class ChannelState(NamedTuple):
    """The messages that are in transit between two rounds."""

    past: tuple[Block, ...] = ()
    """The messages of earlier rounds, the newest last, if links delay them. One silent block precedes round 0."""
    sent: Block | None = None
    """A rushing attacker's last messages (k_out, f, d), which other rushing ranks receive a round later."""
    copies: Copies | tuple[()] = ()
    """The copies on both ends of each link, if the user has chosen a compressor."""
    omitted_bytes: int | None = None
    """The bytes by which the messages so far were shorter than whole ones, if the encoding has an optional part."""

    def match_checkpoint(self, read_array: Callable[[str], Any]) -> ChannelState:
        """Return this initial state with as many past rounds as a checkpoint holds."""
        length = 1
        while read_array(f"past.{length}") is not None:
            length += 1
        return self._replace(past=self.past[:1] * length)


class Channel:
    """One rank's ends of its links. It is stateless: everything that changes between rounds is in a ``ChannelState``.

    Parameters
    ----------
    view : View
        The rank's view of round 0.
    shape : tuple of int
        The number ``f`` of vectors in a message, and their length ``d``.
    dtype : dtype, default=numpy.float64
        The precision of the vectors.
    age : callable, optional
        Returns the age of the message that arrives in a round over a link, or -1 if it is lost.
    reach : int, default=0
        The largest age that `age` returns.
    schedule : LinkSchedule, optional
        The active links of each round.
    joins : int, default=0
        The round in which the rank joins. Before it, the rank takes no step, and so repeats its first message.
    compressor : Compressor, optional
        The compression of messages.
    consensus : bool, default=False
        Whether the method is a consensus method, whose averages may be damped by the compressor's step size.
    rushing : container of int, optional
        The ranks that receive before they send.
    find_ages : callable, optional
        Returns `age` for arrays of sources and targets. A batch of nodes needs it.
    """

    __slots__ = (
        *("age", "compressor", "dtype", "find_ages", "gamma", "is_encoded", "joins", "optional_words"),
        *("reach", "rushes", "rushing", "schedule", "shape", "size", "view"),
    )

    def __init__(
        self,
        view: View,
        shape: tuple[int, int],
        dtype: DTypeLike = np.float64,
        *,
        age: Age | None = None,
        reach: int = 0,
        schedule: LinkSchedule | None = None,
        joins: int = 0,
        compressor: Compressor | None = None,
        consensus: bool = False,
        rushing: Container[int] = (),
        find_ages: Callable[[int, Integers, Integers], Integers] | None = None,
    ) -> None:
        self.view = view
        self.shape = shape
        self.dtype = np.dtype(dtype)
        self.age = age
        self.find_ages = find_ages
        self.reach = reach
        self.schedule = schedule
        self.joins = joins
        self.rushing = rushing
        self.rushes = view.rank in rushing
        # A method without messages leaves nothing to compress.
        self.compressor = compressor if shape[0] else None
        self._measure_messages()
        self.gamma = compressor.step if compressor and consensus else None
        """The consensus step size. With None, the average uses the exact local vector and is not damped."""

    def _measure_messages(self) -> None:
        """Set the attributes that follow from the compressor, the shape and the type."""
        compressor = self.compressor
        self.is_encoded = bool(compressor and compressor._packs_whole_messages)
        """Whether the compressor is a method's own encoding."""
        self.size = compressor.size(self._packed_shape[1], self.dtype) if compressor else 0
        """The bytes of one compressed vector."""
        self.optional_words = compressor._count_optional_bytes(self.dtype) // _WORD.itemsize if compressor else 0
        """The words at the end of a message that do not travel if they are all 0."""

    def resized(self, shape: tuple[int, int], dtype: DTypeLike) -> Channel:
        """Return a channel over the same links for vectors of another shape and type."""
        channel = copy(self)
        channel.shape = shape
        channel.dtype = np.dtype(dtype)
        channel._measure_messages()
        return channel

    def with_encoding(self, encoding: Compressor) -> Channel:
        """Return a channel over the same links whose messages have a method's own ``encoding``."""
        channel = copy(self)
        channel.compressor = encoding
        return channel.resized(self.shape, self.dtype)

    @property
    def _packed_shape(self) -> tuple[int, int]:
        """The number and the length of the vectors that the compressor makes of a message."""
        f, d = self.shape
        return (1, f * d) if self.is_encoded else self.shape

    @property
    def format(self) -> tuple[tuple[int, int], np.dtype[Any]]:
        """The shape and type of a message on the wire."""
        if self.compressor is None:
            return self.shape, self.dtype
        return (1, -(-self._packed_shape[0] * self.size // _WORD.itemsize)), _WORD

    @property
    def feedback(self) -> bool:
        """Whether messages are differences from earlier ones, so that none may be missing."""
        return self.compressor is not None and self.compressor.feedback

    def start(self, silent: Block) -> ChannelState:
        """Return the state before round 0. ``silent`` (k_in, f, d) is a block of missing messages."""
        (f, q), dtype = self.format
        last_messages = np.zeros((len(self.view.targets), f, q), dtype) if self.rushes else None
        copies: Copies | tuple[()] = ()
        if self.compressor and not self.is_encoded:
            # The copies of sent vectors start empty, because only the first outbox shows whether targets differ.
            empty_block = np.zeros((0, *self.shape), self.dtype)
            source_count = len(self.view.sources)
            source_copies = (
                np.zeros((source_count, *self.shape), self.dtype) if self.compressor.feedback else empty_block
            )
            copies = Copies(empty_block, empty_block, source_copies, empty_block)
        return ChannelState((silent,) if self.reach else (), last_messages, copies, 0 if self.optional_words else None)

    def weights(self, view: View) -> View:
        """Return a copy of a view with the mixing weights of its round, or the view itself on a static graph."""
        if self.schedule is None:
            return view
        return view._replace(weights=self.schedule.row(view.rank, view.round).weights.astype(self.dtype))

    def send(self, outbox: Outbox, state: ChannelState, round: int) -> tuple[Outbox, ChannelState]:
        """Encode an outbox for the wire, and return it with the next state."""
        if self.is_encoded:
            outbox, state = self._encode_outbox(outbox, state, round)
        elif self.compressor is not None:
            outbox, copies = self._compress_outbox(outbox, state.copies, round)
            state = state._replace(copies=copies)
        # Another rushing rank receives these a round later, even if the run is resumed in between.
        if self.rushes:
            state = state._replace(sent=outbox.edges)
        return outbox, state

    def receive(self, inbox: Inbox, state: ChannelState, view: View) -> tuple[Inbox, ChannelState]:
        """Decode, delay and drop the messages that the transport delivered, and return them with the next state."""
        if self.is_encoded:
            if inbox.flat.dtype == _WORD:  # The simulator decodes each message once for all its receivers.
                inbox = self._decode_inbox(inbox)
        elif self.compressor is not None:
            inbox, copies = self._decompress_inbox(inbox, state.copies, view.round)
            state = state._replace(copies=copies)
        undelayed_inbox = inbox
        if self.age is not None or self.schedule is not None:
            ages = self._find_ages(view)
            if ages.any():
                inbox = apply_delays(inbox, ages, state.past)
        if self.reach:
            # Keep the messages before any delay or loss, because a later round takes its late messages from here.
            state = state._replace(past=(*state.past, undelayed_inbox.messages.copy())[-self.reach :])
        return inbox, state

    def mix(self, mixer: Mixer, state: ChannelState) -> Mix:
        """Return the function with which the method averages.

        That is a ``Damped`` mixer if a consensus method sends one compressed message with error feedback to all
        targets, and otherwise ``mixer`` itself.
        """
        if self.gamma is None or not isinstance(state.copies, Copies) or not len(state.copies.own):
            return mixer
        return Damped(mixer, state.copies.sent[0], state.copies.own[0], self.gamma)

    def end_round(self, state: ChannelState) -> ChannelState:
        """Return the state without the exact sent vectors, which are needed only within a round."""
        if not isinstance(state.copies, Copies):
            return state
        return state._replace(copies=state.copies._replace(sent=state.copies.sent[:0]))

    def _find_layout(self, value: Any) -> Layout:
        return find_layout(value, count_nodes(self.view.rank))

    def _find_ages(self, view: View) -> Integers:
        """Return the age of the message on each incoming link, or -1 if it is lost or the link is inactive.

        Ages are a function of round and link, so ranks need not communicate about lost messages.
        """
        links = self._find_layout(view.sources)
        if self.age is None or not links.total:
            ages = np.zeros(links.total, np.int64)
        elif links.is_single:
            ages = np.array([self.age(view.round, source, view.rank) for source in view.sources], np.int64)
        else:
            assert self.find_ages is not None
            ages = self.find_ages(view.round, links.flatten(view.sources), links.repeat(view.rank))
        if self.schedule is not None:
            ages[links.flatten(view.weights[1:]) == 0] = -1
        return ages

    def _compress_outbox(self, outbox: Outbox, copies: Copies | tuple[()], round: int) -> tuple[Outbox, Copies]:
        """Compress an outbox, and return it with the updated copies."""
        assert isinstance(copies, Copies)
        # A Byzantine rank compresses its honest vectors too, because they are part of its own average.
        exact_vectors = np.array(outbox.common, self.dtype, like=self.view.weights).reshape(-1, *self.shape)
        packed, own_copy = self._compress(exact_vectors, copies.own, round)
        copies = copies._replace(own=own_copy, sent=exact_vectors)
        packed_common = tuple(packed[0]) if len(packed) else ()
        if outbox.edges is None:
            return Outbox(packed_common), copies
        packed_edges, edge_copies = self._compress(outbox.edges, copies.edges, round)
        return Outbox(packed_common, packed_edges), copies._replace(edges=edge_copies)

    def _compress(self, messages: Block, copies: Block, round: int) -> tuple[NDArray[Any], Block]:
        """Compress m messages (m, f, d) into words (m, 1, q), and return these with the updated copies (m, f, d)."""
        assert self.compressor is not None
        layout = self._find_layout(messages)
        vectors = layout.flatten(messages)
        packed: NDArray[Any] = np.zeros((len(vectors), *self.format[0]), _WORD)
        if not len(vectors):
            return layout.unflatten(packed), copies
        f, d = self.shape
        residual = vectors
        if self.compressor.feedback:
            shared_copies = layout.flatten(copies)
            # The state before this round must not be modified.
            shared_copies = shared_copies.copy() if len(shared_copies) else np.zeros_like(vectors)
            residual = vectors - shared_copies
        # The random stream depends on the sender and the round, so the receiver can recreate it.
        senders = layout.repeat(self.view.rank)
        rounds = np.full(len(senders), round)
        encoded_bytes = self.compressor.pack(
            np.ascontiguousarray(residual).reshape(-1, d), self._make_rng(senders, rounds)
        )
        # The bytes are aligned to the end of the words, so that the last word never looks like a missing message.
        packed.view(np.uint8).reshape(len(vectors), -1)[:, -f * self.size :] = encoded_bytes.reshape(len(vectors), -1)
        # The marker of a missing message must be restored, because compression would turn it into an ordinary vector.
        _mark_silent(packed, find_silent(vectors))
        if self.compressor.feedback:  # The receiver adds the decoded difference to its copy, and so does the sender.
            self._decompress(packed, shared_copies, np.flatnonzero(~find_silent(packed)), senders, rounds)
            copies = layout.unflatten(shared_copies)
        return layout.unflatten(packed), copies

    def _encode_outbox(self, outbox: Outbox, state: ChannelState, round: int) -> tuple[Outbox, ChannelState]:
        """Encode an outbox in a method's own encoding, and return it with the next state."""
        edges = None if outbox.edges is None else self.encode(outbox.edges)
        if not outbox.common:
            return Outbox((), edges), state
        words = self.encode(np.array(outbox.common, self.dtype, like=self.view.weights)[None])[0, 0]
        return Outbox((words,), edges), self.count_omitted_bytes(words, state, round) if edges is None else state

    def count_omitted_bytes(self, words: NDArray[Any], state: ChannelState, round: int) -> ChannelState:
        """Return the state after the encoded message ``words`` (q,) has been sent to all targets of a round."""
        if state.omitted_bytes is None:
            return state
        is_short = np.count_nonzero(words[-self.optional_words :]) == 0
        if not is_true_on_any_node(is_short):
            return state
        omitted_bytes = is_short * self._count_targets(round) * self.optional_words * _WORD.itemsize
        return state._replace(omitted_bytes=each(int, state.omitted_bytes + omitted_bytes))

    def _count_targets(self, round: int) -> int:
        """Return the number of ranks to which the rank sends in a round."""
        if (schedule := self.schedule) is None:
            return each(len, self.view.targets)
        return each(lambda rank: int(np.count_nonzero(schedule.row(rank, round).sends)), self.view.rank)

    def encode(self, messages: Block) -> Block:
        """Encode m messages (m, f, d) as the words (m, 1, q) of a method's own encoding."""
        assert self.compressor is not None
        layout = self._find_layout(messages)
        vectors = layout.flatten(messages)
        if len(vectors):
            words = self.compressor.pack(vectors.reshape(len(vectors), -1)).view(_WORD)[:, None]
        else:
            words = np.zeros((0, *self.format[0]), _WORD)
        if np.count_nonzero(is_silent := find_silent(vectors)):
            _mark_silent(words, is_silent)
        encoded_messages: Block = layout.unflatten(words)
        return encoded_messages

    def decode(self, words: NDArray[Any]) -> Block:
        """Decode the messages ``words`` (m, 1, q) of a method's own encoding as (m, f, d). Missing ones stay so."""
        assert self.compressor is not None
        raw_bytes = np.ascontiguousarray(words[:, 0]).view(np.uint8)
        messages = self.compressor.unpack(raw_bytes, self._packed_shape[1], self.dtype).reshape(-1, *self.shape)
        if np.count_nonzero(is_silent := find_silent(words)):
            _mark_silent(messages, is_silent)
        return messages

    def _decode_inbox(self, inbox: Inbox) -> Inbox:
        """Decode an inbox in a method's own encoding. The rank's own row is then what its neighbours have received."""
        layout = self._find_layout(inbox.flat)
        block = self.decode(layout.flatten(inbox.flat)[:, None])
        if np.count_nonzero(is_missing := layout.tail.flatten(inbox.age) < 0):
            _mark_silent(block, layout.tail_entries[is_missing])
        return make_inbox(layout.unflatten(block), inbox.age.copy())

    def _decompress_inbox(self, inbox: Inbox, copies: Copies | tuple[()], round: int) -> tuple[Inbox, Copies]:
        """Decompress an inbox, and return it with the updated copies."""
        assert isinstance(copies, Copies)
        layout = self._find_layout(inbox.flat)
        links = layout.tail
        block = np.zeros((layout.total, *self.shape), self.dtype)
        local_vectors = copies.sent if self.gamma is None or not len(copies.own) else copies.own
        if len(local_vectors):
            block[layout.starts] = get_node_rows(local_vectors[-1], len(layout.starts))
        packed = links.flatten(inbox.messages)
        ages = links.flatten(inbox.age).copy()
        source_copies = links.flatten(copies.theirs).copy()
        is_missing = find_silent(packed) | (ages < 0)
        # The copies of links on which nothing arrived stay unchanged on both ends.
        rows = np.flatnonzero(~is_missing)
        # A late message was encoded with the stream of an earlier round.
        decoded_messages = self._decompress(packed, source_copies, rows, links.flatten(self.view.sources), round - ages)
        block[layout.tail_entries[rows]] = decoded_messages
        block[layout.tail_entries[is_missing], -1, -1] = make_silence_marker(self.dtype)
        if len(source_copies):
            copies = copies._replace(theirs=links.unflatten(source_copies))
        return make_inbox(layout.unflatten(block), links.unflatten(ages)), copies

    def _decompress(
        self, packed: NDArray[Any], copies: Block, rows: Integers, senders: Integers, rounds: Integers
    ) -> Block:
        """Decompress some ``rows`` of the messages ``packed`` (m, 1, q), which ``senders`` sent in ``rounds``.

        With error feedback, ``copies`` (m, f, d) is updated in place.
        """
        assert self.compressor is not None
        f, d = self.shape
        if not len(rows):
            return np.empty((0, *self.shape), self.dtype)
        raw_bytes = packed.reshape(len(packed), -1).view(np.uint8)[:, -f * self.size :]
        # A plain generator is the stream of one sender, so a single node then decodes message by message.
        step = 1 if self.compressor.draws and not count_nodes(self.view.rank) else len(rows)
        chunks = []
        for start in range(0, len(rows), step):
            chunk_rows = rows[start : start + step]
            rng = (self._make_rng(senders[chunk_rows], rounds[chunk_rows]),) if self.compressor.draws else ()
            vectors = self.compressor.unpack(raw_bytes[chunk_rows].reshape(-1, self.size), d, self.dtype, *rng)
            chunks.append(np.asarray(vectors, self.dtype).reshape(step, *self.shape))
        messages = chunks[0] if len(chunks) == 1 else np.concatenate(chunks)
        if len(copies):
            messages = copies[rows] + messages
            copies[rows] = messages
            # Both ends reset a copy that is not finite, so they agree without a further message.
            copies[rows[~np.isfinite(messages).all(axis=(1, 2))]] = 0
        return messages.astype(self.dtype, copy=False)

    def _make_rng(self, senders: Integers, rounds: Integers) -> np.random.Generator | None:
        """Return the compressor's random generator, or None if it draws no random numbers.

        On a single node it is the stream of one sender's messages. In a batch, each vector has its own stream.
        """
        if self.compressor is None or not self.compressor.draws:
            return None
        if not count_nodes(self.view.rank):
            return make_rng(self.view.seed, Purpose.COMPRESSION, int(senders[0]), int(rounds[0]))
        vector_keys: list[Any] = [Batched(values.repeat(self.shape[0])) for values in (senders, rounds)]
        return make_rng(self.view.seed, Purpose.COMPRESSION, *vector_keys)


def _mark_silent(block: NDArray[Any], rows: Mask | Integers) -> None:
    """Replace some ``rows`` of a ``block`` (m, f, d) by missing messages."""
    block[rows] = 0
    block[rows, -1, -1] = make_silence_marker(block.dtype)
