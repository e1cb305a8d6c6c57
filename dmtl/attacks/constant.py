"""An attack that sends the same value in every coordinate."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.core.checks import check_finite, check_non_negative
from dmtl.core.random import Purpose
from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Constant(Attack):
    """Same value: every message is the same, in all rounds.

    z = c 1, or z = c 1 + v with v ~ U[0, spread]^d, drawn once by each Byzantine rank. It knows nothing. With value=0
    it sends the zero vector, which many screens take for a small update.

    Li, Xu, Chen, Giannakis and Ling, "RSA: Byzantine-robust stochastic aggregation methods for distributed learning
    from heterogeneous datasets", AAAI 2019; with a spread Li, Abbas and Koutsoukos, "Byzantine resilient distributed
    multi-task learning", NeurIPS 2020.
    """

    value: float = 1.0
    """c, in the units of the model"""
    spread: float = 0.0
    """upper end of v, at least 0; 0: all coordinates are equal"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_finite("constant", "value", self.value, "the value of every coordinate")
        check_non_negative("constant", "spread", self.spread, "the largest random addition")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = np.full_like(outbox, self.value)
        if self.spread:  # The offset is drawn from the stream of round 0, so that it stays the same.
            malicious += view._replace(round=0).rng(Purpose.ATTACK).uniform(0.0, self.spread, outbox.shape[1:])
        return malicious, ()
