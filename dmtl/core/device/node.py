"""The node of a rank whose model stays on a device.

Its initial state has numpy arrays, as has a state from a checkpoint. The first round moves them to the device, and
``move_to_host`` brings them back after the last. ``send`` and ``step`` suit any transport, because they copy the
messages to and from the host. A simulation uses ``send_on_device``, and passes ``step`` an inbox on the device.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from dmtl.core.device.array import OnDevice, to_device, to_host
from dmtl.core.mailbox import DeferredInbox, load_inbox, make_inbox
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Block, Inbox, Outbox, Vec


class DeviceNode(Node):
    """A copy of a ``node`` that computes on a ``device`` of PyTorch. All its components must be able to."""

    __slots__ = ("device",)

    def __init__(self, node: Node, device: str) -> None:
        for name in Node.__slots__:
            setattr(self, name, getattr(node, name))
        self.device = device

    def start(self, x0: Vec | None = None) -> NodeState:
        """Return the state before round 0, with numpy arrays."""
        return move_to_host(super().start(x0))

    def _prepare_model(self, x: Vec) -> Any:
        return to_device(super()._prepare_model(x), self.device)

    def send(self, state: NodeState, messages: Inbox | None = None) -> tuple[Outbox, NodeState]:
        """Return this round's messages on the host, and the state to pass to ``step``."""
        outbox, state = self.send_on_device(state, messages)
        return to_host(outbox), state

    def send_on_device(self, state: NodeState, messages: Inbox | None = None) -> tuple[Outbox, NodeState]:
        """Return the results of ``send`` without copying the messages to the host."""
        model, memory, attack = to_device((state.model, state.memory, state.attack), self.device)
        state = state._replace(model=model, memory=memory, attack=attack)
        return super().send(state, messages and self._upload_inbox(messages))

    def step(self, state: NodeState, messages: Inbox) -> NodeState:
        """Return the state after a step with these messages, which may be on the host."""
        return super().step(state, self._upload_inbox(messages))

    def _forge(self, outbox: Outbox, inbox: Inbox, model: Any, memory: Any, view: Any) -> tuple[Block, Any]:
        return super()._forge(to_device(outbox, self.device), self._upload_inbox(inbox), model, memory, view)

    def _upload_inbox(self, inbox: Inbox) -> Inbox:
        inbox = load_inbox(inbox)
        if isinstance(inbox.flat, OnDevice) or not inbox.flat.size:
            return inbox
        return make_inbox(to_device(_get_block(inbox), self.device), inbox.age)


def _get_block(inbox: Inbox) -> Block:
    """Return the local and the received messages (1 + k, f, d)."""
    return inbox.flat.reshape(len(inbox.flat), *inbox.messages.shape[1:])


def download_inbox(inbox: Inbox) -> Inbox:
    """Return an inbox of numpy arrays. Its messages are copied from a device only if somebody reads them."""
    if not isinstance(inbox, DeferredInbox) and isinstance(inbox.flat, np.ndarray):
        return inbox
    return DeferredInbox(lambda: to_host(_get_block(load_inbox(inbox))), inbox.age, inbox.cap)


def move_to_host(state: NodeState) -> NodeState:
    """Return a state with numpy arrays."""
    model, memory, attack, channel = to_host((state.model, state.memory, state.attack, state.channel))
    return state._replace(model=model, memory=memory, attack=attack, channel=channel, inbox=download_inbox(state.inbox))
