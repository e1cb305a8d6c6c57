"""Messages that move each target along weighted differences of the honest messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from dmtl.attacks.common.received import Rushing, copy_honest_messages, list_honest_senders, list_honest_targets
from dmtl.core.types import Block, Inbox, Task, Vec, View

Coefficients = Callable[[int, tuple[int, ...]], Vec]
"""A function from a target i and the honest senders j to the coefficients a_ij, one for each sender."""


@dataclass(frozen=True, slots=True)
class WeightedDifferences(Rushing):
    """An attack that sends target i the message z_i = x_i + sum_j a_ij (x_j - x_i).

    The sum is over the received honest messages x_j. Colluders, and targets whose message was not received, get the
    attacker's honest message.
    """

    coefficients: Coefficients

    knowledge: ClassVar[str] = "omniscient"

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages, ranks = outbox.copy(), copy_honest_messages(inbox, view), list_honest_senders(inbox, view)
        # The messages are centred, so that no digits are lost where the honest ranks nearly agree.
        deviations = messages - messages.mean(axis=0) if len(messages) else messages
        for row, index in list_honest_targets(inbox, view):
            a = self.coefficients(view.targets[row], ranks)
            malicious[row] = messages[index] + np.tensordot(a, deviations, 1) - a.sum() * deviations[index]
        return malicious, ()
