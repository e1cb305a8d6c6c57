"""Several tasks in one process: the ranks of a network, divided among fewer processes.

Theory of operation
-------------------
``Places`` says which process has which rank; all processes work it out alike. A ``Group`` has the nodes of one process.
Within it messages are copied, as in the simulator. What goes to another process travels together: one message for each
pair of processes and round, with a slot for each rank that has neighbours there. A rank that sends all neighbours the
same has one slot, others one for each neighbour. So the nodes get the same bytes as with a process for each rank, and
their models have the same bits.

To the transport a group is a node: its neighbours are processes, its state is that of all its nodes. If a process dies,
all its ranks fall silent at once.

Rushing attackers receive before they send. Where there are any, each pair of processes exchanges two messages in a
round: first those of honest ranks, then those of rushing ones.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from math import prod
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core.loop import Stop, play_round, run
from dmtl.core.mailbox import Mailbox
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Exchange, Outbox, View
from dmtl.data.collective import Collective
from dmtl.experiment.plan import Plan
from dmtl.network.weights import Links
from dmtl.runtime._frames import LENGTH_BYTES, measure_frame, reserve_content
from dmtl.runtime._joint import JointNodes
from dmtl.runtime._node_batches import round_of
from dmtl.runtime.board import ALL, Board, Reader
from dmtl.runtime.simulated import LocalRound, have_terminated

__all__ = ["Group", "GroupState", "Places", "SingleRank", "TwinExchange", "places_of"]

States = Sequence[NodeState]
Record = Callable[[States], None]


class Places(NamedTuple):
    """Which process has which rank, and what each of them sends."""

    process: NDArray[np.int64]
    """(n,) of each rank"""
    links: Links
    edgewise: Collection[int]
    """ranks that may send each neighbour something else"""
    rushing: Collection[int]
    """ranks that receive before they send"""

    def ranks(self, process: int) -> list[int]:
        """Return the ranks of a process, ascending."""
        ranks: list[int] = np.flatnonzero(self.process == process).tolist()
        return ranks

    def slots(self) -> NDArray[np.int64]:
        """Return (m, 4) what travels between processes: from process, to process, source, and target or ``ALL``.

        In that order, so both ends agree on it.
        """
        ends = self.process[self.links.source], self.process[self.links.target]
        single = np.isin(self.links.source, np.fromiter(self.edgewise, np.int64, len(self.edgewise)))
        rows = np.column_stack((*ends, self.links.source, np.where(single, self.links.target, ALL)))
        return np.unique(rows[ends[0] != ends[1]], axis=0)


def places_of(plan: Plan, processes: int, collective: Collective | None = None) -> Places:
    """Return the places of the ranks: the plan's with a ``collective``, otherwise among new ``processes``."""
    links = plan.topology.mixing.links
    if plan.steps_jointly:
        return Places(plan.process, links, (), ())
    attacking = [rank for rank, parts in plan.byzantine.items() if parts.attack]
    by_edge = False
    if not getattr(plan.algorithm, "_broadcasts", False):
        node = next((plan.node(rank) for rank in plan.held if rank not in attacking), None)
        by_edge = node is not None and node.send(node.start())[0].edges is not None
        by_edge = any(collective.ask("edgewise", lambda: by_edge, bool)) if collective else by_edge
    rushing = [rank for rank in attacking if (attack := plan.byzantine[rank].attack) and attack.rushing]
    process = plan.process if collective else plan.divided(processes)
    return Places(process, links, range(links.size) if by_edge else attacking, rushing)


class TwinExchange(Exchange):
    """The exchange of the silent twin's group. A round raises TransportError once a neighbour has left."""

    has_run_ended = False
    """Whether the attacked run has terminated here. A round also fails where neighbours differ in this, because one
    would then wait for the other's twin, and the other for its run."""


class GroupState(NamedTuple):
    """The states of all nodes of a group."""

    view: View
    """of the process; its round is that of all nodes"""
    nodes: Sequence[NodeState]

    @property
    def model(self) -> Sequence[NodeState]:
        """What ``Group.done`` asks for."""
        return self.nodes


