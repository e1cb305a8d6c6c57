"""Messages with the opposite sign."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, get_args

from dmtl.attacks.ipm import IPM
from dmtl.core.checks import check_choice, check_non_negative
from dmtl.core.types import Attack, Block, Inbox, Task, View

Of = Literal["own", "mean"]


@dataclass(frozen=True, slots=True)
class SignFlip(Attack):
    """Sign flip: the attacker's honest message, or the mean of the honest ones, with the opposite sign.

    z = -c m, m the honest message; with of=mean z = -c mu, mu the mean of its honest neighbours' messages in this
    round, which is 'ipm' with eps = c. With of=own it knows its own state only.
    Differences from the paper: with of=mean, without an honest message received, it sends its own.

    Li, Xu, Chen, Giannakis and Ling, "RSA: Byzantine-robust stochastic aggregation methods for distributed learning
    from heterogeneous datasets", AAAI 2019.
    """

    scale: float = 1.0
    """c, factor on the honest message"""
    of: Of = "own"
    """which message: its 'own', or the 'mean' of the honest neighbours'"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("sign-flip", "scale", self.scale, "a factor")
        check_choice("sign-flip", "of", self.of, get_args(Of))

    @property
    def rushing(self) -> bool:
        """Whether the attack needs the messages of this round, which it does only with of=mean."""
        return self.of == "mean"

    @property
    def knowledge(self) -> str:
        """The level of knowledge: "rushing" (this round's messages) with of=mean, or else "own" (its state)."""
        return "rushing" if self.rushing else "own"

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        if self.of == "own":
            return -self.scale * outbox, ()
        return IPM(self.scale)(outbox, inbox, memory, task, view)
