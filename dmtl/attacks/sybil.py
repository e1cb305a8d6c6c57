"""Several ranks that act as one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.attacks.common.directions import draw_common_direction
from dmtl.attacks.common.received import Rushing, list_honest_targets, mark_honest_sources
from dmtl.core.checks import check_non_negative
from dmtl.core.random import Purpose
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Sybil(Rushing):
    """Sybil: one adversary with several ranks around a target, all of which send nearly the same message.

    z_i = x_i + c |x_i| (u + sigma n), u a direction of length 1 that all colluders share in all rounds, n noise of
    length about 1, different for each colluder. Rules that look for a dense group of vectors, such as Krum, select this
    one. To place the colluders, name neighbours of the target: --byzantine 1,2,5 --attack sybil:victim=0.
    It knows its honest neighbours' messages of this round, and of the other colluders only the common seed.
    Differences from the paper, which has no formula: z_i starts from the target's own message, which all its neighbours
    receive alike, so colluders need not communicate. A target whose vector is 0 gets it back. Colluders, and targets
    whose message it does not receive, get its honest message.

    Douceur, "The Sybil attack", IPTPS 2002.
    """

    victim: int | None = None
    """the rank under attack; left out: every honest target"""
    scale: float = 1.0
    """c, distance from the target's vector, in lengths of it"""
    sigma: float = 1e-3
    """size of the noise, in lengths of the deviation"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("sybil", "scale", self.scale, "a factor")
        check_non_negative("sybil", "sigma", self.sigma, "a factor")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages, d = outbox.copy(), inbox.messages[mark_honest_sources(inbox, view)], outbox.shape[2]
        noise = self.sigma / max(d, 1) ** 0.5 * view.rng(Purpose.ATTACK).standard_normal(d)
        direction = draw_common_direction(view, d) + noise
        for row, index in list_honest_targets(inbox, view):
            if self.victim in (None, view.targets[row]):
                x = messages[index]
                malicious[row] = x + self.scale * np.linalg.norm(x, axis=-1, keepdims=True) * direction
        return malicious, ()