class Group:
    """The nodes of one process, as one node of the transport."""

    rushing = False
    attack = None
    channel = None

    def __init__(self, nodes: Sequence[Node], places: Places, process: int) -> None:
        """``nodes`` are those of ``places.ranks(process)``, in that order."""
        self.nodes = {node.view.rank: node for node in nodes}
        self.places = places
        self.rushing_ranks = frozenset(places.rushing)
        """of all processes"""
        self.slot, self.dtype = nodes[0].message_format
        """shape and type of a rank's message"""
        slots = places.slots()
        self.slot_bytes = prod(self.slot) * self.dtype.itemsize
        self.slot_count = int(np.unique(slots[:, :2], axis=0, return_counts=True)[1].max(initial=0))
        """of the longest border, for which all buffers have room"""
        self.message_shape = measure_frame(self.slot_count * self.slot_bytes, self.dtype) if self.slot_bytes else (1, 0)
        sent, received = (slots[slots[:, end] == process] for end in (0, 1))
        self.out = {int(other): sent[sent[:, 1] == other, 2:].tolist() for other in np.unique(sent[:, 1])}
        """process -> (source, target) of each slot that it gets"""
        self.into = {int(other): received[received[:, 0] == other, 2:].tolist() for other in np.unique(received[:, 0])}
        none = np.zeros(0)
        self.view = View(
            process, tuple(self.into), tuple(self.out), none, none, none, 0, False, (), np.ones(len(self.into)), 0
        )
        """what the transport asks for: neighbours, and no weights"""
        self.algorithm = self
        self._network: LocalRound | None = None
        self._joint = JointNodes(nodes, places.process) if nodes[0].algorithm._joint_rounds() else None
        if self._joint:
            self.message_shape = self._joint.message_shape

    @property
    def message_format(self) -> tuple[tuple[int, int], np.dtype[Any]]:
        """Shape and type of a message as it is transmitted."""
        return self.message_shape, self.dtype

    @property
    def message_bytes(self) -> int:
        """Bytes of a message as it is transmitted."""
        return self.message_shape[1] * self.dtype.itemsize

    def mailbox(self) -> Mailbox:
        """Return buffers for messages as they are transmitted."""
        return Mailbox(self.view, *self.message_format)

    def active(self, round: int) -> tuple[list[int], list[int]]:
        """Return the processes that send to this one, and those that it sends to."""
        return list(self.view.sources), list(self.view.targets)

    def state(self, nodes: Sequence[NodeState]) -> GroupState:
        """Return the state of the group with these of its nodes."""
        return GroupState(self.view._replace(round=round_of(nodes)), nodes)

    def done(self, model: Sequence[NodeState]) -> bool:
        """Return whether the methods of all nodes have terminated."""
        return have_terminated(self.nodes.values(), model)

    def run(
        self,
        exchange: Exchange,
        rounds: int,
        record: Record | None,
        every: int,
        states: States,
        stop: Stop | None,
        watch: Record | None = None,
    ) -> States:
        """Play rounds like ``loop.run``, from the states of all nodes; ``watch`` gets them after every round."""

        def play(_: object, exchange: Exchange, state: GroupState) -> GroupState:
            after = self.advance(state.nodes, exchange)
            if watch:
                watch(after)
            return self.state(after)

        recording: Any = (lambda state: record(state.nodes)) if record else None
        start = cast("Any", self.state(states))
        end: Any = run(cast("Any", self), exchange, rounds, recording, every, start, stop, play)
        return cast(GroupState, end).nodes

    def advance(self, states: States, exchange: Exchange | None) -> States:
        """Return the states after one round. A process that has all ranks needs no ``exchange``."""
        if self._joint:
            return self._joint.play(states, exchange)
        if self._network is None:
            border = _Border(self, exchange) if exchange and (self.into or self.out) else None
            self._network = LocalRound(self.nodes, dict(zip(self.nodes, states, strict=True)), border)
        return self._network.play(states)


class SingleRank(Group):
    """The silent twin's group in a job with a process for each rank. Its messages are those of its node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.view = node.view

    def mailbox(self) -> Mailbox:
        """Return the buffers of the node."""
        return self._node.mailbox()

    def advance(self, states: States, exchange: Exchange | None) -> States:
        """Return the state after one round."""
        assert exchange is not None
        return [play_round(self._node, exchange, states[0])]


class _Border:
    """Carries the messages of a group; see ``simulated.Border``."""

    def __init__(self, group: Group, exchange: Exchange) -> None:
        self.rushing = group.rushing_ranks
        self.incoming = [(source, target) for slots in group.into.values() for source, target in slots]
        self._group = group
        self._exchange = exchange
        self._room: Block = np.zeros((len(group.view.targets), *group.message_shape), group.dtype)
        for message, slots in zip(self._room, group.out.values(), strict=True) if group.slot_bytes else ():
            reserve_content(message, len(slots) * group.slot_bytes)
        self._readers: list[Reader] = []

    def _view_slots(self, messages: Block) -> NDArray[Any]:
        """Return (k, slots, f, d) of the messages between processes; a method without messages has slots of size 0."""
        contents = messages[:, 0, LENGTH_BYTES // messages.itemsize : -1]
        return contents.reshape(len(messages), self._group.slot_count, *self._group.slot)

    def _find_link(self, source: int, target: int) -> tuple[int, int]:
        """Return a link that carries the message of a slot. A method may broadcast equal messages link by link."""
        return source, self._group.nodes[source].view.targets[0] if target == ALL else target

    def swap(self, board: Board) -> None:
        """Exchange one message with each neighbouring process."""
        outgoing = self._group.out.values()
        self._readers = self._readers or [
            Reader(board, [self._find_link(*slot) for slot in slots]) for slots in outgoing
        ]
        for reader, slots, content in zip(self._readers, outgoing, self._view_slots(self._room), strict=True):
            reader.read(content[: len(slots)])
        self._exchange.send(Outbox((), self._room))
        inbox = self._exchange.receive()
        start = 0
        contents = self._view_slots(inbox.messages)
        for slots, content, age in zip(self._group.into.values(), contents, inbox.age.tolist(), strict=True):
            board.remote[start : start + len(slots)] = content[: len(slots)] if age >= 0 else board.silence
            start += len(slots)
