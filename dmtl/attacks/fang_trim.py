"""The attack of Fang et al. on trimmed means and medians."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.attacks.common.received import Rushing, copy_honest_spread, list_honest_targets
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class FangTrim(Rushing):
    """Trim attack: in each coordinate slightly beyond the honest values, opposite to the target's move.

    s = sign(mu - x_i), the direction in which averaging would move target i, mu the mean of the honest messages of this
    round. Where s < 0, z ~ U(max, factor max), max their largest value, or U(max, max / factor) if it is negative;
    where s > 0 the same below their smallest; where s = 0, z = mu. It holds a trimmed mean or a median back as far as
    trimming allows, and a plain average far more.
    It knows its honest neighbours' messages of this round; every target gets another message.
    Differences from the paper: the paper attacks a server, whose model before and after the round gives s; here s
    follows from the target's own vector. The honest values are those that the attacker receives, and its own if that is
    only one. Colluders, and targets whose message it does not receive, get its honest message.

    Fang, Cao, Jia and Gong, "Local model poisoning attacks to Byzantine-robust federated learning", USENIX Security
    2020.
    """

    factor: float = 2.0
    """largest multiple of the extreme value, at least 1"""

    runs_on_device = True

    def __post_init__(self) -> None:
        if not 1 <= self.factor < np.inf:
            raise ConfigError(f"'fang-trim' has factor={self.factor}. factor is finite and at least 1.")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_spread(outbox, inbox, view)
        if not len(messages):
            return malicious, ()
        share = view.rng(Purpose.ATTACK).random(outbox.shape[1:])
        mean = messages.mean(axis=0)
        high_values, low_values = (
            self._exceed_maximum(messages.max(axis=0), share),
            -self._exceed_maximum(-messages.min(axis=0), share),
        )
        for row, index in list_honest_targets(inbox, view):
            move = mean - messages[index]
            malicious[row] = np.where(move < 0, high_values, np.where(move > 0, low_values, mean))
        return malicious, ()

    def _exceed_maximum(self, maxima: NDArray[np.float64], share: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the values at ``share`` of the way from ``maxima`` to ``factor`` times them.

        For a negative maximum the way ends at the maximum divided by ``factor``.
        """
        end = np.where(maxima > 0, maxima * self.factor, maxima / self.factor)
        return maxima + share * (end - maxima)
