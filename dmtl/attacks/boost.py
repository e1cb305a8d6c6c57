"""Boosting, or model replacement."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dmtl.attacks.common.received import Rushing, copy_honest_messages, count_colluders
from dmtl.core.checks import check_finite
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Boost(Rushing):
    """Boosting (model replacement): scale the attacker's deviation from the mean until the average is its own model.

    z = mu + c (m - mu), m the attacker's honest message, mu the mean of its honest neighbours' messages in this round.
    With h honest vectors and b colluders that have one model m, the average of all is mu + (b c / (h + b)) (m - mu):
    c = (h + b) / b puts m in its place. With a poison on the same rank, the poisoned model replaces the average.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: by default h and b are counted in the attacker's neighbourhood. Without an honest
    message received it sends its own.

    Bagdasaryan, Veit, Hua, Estrin and Shmatikov, "How to backdoor federated learning", AISTATS 2020.
    """

    scale: float | None = None
    """c, factor on the difference from the mean; left out: (h + b) / b"""

    runs_on_device = True

    def __post_init__(self) -> None:
        if self.scale is not None:
            check_finite("boost", "scale", self.scale, "the factor on the difference from the mean")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_messages(inbox, view)
        if len(messages):
            mu = messages.mean(axis=0)
            scale = 1 + len(messages) / count_colluders(view) if self.scale is None else self.scale
            malicious[:] = mu + scale * (outbox - mu)
        return malicious, ()
