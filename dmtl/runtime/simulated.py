"""Several ranks in one process: a transport that copies rows between mailboxes, with the same bits as MPI.

Where other processes have the other ranks, a ``Border`` carries the messages between them; see ``groups``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from math import prod
from typing import Any, Protocol

import numpy as np

from dmtl.core._batched.ragged import Layout
from dmtl.core._batched.values import from_batch
from dmtl.core.errors import ConfigError, DivergedError
from dmtl.core.loop import Stop, due
from dmtl.core.mailbox import find_silent, inbox_of
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Inbox, Outbox
from dmtl.runtime._joint import JointNodes
from dmtl.runtime._node_batches import BatchStates, NodeBatch, States, form_batches, round_of
from dmtl.runtime._similar_nodes import group_by_degree
from dmtl.runtime.board import Board, Link, Reader, Writer

__all__ = ["Border", "LocalRound", "RecordRank", "connect_nodes", "have_terminated", "run_nodes"]

RecordRank = Callable[[int, NodeState], None]
"""Called with a rank and its state after a round."""


@np.errstate(over="ignore", invalid="ignore")  # Malicious messages may hold anything, as in ``loop.run``.
def run_nodes(
    nodes: Sequence[Node],
    rounds: int,
    record: RecordRank | None = None,
    every: int = 1,
    states: Sequence[NodeState] | None = None,
    stop: Stop | None = None,
    evaluate: Callable[[Sequence[NodeState]], None] | None = None,
    watch: Callable[[Sequence[NodeState]], None] | None = None,
) -> list[NodeState]:
    """Run all ranks from ``states`` (their starts if None) to the end of round ``rounds`` - 1, or to ``stop``.

    ``nodes[r]`` is rank r. A method that has terminated ends the loop. ``evaluate`` is called when ``record`` is,
    after a round, with all states at once: those in batches stay there. ``watch`` gets them after every round.
    """
    if states is None:
        states = [node.start() for node in nodes]
        if record:
            for rank, state in enumerate(states):
                record(rank, state)
    stop = stop or Stop(rounds)
    round = states[0].view.round
    over = have_terminated(nodes, states)
    if round >= stop.round or over:
        return list(states)
    network = connect_nodes(nodes, states)
    while round < stop.round and not over:
        states = network.play(states)
        round += 1
        if watch:
            watch(states)
        over = have_terminated(nodes, states)
        if over or due(round, every, rounds):
            if evaluate:
                evaluate(states)
            if record:
                for rank, state in enumerate(states):
                    record(rank, state)
    return list(states)


def connect_nodes(nodes: Sequence[Node], states: Sequence[NodeState]) -> JointNodes | LocalRound:
    """Return what plays the rounds of all ranks of a run, from ``states`` on."""
    if nodes[0].algorithm._joint_rounds():
        return JointNodes(nodes, np.zeros(len(nodes), np.int64))
    return LocalRound(dict(enumerate(nodes)), dict(enumerate(states)))


def have_terminated(nodes: Iterable[Node], states: Iterable[NodeState]) -> bool:
    """Return whether the methods of all ranks have terminated."""
    if isinstance(states, States) and states.batched and (first := states.batched[0]).together is not None:
        try:
            if not first.batch.node.algorithm.done(first.together.model):
                return False
        except Exception as error:  # The members may differ, so they are asked one by one below.
            first.batch.log_fallback("the test for termination", error)
    return all(node.algorithm.done(state.model) for node, state in zip(nodes, states, strict=True))


class Border(Protocol):
    """Carries the messages between the ranks of this process and those of others."""

    rushing: frozenset[int]
    """the rushing ranks of all processes; where there are some, ``swap`` is called twice in a round"""
    incoming: list[Link]
    """The links whose messages come from other processes."""

    def swap(self, board: Board) -> None:
        """Send the last messages on the board to the other processes, and put theirs into its remote rows."""


class _Port:
    """The connection of a single node or of a batch to the board, with the buffer of what it has received.

    ``rushing`` has the rushing ranks of all processes.
    """

    def __init__(self, board: Board, sender: Node | NodeBatch, rushing: frozenset[int]) -> None:
        nodes = sender.nodes if isinstance(sender, NodeBatch) else [sender]
        self.sender: Any = sender
        self.nodes = nodes
        self.rushes = nodes[0].rushing
        self._board = board
        self._writer = Writer(board, nodes)
        self._reader = Reader.for_nodes(board, nodes)
        self._layout = Layout(np.array([1 + len(node.view.sources) for node in nodes]), sender is nodes[0])
        self._block = np.zeros((self._layout.total, *board.rows.shape[1:]), board.rows.dtype)
        # Two rushing ranks would wait for each other for ever, so they exchange the messages of the last round.
        is_late = [self.rushes and source in rushing for node in nodes for source in node.view.sources]
        self._ages = np.array(is_late, np.int64)
        self._ages.flags.writeable = False
        self._complete = inbox_of(self._layout.unflatten(self._block), self._layout.tail.unflatten(self._ages))
        self.inbox = self._complete

    @cached_property
    def _member_writers(self) -> list[Writer]:
        return [Writer(self._board, [node]) for node in self.nodes]

    def send(self, state: Any) -> Any:
        """Post this round's messages, and return the state from which to step."""
        sent, state = self.sender.send(state, self.inbox if self.rushes else None)
        if type(sent) is list:
            for writer, outbox in zip(self._member_writers, sent, strict=True):
                writer.post(outbox)
        else:
            self._writer.post(sent)
        if self.rushes:  # It has received already, and only its own vectors are missing.
            self._block[self._layout.starts] = self._writer.get_common()
        return state

    def receive(self) -> None:
        """Fill ``inbox`` from the board. That overwrites the last round's messages."""
        self._reader.read(self._block)
        self.inbox = self._complete
        is_silent = find_silent(self._block)
        if np.count_nonzero(is_silent):
            ages = np.where(is_silent[self._layout.tail_entries], -1, self._ages)
            ages.flags.writeable = False
            self.inbox = self._complete._replace(age=self._layout.tail.unflatten(ages))


