"""The board of a simulation whose models and messages stay on a device.

A message is a reference to its sender's tensor. One wait for the device checks all new messages of a round. Only those
that cross to another process are copied to the host.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from dmtl.core.device.array import OnDevice, to_device, to_host
from dmtl.core.device.node import DeviceNode
from dmtl.core.device.transfers import download, load_torch, upload
from dmtl.core.mailbox import MAX_NORM, DeferredInbox, DeviceInbox, find_silent
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Inbox, Mask, Outbox
from dmtl.runtime._shared_board import SharedBoard, SharedPort
from dmtl.runtime.board import ALL, Link


class DeviceBoard(SharedBoard):
    """The latest messages of nodes on one ``device``, and those on ``remote_links`` from other processes."""

    _messages: dict[Link, Any]

    def __init__(self, nodes: Sequence[Node], remote_links: Sequence[Link], device: str) -> None:
        super().__init__(nodes, remote_links)
        self._device = device
        self._silent_message = to_device(self._silent_message, device)
        self._messages = dict.fromkeys(self._messages, np.zeros_like(self._silent_message))
        self._findings: dict[object, tuple[bool, bool]] = {}
        """For the version of each message, whether it is silence, and whether it is finite and within the cap."""

    def make_port(self, node: Node, rushing: frozenset[int]) -> DevicePort:
        """Return the connection of a node to this board."""
        return DevicePort(self, node, rushing)

    def post(self, node: Node, outbox: Outbox) -> None:
        """Replace the messages of a node. A single vector is not copied, since the arrays of a state never change."""
        rank = node.view.rank
        links = [(rank, target) for target in node.view.targets]
        if outbox.common:
            vectors = [self._place(vector).tensor for vector in outbox.common]
            self._messages[rank, ALL] = OnDevice(vectors[0][None] if len(vectors) == 1 else load_torch().stack(vectors))
        if outbox.edges is None:
            self._messages.update(dict.fromkeys(links, self._messages[rank, ALL]))
        else:
            self._store_messages(links, outbox.edges)

    def _store_messages(self, links: Sequence[Link], messages: Block) -> None:
        if not links:
            return
        block = self._place(messages)
        if len(block) == 1 or not block.tensor.stride(0):
            self._messages.update(dict.fromkeys(links, block[0]))
        else:
            self._messages.update(zip(links, block, strict=True))

    def _place(self, array: Any) -> OnDevice:
        array = np.stack(array) if isinstance(array, list) else array  # A rushing rank's state lists what it has sent.
        if isinstance(array, OnDevice):
            return array.astype(self._dtype, copy=False)
        return OnDevice(upload(array, self._device, self._dtype))

    def make_reader(self, links: Sequence[Link]) -> Callable[[Block], object]:
        """Return a function that copies the latest messages on some links into its argument on the host."""
        return lambda out: np.copyto(out, to_host(np.stack(self.list_messages(links))))

    def check_messages(self, messages: Sequence[Any]) -> tuple[Mask, Mask]:
        """Return masks of the ``messages`` of this board that are silence, and of those that are within the cap."""
        versions = [message.get_version() for message in messages]
        if not all(version in self._findings for version in versions):
            self._check_all_messages()
        is_silent, is_within_cap = np.array([self._findings[version] for version in versions]).T
        return is_silent, is_within_cap

    def _check_all_messages(self) -> None:
        torch = load_torch()
        messages: dict[object, Any] = {
            message.get_version(): message for message in {id(part): part for part in self._messages.values()}.values()
        }
        silent_message: Any = self._silent_message
        findings = {silent_message.get_version(): (True, False)}
        findings |= {version: self._findings[version] for version in messages if version in self._findings}
        vectors = {version: part.tensor.reshape(-1) for version, part in messages.items() if version not in findings}
        if vectors:
            numbers = [number for vector in vectors.values() for number in (torch.dot(vector, vector), vector[-1])]
            pairs = download(torch.stack(numbers)).reshape(-1, 1, 2)
            is_within_cap = pairs[:, 0, 0] <= MAX_NORM[self._dtype.itemsize] ** 2
            findings.update(zip(vectors, zip(find_silent(pairs), is_within_cap, strict=True), strict=True))
        self._findings = findings


class _ListedInbox(DeferredInbox):
    """An inbox that keeps references to its messages, and stacks them whenever they are read."""

    def load(self) -> Inbox:
        """Return an inbox with the stacked messages."""
        inbox: Any = self._assemble()
        return inbox  # type: ignore[no-any-return]


class DevicePort(SharedPort):
    """The connection of a node to a ``DeviceBoard``."""

    _board: DeviceBoard

    def _send(self, state: NodeState, inbox: Inbox | None) -> tuple[Outbox, NodeState]:
        node = self._node
        return node.send_on_device(state, inbox) if isinstance(node, DeviceNode) else node.send(state, inbox)

    def receive(self) -> None:
        """Take the references to the messages that are on the board now, and check them."""
        super().receive()
        is_silent, is_within_cap = self._board.check_messages(self._messages)
        self._age = np.where(is_silent[1:], -1, self._ages)
        self._is_within_cap = is_within_cap[1:]

    def _open_inbox(self) -> Inbox:
        return self._defer_inbox(self._age, 0.0).load()

    def _defer_inbox(self, age: Any, cap: float) -> DeferredInbox:
        tensors = [message.tensor for message in self._messages]  # type: ignore[attr-defined]
        is_within_cap = self._is_within_cap

        def stack_messages() -> Any:
            return DeviceInbox(OnDevice(load_torch().stack(tensors)), age, is_within_cap)

        return _ListedInbox(stack_messages, age, cap)
