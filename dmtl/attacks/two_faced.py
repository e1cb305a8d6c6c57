"""Opposite messages to two groups of targets."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.core.checks import check_non_negative
from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class TwoFaced(Attack):
    """Two-faced: move even-numbered targets in one direction and odd-numbered ones in the other, to split the network.

    z_i = m + (-1)^i c |m| u, m the honest message and u a unit vector that all colluders share in a round.
    It knows its own state only. With m = 0 the message is honest.
    Differences from the paper, which has no formula: the direction is drawn at random in each round, and the size of
    the deviation follows that of the honest message.

    Lamport, Shostak and Pease, "The Byzantine generals problem", ACM Transactions on Programming Languages and
    Systems 4(3), 1982.
    """

    scale: float = 1.0
    """c, length of the deviation relative to the honest message"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("two-faced", "scale", self.scale, "a factor")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        direction = view.plan().standard_normal(outbox.shape[1:])
        direction /= np.linalg.norm(direction, axis=-1, keepdims=True)
        side = np.array([1 - 2 * (target % 2) for target in view.targets]).reshape(-1, 1, 1)
        size = self.scale * np.linalg.norm(outbox, axis=-1, keepdims=True)
        malicious: Block = (outbox + side * size * direction).astype(outbox.dtype)
        return malicious, ()
