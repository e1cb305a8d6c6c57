"""The state of a node as arrays by their names, for checkpoints."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from dmtl.core.mailbox import inbox_of
from dmtl.core.node import NodeState
from dmtl.results.checkpoints import checkpoint, flatten, unflatten

__all__ = ["node_state", "plain_state", "with_arrays"]


def plain_state(state: NodeState) -> dict[str, Any]:
    """Return copies of all that a node remembers."""
    return {name: array.copy() for name, array in flatten(checkpoint(state)).items()}


def node_state(start: NodeState, saved: Mapping[str, Any]) -> NodeState:
    """Return the state at the ``start`` with what was saved of a ``plain_state``; raise ResultsError for a misfit."""
    if "trust" not in saved:
        return start
    like = checkpoint(start)
    _, trust, model, memory, attack, received, channel = unflatten(like, flatten(like) | dict(saved, round=np.array(0)))
    inbox = start.inbox
    if received:
        inbox = inbox_of(received[0].reshape(-1, *inbox.messages.shape[1:]), received[1])
    return NodeState(start.view._replace(trust=trust), model, memory, attack, inbox, None, channel)


def with_arrays(saved: Any) -> Any:
    """Return lists and dictionaries with copies of their arrays and tensors, all as arrays of numpy."""
    if isinstance(saved, Mapping):
        return {key: with_arrays(value) for key, value in saved.items()}
    if isinstance(saved, list | tuple):
        return [with_arrays(value) for value in saved]
    if hasattr(saved, "detach"):
        return saved.detach().cpu().numpy().copy()
    return np.array(saved) if isinstance(saved, np.ndarray | np.generic) else saved
