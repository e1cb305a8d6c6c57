"""Inner product manipulation."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.attacks.common.received import Rushing, mark_honest_sources, summarise_honest
from dmtl.core.checks import check_non_negative
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class IPM(Rushing):
    """Inner product manipulation (FOE, "fall of empires"): a small multiple of the honest mean with the opposite sign.

    z = -eps mu, mu the mean of its honest neighbours' messages in this round.
    With b such messages among h honest ones the plain mean is (h - b eps) / (h + b) mu: it points against mu as soon as
    eps > h / b. With a small eps z is close to the honest vectors where these are close to 0, as gradients are; where
    ranks send models it moves them towards 0 instead.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: mu is over the messages that the attacker receives. Without an honest one it sends its
    own honest message.

    Xie, Koyejo and Gupta, "Fall of empires: breaking Byzantine-tolerant SGD by inner product manipulation", UAI 2019.
    """

    eps: float = 0.1
    """factor on the honest mean"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("ipm", "eps", self.eps, "a factor")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        is_honest = mark_honest_sources(inbox, view)
        mean = summarise_honest(_average_received, np.broadcast_to(0.0, outbox.shape[1:]), inbox, is_honest)
        return np.where(is_honest.any(), -self.eps * mean, outbox).astype(outbox.dtype), ()


def _average_received(block: Block) -> Any:
    """Return the mean of all messages but the first, or that first placeholder if there is no other."""
    return block[1:].mean(axis=0) if len(block) > 1 else block[0]
