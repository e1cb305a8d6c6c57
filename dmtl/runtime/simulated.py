"""The transport for several ranks in one process. It copies messages, and its results are bitwise equal to MPI's.

A board is the array into which all nodes of one message format write their latest messages. A batch is a set of similar
nodes that step together, and a port connects one node or one batch to the board. A rushing rank is an attacker that
receives before it sends. Long messages are on a ``SharedBoard``, which keeps no copy for each link.

If some ranks are in other processes, a ``Border`` carries the messages between the processes; see ``groups``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from math import prod
from typing import TYPE_CHECKING, Any, Protocol, cast

import numpy as np

from dmtl.core._batched.ragged import Layout
from dmtl.core._batched.values import from_batch
from dmtl.core.arrays import group_by
from dmtl.core.channel import Channel
from dmtl.core.errors import ConfigError, DivergedError
from dmtl.core.lazy import is_instance_of
from dmtl.core.loop import Stop, is_record_due
from dmtl.core.mailbox import MIN_DEFERRED_BYTES, find_silent, make_inbox
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Inbox, Outbox
from dmtl.runtime._joint import JointNodes
from dmtl.runtime._node_batches import BatchStates, NodeBatch, States, form_batches, get_round, has_method_terminated
from dmtl.runtime._similar_nodes import group_by_degree, has_pure_components
from dmtl.runtime.board import Board, Link, Reader, Writer

if TYPE_CHECKING:
    from dmtl.core.device.lockstep import Lockstep
    from dmtl.runtime._shared_board import SharedBoard

RecordRank = Callable[[int, NodeState], None]
"""A callback that receives a rank and its state after a round."""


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
    """Run all ranks until ``rounds`` rounds are done, ``stop`` is reached or the method terminates; return the states.

    ``nodes[r]`` is rank r. The ranks begin at ``states``, or at their initial states if that is None. Every ``every``
    rounds and at the end, ``record`` is called for each rank, and ``evaluate`` is called once with all states, without
    unpacking batches. ``watch`` receives all states after every round.
    """
    if states is None:
        states = [node.start() for node in nodes]
        if record:
            for rank, state in enumerate(states):
                record(rank, state)
    stop = stop or Stop(rounds)
    round = states[0].view.round
    has_terminated = has_method_terminated(nodes, states)
    if round >= stop.round or has_terminated:
        return list(states)
    driver = connect_nodes(nodes, states)
    while round < stop.round and not has_terminated:
        states = driver.run_round(states)
        round += 1
        if watch:
            watch(states)
        has_terminated = has_method_terminated(nodes, states)
        if has_terminated or is_record_due(round, every, rounds):
            if evaluate:
                evaluate(states)
            if record:
                for rank, state in enumerate(states):
                    record(rank, state)
    return list(states)


def connect_nodes(nodes: Sequence[Node], states: Sequence[NodeState]) -> JointNodes | LocalRound:
    """Return the object that runs the rounds of all ranks of a run, beginning at ``states``."""
    if nodes[0].algorithm._joint_rounds():
        return JointNodes(nodes, np.zeros(len(nodes), np.int64))
    return LocalRound(dict(enumerate(nodes)), dict(enumerate(states)))


class Border(Protocol):
    """Carries the messages between the ranks of this process and those of others."""

    rushing: frozenset[int]
    """The rushing ranks of all processes. If there are any, messages are sent and received twice in a round."""
    incoming: list[Link]
    """The links whose messages come from other processes."""

    def send(self, board: Board | SharedBoard) -> None:
        """Start to send the board's latest messages to the other processes."""

    def receive(self, board: Board | SharedBoard) -> None:
        """Write the messages of the other processes into the board's remote rows."""


