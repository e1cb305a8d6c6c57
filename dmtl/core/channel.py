"""What happens to messages between a rank and its neighbours: inactive links, late and lost messages, compression.

Theory of operation
-------------------
A node applies all of this itself, to what it sends and to what it receives. Transports carry fixed rows and know
nothing of it, so a run has the same bits on MPI and in the simulator, and everything in transit is part of every
checkpoint.

*Sending.* After an attack has replaced the honest messages, the compressor packs them into words of 32 bits.

*Receiving.* Packed messages become vectors again. Then each row is replaced by an older message, or by silence, where
the conditions say so. ``receive`` is a pure function of the messages and the state: a rushing attacker calls it before
it has sent, to see what its neighbours send, and ``Node.step`` calls it again.

*Feedback.* A compressor with feedback transmits the difference from a copy that both ends of an edge have, and both add
up what was transmitted (CHOCO). The copies stay the same bits only if no message is missing, so runs with late or lost
messages are refused before round 0. A copy that is no longer finite restarts at 0 on both ends, or a single malicious
message would last for ever. Screens and methods see the copies of the neighbours' vectors.

*Averages of copies.* A consensus method takes a step gamma from its vector x along the average of all copies less its
own one (``Damped``). That preserves the sum over all ranks, and a small gamma keeps it stable. Elsewhere gamma would
change the limit, and without it the rest x - c is in each average and grows if compression is strong. So there the
average has x itself: mix(x) = a_0 x + sum_j a_j c_j, with the same fixed points, at which copies equal vectors.

It is stable for random-k at any share, if a step is x+ = x - mu (grad f(x) + s (x - mix(x))) with f convex and L-smooth
and mu <= 1 / (L + s). Proof: x -> x - mu (grad f(x) + s (1 - a_0) x) multiplies distances by 1 - mu s (1 - a_0) or
less, and the copies have the weights mu s a_j, so all weights sum to 1. The squared distance of x+ from the fixed point
is then at most an average of those of x and the c_j. That of a new copy is, in the mean over the coordinates drawn, an
average of those of the old copy and of x. So the largest of these means over all ranks never grows, and shrinks if f is
strongly convex. For the other compressors stability is measured: ``benchmarks/tools/compressed_methods.py``.

*Changing graphs.* A schedule says which links are active in a round, and the mixing weights of that round. The weight
of an inactive link is 0, and nothing is received over it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Container
from copy import copy
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core.mailbox import delayed, inbox_of, silence, silent_rows
from dmtl.core.mixing import Damped, Mixer
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Block, Compressor, Inbox, Mask, Mix, Outbox, Vec, View

__all__ = ["Age", "Channel", "ChannelState", "Copies", "LinkSchedule", "Links"]

Age = Callable[[int, int, int], int]
"""(round, source, target) -> age in rounds of the message that arrives; -1: none does."""

_WORD = np.dtype(np.uint32)


class Links(NamedTuple):
    """The links of one rank in one round of a changing graph."""

    weights: Vec
    """(1 + k_in,) self first, then as ``View.sources``; 0 where the link is inactive, summing to one"""
    receives: Mask
    """(k_in,) which sources send to it"""
    sends: Mask
    """(k_out,) which targets it sends to"""


class LinkSchedule(ABC):
    """A graph that changes from round to round."""

    __slots__ = ()

    directed: bool
    """whether a link may be active in one direction only"""

    @abstractmethod
    def row(self, rank: int, round: int) -> Links:
        """The links of ``rank`` in ``round``."""

    @abstractmethod
    def messages(self, rank: int, rounds: int) -> int:
        """How many messages ``rank`` sends in the first ``rounds``."""


class Copies(NamedTuple):
    """What both ends of each edge know of the vectors sent on it; no rows where nothing is kept."""

    own: Block
    """(1, f, d) of the vectors that go to all targets"""
    edges: Block
    """(k_out, f, d) of the vectors for each target, where messages differ by target"""
    theirs: Block
    """(k_in, f, d) of the vectors of each source"""
    sent: Block
    """(1, f, d) the vectors of this round, until its end"""


class ChannelState(NamedTuple):
    """What is in transit between two rounds."""

    past: tuple[Block, ...] = ()
    """messages received in earlier rounds, the newest last, where links delay them"""
    sent: Block | None = None
    """(k_out, f, d) a rushing attacker's last messages, which other rushing ranks receive a round later"""
    copies: Copies | tuple[()] = ()
    """the copies on both ends of each edge, where messages are compressed"""


