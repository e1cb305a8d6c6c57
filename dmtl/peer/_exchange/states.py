"""The state of a node as named arrays, for checkpoints."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from dmtl.core.mailbox import inbox_of
from dmtl.core.node import NodeState
from dmtl.results.checkpoints import checkpoint, flatten, unflatten

__all__ = ["copy_to_numpy", "flatten_state", "is_of_earlier_auto", "restore_state"]


def flatten_state(state: NodeState) -> dict[str, Any]:
    """Return a copy of a node's state as named arrays."""
    return {name: array.copy() for name, array in flatten(checkpoint(state)).items()}


def restore_state(start: NodeState, saved: Mapping[str, Any]) -> NodeState:
    """Return the initial state ``start`` with the values of a ``flatten_state``; raise ResultsError for a misfit."""
    if "trust" not in saved:
        return start
    template = checkpoint(start)
    arrays = flatten(template) | dict(saved, round=np.array(0))
    _, trust, model, memory, attack, received, channel = unflatten(template, arrays)
    inbox = start.inbox
    if received:
        inbox = inbox_of(received[0].reshape(-1, *inbox.messages.shape[1:]), received[1])
    return NodeState(start.view._replace(trust=trust), model, memory, attack, inbox, None, channel)


def is_of_earlier_auto(network: Mapping[str, Any]) -> bool:
    """Return whether the state of a peer goes back to release 0.4.0 or earlier, which did not write this key."""
    return bool(network.get("earlier_auto", "lanes" in network))


def copy_to_numpy(saved: Any) -> Any:
    """Return a copy of nested lists and dictionaries in which all arrays and tensors are NumPy arrays."""
    if isinstance(saved, Mapping):
        return {key: copy_to_numpy(value) for key, value in saved.items()}
    if isinstance(saved, list | tuple):
        return [copy_to_numpy(value) for value in saved]
    if hasattr(saved, "detach"):
        return saved.detach().cpu().numpy().copy()
    return np.array(saved) if isinstance(saved, np.ndarray | np.generic) else saved
