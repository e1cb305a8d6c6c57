"""Honest messages times small random factors."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dmtl.core.checks import check_non_negative
from dmtl.core.random import Purpose
from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Shrink(Attack):
    """Shrinking: the honest message times a small random factor, another one for each vector, target and round.

    z_i = c u_i m, m the honest message and u_i uniform in [0, 1). It is close to the honest message near a start at 0,
    and moves trained models back towards 0. It knows its own state only.
    Differences from the paper: a factor for each edge; in the authors' experiments all targets get the same message.

    Li, Abbas and Koutsoukos, "Byzantine resilient distributed multi-task learning", NeurIPS 2020 (their experiments).
    """

    scale: float = 0.1
    """c, the largest factor"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("shrink", "scale", self.scale, "a factor")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        factors = self.scale * view.rng(Purpose.ATTACK).random((*outbox.shape[:2], 1))
        return outbox * factors.astype(outbox.dtype), ()
