"""A little is enough (ALIE)."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from statistics import NormalDist
from typing import Any

import numpy as np

from dmtl.attacks.common.received import Rushing, compute_honest_moments, count_colluders, mark_honest_sources
from dmtl.core._batched.ragged import apply_by_length
from dmtl.core._batched.values import each, is_true_on_any_node
from dmtl.core.errors import ConfigError
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class ALIE(Rushing):
    """A little is enough: a message within the spread of the honest vectors that still shifts their mean.

    z = mu - z_max s, coordinate by coordinate, mu and s mean and standard deviation of the honest vectors;
    z_max = Phi^-1((n - b - q) / (n - b)) with q = floor(n / 2 + 1) - b, for n vectors of which b are Byzantine.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: the paper's attacker knows all workers. This one counts n = k + 1 and b in its own
    neighbourhood, and takes mu and s over the honest messages that it receives and its own honest message. The computed
    z_max is kept within [0.3, 3], as small n would give 0 or infinity. Without an honest message received it sends its
    own.

    Baruch, Baruch and Goldberg, "A little is enough: circumventing defenses for distributed learning", NeurIPS 2019.
    """

    z: float | None = None
    """z_max, in standard deviations; left out: the paper's formula"""

    runs_on_device = True

    def __post_init__(self) -> None:
        if self.z is not None and not abs(self.z) < np.inf:
            raise ConfigError(f"'alie' has z={self.z}. z is a finite number; leave it out to compute it.")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        is_honest = mark_honest_sources(inbox, view)
        if not (is_true_on_any_node(is_honest.any()) and outbox.shape[0]):
            return outbox.copy(), ()
        own_message = apply_by_length(lambda messages: messages.mean(axis=0), outbox)
        mean, deviation = compute_honest_moments(own_message, inbox, is_honest)
        z = each(compute_z_max, is_honest.shape[0] + 1, count_colluders(view)) if self.z is None else self.z
        return np.where(is_honest.any(), mean - z * deviation, outbox).astype(outbox.dtype), ()


@cache
def compute_z_max(n: int, b: int) -> float:
    """Return ALIE's shift, in standard deviations, for ``b`` Byzantine vectors among ``n``.

    It is the largest shift at which enough honest vectors lie farther from the mean, clipped to [0.3, 3].
    """
    normal = NormalDist()
    honest_count = max(n - b, 1)
    share = (honest_count - (n // 2 + 1 - b)) / honest_count
    return normal.inv_cdf(min(max(share, normal.cdf(0.3)), normal.cdf(3.0)))
