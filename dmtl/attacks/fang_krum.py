"""The attack of Fang et al. on Krum."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.attacks._deviations import Deviations
from dmtl.attacks._received import Rushing, count_colluders, honest_messages, honest_targets
from dmtl.core.errors import ConfigError
from dmtl.core.types import Block, Inbox, Mask, Task, View

__all__ = ["FangKrum"]

_STEP = 2.0**-0.25
"""factor on the length in the search for a vector that Krum selects"""
_STEPS = 160
_HALVINGS = 30


@dataclass(frozen=True, slots=True)
class FangKrum(Rushing):
    """Krum attack: opposite to the direction in which the target would move, as far as Krum still selects the message.

    z = mu - lambda s, s = sign(mu - x_i), mu the mean of the honest messages of this round: lambda is the largest for
    which Krum selects z among these and b copies of z. The score of each vector is the sum of its squared distances to
    the n - b - 2 nearest others, n = h + b. lambda decreases from a bound that no selected vector exceeds, by a sixth
    at a time, until Krum selects z, and is then refined by bisection.
    It knows its honest neighbours' messages of this round; every target gets another message.
    Differences from the paper: the paper attacks a server, starts at its model and halves lambda. Here z starts at mu,
    since Krum selects nothing near the vector of an outlying target. The honest vectors are those that the attacker
    receives, x_i among them, and b counts the colluders in its neighbourhood, itself included. Where b copies are
    selected at any distance, lambda is the bound; if z is never selected, z = mu. Colluders, and targets whose message
    it does not receive, get its honest message.

    Fang, Cao, Jia and Gong, "Local model poisoning attacks to Byzantine-robust federated learning", USENIX Security
    2020.
    """

    b: int | None = None
    """copies of the message among Krum's vectors; left out: the colluders in the attacker's neighbourhood"""

    def __post_init__(self) -> None:
        if self.b is not None and self.b < 1:
            raise ConfigError(
                f"'fang-krum' has b={self.b}. b is a number of Byzantine ranks, at least 1; leave it out to count them."
            )

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, honest = outbox.copy(), honest_messages(inbox, view)
        b = count_colluders(view) if self.b is None else self.b
        targets = honest_targets(inbox, view)
        rows, indices = [row for row, _ in targets], [index for _, index in targets]
        for vector in range(outbox.shape[1] if targets else 0):
            vectors = Deviations.of(honest[:, vector])
            units = -np.sign(vectors.each[indices])
            units /= np.maximum(np.linalg.norm(units, axis=1, keepdims=True), 1.0)
            g = _Selection(vectors, b).farthest(units @ vectors.each.T)
            malicious[rows, vector] = vectors.mean - g[:, None] * units
        return malicious, ()


class _Selection:
    """Krum over the honest vectors and b copies of z = mu - g u, for several z at once."""

    __slots__ = ("b", "bound", "copies", "counted", "squares", "sums")

    def __init__(self, honest: Deviations, b: int) -> None:
        self.squares = honest.squares
        self.b = b
        h = len(honest.each)
        self.counted = max(h - 2, 1)
        """distances in a score: n - b - 2 of n = h + b"""
        near = np.sort(honest.distances + np.diag(np.full(h, np.inf)), axis=1)[:, : min(self.counted, h - 1)]
        self.sums = np.concatenate((np.zeros((h, 1)), np.cumsum(near, axis=1)), axis=1)
        """(h, ..) for each honest vector, sums of its squared distances to its nearest 0, 1, 2 .. honest ones"""
        self.copies = range(self.counted - near.shape[1], min(b, self.counted) + 1)
        """how many copies of z may be among the nearest of an honest vector"""
        self.bound = float(np.sqrt(self.squares.max()) + np.sqrt(self.sums[:, -1].min()))

    def selects(self, g: NDArray[np.float64], along: NDArray[np.float64]) -> Mask:
        """Return (v,) whether no honest vector has a lower score than z; ``along`` (v, h) are the (x_j - mu) . u."""
        distances = np.maximum(self.squares + 2 * g[:, None] * along + g[:, None] ** 2, 0.0)
        scores = np.full(distances.shape, np.inf)
        for copies in self.copies:  # the nearest vectors are those with the smallest sum, so no sorting is needed
            np.minimum(scores, self.sums[:, self.counted - copies] + copies * distances, out=scores)
        score = np.sort(distances, axis=1)[:, : max(self.counted - self.b + 1, 0)].sum(axis=1)
        return np.asarray(score <= scores.min(axis=1))

    def farthest(self, along: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return (v,) the largest g at which Krum selects z."""
        far = near = np.full(len(along), self.bound)
        if self.b > self.counted:  # the copies are at distance 0 from each other and fill the whole score
            return near
        is_selected = self.selects(near, along)
        for _ in range(_STEPS):
            if is_selected.all():
                break
            far, near = np.where(is_selected, far, near), np.where(is_selected, near, near * _STEP)
            is_selected |= self.selects(near, along)
        near, far = near * is_selected, far * is_selected
        for _ in range(_HALVINGS):
            middle = (near + far) / 2
            selected = self.selects(middle, along)
            near, far = np.where(selected, middle, near), np.where(selected, far, middle)
        return np.asarray(near)
