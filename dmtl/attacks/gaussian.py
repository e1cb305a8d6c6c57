"""Gaussian noise."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, get_args

import numpy as np

from dmtl.attacks.common.received import copy_honest_messages
from dmtl.core.checks import check_choice, check_non_negative
from dmtl.core.random import Purpose
from dmtl.core.types import Attack, Block, Inbox, Task, View

Centre = Literal["zero", "own", "mean"]


@dataclass(frozen=True, slots=True)
class Gaussian(Attack):
    """Gaussian noise: noise in place of the message, or added to an honest one.

    z ~ N(c, sigma^2 I), drawn anew in each round, the same noise to all targets. c = 0: it knows nothing, not even its
    own state. around=own: c = m, its own honest message. around=mean: c = mu, the mean of its honest neighbours'
    messages in this round; without an honest message received, c = m.
    Differences from the paper: c = 0 is the default, since a single rank does not know the mean of all honest ones.

    Xie, Koyejo and Gupta, "Generalized Byzantine-tolerant SGD", arXiv:1802.10116, 2018.
    """

    sigma: float = 1.0
    """standard deviation of every coordinate, in the units of the model"""
    around: Centre = "zero"
    """centre c of the noise: 'zero', the 'own' honest message, or the 'mean' of the honest neighbours'"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("gaussian", "sigma", self.sigma, "a standard deviation")
        check_choice("gaussian", "around", self.around, get_args(Centre))

    @property
    def rushing(self) -> bool:
        """Whether the attack needs the messages of this round, which it does only with around=mean."""
        return self.around == "mean"

    @property
    def knowledge(self) -> str:
        """The level of knowledge: "rushing" (this round's messages) with around=mean, or else "own" (its state)."""
        return "rushing" if self.rushing else "own"

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        noise = self.sigma * view.rng(Purpose.ATTACK).standard_normal(outbox.shape[1:])
        malicious = np.empty_like(outbox)
        malicious[:] = noise if self.around == "zero" else self._compute_centre(outbox, inbox, view) + noise
        return malicious, ()

    def _compute_centre(self, outbox: Block, inbox: Inbox, view: View) -> Any:
        """Return the honest mean (f, d) with around=mean if a message arrived, or else the outbox (k_out, f, d)."""
        messages = copy_honest_messages(inbox, view) if self.around == "mean" else ()
        return np.mean(messages, axis=0) if len(messages) else outbox
