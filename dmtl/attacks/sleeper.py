"""An attack that begins later."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

from dmtl.attacks.common.wrapping import Wrapping
from dmtl.attacks.sign_flip import SignFlip
from dmtl.core.checks import check_at_least
from dmtl.core.errors import ConfigError
from dmtl.core.types import Attack, Block, Inbox, Task, View

_FLIP = SignFlip()


@dataclass(frozen=True, slots=True)
class Sleeper(Wrapping):
    """Sleeper: honest before a given round, then any attack, without end or in intervals.

    In round t < t0 it sends its honest message, bit for bit; later the inner attack's, or, with on and off above 0, in
    turn the inner attack's for ``on`` rounds and the honest one for ``off`` rounds. It exploits the trust that rules
    with a memory have built up.
    It knows what the inner attack knows. The inner attack is evaluated in every round, so that its memory covers the
    honest rounds too.

    Li, Abbas and Koutsoukos, "Resilient distributed diffusion in networks with adversaries", IEEE Transactions on
    Signal and Information Processing over Networks, 2020, for rules with a memory that one strike exploits.
    """

    t0: int = 100
    """the first round of the attack"""
    inner: Attack = _FLIP
    """the attack, with its settings in brackets: inner=(alie:z=1.5)"""
    on: int = 0
    """rounds of each attack interval; 0: the attack does not end"""
    off: int = 0
    """honest rounds between two attack intervals"""

    example = MappingProxyType({"t0": 0})
    runs_on_device = True

    def __post_init__(self) -> None:
        for key in ("t0", "on", "off"):
            check_at_least("sleeper", key, getattr(self, key), 0, "a number of rounds")
        if (self.on > 0) != (self.off > 0):
            raise ConfigError(f"'sleeper' has on={self.on} and off={self.off}. Give both above 0, or neither.")

    @property
    def _falsifies_first_model(self) -> bool:
        return not self.t0 and self.inner._falsifies_first_model

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, memory = self.inner(outbox, inbox, memory, task, view)
        return (malicious if self.is_attack_round(view.round) else outbox.copy()), memory

    def is_attack_round(self, round: int) -> bool:
        return round >= self.t0 and (not self.on or (round - self.t0) % (self.on + self.off) < self.on)