class _Port:
    """The connection of a single node or of a batch to the board, with the buffer of its received messages.

    ``rushing`` has the rushing ranks of all processes. With ``shared_blocks``, honest ports of one shape use the same
    buffer, and fill it just before their step.
    """

    def __init__(
        self, board: Board, sender: Node | NodeBatch, rushing: frozenset[int], shared_blocks: dict[Any, Block] | None
    ) -> None:
        nodes = sender.nodes if isinstance(sender, NodeBatch) else [sender]
        self.sender: Any = sender
        self.nodes = nodes
        self.rushes = nodes[0].rushing
        self._board = board
        self.writer = Writer(board, nodes)
        self._reader = Reader.for_nodes(board, nodes)
        self._layout = Layout(np.array([1 + len(node.view.sources) for node in nodes]), sender is nodes[0])
        channel = nodes[0].channel
        self.encoded_channel = channel if channel and channel.is_encoded else None
        """The channel that decodes the board for this port, if the method has an encoding."""
        shape, dtype = (nodes[0].message_shape, nodes[0].dtype) if self.encoded_channel else nodes[0].message_format
        self._block = np.zeros((self._layout.total, *shape), dtype)
        self._shares_block = False
        if shared_blocks is not None and not nodes[0].view.colluders:  # Byzantine ranks save their last inbox.
            self._block = shared_blocks.setdefault((self._block.shape, self._block.dtype), self._block)
            self._shares_block = True
        # Two rushing ranks would wait for each other for ever, so they exchange the messages of the last round.
        is_late = [self.rushes and source in rushing for node in nodes for source in node.view.sources]
        self._ages = np.array(is_late, np.int64)
        self._ages.flags.writeable = False
        self._complete_inbox = make_inbox(self._layout.unflatten(self._block), self._layout.tail.unflatten(self._ages))
        self.inbox = self._complete_inbox

    @cached_property
    def _member_writers(self) -> list[Writer]:
        return [Writer(self._board, [node]) for node in self.nodes]

    def send(self, state: Any) -> Any:
        """Post this round's messages, and return the state from which to step."""
        outgoing_messages, state = self.sender.send(state, self.inbox if self.rushes else None)
        if type(outgoing_messages) is list:
            for writer, outbox in zip(self._member_writers, outgoing_messages, strict=True):
                writer.post(outbox)
        else:
            self.writer.post(outgoing_messages)
        if self.rushes:  # A rushing node has already received, so its inbox lacks only its own vectors.
            messages = self.writer.get_common_messages()
            channel = self.encoded_channel
            self._block[self._layout.starts] = channel.decode(messages) if channel else messages
        return state

    def receive(self) -> None:
        """Fill ``inbox`` from the board. That overwrites the last round's messages."""
        if not self._shares_block:
            self._read_board()

    def _read_board(self) -> None:
        self._reader.read(self._block, self.encoded_channel)
        self.inbox = self._complete_inbox
        is_silent = find_silent(self._block)
        if np.count_nonzero(is_silent):
            ages = np.where(is_silent[self._layout.tail_entries], -1, self._ages)
            ages.flags.writeable = False
            self.inbox = self._complete_inbox._replace(age=self._layout.tail.unflatten(ages))

    def step(self, state: Any) -> Any:
        """Return the state after a step with the received messages."""
        if self._shares_block:
            self._read_board()
        return self.sender.step(state, self.inbox)


def _find_shared_encoding(port: Any) -> Hashable:
    """Return what the ports share whose messages can be encoded together, or None if a port must send by itself."""
    if type(port) is not _Port or type(port.sender) is not Node or port.sender.attack or not port.encoded_channel:
        return None
    if not has_pure_components(port.sender):  # A user's method may send a message for each target.
        return None
    return port.encoded_channel.compressor, port.encoded_channel.dtype


def _send_together(ports: Sequence[_Port], states: Sequence[NodeState]) -> list[NodeState]:
    """Do what ``send`` does on the ports of single honest nodes, with one call of their common encoding.

    For a short message, such a call takes hardly longer for all nodes than for one.
    """
    nodes = [port.nodes[0] for port in ports]
    channels = [cast(Channel, node.channel) for node in nodes]
    messages = [node.algorithm.send(state.model, state.view) for node, state in zip(nodes, states, strict=True)]
    all_words = channels[0].encode(np.array(messages, channels[0].dtype))[:, 0]
    new_states = []
    for port, channel, words, state in zip(ports, channels, all_words, states, strict=True):
        port.writer.post(Outbox((words,)))
        new_states.append(state._replace(channel=channel.count_omitted_bytes(words, state.channel, state.view.round)))
    return new_states