class LocalRound:
    """Plays the rounds of the ranks of one process. Nodes of one kind step together; see ``_node_batches``."""

    def __init__(
        self, nodes: Mapping[int, Node], states: Mapping[int, NodeState], border: Border | None = None
    ) -> None:
        self.nodes = nodes
        self._border = border
        self._rushing = border.rushing if border else frozenset(rank for rank, node in nodes.items() if node.rushing)
        self._boards = _make_boards(nodes, border.incoming if border else ())
        for rank in self._rushing & nodes.keys():
            board = self._boards[nodes[rank].message_format]
            last_sent = states[rank].channel.sent if states[rank].view.round else None
            Writer(board, [nodes[rank]]).post(Outbox((), board.silence if last_sent is None else last_sent))
        self._connect(form_batches(nodes.values()))

    def _connect(self, batches: list[NodeBatch]) -> None:
        self.batches = batches
        self._indices = {rank: index for index, rank in enumerate(self.nodes)}
        members = {node.view.rank for batch in batches for node in batch.nodes}
        single = {rank: node for rank, node in self.nodes.items() if rank not in members}
        self._single_ranks = list(single)
        self._ports = [_Port(self._boards[node.message_format], node, self._rushing) for node in single.values()]
        self._ports += [_Port(self._boards[batch.nodes[0].message_format], batch, self._rushing) for batch in batches]

    def round(self, states: list[NodeState]) -> None:
        """Play one round and update ``states``, which are in the order of the nodes. ``play`` is faster."""
        states[:] = self.play(states)

    def play(self, states: Sequence[NodeState]) -> States:
        """Return the states after one round, in the order of the nodes. It is fastest on its own last result."""
        if any(batch.needs_one_degree for batch in self.batches):
            self._divide_by_degree()
        sent = self._exchange(self._divide_states(states))
        try:
            after = [port.sender.step(state, port.inbox) for port, state in zip(self._ports, sent, strict=True)]
        except DivergedError:
            self._raise_first_divergence(sent)
            raise
        return self._join_states(after, round_of(states) + 1)

    def _divide_by_degree(self) -> None:
        divided = [batch for batch in self.batches if batch.needs_one_degree]
        reason = "the method can batch only ranks of equal degree, and theirs are rare"
        smaller = [NodeBatch(members) for batch in divided for members in group_by_degree(batch.nodes, reason)]
        self._connect([batch for batch in self.batches if batch not in divided] + smaller)

    def _divide_states(self, states: Sequence[NodeState]) -> list[Any]:
        """Return the state of each port."""
        if isinstance(states, States) and states.indices is self._indices:
            return [*states.single.values(), *states.batched]
        by_rank = dict(zip(self.nodes, states, strict=True))
        initial = states.batched if isinstance(states, States) and not states.round else ()
        if [part.batch.nodes for part in initial] == [batch.nodes for batch in self.batches]:
            batched = [*map(NodeBatch.take_over, self.batches, initial)]
        else:
            batched = [
                BatchStates(batch, None, [by_rank[node.view.rank] for node in batch.nodes]) for batch in self.batches
            ]
        return [by_rank[rank] for rank in self._single_ranks] + batched

    def _join_states(self, states: list[Any], round: int) -> States:
        single = dict(zip(self._single_ranks, states, strict=False))
        return States(self._indices, single, states[len(single) :], round)

    def _exchange(self, states: list[Any]) -> list[Any]:
        """Let all ports send and receive, and return the states from which they step."""
        ports = self._ports
        states = [state if port.rushes else port.send(state) for port, state in zip(ports, states, strict=True)]
        if self._rushing:
            # The board now has the new messages of the others, and the last round's messages of the rushing ranks.
            self._deliver(to_rushing=True)
            states = [port.send(state) if port.rushes else state for port, state in zip(ports, states, strict=True)]
        self._deliver(to_rushing=False)
        return states

    def _deliver(self, to_rushing: bool) -> None:
        if self._border:
            self._border.swap(next(iter(self._boards.values())))
        for port in self._ports:
            if port.rushes == to_rushing:
                port.receive()

    def _raise_first_divergence(self, sent: list[Any]) -> None:
        """Step all nodes alone, so that the error names the first rank that diverges, whichever batch it is in."""
        inboxes: dict[int, Inbox] = {}
        for port in self._ports:
            ranks = [node.view.rank for node in port.nodes]
            inboxes.update(zip(ranks, from_batch(port.inbox, len(ranks)), strict=True))
        for (rank, node), state in zip(self.nodes.items(), self._join_states(sent, 0), strict=True):
            node.step(state, inboxes[rank])


def _make_boards(nodes: Mapping[int, Node], incoming: Sequence[Link]) -> dict[Any, Board]:
    """Return a board for each format of messages. Only ranks that exchange nothing may differ in it."""
    by_format: dict[Any, list[Node]] = {}
    for node in nodes.values():
        by_format.setdefault(node.message_format, []).append(node)
    for rank, node in nodes.items() if len(by_format) > 1 else ():
        for target in nodes.keys() & node.view.targets if prod(node.message_shape) else ():
            if nodes[target].message_format != node.message_format:
                raise ConfigError(
                    f"rank {rank} sends messages of the shape {node.message_shape} in {node.dtype}, and its neighbour "
                    f"{target} expects {nodes[target].message_shape} in {nodes[target].dtype}. Give both the same "
                    f"features and precision."
                )
    return {message_format: Board(members, incoming) for message_format, members in by_format.items()}
