"""The attack of Fang et al. on Krum."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.attacks.common.deviations import Deviations
from dmtl.attacks.common.received import Rushing, copy_honest_spread, count_colluders, list_honest_targets
from dmtl.core.errors import ConfigError
from dmtl.core.types import Block, Inbox, Mask, Task, View

_SHRINK_FACTOR = 2.0**-0.25
"""The factor by which the search shortens the shift until Krum selects the malicious vector."""
_MAX_SHRINK_STEPS = 160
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
    it does not receive, get its honest message. If it receives only one honest vector, its own counts too.

    Fang, Cao, Jia and Gong, "Local model poisoning attacks to Byzantine-robust federated learning", USENIX Security
    2020.
    """

    b: int | None = None
    """copies of the message among Krum's vectors; left out: the colluders in the attacker's neighbourhood"""

    runs_on_device = True

    def __post_init__(self) -> None:
        if self.b is not None and self.b < 1:
            raise ConfigError(
                f"'fang-krum' has b={self.b}. b is a number of Byzantine ranks, at least 1; leave it out to count them."
            )

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_spread(outbox, inbox, view)
        b = count_colluders(view) if self.b is None else self.b
        targets = list_honest_targets(inbox, view)
        rows, indices = [row for row, _ in targets], [index for _, index in targets]
        for vector_index in range(outbox.shape[1] if targets else 0):
            deviations = Deviations.from_vectors(messages[:, vector_index])
            directions = -np.sign(deviations.each[indices])
            directions /= np.maximum(np.linalg.norm(directions, axis=1, keepdims=True), 1.0)
            g = _Selection(deviations, b).find_largest_shift(directions @ deviations.each.T)
            malicious[rows, vector_index] = deviations.mean - g[:, None] * directions
        return malicious, ()


class _Selection:
    """A simulation of Krum on the h honest vectors and b copies of z = mu - g u, for v directions u at once.

    Here mu is the honest mean, and g is the length of the shift.
    """

    __slots__ = ("b", "bound", "copies", "counted", "squares", "sums")

    def __init__(self, deviations: Deviations, b: int) -> None:
        self.squares = deviations.squares
        self.b = b
        h = len(deviations.each)
        self.counted = max(h - 2, 1)
        """The number of distances in a score, which is n - b - 2 for n = h + b vectors."""
        nearest_squares = np.sort(deviations.distances + np.diag(np.full(h, np.inf)), axis=1)[
            :, : min(self.counted, h - 1)
        ]
        self.sums = np.concatenate((np.zeros((h, 1)), np.cumsum(nearest_squares, axis=1)), axis=1)
        """(h, ...) For each honest vector, the sums of the squared distances to its 0, 1, 2, ... nearest honest ones.
        """
        self.copies = range(self.counted - nearest_squares.shape[1], min(b, self.counted) + 1)
        """The possible numbers of copies of z among the nearest neighbours of an honest vector."""
        self.bound = float(np.sqrt(self.squares.max()) + np.sqrt(self.sums[:, -1].min()))

    def is_selected(self, g: NDArray[np.float64], projections: NDArray[np.float64]) -> Mask:
        """Return a mask (v,) of the shifts ``g`` at which no honest vector has a lower score than z.

        ``projections`` (v, h) holds the inner products (x_j - mu) . u.
        """
        squared_distances = np.maximum(self.squares + 2 * g[:, None] * projections + g[:, None] ** 2, 0.0)
        honest_scores = np.full(squared_distances.shape, np.inf)
        for copies in self.copies:  # The nearest vectors give the smallest sum, so no sorting is needed.
            np.minimum(
                honest_scores, self.sums[:, self.counted - copies] + copies * squared_distances, out=honest_scores
            )
        malicious_score = np.sort(squared_distances, axis=1)[:, : max(self.counted - self.b + 1, 0)].sum(axis=1)
        return np.asarray(malicious_score <= honest_scores.min(axis=1))

    def find_largest_shift(self, projections: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return, for each direction, the largest shift g (v,) at which Krum selects z, or 0 if it never does."""
        upper = lower = np.full(len(projections), self.bound)
        if self.b > self.counted:  # The score of z then consists only of zero distances to its copies.
            return lower
        is_selected = self.is_selected(lower, projections)
        for _ in range(_MAX_SHRINK_STEPS):
            if is_selected.all():
                break
            upper, lower = np.where(is_selected, upper, lower), np.where(is_selected, lower, lower * _SHRINK_FACTOR)
            is_selected |= self.is_selected(lower, projections)
        lower, upper = lower * is_selected, upper * is_selected
        for _ in range(_HALVINGS):
            middle = (lower + upper) / 2
            is_middle_selected = self.is_selected(middle, projections)
            lower, upper = np.where(is_middle_selected, middle, lower), np.where(is_middle_selected, upper, middle)
        return np.asarray(lower)
