"""A large deviation in a single coordinate."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.attacks.common.deviations import Deviations, compute_largest_step
from dmtl.attacks.common.received import Rushing, copy_honest_spread
from dmtl.core.checks import check_non_negative
from dmtl.core.errors import ConfigError
from dmtl.core.types import Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Hidden(Rushing):
    """Hidden vulnerability: the honest mean with one coordinate changed, as far as distances between messages allow.

    z = mu + g e_l, mu the mean of its honest neighbours' messages in this round, and g the largest with
    max_j |z - x_j| <= margin max_jl |x_j - x_l|. In d dimensions honest vectors are about sqrt(2 d) times the standard
    deviation of one coordinate apart, so g grows with sqrt(d), and a screen by distances still accepts z; a screen by
    coordinates rejects it. All colluders change the same coordinate, upwards, in all rounds.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: g follows from the distances and not from an estimate of the standard deviation. With
    margin = 1 z is as near as two honest vectors to each other; a smaller margin brings it nearer, down to mu itself.
    The coordinate is drawn once from the seed. If it receives only one honest message, its own counts too. Without any
    it sends its own.

    El Mhamdi, Guerraoui and Rouault, "The hidden vulnerability of distributed learning in Byzantium", ICML 2018.
    """

    margin: float = 1.0
    """largest distance to an honest vector, as a share of the largest distance between two of them"""
    coordinate: int | None = None
    """l, from 0, modulo the number of coordinates; left out: drawn at random"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("hidden", "margin", self.margin, "a share of the largest honest distance")
        if self.coordinate is not None and self.coordinate < 0:
            raise ConfigError(
                f"'hidden' has coordinate={self.coordinate}. coordinate is the number of one, at least 0; leave it out "
                f"to draw it."
            )

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_spread(outbox, inbox, view)
        direction = np.zeros(outbox.shape[2])
        direction[self._choose_coordinate(len(direction), view)] = 1.0
        for row in range(outbox.shape[1] if len(messages) else 0):
            deviations = Deviations.from_vectors(messages[:, row])
            malicious[:, row] = (
                deviations.mean
                + compute_largest_step(deviations, direction, self.margin * deviations.diameter) * direction
            )
        return malicious, ()

    def _choose_coordinate(self, d: int, view: View) -> int:
        """Return the index to change: ``coordinate`` modulo ``d``, or else a random one that all colluders share."""
        if self.coordinate is not None:
            return self.coordinate % d
        return int(view._replace(round=0).plan().integers(d))  # The stream of round 0 gives the same draw every round.