class LocalRound:
    """Runs the rounds of the ranks of one process. Similar nodes step together; see ``_node_batches``.

    Without ``keeps_inboxes`` the messages in an honest rank's state are meaningless after its step, which saves memory.
    """

    def __init__(
        self,
        nodes: Mapping[int, Node],
        states: Mapping[int, NodeState],
        border: Border | None = None,
        keeps_inboxes: bool = True,
    ) -> None:
        self._shared_blocks: dict[Any, Block] | None = None if keeps_inboxes else {}
        self.nodes = nodes
        self._border = border
        self._rushing = border.rushing if border else frozenset(rank for rank, node in nodes.items() if node.rushing)
        self._lockstep: Lockstep | None = None
        if _find_device(nodes):
            from dmtl.core.device.lockstep import Lockstep

            self._lockstep = Lockstep()
        batches = [] if self._lockstep else form_batches(nodes.values())
        self._boards = _make_boards(nodes, border.incoming if border else (), bool(batches))
        for rank in self._rushing & nodes.keys():
            board = self._boards[nodes[rank].message_format]
            last_messages = states[rank].channel.sent if states[rank].view.round else None
            board.post(nodes[rank], Outbox((), board.silence if last_messages is None else last_messages))
        self._make_ports(batches)

    def _make_ports(self, batches: list[NodeBatch]) -> None:
        """Adopt the ``batches``, and make a port for each node outside them and then one for each batch."""
        self.batches = batches
        self._indices = {rank: index for index, rank in enumerate(self.nodes)}
        batched_ranks = {node.view.rank for batch in batches for node in batch.nodes}
        single_nodes = {rank: node for rank, node in self.nodes.items() if rank not in batched_ranks}
        self._single_ranks = list(single_nodes)
        self._ports: list[Any] = [
            _Port(board, node, self._rushing, self._shared_blocks)
            if type(board) is Board
            else board.make_port(node, self._rushing)
            for node in single_nodes.values()
            for board in [self._boards[node.message_format]]
        ]
        self._ports += [
            _Port(self._boards[batch.nodes[0].message_format], batch, self._rushing, self._shared_blocks)
            for batch in batches
        ]
        senders = [index for index, port in enumerate(self._ports) if not port.rushes]
        groups = group_by(senders, lambda index: _find_shared_encoding(self._ports[index]))
        self._separate_senders = groups.pop(None, [])
        self._encoding_groups = list(groups.values())
        """The indices of the ports whose messages are encoded in one call, for each encoding."""

    def run_round(self, states: Sequence[NodeState]) -> States:
        """Return the states after one round, in the order of the nodes.

        The call is fastest if ``states`` is the result of the previous call.
        """
        return self.finish_round(self.begin_round(states), get_round(states))

    def begin_round(self, states: Sequence[NodeState]) -> list[Any]:
        """Send the messages of a round, and return the states from which the ports step."""
        if any(batch.needs_one_degree for batch in self.batches):
            self._divide_by_degree()
        return self._send_messages(self._divide_states(states))

    def finish_round(self, states_after_send: list[Any], round: int) -> States:
        """Receive the messages of the ``round`` that has begun, and return the states after it."""
        self._deliver_messages(to_rushing=False)
        try:
            new_states = self._step_ports(states_after_send)
        except DivergedError:
            if self.batches:
                self._raise_first_divergence(states_after_send)
            raise
        return self._join_states(new_states, round + 1)

    def _step_ports(self, states: list[Any]) -> list[Any]:
        """Return the state of each port after its step. On a device the nodes step in lockstep."""
        pairs = zip(self._ports, states, strict=True)
        if not self._lockstep:
            return [port.step(state) for port, state in pairs]
        step_bytes = max(
            (1 + len(node.view.sources)) * node.message_bytes + node.task.dim * node.dtype.itemsize
            for node in self.nodes.values()
        )
        return self._lockstep.run([partial(port.step, state) for port, state in pairs], step_bytes)

    def _divide_by_degree(self) -> None:
        """Split each batch whose method needs equal numbers of neighbours into batches of one degree."""
        batches_to_divide = [batch for batch in self.batches if batch.needs_one_degree]
        reason = "the method can batch only ranks of equal degree, and theirs are rare"
        new_batches = [
            NodeBatch(members) for batch in batches_to_divide for members in group_by_degree(batch.nodes, reason)
        ]
        self._make_ports([batch for batch in self.batches if batch not in batches_to_divide] + new_batches)

    def _divide_states(self, states: Sequence[NodeState]) -> list[Any]:
        """Return the state of each port, given the ``states`` in the order of the nodes."""
        if isinstance(states, States) and states.indices is self._indices:
            return [*states.single.values(), *states.batched]
        states_by_rank = dict(zip(self.nodes, states, strict=True))
        initial_batches = states.batched if isinstance(states, States) and not states.round else ()
        if [part.batch.nodes for part in initial_batches] == [batch.nodes for batch in self.batches]:
            batch_states = [*map(NodeBatch.adopt_states, self.batches, initial_batches)]
        else:
            batch_states = [
                BatchStates(batch, None, [states_by_rank[node.view.rank] for node in batch.nodes])
                for batch in self.batches
            ]
        return [states_by_rank[rank] for rank in self._single_ranks] + batch_states

    def _join_states(self, states: list[Any], round: int) -> States:
        """Return the states of the ports as one sequence in the order of the nodes."""
        single_states = dict(zip(self._single_ranks, states, strict=False))
        return States(self._indices, single_states, states[len(single_states) :], round)

    def _send_messages(self, states: list[Any]) -> list[Any]:
        """Let all ports send, and return the states from which they step."""
        ports = self._ports
        states = list(states)
        for indices in self._encoding_groups:
            new_states = _send_together([ports[index] for index in indices], [states[index] for index in indices])
            for index, state in zip(indices, new_states, strict=True):
                states[index] = state
        for index in self._separate_senders:
            states[index] = ports[index].send(states[index])
        if self._rushing:
            # The board now has the new messages of the others, and the last round's messages of the rushing ranks.
            self._send_across_border()
            self._deliver_messages(to_rushing=True)
            states = [port.send(state) if port.rushes else state for port, state in zip(ports, states, strict=True)]
        self._send_across_border()
        return states

    def _send_across_border(self) -> None:
        if self._border:
            self._border.send(next(iter(self._boards.values())))

    def _deliver_messages(self, to_rushing: bool) -> None:
        """Receive from the other processes, and fill the inboxes of the rushing ports or else of the others."""
        if self._border:
            self._border.receive(next(iter(self._boards.values())))
        for board in self._boards.values():
            if type(board) is Board:
                board.forget_decoded_rows()
        for port in self._ports:
            if port.rushes == to_rushing:
                port.receive()

    def _raise_first_divergence(self, states_after_send: list[Any]) -> None:
        """Step all nodes alone, so that the error names the first rank that diverges, whichever batch it is in."""
        inboxes: dict[int, Inbox] = {}
        for port in self._ports:
            ranks = [node.view.rank for node in port.nodes]
            inboxes.update(zip(ranks, from_batch(port.inbox, len(ranks)), strict=True))
        for (rank, node), state in zip(self.nodes.items(), self._join_states(states_after_send, 0), strict=True):
            node.step(state, inboxes[rank])


