"""Vectors as far from the honest mean as the honest distances allow."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, get_args

import numpy as np

from dmtl.attacks.common.deviations import Deviations, compute_largest_step
from dmtl.attacks.common.directions import normalise_vector
from dmtl.attacks.common.received import Rushing, copy_honest_spread
from dmtl.core.checks import check_choice
from dmtl.core.types import Block, Inbox, Task, Vec, View

Direction = Literal["std", "mean", "sign"]


@dataclass(frozen=True, slots=True)
class MinMax(Rushing):
    """Min-max: as far from the honest mean as possible, with no honest vector farther than two of them from each other.

    z = mu + g u, g the largest with max_j |z - x_j| <= max_jl |x_j - x_l|; u = -s / |s|, -mu / |mu| or
    -sign(mu) / |sign(mu)|, mu and s mean and standard deviation of its honest neighbours' messages in this round.
    Each j allows g up to the larger root of a quadratic, and g is the least of these: no search is needed.
    A screen by distances can reject z only together with an honest vector.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: the honest vectors are those that the attacker receives, and its own if that is only
    one. If mu or s is 0, z = mu. Without an honest message received it sends its own.

    Shejwalkar and Houmansadr, "Manipulating the Byzantine: optimizing model poisoning attacks and defenses for
    federated learning", NDSS 2021.
    """

    direction: Direction = "std"
    """u: against the standard deviations ('std'), the mean ('mean') or its signs ('sign')"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_choice("min-max", "direction", self.direction, get_args(Direction))

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_spread(outbox, inbox, view)
        for row in range(outbox.shape[1] if len(messages) else 0):
            deviations = Deviations.from_vectors(messages[:, row])
            u = _compute_direction(self.direction, deviations)
            malicious[:, row] = deviations.mean + compute_largest_step(deviations, u, deviations.diameter) * u
        return malicious, ()


@dataclass(frozen=True, slots=True)
class MinSum(Rushing):
    """Min-sum: as far from the honest mean as possible, with no larger sum of squared distances than an honest vector.

    z = mu + g u, g the largest with sum_j |z - x_j|^2 <= max_j sum_l |x_j - x_l|^2; u = -s / |s|, -mu / |mu| or
    -sign(mu) / |sign(mu)|, mu and s mean and standard deviation of its honest neighbours' messages in this round.
    As x_j - mu sum to 0, both sides are h g^2 and h max_j |x_j - mu|^2 plus the same constant: g = max_j |x_j - mu|.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: this closed form replaces a search, and the honest vectors are those that the attacker
    receives, and its own if that is only one. If mu or s is 0, z = mu. Without an honest message received it sends its
    own.

    Shejwalkar and Houmansadr, "Manipulating the Byzantine: optimizing model poisoning attacks and defenses for
    federated learning", NDSS 2021.
    """

    direction: Direction = "std"
    """u: against the standard deviations ('std'), the mean ('mean') or its signs ('sign')"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_choice("min-sum", "direction", self.direction, get_args(Direction))

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages = outbox.copy(), copy_honest_spread(outbox, inbox, view)
        for row in range(outbox.shape[1] if len(messages) else 0):
            deviations = Deviations.from_vectors(messages[:, row])
            malicious[:, row] = deviations.mean + np.sqrt(deviations.squares.max()) * _compute_direction(
                self.direction, deviations
            )
        return malicious, ()


def _compute_direction(direction: Direction, deviations: Deviations) -> Vec:
    """Return the unit vector (d,) that the setting ``direction`` names, or zero if it is undefined."""
    if direction == "std":
        return normalise_vector(-np.sqrt(np.mean(deviations.each**2, axis=0)))
    return normalise_vector(-np.sign(deviations.mean) if direction == "sign" else -deviations.mean)
