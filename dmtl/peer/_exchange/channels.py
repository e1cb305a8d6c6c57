"""The path of one tensor group through the network: in chunks, through attack, compression and screen.

Theory of operation
-------------------
Each group has a node of its own, with the screen, the attack and the links of the run. Its f vectors always travel as
the same sequence of messages: chunk by chunk, and within a chunk vector by vector. An empty message means silence.

A rank whose screen works coordinate by coordinate *streams*: it sends a copy of some chunks, and receives, screens and
writes them one by one. A message that is not finite is then rejected in its bad chunks only. Every other rank has a
mailbox with one row for each neighbour, and runs a round of its node as in any run. The two kinds can be neighbours,
but a rushing attacker sends nothing before it has all chunks, so its neighbours do not stream.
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
from dmtl.core._donation import donated
from dmtl.core.errors import DivergedError
from dmtl.core.mailbox import Mailbox, inbox_of, silent_rows
from dmtl.core.mixing import Mixer
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Algorithm, Block, Exchange, Inbox, Mat, Outbox, ProtocolAttack, Vec, View
from dmtl.peer._exchange.backend import Connection, Wire
from dmtl.peer._exchange.handshake import CHUNK_LENGTH, ActiveEdges
from dmtl.peer._exchange.records import MessageStatistics, squared_distances
from dmtl.peer._exchange.states import flatten_state, restore_state
from dmtl.peer._exchange.weights import LIMIT, reweight
from dmtl.peer.pieces import Loop, OwnLoop, State, TensorView
from dmtl.screens.compiled import use_sums

__all__ = ["ChunkAccess", "TensorChannel", "access_vectors", "split_into_chunks"]

_WINDOW = 64
"""most chunks that are sent at once; they never add up to more than one copy of the group"""
_SILENCE = np.zeros(0, np.uint8)


class ChunkAccess(NamedTuple):
    """Functions that read f vectors and write their averages, chunk by chunk."""

    read: Callable[[Mat, int], Any]
    """(rows, offset): fills rows (f, n) with the numbers from the offset on"""
    write: Callable[[Sequence[Vec], int], Any]
    """(means, offset): stores f averages (n,) of those numbers"""
    output_buffer: Callable[[int, int], Vec | None] | None = None
    """(offset, n): returns memory that can take the average of a single vector directly, in place of ``write``"""
    combine: Callable[[Inbox, View, int], tuple[Vec, Vec]] | None = None
    """(inbox, view, offset): returns the result (n,) of a streamed chunk and the trust (k,), in place of the screen"""


class _Routes(NamedTuple):
    """The neighbours that take part in one exchange."""

    source_rows: dict[int, int]
    """source -> its row in the mailbox"""
    active_targets: list[int]
    inactive_targets: list[int]
    """targets whose links are off in this round; they get silence"""


def access_vectors(vectors: Sequence[Vec], averages: Sequence[Vec]) -> ChunkAccess:
    """Return the access that reads f ``vectors`` (d,), and writes into as many ``averages``."""

    def read(rows: Mat, offset: int) -> None:
        for row, vector in zip(rows, vectors, strict=True):
            row[...] = vector[offset : offset + len(row)]

    def write(means: Sequence[Vec], offset: int) -> None:
        for mean, average in zip(means, averages, strict=True):
            average[offset : offset + len(mean)] = mean

    return ChunkAccess(read, write)


def split_into_chunks(length: int) -> list[tuple[int, int]]:
    """Return the offset and the length of each of the nearly equal chunks of a vector."""
    chunk_count = max(-(-length // CHUNK_LENGTH), 1)
    chunk_length = max(-(-length // chunk_count), 1)
    return [(offset, min(chunk_length, length - offset)) for offset in range(0, length, chunk_length)]


class TensorChannel:
    """The node that exchanges one tensor group of one rank, and its state.

    Parameters
    ----------
    connection : Connection
        The connected network.
    loop : Loop
        The rank's loop, whose ``tensors`` are those of the group.
    vectors : int
        Number f of vectors in a message.
    dtype : numpy.dtype
        Precision in which the node computes.
    half_precision : str
        "float16" or "bfloat16" if that format holds the messages exactly; else empty.
    algorithm : Algorithm, optional
        The multi-task method. By default the vectors are averaged.
    weight_limit : float, optional
        The limit of ``reweight``. By default it depends on the screen.
    """

    def __init__(
        self,
        connection: Connection,
        loop: Loop,
        vectors: int,
        dtype: np.dtype[Any],
        half_precision: str = "",
        algorithm: Algorithm[Any] | None = None,
        weight_limit: float | None = None,
    ) -> None:
        plan = connection.plan
        template = connection.node
        view = plan.topology.view(template.view.rank, template.view.seed, False, template.view.colluders)
        links = template.channel and template.channel.resized((vectors, loop.tensors.dim), dtype)
        averaging = OwnLoop(vectors, template.algorithm.renormalises)
        node = Node(view, template.task, algorithm or averaging, template.screen, template.attack, links, dtype)
        self.node = use_sums(node, plan.config.sums)
        self.view = self.node.view
        """the node's view, with the current round and trust"""
        self.state: NodeState | None = None
        """None before the first round, and on a rank that streams"""
        self.statistics = MessageStatistics.initial(self.view)
        self.uses_site_weights = True
        self._wire = cast(Wire, connection.wire)
        self._asynchronous_exchange = cast(Exchange, connection.wire)
        self._loop = loop
        self._weight_limit = weight_limit or (LIMIT if node.screen.linear else 1.0)
        self._rushing_ranks = {rank for rank, one in plan.byzantine.items() if one.attack and one.attack.rushing}
        keeps_messages = plan.config.asynchronous or (links and (links.compressor or links.age or links.joins))
        near_attack = node.attack is not None or not self._rushing_ranks.isdisjoint({*view.sources, *view.targets})
        self.can_stream = node.screen.by_coordinate and not (keeps_messages or near_attack)
        self._half_precision = "" if links and links.compressor else half_precision
        self._chunks = split_into_chunks(node.message_format[0][1])
        self._blocks: dict[int, tuple[Block, Inbox]] = {}
        self._saved: Mapping[str, Any] = {}
        """the loaded checkpoint, until the state is created from it"""
        self._all_routes = _Routes({rank: row for row, rank in enumerate(view.sources)}, list(view.targets), [])

    def state_dict(self) -> dict[str, Any]:
        """Return everything that the next round depends on."""
        return {**(flatten_state(self.state) if self.state else self._saved), "round": self.view.round}

    def load_state_dict(self, saved: Mapping[str, Any]) -> None:
        """Resume from a ``state_dict``."""
        self._saved = saved
        self.view = self.view._replace(round=int(saved["round"]))

    def ensure_state(self, tensors: TensorView, x: Vec) -> NodeState:
        """Return the state; before the first round, create it from the checkpoint or from the model ``x`` (d,)."""
        self._loop.tensors = tensors
        if self.state is None:
            self.state = restore_state(self.node.start(x), self._saved)
            self._saved = {}
            self.view = self.view._replace(trust=self.state.view.trust)
        return self.state

    def average(self, tensors: TensorView, access: ChunkAccess, edges: ActiveEdges | None) -> None:
        """Replace f vectors by their screened averages."""
        if self.can_stream and edges:
            self.stream(tensors, access, edges)
            return
        sent = np.empty(self.node.message_shape, self.node.dtype) if self.node.channel else self._mailbox.sent
        chunks = split_into_chunks(sent.shape[1])
        for offset, length in chunks:
            access.read(sent[:, offset : offset + length], offset)
        rows = tuple(sent) if self.node.channel else self._mailbox.rooms
        self.ensure_state(tensors, rows[0])
        averages = self.run_round(State(rows[0], rows), edges).vectors
        self.set_method_state(State(rows[0][:0].copy()))
        for offset, length in chunks:
            access.write([average[offset : offset + length] for average in averages], offset)

    def set_method_state(self, method_state: Any) -> None:
        """Replace the state of the node's method."""
        assert self.state is not None
        self.state = self.state._replace(model=method_state)

    def run_round(self, method_state: Any, edges: ActiveEdges | None) -> Any:
        """Run one round of the node from this state of its method, and return the next state."""
        assert self.state is not None
        node = self.node
        if edges:
            edges.resolve()
        state = self.state._replace(model=method_state, view=self._weighted_view(edges))
        early_inbox = None
        if node.rushing:
            early_inbox = self._receive_first(state, edges) if edges else self._asynchronous_exchange.receive()
        outbox, state = node.send(state, early_inbox)
        if edges:
            inbox = self._send_and_receive(outbox, edges, early_inbox)
        else:
            self._asynchronous_exchange.send(outbox)
            inbox = early_inbox or self._asynchronous_exchange.receive()
            self._loop.bytes_sent += node.message_bytes * len(node.view.targets)
        # The screen may overwrite the messages, unless an attack or a method with a state reads them again.
        is_single_average = isinstance(method_state, State) and len(method_state.vectors) == 1
        donates = is_single_average and not (node.attack or node.channel)
        statistics = MessageStatistics.from_inbox(inbox, self._loop.has_new_metrics) if donates else None
        with donated(self._mailbox_memory) if donates and edges else nullcontext():
            state = node.step(state, inbox)
        self.state = state
        self.view = self.view._replace(round=state.view.round, trust=state.view.trust)
        trust = node.algorithm.metrics(state.model, state.view).get("trust", state.view.trust)
        statistics = statistics or MessageStatistics.from_inbox(state.inbox, self._loop.has_new_metrics)
        self.statistics = statistics._replace(trust=trust, status=state.status)
        return state.model

    @cached_property
    def _mailbox_memory(self) -> Mat:
        """(1 + k, f d) the own message and those of the k sources."""
        (f, d), dtype = self.node.message_format
        return np.zeros((1 + len(self.view.sources), f * d), dtype)

    @cached_property
    def _mailbox(self) -> Mailbox:
        shape, dtype = self.node.message_format
        return Mailbox(self.view, shape, dtype, self._mailbox_memory.reshape(len(self._mailbox_memory), *shape))

    def _weighted_view(self, edges: ActiveEdges | None) -> View:
        """Return the view of this round, with the weights that the sites have stated."""
        view = self.node.at_round(self.view)
        if edges is None or not self.uses_site_weights:
            return view
        claims = [edges.headers[rank].weight if rank in edges.ranks else 0.0 for rank in view.sources]
        if not (edges.own.weight or any(claims)):
            return view
        return reweight(view, edges.own.weight, claims, self._weight_limit)

    def _find_routes(self, edges: ActiveEdges) -> _Routes:
        view = self.view
        if not self.node.channel and len(edges.ranks) == len(edges.handshake.neighbours):
            return self._all_routes
        active = self.node.active(view.round)[1]
        targets = [rank for rank in view.targets if rank in edges.ranks]
        return _Routes(
            {rank: row for row, rank in enumerate(view.sources) if rank in edges.ranks},
            [rank for rank in targets if rank in active],
            [rank for rank in targets if rank not in active],
        )

    def stream(self, tensors: TensorView, access: ChunkAccess, edges: ActiveEdges) -> None:
        """Average chunk by chunk. A window of chunks is sent at once, so that ranks rarely wait for each other."""
        self._loop.tensors = tensors
        f, d = self.node.message_shape
        squares = np.zeros(len(self.view.sources)) if self._loop.has_new_metrics else None
        chunk_statistics: list[tuple[float, MessageStatistics]] = []
        for index, window in enumerate(self._windows):
            messages = []
            for offset, _, sent in window:
                access.read(sent, offset)
                messages += [self._encode(row) for row in sent]
            sent_eagerly = edges.resolve(() if self.node.channel else messages)
            if index == 0:
                view = self._weighted_view(edges)
                routes = self._find_routes(edges)
            for message in messages:
                self._loop.bytes_sent += message.nbytes * len(routes.active_targets)
                if not sent_eagerly:
                    self._wire.post(routes.active_targets, message)
                    self._wire.post(routes.inactive_targets, _SILENCE)
            for offset, length, sent in window:
                block, inbox = self._get_block(length)
                is_last = offset == window[-1][0]
                arrived = self._receive_chunks(block[1:], routes.source_rows, [(0, length)], flush=is_last)
                if len(self._chunks) > 1:
                    block[0] = sent
                if len(arrived) < len(view.sources):
                    inbox = inbox._replace(age=np.array([0 if rank in arrived else -1 for rank in view.sources]))
                mixer = Mixer(self.node.rule, view, None, ((),) * f, inbox)
                mixer.linear &= len(arrived) == len(view.sources)
                chunk_statistics.append((length / d, self._screen_chunk(mixer, access, offset, length)))
                if squares is not None:
                    squares += squared_distances(inbox.rows[0])
        self.statistics = MessageStatistics.from_chunks(chunk_statistics, squares)
        self.view = self.view._replace(round=view.round + 1)

    def _screen_chunk(self, mixer: Mixer, access: ChunkAccess, offset: int, length: int) -> MessageStatistics:
        """Write the screened averages of one chunk."""
        output_buffer = access.output_buffer(offset, length) if access.output_buffer and mixer.linear else None
        if output_buffer is not None:
            mixer.into(output_buffer)
        if access.combine:
            result, mixer.trusted = access.combine(mixer.inbox, mixer.view, offset)
            means = [result]
        else:
            means = [mixer(row) for row in range(mixer.rule.vectors)]
        # A screen such as the median would hide that the rank's own vector is not finite.
        if means[0] is not mixer.sound and not all(one.dot(one) < inf for one in (means[0], mixer.inbox.rows[0][0])):
            raise DivergedError(
                f"rank {self.view.rank} diverged in round {self.view.round}: the training loop made a model that is "
                f"not finite. Lower the step size, or scale the features."
            )
        if means[0] is not output_buffer:
            access.write(means, offset)
        if mixer.trusted is mixer.rule.ones:
            return MessageStatistics(mixer.trusted, mixer.inbox.age)
        invalid = None if mixer.trusted.all() else ~mixer.inbox.valid
        return MessageStatistics(mixer.trusted, mixer.inbox.age, invalid, mixer.status)

    @cached_property
    def _windows(self) -> list[list[tuple[int, int, Mat]]]:
        """For each window, the offset, the length and the send buffer (f, n) of each of its chunks."""
        f = self.node.message_shape[0]
        longest = self._chunks[0][1]
        if len(self._chunks) == 1:
            block, _ = self._get_block(longest)
            return [[(0, longest, block[0])]]
        count = max(min(len(self._chunks), _WINDOW) // f, 1)
        memory = np.empty((count, f, longest), self.node.dtype)
        chunks = [
            (offset, length, memory[index % count, :, :length]) for index, (offset, length) in enumerate(self._chunks)
        ]
        return [chunks[index : index + count] for index in range(0, len(chunks), count)]

    def _get_block(self, length: int) -> tuple[Block, Inbox]:
        """Return the rows (1 + k, f, length) for a chunk, and an inbox of them in which all messages have arrived."""
        if length not in self._blocks:
            k = len(self.view.sources)
            f = self.node.message_shape[0]
            memory = next((block.base for block, _ in self._blocks.values()), None)  # the first chunk is the longest
            if memory is None:
                memory = np.zeros((1 + k) * f * length, self.node.dtype)
            block = memory[: (1 + k) * f * length].reshape(1 + k, f, length)
            self._blocks[length] = block, inbox_of(block, np.zeros(k, np.int64))
        return self._blocks[length]

    def _encode(self, chunk: Vec) -> NDArray[Any]:
        """Return a chunk in the precision in which it is transmitted."""
        if self._half_precision == "bfloat16":
            return (chunk.view(np.uint32) >> 16).astype(np.uint16)
        return chunk.astype(np.float16) if self._half_precision else chunk

    def _decode(self, encoded: NDArray[Any], chunk: Vec) -> None:
        """Write numbers of 16 bits into a chunk."""
        if self._half_precision == "bfloat16":
            np.left_shift(encoded, 16, out=chunk.view(np.uint32), dtype=np.uint32)
        else:
            chunk[...] = encoded.view(np.float16)

    def _receive_chunks(
        self, received: Block, source_rows: Mapping[int, int], chunks: Sequence[tuple[int, int]], flush: bool = True
    ) -> set[int]:
        """Receive chunks into the rows of ``received`` (k, f, d); return the sources whose chunks have all arrived."""
        arrived = set(source_rows)
        f = received.shape[1]
        for offset, length in chunks:
            for vector in range(f):
                outputs = {rank: received[row, vector, offset : offset + length] for rank, row in source_rows.items()}
                buffers = {rank: np.empty(length, np.uint16) for rank in outputs} if self._half_precision else outputs
                lengths = self._wire.collect(buffers, flush=flush and offset == chunks[-1][0] and vector == f - 1)
                arrived = {rank for rank in arrived if lengths.get(rank) == buffers[rank].nbytes}
                if self._half_precision:
                    for rank in arrived:
                        self._decode(buffers[rank], outputs[rank])
        return arrived

    def _post(self, targets: Sequence[int], message: Mat | None) -> None:
        """Send all chunks of a message (f, d); None is silence."""
        if not targets:
            return
        for offset, length in self._chunks:
            for vector in range(len(self._mailbox.sent)):
                chunk = _SILENCE if message is None else self._encode(message[vector, offset : offset + length])
                self._wire.post(targets, chunk)
                self._loop.bytes_sent += chunk.nbytes * len(targets)

    def _post_each(self, targets: Sequence[int], messages: Block) -> None:
        """Send each target its own row of ``messages`` (k_out, f, d)."""
        silent = silent_rows(messages)
        attack = next((part for part in parts(self.node.attack) if isinstance(part, ProtocolAttack)), None)
        for target in targets:
            row = self.view.targets.index(target)
            if row in silent and attack:
                for offset, length in self._chunks:
                    for vector in messages[row]:
                        self._wire.violate(target, vector[None, offset : offset + length], attack)
            else:
                self._post([target], None if row in silent else messages[row])

    def _receive(self, source_rows: Mapping[int, int], age: NDArray[np.int64] | None = None) -> Inbox:
        mailbox = self._mailbox
        arrived = self._receive_chunks(mailbox.received, source_rows, self._chunks)
        mailbox.forget([row for row, rank in enumerate(self.view.sources) if rank not in arrived])
        return mailbox.open(age)

    def _receive_first(self, state: NodeState, edges: ActiveEdges) -> Inbox:
        """Receive before sending, as a rushing attacker does. Other such ranks get its messages of the last round."""
        routes = self._find_routes(edges)
        rushing = [rank for rank in (*routes.active_targets, *routes.inactive_targets) if rank in self._rushing_ranks]
        if state.view.round and state.channel.sent is not None:
            self._post_each(rushing, state.channel.sent)
        else:
            self._post(rushing, None)
        age = np.array([rank in self._rushing_ranks for rank in self.view.sources], np.int64)
        return self._receive(routes.source_rows, age)

    def _send_and_receive(self, outbox: Outbox, edges: ActiveEdges, early_inbox: Inbox | None) -> Inbox:
        """Send an outbox, and return this round's messages; a rushing attacker has them in ``early_inbox`` already."""
        routes = self._find_routes(edges)
        already_served = self._rushing_ranks if early_inbox else set()
        targets = [rank for rank in routes.active_targets if rank not in already_served]
        if self.node.channel and self.node.channel.feedback:
            for rank in set(edges.headers).difference(edges.ranks):
                self._wire.give_up(rank, "has missed a message that is the difference from the one before")
        self._mailbox.post(Outbox(outbox.common))
        self._post([rank for rank in routes.inactive_targets if rank not in already_served], None)
        if outbox.edges is None:
            self._post(targets, self._mailbox.sent)
        else:
            self._post_each(targets, np.ascontiguousarray(outbox.edges, self._mailbox.sent.dtype))
        if early_inbox:
            self._wire.collect({})
        return early_inbox or self._receive(routes.source_rows)
