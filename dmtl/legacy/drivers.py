"""The names of the former modules ``dmtl.runner`` and ``dmtl.simulator``."""

from __future__ import annotations

from collections.abc import Callable

from dmtl import run, simulate
from dmtl.core.loop import Stop as Horizon
from dmtl.core.loop import is_record_due
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Inbox

__all__ = ["Horizon", "Observe", "Record", "is_record_due", "over", "run", "simulate"]

SUCCESSOR = "dmtl.run and dmtl.simulate"

Record = Callable[[NodeState, Inbox], None]
Observe = Callable[[int, NodeState, Inbox], None]


def over(node: Node, state: NodeState) -> bool:
    """Return whether the method of a node has terminated."""
    return node.algorithm.done(state.model)
