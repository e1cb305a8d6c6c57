"""Several tasks in one process: the ranks of a network, divided among fewer processes.

Theory of operation
-------------------
``Places`` assigns the ranks to processes, and all processes compute the same assignment. A ``Group`` has the nodes of
one process. Within it messages are copied, as in the simulator. Messages to another process are bundled: there is one
message for each pair of processes and round, with a slot (the room for one rank's message) for each rank that has
neighbours there. A rank that sends the same message to all neighbours has one slot, and any other rank has one for each
neighbour. So the nodes get the same bytes as with a process for each rank, and their models are bitwise equal.

To the transport a group is a node: its neighbours are processes, and its state is that of all its nodes. If a process
dies, all its ranks fall silent at once.

Rushing attackers receive before they send. Where there are any, each pair of processes exchanges two messages in a
round: first those of honest ranks, then those of rushing ones.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from math import prod
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core.loop import Stop, run
from dmtl.core.mailbox import Mailbox
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Exchange, Mat, Outbox, View
from dmtl.data.collective import Collective
from dmtl.network.weights import Links
from dmtl.planner.plan import Plan
from dmtl.runtime._frames import LENGTH_BYTES, measure_frame, reserve_content, view_content
from dmtl.runtime._node_batches import get_round, has_method_terminated
from dmtl.runtime.board import ALL, Board

if TYPE_CHECKING:
    from dmtl.runtime._joint import JointNodes
    from dmtl.runtime._shared_board import SharedBoard
    from dmtl.runtime.simulated import LocalRound

States = Sequence[NodeState]
Record = Callable[[States], None]


class Places(NamedTuple):
    """The assignment of ranks to processes, with the links and the ranks that need special slots or timing."""

    process: NDArray[np.int64]
    """The process of each rank, with the shape (n,)."""
    links: Links
    edgewise: Collection[int]
    """The ranks that may send a different message to each neighbour."""
    rushing: Collection[int]
    """The ranks that receive before they send."""

    def list_ranks(self, process: int) -> list[int]:
        """Return the ranks of a process in ascending order."""
        ranks: list[int] = np.flatnonzero(self.process == process).tolist()
        return ranks

    def list_slots(self) -> NDArray[np.int64]:
        """Return the slots of all messages between processes, with the shape (m, 4).

        The columns are the sending process, the receiving process, the source rank, and the target rank or ``ALL``. The
        rows are sorted, so both processes agree on their order.
        """
        end_processes = self.process[self.links.source], self.process[self.links.target]
        is_edgewise = np.isin(self.links.source, np.fromiter(self.edgewise, np.int64, len(self.edgewise)))
        rows = np.column_stack((*end_processes, self.links.source, np.where(is_edgewise, self.links.target, ALL)))
        return np.unique(rows[end_processes[0] != end_processes[1]], axis=0)


def place_ranks(plan: Plan, processes: int, collective: Collective | None = None) -> Places:
    """Return the assignment of ranks to processes.

    With a ``collective``, or for a method that steps its nodes jointly, it is the plan's own assignment. Otherwise the
    ranks are divided among ``processes`` new processes.
    """
    links = plan.topology.mixing.links
    if plan.steps_jointly:
        return Places(plan.process, links, (), ())
    attacker_ranks = [rank for rank, faults in plan.byzantine.items() if faults.attack]
    sends_per_edge = False
    if not getattr(plan.algorithm, "_broadcasts", False):
        node = next((plan.node(rank) for rank in plan.held if rank not in attacker_ranks), None)
        sends_per_edge = node is not None and node.send(node.start())[0].edges is not None
        sends_per_edge = any(collective.ask("edgewise", lambda: sends_per_edge, bool)) if collective else sends_per_edge
    rushing_ranks = [rank for rank in attacker_ranks if (attack := plan.byzantine[rank].attack) and attack.rushing]
    process = plan.process if collective else plan.divided(processes)
    return Places(process, links, range(links.size) if sends_per_edge else attacker_ranks, rushing_ranks)


class TwinExchange(Exchange):
    """The exchange of the twin, the copy of an attacked run whose Byzantine ranks are honest.

    A round raises TransportError once a neighbour has left.
    """

    has_run_ended = False
    """Whether the attacked run has terminated here.

    A round also fails if neighbours differ in this flag, because one would then wait for the other's twin, and the
    second for the run of the first.
    """


class GroupState(NamedTuple):
    """The states of all nodes of a group."""

    view: View
    """The view of the process. Its round is the round of all its nodes."""
    nodes: Sequence[NodeState]

    @property
    def model(self) -> Sequence[NodeState]:
        """The states of the nodes, which the loop passes to ``Group.done`` in place of a model."""
        return self.nodes


class Group:
    """The nodes of one process, which the transport treats as a single node."""

    rushing = False
    attack = None
    channel = None
    keeps_inboxes = True
    """Whether states must hold the messages of their last round. It can be changed until the first round."""

    def __init__(self, nodes: Sequence[Node], places: Places, process: int) -> None:
        """Create the group of a ``process``. ``nodes`` are the nodes of its ranks, in ascending order of rank."""
        self.nodes = {node.view.rank: node for node in nodes}
        self.places = places
        self.rushing_ranks = frozenset(places.rushing)
        """The rushing ranks of all processes."""
        self.slot, self.dtype = nodes[0].message_format
        """The shape and the dtype of one rank's message."""
        self.short_slot_length = self.slot[1] - (nodes[0].channel.optional_words if nodes[0].channel else 0)
        """The numbers of a slot that travel if the rest is 0 in all slots of a message."""
        slots = places.list_slots()
        self.slot_bytes = prod(self.slot) * self.dtype.itemsize
        self.slot_count = int(np.unique(slots[:, :2], axis=0, return_counts=True)[1].max(initial=0))
        """The largest number of slots in a message between two processes. All buffers have room for that many."""
        self.message_shape = measure_frame(self.slot_count * self.slot_bytes, self.dtype) if self.slot_bytes else (1, 0)
        sent_slots, received_slots = (slots[slots[:, column] == process] for column in (0, 1))
        self.outgoing_slots = {
            int(peer): sent_slots[sent_slots[:, 1] == peer, 2:].tolist() for peer in np.unique(sent_slots[:, 1])
        }
        """Maps each neighbouring process to the (source, target) pairs of the slots that are sent to it."""
        self.incoming_slots = {
            int(peer): received_slots[received_slots[:, 0] == peer, 2:].tolist()
            for peer in np.unique(received_slots[:, 0])
        }
        empty = np.zeros(0)
        self.view = View(
            process,
            tuple(self.incoming_slots),
            tuple(self.outgoing_slots),
            empty,
            empty,
            empty,
            0,
            False,
            (),
            np.ones(len(self.incoming_slots)),
            0,
        )
        """The view that the transport needs. Its neighbours are processes, and it has no weights."""
        self._local_round: LocalRound | None = None
        self._joint_nodes: JointNodes | None = None
        if nodes[0].algorithm._joint_rounds():
            from dmtl.runtime._joint import JointNodes

            self._joint_nodes = JointNodes(nodes, places.process)
            self.message_shape = self._joint_nodes.message_shape

    @property
    def algorithm(self) -> Group:
        """The group itself, which the loop asks whether it is ``done``."""
        return self

    @property
    def message_format(self) -> tuple[tuple[int, int], np.dtype[Any]]:
        """The shape and the dtype of a message as it is transmitted."""
        return self.message_shape, self.dtype

    @property
    def message_bytes(self) -> int:
        """The size in bytes of a message as it is transmitted."""
        return self.message_shape[1] * self.dtype.itemsize

    def mailbox(self) -> Mailbox:
        """Return buffers for messages as they are transmitted."""
        return Mailbox(self.view, *self.message_format)

    def active(self, round: int) -> tuple[list[int], list[int]]:
        """Return the processes that send to this one, and those that it sends to."""
        return list(self.view.sources), list(self.view.targets)

    def make_state(self, node_states: Sequence[NodeState]) -> GroupState:
        """Return the group's state that holds the given states of its nodes."""
        return GroupState(self.view._replace(round=get_round(node_states)), node_states)

    def done(self, model: Sequence[NodeState]) -> bool:
        """Return whether the methods of all nodes have terminated."""
        return has_method_terminated(self.nodes.values(), model)

    def run(
        self,
        exchange: Exchange,
        rounds: int,
        record: Record | None,
        every: int,
        states: States,
        stop: Stop | None,
        watch: Record | None = None,
        before_round: Callable[[], None] = lambda: None,
    ) -> States:
        """Run rounds like ``loop.run``, and return the states of all nodes after them.

        ``record`` receives the states when an evaluation is due, and ``watch`` receives them after every round.
        """

        def run_group_round(_: object, exchange: Exchange, state: GroupState) -> GroupState:
            before_round()
            new_states = self.run_round(state.nodes, exchange)
            if watch:
                watch(new_states)
            return self.make_state(new_states)

        record_group: Any = (lambda state: record(state.nodes)) if record else None
        initial_state = cast("Any", self.make_state(states))
        final_state: Any = run(
            cast("Any", self), exchange, rounds, record_group, every, initial_state, stop, run_group_round
        )
        return cast(GroupState, final_state).nodes

    def run_round(self, states: States, exchange: Exchange | None) -> States:
        """Return the states after one round. A process that has all ranks needs no ``exchange``."""
        return self.begin_round(states, exchange)()

    def begin_round(self, states: States, exchange: Exchange | None) -> Callable[[], States]:
        """Send the messages of a round, and return a function that finishes it. Joint rounds send only then."""
        if self._joint_nodes:
            return partial(self._joint_nodes.run_round, states, exchange)
        if self._local_round is None:
            from dmtl.runtime.simulated import LocalRound

            border = _Border(self, exchange) if exchange and (self.incoming_slots or self.outgoing_slots) else None
            self._local_round = LocalRound(
                self.nodes, dict(zip(self.nodes, states, strict=True)), border, self.keeps_inboxes
            )
        return partial(self._local_round.finish_round, self._local_round.begin_round(states), get_round(states))