def _find_device(nodes: Mapping[int, Node]) -> str:
    """Return the device on which the nodes keep their models, or an empty string for the host."""
    device_nodes: Iterable[Any] = (
        node for node in nodes.values() if is_instance_of(node, "dmtl.core.device.node:DeviceNode")
    )
    return next((node.device for node in device_nodes), "")


def _make_boards(nodes: Mapping[int, Node], incoming_links: Sequence[Link], has_batches: bool) -> dict[Any, Any]:
    """Return a board for each message format. Raises ConfigError if ranks that exchange messages differ in format."""
    nodes_by_format = group_by(nodes.values(), lambda node: node.message_format)
    for rank, node in nodes.items() if len(nodes_by_format) > 1 else ():
        for target in nodes.keys() & node.view.targets if prod(node.message_shape) else ():
            if nodes[target].message_format != node.message_format:
                raise ConfigError(
                    f"rank {rank} sends messages of the shape {node.message_shape} in {node.dtype}, and its neighbour "
                    f"{target} expects {nodes[target].message_shape} in {nodes[target].dtype}. Give both the same "
                    f"features and precision."
                )
    if (device := _find_device(nodes)) and all(node.message_bytes for node in nodes.values()):
        from dmtl.runtime.device_board import DeviceBoard  # Other runs need not load it.

        return {
            message_format: DeviceBoard(members, incoming_links, device)
            for message_format, members in nodes_by_format.items()
        }
    inbox_sizes = ((1 + len(node.view.sources)) * node.message_bytes for node in nodes.values())
    if not has_batches and len(nodes_by_format) == 1 and max(inbox_sizes) > MIN_DEFERRED_BYTES:
        from dmtl.runtime._shared_board import SharedBoard  # Other runs need not load it.

        return dict.fromkeys(nodes_by_format, SharedBoard(list(nodes.values()), incoming_links))
    return {message_format: Board(members, incoming_links) for message_format, members in nodes_by_format.items()}
