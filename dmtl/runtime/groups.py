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

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from math import prod
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core.loop import Stop, run
from dmtl.core.mailbox import Mailbox, silence
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Exchange, Mat, Outbox, View
from dmtl.data.collective import Collective
from dmtl.experiment.plan import Plan
from dmtl.network.weights import Links
from dmtl.runtime._frames import LENGTH_BYTES, measure_frame, reserve_content
from dmtl.runtime._joint import JointNodes
from dmtl.runtime._node_batches import NodeBatch, round_of
from dmtl.runtime.simulated import LocalRound, have_terminated

__all__ = ["Group", "GroupState", "Places", "TwinExchange", "places_of"]

States = Sequence[NodeState]
Record = Callable[[States], None]

ALL = -1
"""in a slot: for all neighbours of its source"""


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
            if border:
                border.open(self._network)
        return self._network.play(states)


class _Delivery(NamedTuple):
    """The messages of all other processes to the members of one node batch."""

    batch: NodeBatch
    late: bool
    """whether their sources are rushing"""
    senders: NDArray[np.intp]
    """the index of each message's process among the sources"""
    slots: NDArray[np.intp]
    members: NDArray[np.intp]
    rows: NDArray[np.intp]
    """of each member's mailbox"""


class _Border:
    """Carries the messages of a group; see ``simulated.Border``.

    Those from and to node batches are copied by arrays of indices, for all processes at once. Only those of single
    nodes are copied one by one.
    """

    def __init__(self, group: Group, exchange: Exchange) -> None:
        self.rushing = group.rushing_ranks
        self._group = group
        self._exchange = exchange
        self._silence = silence(group.dtype)
        self._room: Block = np.zeros((len(group.view.targets), *group.message_shape), group.dtype)
        for message, slots in zip(self._room, group.out.values(), strict=True) if group.slot_bytes else ():
            reserve_content(message, len(slots) * group.slot_bytes)
        self._from_single: list[tuple[int, int, Mat]] = []
        """(source, index of its message, slot)"""
        self._from_batches: tuple[tuple[NDArray[np.intp], ...], Callable[[], Block]] | None = None
        """the indices of the slots of batched sources, and their messages"""
        self._to_single: list[tuple[int, int, bool, Mat]] = []
        """(index of a process, slot, whether it is taken late, row of a mailbox)"""
        self._to_batches: list[_Delivery] = []

    def open(self, network: LocalRound) -> None:
        """Find out where in the buffers of the ranks each message begins and ends."""
        self._route_from(network)
        self._route_to(network)

    def _route_from(self, network: LocalRound) -> None:
        """Note which message goes into each slot."""
        slots = self._view_slots(self._room)
        batched = {}
        for receiver, slot, source, target in _list_slots(self._group.out):
            index = 0 if target == ALL else self._group.nodes[source].view.targets.index(target)
            if source in network.members:
                batched[receiver, slot] = (source, index)
            else:
                self._from_single.append((source, index, slots[receiver, slot]))
        if network.board and batched:
            self._from_batches = tuple(np.array([*batched]).T.copy()), network.board.select([*batched.values()])

    def _route_to(self, network: LocalRound) -> None:
        """Note where each slot from another process goes."""
        listeners = defaultdict[int, dict[int, int]](dict)
        for rank, node in self._group.nodes.items():
            for row, source in enumerate(node.view.sources):
                listeners[source][rank] = row
        batched = defaultdict[tuple[NodeBatch, bool], list[tuple[int, int, int, int]]](list)
        for sender, slot, source, target in _list_slots(self._group.into):
            for rank in listeners[source] if target == ALL else (target,):
                row = listeners[source][rank]
                # The new messages of a rushing rank are for honest ones, those of the last round for its own kind.
                late = source in self.rushing and rank not in self.rushing
                if rank in network.members:
                    batch, member = network.members[rank]
                    batched[batch, late].append((sender, slot, member, 1 + row))
                else:
                    self._to_single.append((sender, slot, late, network.mailboxes[rank].received[row]))
        self._to_batches = [_Delivery(*key, *np.array(places).T.copy()) for key, places in batched.items()]

    def _view_slots(self, messages: Block) -> NDArray[Any]:
        """Return (k, slots, f, d) of the messages between processes; a method without messages has slots of size 0."""
        contents = messages[:, 0, LENGTH_BYTES // messages.itemsize : -1]
        return contents.reshape(len(messages), self._group.slot_count, *self._group.slot)

    def swap(self, sent: Mapping[int, Block | None], late: bool) -> None:
        """Exchange one message with each neighbouring process."""
        if self._from_batches:
            chosen, gather = self._from_batches
            self._view_slots(self._room)[chosen] = gather()
        for source, index, slot in self._from_single:
            messages = sent[source]
            slot[...] = self._silence if messages is None else messages[index]
        self._exchange.send(Outbox((), self._room))
        inbox = self._exchange.receive()
        contents = self._view_slots(inbox.messages)
        is_alive = [age >= 0 for age in inbox.age.tolist()]
        for batch, is_late, senders, slots, members, rows in self._to_batches:
            if is_late == late:
                arrived = slice(None) if all(is_alive) else inbox.age[senders] >= 0
                batch.block[members[arrived], rows[arrived]] = contents[senders[arrived], slots[arrived]]
        for sender, index, is_late, buffer in self._to_single:
            if is_late == late and is_alive[sender]:
                buffer[...] = contents[sender, index]


def _list_slots(by_process: Mapping[int, Sequence[Sequence[int]]]) -> Iterator[tuple[int, int, int, int]]:
    """Yield the index of a process, that of a slot in its message, and the source and the target of that slot."""
    for index, links in enumerate(by_process.values()):
        for slot, (source, target) in enumerate(links):
            yield index, slot, source, target
