"""Messages that move each target along weighted differences of the honest messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from dmtl.attacks._received import Rushing, honest_messages, honest_ranks, honest_targets
from dmtl.core.types import Block, Inbox, Task, Vec, View

__all__ = ["Coefficients", "WeightedDifferences"]

Coefficients = Callable[[int, tuple[int, ...]], Vec]
"""(target i, honest ranks j whose messages were received) -> a_ij, one for each j"""


@dataclass(frozen=True, slots=True)
class WeightedDifferences(Rushing):
    """z_i = x_i + sum_j a_ij (x_j - x_i) over the honest messages received; the honest message to all other targets."""

    coefficients: Coefficients

    knowledge: ClassVar[str] = "omniscient"

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, honest, ranks = outbox.copy(), honest_messages(inbox, view), honest_ranks(inbox, view)
        # Relative to the mean, so that no digits are lost where the honest ranks nearly agree.
        deviations = honest - honest.mean(axis=0) if len(honest) else honest
        for row, index in honest_targets(inbox, view):
            a = self.coefficients(view.targets[row], ranks)
            malicious[row] = honest[index] + np.tensordot(a, deviations, 1) - a.sum() * deviations[index]
        return malicious, ()
