"""A clipped average whose radius follows the rank's own training steps.

A screen that measures messages only against each other lets a local majority set its radius. A rank's own steps are a
unit that no neighbour can vote on. They do not suffice for a rank that joins late, starts elsewhere or takes tiny
steps, so the nearest third of its neighbours also counts, within an allowance that shrinks with the rounds. A single
neighbour would not do, because two ranks with the same few classes would fall behind together.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf, sqrt
from types import MappingProxyType
from typing import NamedTuple

import numpy as np

from dmtl.core._batched.values import each, number
from dmtl.core._donation import get_donated_view
from dmtl.core.errors import ConfigError
from dmtl.core.mailbox import compute_weighted_sum
from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens._distances import compute_clip_shares, compute_distances, compute_distances_from
from dmtl.screens._status import make_status_codes

__all__ = ["StepClipping"]

RADIUS_IN_STEPS = 2.0
"""The largest clipping radius. Two opposite steps from one model end this far apart."""
GATE_IN_RADII = 3.0
"""The distance beyond which a message is dropped."""
MIN_COSINE = 0.1
"""The cosine with the rank's own step above which a distant message is only clipped, so that ranks can meet again."""
IDLE_SHARE = 0.1
"""The share of the median distance below which steps count as idle. A rank that stays at zero has no allowance."""
CREDIT_DECAY = 0.9
"""The share of unused credit that a round keeps. Without it, attackers could undo all progress at once."""


class StepHistory(NamedTuple):
    """The lengths that limit the moves of a rank; see ``StepClipping``."""

    rounds: int = 0
    scale: float = 0.0
    longest_step: float = 0.0
    squared_steps: float = 0.0
    credit: float = 0.0
    """The squared length of the longest move that is allowed."""


class Memory(NamedTuple):
    """The state of the screen between rounds."""

    last_result: Vec
    history: StepHistory


@dataclass(frozen=True, slots=True)
class StepClipping(Screen):
    """Step clipping: a rank's own training steps, plus a shrinking allowance, limit how far its neighbours move it.

    value = x + clip(sum_j w_j clip(x_j - x, tau), sqrt(c)),  clip(z, tau) = z min(1, tau / |z|).
    The rank's step is x minus the last value. Its scale is the norm of its first vector, plus what
    its own steps have added to that norm. In round t its allowance a is the scale over sqrt(t). The step's length s
    counts up to a, or up to the longest one counted before. n is the lower tertile of the distances, at most
    a. If n and the steps are below a tenth of the median distance, n rises to that distance or to min_scale / sqrt(t).
    tau is the largest of n, 2 s and twice the root mean square of all s, and at most the median distance. A message
    beyond 3 tau is dropped, unless the step points towards it.
    The credit c gains max(s, n)^2 in each round, pays for the squared move, and loses a tenth of the rest.

    So for all messages, the squared moves of a run sum to at most the sum of max(s, N)^2, where N is the larger of
    a and min_scale / sqrt(t). Under 'diffusion' with full gradients and a step size mu <= 1 / L, the rank's loss never
    exceeds its initial value plus the sum of N^2 / (2 mu).
    That bounds no test error: attackers who stay within the radius can still spoil a model.
    It needs no count of attackers, and the vectors must be models. A step size at which a rank diverges alone is
    not safe here, even if the plain average would make it so.
    Trust: the share of a difference that is used. Weights are used.

    There is no paper on it.
    """

    min_scale: float = 1.0
    """the scale of a rank that hardly trains; if it starts at zero, it needs about the norm of a trained model"""

    units = MappingProxyType({"min_scale": "length"})
    measures_from_zero = True
    _follows_steps = True

    def __post_init__(self) -> None:
        if not 0 <= self.min_scale < inf:
            raise ConfigError(f"'step-clipping' has min_scale={self.min_scale}. Give a finite length, at least 0.")

    def capacity(self, neighbours: int) -> int:
        """Return the number of all neighbours."""
        return neighbours

    def init(self, task: Task, view: View) -> Memory:
        return Memory(np.zeros(task.dim, view.weights.dtype), StepHistory())

    def __call__(self, rows: Mat, weights: Vec, memory: Memory, task: Task, view: View) -> Mixed:
        last_result, history = memory
        distances = compute_distances(rows)
        former_distances = compute_distances_from(rows, last_result)
        step = number(former_distances[0]) * (history.rounds > 0)
        sorted_distances = np.sort(distances) if len(distances) else np.zeros(1)
        tertile = number(sorted_distances[(len(sorted_distances) - 1) // 3])
        median = number(sorted_distances[(len(sorted_distances) - 1) // 2])
        norms = _compute_norm(rows[0]), _compute_norm(last_result)
        history, radius = each(self._add_step, history, step, tertile, median, *norms)
        step_products = (np.square(former_distances[1:]) - np.square(distances) - step * step) / 2
        is_ahead = (step_products > MIN_COSINE * step * distances) & (step > 0)
        shares = compute_clip_shares(distances, radius) * ((distances <= GATE_IN_RADII * radius) | is_ahead)

        factors = weights[1:] * shares * (distances > 0)
        factors = np.concatenate(([-factors.sum()], factors)).astype(rows.dtype)
        is_donated = get_donated_view(rows) is not None and last_result.dtype == rows.dtype
        result, squared_move = compute_weighted_sum(factors, rows, last_result if is_donated else None)
        history, move_share = each(_pay_for_move, history, number(squared_move))
        result *= move_share
        result += rows[0]
        trust = shares * move_share
        # A method may train its result in place.
        memory = Memory(result if is_donated else result.copy(), history)
        return Mixed(result, trust, memory, make_status_codes(trust, Status.FAR))

    def _add_step(
        self, history: StepHistory, step: float, tertile: float, median: float, norm: float, former_norm: float
    ) -> tuple[StepHistory, float]:
        """Return the history after a step, and the radius for messages whose distances have these quantiles."""
        scale = max(history.scale, min(norm, history.scale + norm - former_norm))
        rounds = history.rounds + 1
        allowance = scale / sqrt(rounds)
        # A rank that is pulled away takes longer steps, which must not allow an ever stronger pull.
        step = min(step, max(allowance, history.longest_step))
        squared_steps = history.squared_steps + step * step
        typical_step = max(step, sqrt(squared_steps / rounds))
        floor = min(tertile, allowance)
        if max(typical_step, floor) < IDLE_SHARE * median:
            floor = max(floor, min(median, self.min_scale / sqrt(rounds)))
        credit = CREDIT_DECAY * history.credit + max(step * step, floor * floor)
        radius = min(max(RADIUS_IN_STEPS * typical_step, floor), median)
        return StepHistory(rounds, scale, max(step, history.longest_step), squared_steps, credit), radius


def _compute_norm(vector: Vec) -> float:
    return number(np.sqrt(np.vecdot(vector, vector)))


def _pay_for_move(history: StepHistory, squared_move: float) -> tuple[StepHistory, float]:
    """Return the history after a move of this squared length, and the share of the move that its credit covers."""
    if squared_move > history.credit:
        return history._replace(credit=0.0), sqrt(history.credit / squared_move)
    return history._replace(credit=history.credit - squared_move), 1.0
