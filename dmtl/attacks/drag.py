"""Small steps from each target's own model towards a common point."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.attacks.common.received import Rushing, copy_honest_messages, list_honest_targets, mark_colluders
from dmtl.core.checks import check_finite, check_non_negative
from dmtl.core.errors import ConfigError
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Drag(Rushing):
    """Drag: return each target's own message, moved a small step towards a point that all colluders share.

    z_i = x_i + r (v - x_i), x_i the target's message of this round and v = (target, .., target). The message is nearer
    to the target's model than that of any honest neighbour, so a rule by distances gives it the largest weight, and the
    target arrives at v after many rounds. A rule by losses accepts it as long as a step costs less than the losses
    fluctuate.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: a target whose message is not received gets the attacker's honest message moved in the
    same way, and colluders get the honest message.

    Li, Abbas and Koutsoukos, "Resilient distributed diffusion in networks with adversaries", IEEE Transactions on
    Signal and Information Processing over Networks, 2020 (there r = 0.002, on two parameters).
    """

    r: float = 0.02
    """the step, as a share of the way from x_i to v, at most 1"""
    target: float = 10.0
    """the value of every coordinate of v"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("drag", "r", self.r, "a share of the way")
        if self.r > 1:
            raise ConfigError(f"'drag' has r={self.r}. r is a share of the way, at most 1.")
        check_finite("drag", "target", self.target, "the value of every coordinate of the common point")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        start, messages = outbox.copy(), copy_honest_messages(inbox, view)
        for row, index in list_honest_targets(inbox, view):
            start[row] = messages[index]
        malicious: Block = start + self.r * (self.target - start)
        malicious = np.where(mark_colluders(view.targets, view)[:, None, None], outbox, malicious)
        return malicious.astype(outbox.dtype, copy=False), ()
