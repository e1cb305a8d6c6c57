"""The way of one list of tensors through the network: in pieces, past attack, channel and screen.

Theory of operation
-------------------
Each list has a node of its own, with the screen, the attack and the links of the run. Its f vectors always travel as
the same sequence of messages: piece by piece, and within a piece vector by vector. An empty message is silence.

A rank whose screen works coordinate by coordinate *streams*: it sends a copy of some pieces, and receives, screens
and writes them one by one. A message that is not finite is then rejected in its bad pieces only.
Every other rank has a mailbox with one row for each neighbour, and plays a round of its node as in any run. The two
kinds can be neighbours, but a rushing attacker sends nothing before it has all pieces: its neighbours do not stream.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import cached_property
from math import inf
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.attacks.omniscient import parts
from dmtl.core.errors import DivergedError
from dmtl.core.mailbox import Mailbox, inbox_of, silent_rows
from dmtl.core.mixing import Mixer
from dmtl.core.node import Node, NodeState
from dmtl.core.spent import spent
from dmtl.core.types import Algorithm, Block, Exchange, Inbox, Mat, Outbox, ProtocolAttack, Vec, View
from dmtl.peer._exchange.backend import Opened, Wire
from dmtl.peer._exchange.handshake import PIECE, Edges
from dmtl.peer._exchange.records import Heard, squared_distances
from dmtl.peer._exchange.states import node_state, plain_state
from dmtl.peer._exchange.weights import LIMIT, weighted
from dmtl.peer.pieces import Loop, OwnLoop, State, Subject
from dmtl.screens.compiled import use_sums

__all__ = ["Access", "Lane", "cuts", "of_vectors"]

_WINDOW = 64
"""most pieces that are sent at once; they are never more than one copy of the list"""
_NOTHING = np.zeros(0, np.uint8)


class Access(NamedTuple):
    """How f vectors are read, and how their averages are taken, piece by piece."""

    read: Callable[[Mat, int], Any]
    """fills (f, n) with the numbers from a place on"""
    write: Callable[[Sequence[Vec], int], Any]
    """takes f averages (n,) of those numbers"""
    room: Callable[[int, int], Vec | None] | None = None
    """(place, n) -> memory into which the average of a single vector may be written, in place of ``write``"""


def of_vectors(vectors: Sequence[Vec], averages: Sequence[Vec]) -> Access:
    """Return the access to f vectors (d,), whose averages go into as many ``averages``."""

    def read(rows: Mat, first: int) -> None:
        for row, vector in zip(rows, vectors, strict=True):
            row[...] = vector[first : first + len(row)]

    def write(means: Sequence[Vec], first: int) -> None:
        for mean, average in zip(means, averages, strict=True):
            average[first : first + len(mean)] = mean

    return Access(read, write)


def cuts(length: int) -> list[tuple[int, int]]:
    """Return the first place and the length of each of the nearly equal pieces of a vector."""
    each = -(-length // max(-(-length // PIECE), 1))
    return [(first, min(each, length - first)) for first in range(0, length, max(each, 1))]


class Lane:
    """One list of tensors on one rank: its node, and what that remembers."""

    def __init__(
        self,
        opened: Opened,
        loop: Loop,
        vectors: int,
        dtype: np.dtype[Any],
        narrow: str = "",
        algorithm: Algorithm[Any] | None = None,
        limit: float | None = None,
    ) -> None:
        """The list is ``loop.subject``. ``narrow``: the format of 16 bits that holds its messages exactly, if any.

        ``algorithm`` None: its ``vectors`` are averaged. ``limit`` is that of ``weighted``.
        """
        job, first, self._wire, _ = opened
        self._loop = loop
        view = job.topology.view(first.view.rank, first.view.seed, False, first.view.colluders)
        channel = first.channel and first.channel.resized((vectors, loop.subject.dim), dtype)
        averages = OwnLoop(vectors, first.algorithm.renormalises)
        node = Node(view, first.task, algorithm or averages, first.screen, first.attack, channel, dtype)
        self.node = use_sums(node, job.config.sums)
        self._limit = limit or (LIMIT if node.screen.linear else 1.0)
        self._rushing = {rank for rank, one in job.byzantine.items() if one.attack and one.attack.rushing}
        plain = not (channel and (channel.compressor or channel.age or channel.joins)) and not job.config.asynchronous
        calm = node.attack is None and self._rushing.isdisjoint({*view.sources, *view.targets})
        self.streams = algorithm is None and node.screen.by_coordinate and plain and calm
        self._narrow = "" if channel and channel.compressor else narrow
        self._cuts = cuts(node.message_format[0][1])
        self._blocks: dict[int, tuple[Block, Inbox]] = {}
        self.view = self.node.view
        """with the round and the trust of the present"""
        self.state: NodeState | None = None
        """None before the first round, and on a rank that streams"""
        self.saved: Mapping[str, Any] = {}
        """what the state takes from a checkpoint when it is made"""
        self.heard = Heard.nothing(self.view)
        self._all_ends = {rank: row for row, rank in enumerate(view.sources)}, list(view.targets), list[int]()
        self.weighs = True
        """whether the weights that neighbours state count"""

    def state_dict(self) -> dict[str, Any]:
        """Return all that the next round depends on."""
        return {**(plain_state(self.state) if self.state else self.saved), "round": self.view.round}

    def load_state_dict(self, saved: Mapping[str, Any]) -> None:
        """Go on from a ``state_dict``."""
        self.saved, self.view = saved, self.view._replace(round=int(saved["round"]))

    def begun(self, subject: Subject, x: Vec) -> NodeState:
        """Return the state, which before the first round is that of a start at ``x`` (d,), or the saved one."""
        self._loop.subject = subject
        if self.state is None:
            self.state, self.saved = node_state(self.node.start(x), self.saved), {}
            self.view = self.view._replace(trust=self.state.view.trust)
        return self.state

    def average(self, subject: Subject, access: Access, edges: Edges | None) -> None:
        """Replace f vectors by their screened averages."""
        if self.streams and edges:
            self._loop.subject = subject
            self._stream(access, edges)
            return
        sent = np.empty(self.node.message_shape, self.node.dtype) if self.node.channel else self._mailbox.sent
        pieces = cuts(sent.shape[1])
        for first, length in pieces:
            access.read(sent[:, first : first + length], first)
        rows = tuple(sent) if self.node.channel else self._mailbox.rooms
        self.begun(subject, rows[0])
        averages = self.play(State(rows[0], rows), edges).vectors
        self.keep(State(rows[0][:0].copy()))
        for first, length in pieces:
            access.write([average[first : first + length] for average in averages], first)

    def keep(self, model: Any) -> None:
        """Replace the state of the method."""
        assert self.state is not None
        self.state = self.state._replace(model=model)

    def play(self, model: Any, edges: Edges | None) -> Any:
        """Play one round of the node from this state of its method; return the next one."""
        assert self.state is not None
        node, early = self.node, None
        if edges:
            edges.open()
        state = self.state._replace(model=model, view=self._view(edges))
        if node.rushing:
            early = self._rush(state, edges) if edges else cast(Exchange, self._wire).receive()
        outbox, state = node.send(state, early)
        if edges:
            inbox = self._swap(outbox, edges, early)
        else:
            cast(Exchange, self._wire).send(outbox)
            inbox = early or cast(Exchange, self._wire).receive()
            self._loop.bytes += node.message_bytes * len(node.view.targets)
        # What an attacker or a method with a state of its own has received is read again.
        spends = isinstance(model, State) and len(model.vectors) == 1 and not (node.attack or node.channel)
        heard = Heard.of(inbox, self._loop.has_news) if spends else None
        with spent(self._rows) if spends and edges else nullcontext():
            self.state = state = node.step(state, inbox)
        self.view = self.view._replace(round=state.view.round, trust=state.view.trust)
        shown = node.algorithm.metrics(state.model, state.view).get("trust", state.view.trust)
        self.heard = (heard or Heard.of(state.inbox, self._loop.has_news))._replace(trust=shown, status=state.status)
        return state.model

    @cached_property
    def _rows(self) -> Mat:
        """(1 + k, f d) the memory of the mailbox."""
        (f, d), dtype = self.node.message_format
        return np.zeros((1 + len(self.view.sources), f * d), dtype)

    @cached_property
    def _mailbox(self) -> Mailbox:
        shape, dtype = self.node.message_format
        return Mailbox(self.view, shape, dtype, self._rows.reshape(len(self._rows), *shape))

    def _view(self, edges: Edges | None) -> View:
        """Return the view of this round, with the weights that the sites have stated."""
        view = self.node.at_round(self.view)
        if edges is None or not self.weighs:
            return view
        claims = [edges.heard[rank].weight if rank in edges.ranks else 0.0 for rank in view.sources]
        return weighted(view, edges.own.weight, claims, self._limit) if edges.own.weight or any(claims) else view

    def _ends(self, edges: Edges) -> tuple[dict[int, int], list[int], list[int]]:
        """Return the row of each source, the targets, and those of them whose links are inactive in this round."""
        view = self.view
        if not self.node.channel and len(edges.ranks) == len(edges.greeter.around):
            return self._all_ends
        active = self.node.active(view.round)[1]
        rows = {rank: row for row, rank in enumerate(view.sources) if rank in edges.ranks}
        targets = [rank for rank in view.targets if rank in edges.ranks]
        return rows, [rank for rank in targets if rank in active], [rank for rank in targets if rank not in active]

    def _stream(self, access: Access, edges: Edges) -> None:
        """Average piece by piece. A window of pieces is sent at once, so that ranks rarely wait for each other."""
        wire, (f, d) = cast(Wire, self._wire), self.node.message_shape
        squares = np.zeros(len(self.view.sources)) if self._loop.has_news else None
        heard: list[tuple[float, Heard]] = []
        for window in self._windows:
            messages = []
            for first, _, sent in window:
                access.read(sent, first)
                messages += [self._packed(row) for row in sent]
            early = edges.open(() if heard or self.node.channel else messages)
            if not heard:
                view, (rows, targets, idle) = self._view(edges), self._ends(edges)
            for message in messages:
                self._loop.bytes += message.nbytes * len(targets)
                if not early:
                    wire.post(targets, message)
                    wire.post(idle, _NOTHING)
            for first, length, sent in window:
                block, inbox = self._block(length)
                there = self._collected(block[1:], rows, [(0, length)], flush=first == window[-1][0])
                if len(self._cuts) > 1:
                    block[0] = sent
                if len(there) < len(view.sources):
                    inbox = inbox._replace(age=np.array([-(rank not in there) for rank in view.sources]))
                mixer = Mixer(self.node.rule, view, None, ((),) * f, inbox)
                mixer.linear &= len(there) == len(view.sources)
                heard.append((length / d, self._screen(mixer, access, first, length)))
                if squares is not None:
                    squares += squared_distances(inbox.rows[0])
        self.heard = Heard.of_pieces(heard, squares)
        self.view = self.view._replace(round=view.round + 1)

    def _screen(self, mixer: Mixer, access: Access, first: int, length: int) -> Heard:
        """Write the screened averages of one piece."""
        room = access.room(first, length) if access.room and mixer.linear else None
        if room is not None:
            mixer.into(room)
        means = [mixer(row) for row in range(mixer.rule.vectors)]
        if means[0] is not mixer.sound and not means[0].dot(means[0]) < inf:
            raise DivergedError(
                f"rank {self.view.rank} diverged in round {self.view.round}: the training loop made a model that is "
                f"not finite. Lower the step size, or scale the features."
            )
        if means[0] is not room:
            access.write(means, first)
        if mixer.trusted is mixer.rule.ones:
            return Heard(mixer.trusted, mixer.inbox.age)
        return Heard(mixer.trusted, mixer.inbox.age, None if mixer.trusted.all() else ~mixer.inbox.valid, mixer.status)

    @cached_property
    def _windows(self) -> list[list[tuple[int, int, Mat]]]:
        """The place and the length of each piece, and the memory (f, n) from which it is sent, window by window."""
        f, longest = self.node.message_shape[0], self._cuts[0][1]
        if len(self._cuts) == 1:
            return [[(0, longest, self._block(longest)[0][0])]]
        count = max(min(len(self._cuts), _WINDOW) // f, 1)
        memory = np.empty((count, f, longest), self.node.dtype)
        pieces = [(first, length, memory[at % count, :, :length]) for at, (first, length) in enumerate(self._cuts)]
        return [pieces[at : at + count] for at in range(0, len(pieces), count)]

    def _block(self, length: int) -> tuple[Block, Inbox]:
        """Return the rows for a piece of that length, and these as an inbox in which all have arrived."""
        if length not in self._blocks:
            k, f = len(self.view.sources), self.node.message_shape[0]
            memory = next((block.base for block, _ in self._blocks.values()), None)  # the first piece is the longest
            memory = np.zeros((1 + k) * f * length, self.node.dtype) if memory is None else memory
            block = memory[: (1 + k) * f * length].reshape(1 + k, f, length)
            self._blocks[length] = block, inbox_of(block, np.zeros(k, np.int64))
        return self._blocks[length]

    def _packed(self, piece: Vec) -> NDArray[Any]:
        """Return a piece as it is transmitted."""
        if self._narrow == "bfloat16":
            return (piece.view(np.uint32) >> 16).astype(np.uint16)
        return piece.astype(np.float16) if self._narrow else piece

    def _collected(
        self, received: Block, rows: Mapping[int, int], pieces: Sequence[tuple[int, int]], flush: bool = True
    ) -> set[int]:
        """Receive pieces into the ``rows`` of ``received`` (k, f, d); return the sources of which all have arrived."""
        wire, there, f = cast(Wire, self._wire), set(rows), received.shape[1]
        for first, length in pieces:
            for vector in range(f):
                places = {rank: received[row, vector, first : first + length] for rank, row in rows.items()}
                rooms = {rank: np.empty(length, np.uint16) for rank in rows} if self._narrow else places
                lengths = wire.collect(rooms, flush=flush and (first, vector) == (pieces[-1][0], f - 1))
                there = {rank for rank in there if lengths.get(rank) == rooms[rank].nbytes}
                for rank in there if self._narrow else ():
                    if self._narrow == "bfloat16":
                        np.left_shift(rooms[rank], 16, out=places[rank].view(np.uint32), dtype=np.uint32)
                    else:
                        places[rank][...] = rooms[rank].view(np.float16)
        return there

    def _post(self, targets: Sequence[int], message: Mat | None) -> None:
        """Send all pieces of a message (f, d); None is silence."""
        wire, f = cast(Wire, self._wire), len(self._mailbox.sent)
        for first, length in self._cuts if targets else ():
            for vector in range(f):
                piece = _NOTHING if message is None else self._packed(message[vector, first : first + length])
                wire.post(targets, piece)
                self._loop.bytes += piece.nbytes * len(targets)

    def _post_each(self, targets: Sequence[int], messages: Block) -> None:
        """Send each target its own message of ``messages`` (k_out, f, d)."""
        silent = silent_rows(messages)
        attack = next((part for part in parts(self.node.attack) if isinstance(part, ProtocolAttack)), None)
        for target in targets:
            row = self.view.targets.index(target)
            if row in silent and attack:
                for first, length in self._cuts:
                    for vector in messages[row]:
                        cast(Wire, self._wire).violate(target, vector[None, first : first + length], attack)
            else:
                self._post([target], None if row in silent else messages[row])

    def _receive(self, rows: Mapping[int, int], age: NDArray[np.int64] | None = None) -> Inbox:
        mailbox = self._mailbox
        there = self._collected(mailbox.received, rows, self._cuts)
        mailbox.forget([row for row, rank in enumerate(self.view.sources) if rank not in there])
        return mailbox.open(age)

    def _rush(self, state: NodeState, edges: Edges) -> Inbox:
        """Receive before sending. Other rushing ranks do so too, and get the messages of the last round."""
        rows, targets, idle = self._ends(edges)
        others = [rank for rank in (*targets, *idle) if rank in self._rushing]
        if state.view.round and state.channel.sent is not None:
            self._post_each(others, state.channel.sent)
        else:
            self._post(others, None)
        return self._receive(rows, np.array([rank in self._rushing for rank in self.view.sources], np.int64))

    def _swap(self, outbox: Outbox, edges: Edges, early: Inbox | None) -> Inbox:
        """Send an outbox, and return this round's messages, which a rushing attacker has already."""
        rows, *ends = self._ends(edges)
        targets, idle = ([rank for rank in each if not (early and rank in self._rushing)] for each in ends)
        channel = self.node.channel
        for rank in set(edges.heard).difference(edges.ranks) if channel and channel.feedback else ():
            cast(Wire, self._wire).give_up(rank, "has missed a message that is the difference from the one before")
        self._mailbox.post(Outbox(outbox.common))
        self._post(idle, None)
        if outbox.edges is None:
            self._post(targets, self._mailbox.sent)
        else:
            self._post_each(targets, np.ascontiguousarray(outbox.edges, self._mailbox.sent.dtype))
        if early:
            cast(Wire, self._wire).collect({})
        return early or self._receive(rows)