class Channel:
    """One rank's ends of its links. It has no state of its own."""

    __slots__ = (
        *("age", "compressor", "dtype", "gamma", "joins", "reach", "rushes"),
        *("rushing", "schedule", "shape", "size", "view"),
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
    ) -> None:
        """``shape`` (f, d) and ``dtype`` are those of the vectors in a message.

        ``age`` makes messages late, by up to ``reach`` rounds, or loses them. Before round ``joins`` the rank does
        nothing. ``consensus``: averages are damped by the compressor's step, as a consensus method tolerates.
        ``rushing`` are the ranks whose attack is rushing.
        """
        self.view, self.shape, self.dtype = view, shape, np.dtype(dtype)
        self.age, self.reach, self.schedule, self.joins = age, reach, schedule, joins
        self.rushing, self.rushes = rushing, view.rank in rushing
        # A method without messages leaves nothing to compress.
        self.compressor = compressor if shape[0] else None
        self.size = self.compressor.size(shape[1], self.dtype) if self.compressor else 0
        """bytes of one packed vector"""
        self.gamma = compressor.step if compressor and consensus else None
        """step towards the average of the copies; None: the average has the exact local vector"""

    def resized(self, shape: tuple[int, int], dtype: DTypeLike) -> Channel:
        """Return the same links for vectors of another shape and type."""
        other = copy(self)
        other.shape, other.dtype = shape, np.dtype(dtype)
        other.size = self.compressor.size(shape[1], other.dtype) if self.compressor else 0
        return other

    @property
    def format(self) -> tuple[tuple[int, int], np.dtype[Any]]:
        """Shape and type of a message as it is transmitted."""
        if self.compressor is None:
            return self.shape, self.dtype
        return (1, -(-self.shape[0] * self.size // _WORD.itemsize)), _WORD

    @property
    def feedback(self) -> bool:
        """Whether messages are differences from earlier ones, so that none may be missing."""
        return self.compressor is not None and self.compressor.feedback

    def start(self, silent: Block) -> ChannelState:
        """Return the state before round 0; ``silent`` (k_in, f, d) are messages that hold nothing."""
        (f, q), dtype = self.format
        sent = np.zeros((len(self.view.targets), f, q), dtype) if self.rushes else None
        copies: Copies | tuple[()] = ()
        if self.compressor:
            # The first message gives the copies of sent vectors their rows: it shows whether targets differ.
            none, sources = np.zeros((0, *self.shape), self.dtype), len(self.view.sources)
            theirs = np.zeros((sources, *self.shape), self.dtype) if self.compressor.feedback else none
            copies = Copies(none, none, theirs, none)
        return ChannelState((silent,) * self.reach, sent, copies)

    def weights(self, view: View) -> View:
        """Return a view with the mixing weights of its round."""
        if self.schedule is None:
            return view
        return view._replace(weights=self.schedule.row(view.rank, view.round).weights.astype(self.dtype))

    def send(self, outbox: Outbox, state: ChannelState, round: int) -> tuple[Outbox, ChannelState]:
        """Return an outbox as it is transmitted, and the state after it."""
        if self.compressor is not None:
            outbox, copies = self._packed(outbox, state.copies, round)
            state = state._replace(copies=copies)
        # Another rushing rank receives these a round later, even if the run is resumed in between.
        return outbox, state._replace(sent=outbox.edges) if self.rushes else state

    def receive(self, inbox: Inbox, state: ChannelState, view: View) -> tuple[Inbox, ChannelState]:
        """Return the messages that reach this rank of those that the transport delivered, and the state after it."""
        if self.compressor is not None:
            inbox, copies = self._opened(inbox, state.copies, view.round)
            state = state._replace(copies=copies)
        came = inbox
        if self.age is not None or self.schedule is not None:
            ages = np.zeros(len(view.sources), np.int64)
            if self.age is not None:
                for row, source in enumerate(view.sources):
                    # A pure function of round and link: no rank has to tell another what was lost.
                    ages[row] = self.age(view.round, source, view.rank)
            if self.schedule is not None:
                ages[view.weights[1:] == 0] = -1
            if ages.any():
                inbox = delayed(inbox, ages, state.past)
        if self.reach:
            # What arrived, not what was delivered: a late message is taken from here in a later round.
            state = state._replace(past=(*state.past[1:], came.messages.copy()))
        return inbox, state

    def mix(self, mixer: Mixer, state: ChannelState) -> Mix:
        """Return the function by which the method averages."""
        if self.gamma is None or not isinstance(state.copies, Copies) or not len(state.copies.own):
            return mixer
        return Damped(mixer, state.copies.sent[0], state.copies.own[0], self.gamma)

    def settled(self, state: ChannelState) -> ChannelState:
        """Return the state that goes on to the next round."""
        if not isinstance(state.copies, Copies):
            return state
        return state._replace(copies=state.copies._replace(sent=state.copies.sent[:0]))

    def _packed(self, outbox: Outbox, copies: Copies | tuple[()], round: int) -> tuple[Outbox, Copies]:
        assert isinstance(copies, Copies)
        # A Byzantine rank packs its honest vectors as well, because its own average begins with them.
        sent = np.array(outbox.common, self.dtype).reshape(-1, *self.shape)
        packed, own = self._pack(sent, copies.own, round)
        copies = copies._replace(own=own, sent=sent)
        common = tuple(packed[0]) if len(packed) else ()
        if outbox.edges is None:
            return Outbox(common), copies
        each, edges = self._pack(outbox.edges, copies.edges, round)
        return Outbox(common, each), copies._replace(edges=edges)

    def _pack(self, vectors: Block, copies: Block, round: int) -> tuple[NDArray[Any], Block]:
        """(m, 1, q) the packed ``vectors`` (m, f, d), and their copies (m, f, d) afterwards."""
        assert self.compressor is not None
        packed: NDArray[Any] = np.zeros((len(vectors), *self.format[0]), _WORD)
        if not len(vectors):
            return packed, copies
        feedback, (f, d) = self.compressor.feedback, self.shape
        if feedback:
            # A copy, because the state before this round stays as it is.
            copies = copies.copy() if len(copies) else np.zeros_like(vectors)
        rest = vectors - copies if feedback else vectors
        # The stream of the sender and the round, which the receiver can make too.
        body = self.compressor.pack(np.ascontiguousarray(rest).reshape(-1, d), self._rng(self.view.rank, round))
        # At the end of the words, so that their last number can never read as silence.
        packed.view(np.uint8).reshape(len(vectors), -1)[:, -f * self.size :] = body.reshape(len(vectors), -1)
        # Silence has to stay silence: compressed, it would be an ordinary vector.
        for row in silent_rows(vectors):
            packed[row] = 0
            packed[row, 0, -1] = silence(_WORD)
        if feedback:  # the other end adds up what it receives, and so does this one
            silent = set(silent_rows(packed))
            rows = [row for row in range(len(vectors)) if row not in silent]
            self._unpack(packed, copies, dict.fromkeys(rows, self.view.rank), {}, round)
        return packed, copies

    def _opened(self, inbox: Inbox, copies: Copies | tuple[()], round: int) -> tuple[Inbox, Copies]:
        assert isinstance(copies, Copies)
        block = np.zeros((1 + len(inbox.messages), *self.shape), self.dtype)
        theirs, ages, silent = copies.theirs.copy(), inbox.age.tolist(), set(silent_rows(inbox.messages))
        for own in copies.sent if self.gamma is None or not len(copies.own) else copies.own:
            block[0] = own
        sources = dict(enumerate(self.view.sources))
        # Nothing arrived on these edges, so their copies stay as they are on both ends.
        for row in range(len(inbox.messages)):
            if row in silent or ages[row] < 0:
                del sources[row]
        block[1:] = self._unpack(inbox.messages, theirs, sources, dict(enumerate(ages)), round)
        for row in range(len(inbox.messages)):
            if row not in sources:
                block[1 + row].flat[-1] = silence(self.dtype)
        return inbox_of(block, inbox.age.copy()), copies._replace(theirs=theirs)

    def _unpack(
        self, packed: NDArray[Any], copies: Block, sources: dict[int, int], ages: dict[int, int], round: int
    ) -> Block:
        """(m, f, d) the vectors of the messages ``packed`` (m, 1, q) in the rows of ``sources``, 0 in the others.

        ``sources`` has the rank that sent each row and ``ages`` the age of its message. ``copies`` (m, f, d), if there
        are any, are brought up to date.
        """
        assert self.compressor is not None
        (f, d), rows = self.shape, list(sources)
        found = np.zeros((len(packed), f, d), self.dtype)
        if not rows:
            return found
        raw = packed.reshape(len(packed), -1).view(np.uint8)[:, -f * self.size :].reshape(-1, f, self.size)
        # One by one, because each sender draws from a stream of its own.
        if self.compressor.draws:
            for row, source in sources.items():
                # The round in which it was sent, which is earlier for a late message.
                rng = self._rng(source, round - ages.get(row, 0))
                found[row] = self.compressor.unpack(raw[row], d, self.dtype, rng)
        else:
            vectors = self.compressor.unpack(raw[rows].reshape(-1, self.size), d, self.dtype)
            found[rows] = vectors.reshape(len(rows), f, d)
        if len(copies):
            found[rows] = total = copies[rows] + found[rows]
            # Both ends do this, and so agree on the restart without a message.
            copies[rows] = np.where(np.isfinite(total).all(axis=(1, 2), keepdims=True), total, 0)
        return found

    def _rng(self, source: int, round: int) -> np.random.Generator | None:
        if self.compressor is None or not self.compressor.draws:
            return None
        return stream(self.view.seed, Purpose.COMPRESSION, source, round)
