"""Messages that cancel the honest ones."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dmtl.attacks.common.received import Rushing, copy_honest_messages, count_colluders
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class ZeroSum(Rushing):
    """Zero sum: honest and malicious messages together add up to zero.

    z = -(1 / b) sum_H x_j over its honest neighbours' messages of this round, b the colluders in its neighbourhood,
    itself included. Where all Byzantine ranks are neighbours of all honest ones, as in a complete graph, the sum of all
    messages is 0, and so is the average with equal weights.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: elsewhere each attacker cancels the messages that it receives. Without an honest one it
    sends its own honest message.

    Wu, Ling, Chen and Giannakis, "Federated variance-reduced stochastic gradient descent with robustness to Byzantine
    attacks", IEEE Transactions on Signal Processing 68, 2020, where gradients cancel.
    """

    runs_on_device = True

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_messages(inbox, view)
        if len(messages):
            malicious[:] = -messages.sum(axis=0) / count_colluders(view)
        return malicious, ()
