"""Replay of earlier messages."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from dmtl.core.checks import check_at_least
from dmtl.core.types import Attack, Block, Inbox, Task, View


class Past(NamedTuple):
    """The state of the attack, which holds the attacker's honest messages of earlier rounds."""

    messages: Block
    """(m, k_out, f, d) The messages of the last m <= s rounds, oldest first. All axes have length 0 before round 0."""


@dataclass(frozen=True, slots=True)
class Stale(Attack):
    """Stale replay: the honest message of an earlier round.

    z = m(t - s), m(t) its own honest message of round t. Every number in it was once right, and a rule without round
    numbers in its messages cannot detect it. It knows its own state only. Before round s it repeats its first message.

    Syverson, "A taxonomy of replay attacks", Computer Security Foundations Workshop, 1994.
    """

    s: int = 5
    """age of the message in rounds, at least 1"""

    _falsifies_first_model = False
    example = MappingProxyType({"s": 1})
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("stale", "s", self.s, 1, "a number of rounds")

    def init(self, task: Task, view: View) -> Past:
        return Past(np.zeros((0, 0, 0, 0), view.weights.dtype))

    def __call__(self, outbox: Block, inbox: Inbox, memory: Past, task: Task, view: View) -> tuple[Block, Any]:
        messages = np.concatenate([memory.messages, outbox[None]]) if len(memory.messages) else outbox[None].copy()
        return messages[0].copy(), Past(messages[-self.s :])
