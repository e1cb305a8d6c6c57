"""Uniform noise."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose
from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class UniformNoise(Attack):
    """Uniform noise: noise from an interval that is not centred at 0, so that it does not cancel over the rounds.

    z ~ U(low, high) per coordinate, drawn anew in each round, the same to all targets. It knows nothing.

    Fang, Yang and Bajwa, "BRIDGE: Byzantine-resilient decentralized gradient descent", IEEE Transactions on Signal and
    Information Processing over Networks 8, 2022, whose experiments draw from U(-1, 0).
    """

    low: float = -1.0
    """smallest value, in the units of the model"""
    high: float = 0.0
    """largest value"""

    runs_on_device = True

    def __post_init__(self) -> None:
        if not 0 <= self.high - self.low < np.inf:
            raise ConfigError(
                f"'uniform-noise' has low={self.low} and high={self.high}. Both are finite, low at most high."
            )

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = np.empty_like(outbox)
        malicious[:] = view.rng(Purpose.ATTACK).uniform(self.low, self.high, outbox.shape[1:])
        return malicious, ()
