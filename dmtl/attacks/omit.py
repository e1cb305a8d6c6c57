"""No message to some of the targets."""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil
from types import MappingProxyType
from typing import Any

from dmtl.core.checks import check_share
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.random import Purpose
from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Omit(Attack):
    """Omission: the honest message to some targets, and no message to the others.

    A share p of the targets, rounded up, gets silence, the mark that every transport reads as 'no message'. It
    unbalances what a method keeps in balance between neighbours, such as duals or a sum. It knows its own state only.
    Differences from the paper: the targets are drawn from the seed, once for all rounds or anew in each.

    Lamport, Shostak and Pease, "The Byzantine generals problem", ACM Transactions on Programming Languages and
    Systems 4(3), 1982, whose traitors may leave messages out.
    """

    share: float = 0.5
    """p, the share of the targets that get no message, 0 to 1"""
    anew: bool = False
    """whether these targets are drawn anew in each round"""

    _falsifies_first_model = False
    example = MappingProxyType({"share": 1.0})
    runs_on_device = True

    def __post_init__(self) -> None:
        check_share("omit", "share", self.share, "a share of the targets")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = outbox.copy()
        order = view._replace(round=view.round if self.anew else 0).rng(Purpose.ATTACK).permutation(len(malicious))
        malicious[order[: ceil(self.share * len(malicious))]] = make_silence_marker(malicious.dtype)
        return malicious, ()
