"""Each target's own message, sent back to it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, get_args

import numpy as np

from dmtl.attacks.common.directions import draw_common_direction
from dmtl.attacks.common.echo import iterate_victims
from dmtl.attacks.common.received import Rushing
from dmtl.core.checks import check_choice, check_non_negative
from dmtl.core.types import Block, Inbox, Mask, Task, View

Which = Literal["latest", "first"]


class First(NamedTuple):
    """The first message received from each target. All axes have length 0 before round 0."""

    messages: Block
    """(k_out, f, d) The first message of each target."""
    heard: Mask
    """(k_out,) Whether a message has been received from each target."""


@dataclass(frozen=True, slots=True)
class Mirror(Rushing):
    """Mirror: return each target's own message, which no distance and none of its rows can tell from a good one.

    z_i = x_i + c s_i u for each vector of a message: x_i is the target's, s_i the median distance of the other honest
    messages from it, the attacker's own included, and u a direction of length 1 that all colluders share in all rounds.
    The target takes its own errors for a neighbour's evidence, and honest neighbours look remote in comparison. With
    shift=0 the echo is exact. With of=first x_i is the first message of the target, which knew nothing of other ranks.
    It knows its honest neighbours' messages of this round. Colluders, and targets whose message it does not receive,
    get its honest message.

    A direct construction against rules that weight neighbours by the local loss, such as that of Li, Abbas and
    Koutsoukos, "Byzantine resilient distributed multi-task learning", NeurIPS 2020.
    """

    shift: float = 0.5
    """c, distance from the target's message, in median distances of the honest ones from it"""
    of: Which = "latest"
    """which message of the target is returned: 'latest' or 'first'"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("mirror", "shift", self.shift, "a factor")
        check_choice("mirror", "of", self.of, get_args(Which))

    def init(self, task: Task, view: View) -> Any:
        return First(np.zeros((0, 0, 0), view.weights.dtype), np.zeros(0, np.bool_)) if self.of == "first" else ()

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, u = outbox.copy(), draw_common_direction(view, outbox.shape[2])
        echoes = First(np.zeros_like(outbox), np.zeros(len(outbox), np.bool_))
        if self.of == "first" and len(memory.heard):
            echoes = First(memory.messages.copy(), memory.heard.copy())
        for victim in iterate_victims(outbox, inbox, view):
            if not echoes.heard[victim.row]:
                echoes.messages[victim.row], echoes.heard[victim.row] = victim.message, True
            malicious[victim.row] = echoes.messages[victim.row] + self.shift * victim.spread * u
        return malicious, echoes if self.of == "first" else ()