class SingleRank(Group):
    """The twin's group in a job with a process for each rank. Its messages are those of its node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.view = node.view

    def mailbox(self) -> Mailbox:
        """Return the buffers of the node."""
        return self._node.mailbox()

    def begin_round(self, states: States, exchange: Exchange | None) -> Callable[[], States]:
        """Send the messages of a round, and return a function that finishes it."""
        assert exchange is not None
        outbox, state = self._node.send(states[0])
        exchange.send(outbox)
        return lambda: [self._node.step(state, exchange.receive())]


class _Border:
    """Carries the messages between a group and its neighbouring processes; see ``simulated.Border``."""

    def __init__(self, group: Group, exchange: Exchange) -> None:
        self.rushing = group.rushing_ranks
        self.incoming = [(source, target) for slots in group.incoming_slots.values() for source, target in slots]
        self._group = group
        self._exchange = exchange
        self._has_optional_parts = group.short_slot_length < group.slot[1]
        self._send_buffer: Block = np.zeros((len(group.view.targets), *group.message_shape), group.dtype)
        for message, slots in (
            zip(self._send_buffer, group.outgoing_slots.values(), strict=True) if group.slot_bytes else ()
        ):
            reserve_content(message, len(slots) * group.slot_bytes)
        self._readers: list[Callable[[Block], object]] = []

    def _view_slots(self, messages: Block) -> NDArray[Any]:
        """Return a view (k, slots, f, d) of messages between processes. Slots are empty if the method sends none."""
        contents = messages[:, 0, LENGTH_BYTES // messages.itemsize : -1]
        return contents.reshape(len(messages), self._group.slot_count, *self._group.slot)

    def _view_short_slots(self, message: Mat, count: int) -> NDArray[Any]:
        """Return a view (slots, 1, length) of a message that holds ``count`` slots without their optional parts."""
        length = self._group.short_slot_length
        return message[0, LENGTH_BYTES // message.itemsize :][: count * length].reshape(count, 1, length)

    def _shorten(self, message: Mat, content: Block) -> None:
        """Leave the optional parts out of a ``message``, if all are 0. ``content`` is a view of its slots."""
        length = self._group.short_slot_length
        if not content[..., length:].any():
            short_content = self._view_short_slots(message, len(content))
            short_content[...] = content[..., :length].copy()
            content = short_content
        reserve_content(message, content.nbytes)

    def _restore(self, message: Mat, content: Block) -> Block:
        """Return the whole slots of a received ``message``. ``content`` is a view of them, if they have come whole."""
        short_content = self._view_short_slots(message, len(content))
        if len(view_content(message)) != short_content.nbytes:
            return content
        whole_content = np.zeros_like(content)
        whole_content[..., : self._group.short_slot_length] = short_content
        return whole_content

    def _find_link(self, source: int, target: int) -> tuple[int, int]:
        """Return a link that carries the message of a slot. A method may broadcast equal messages link by link."""
        return source, self._group.nodes[source].view.targets[0] if target == ALL else target

    def send(self, board: Board | SharedBoard) -> None:
        """Send each neighbouring process its slots from the ``board``."""
        outgoing_slots = self._group.outgoing_slots.values()
        self._readers = self._readers or [
            board.make_reader([self._find_link(*slot) for slot in slots]) for slots in outgoing_slots
        ]
        for reader, slots, message, content in zip(
            self._readers, outgoing_slots, self._send_buffer, self._view_slots(self._send_buffer), strict=True
        ):
            reader(content[: len(slots)])
            if self._has_optional_parts:
                self._shorten(message, content[: len(slots)])
        self._exchange.send(Outbox((), self._send_buffer))

    def receive(self, board: Board | SharedBoard) -> None:
        """Copy the received slots onto the ``board``, and mark those of a missing message as missing."""
        inbox = self._exchange.receive()
        start = 0
        contents = self._view_slots(inbox.messages)
        for slots, message, content, age in zip(
            self._group.incoming_slots.values(), inbox.messages, contents, inbox.age.tolist(), strict=True
        ):
            content = content[: len(slots)]
            if self._has_optional_parts:
                content = self._restore(message, content)
            board.write_remote(start, len(slots), content if age >= 0 else board.silence)
            start += len(slots)
