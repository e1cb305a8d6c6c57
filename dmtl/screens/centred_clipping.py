"""Centred clipping."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import NamedTuple

import numpy as np

from dmtl.core._donation import get_donated_view
from dmtl.core.checks import check_at_least
from dmtl.core.mailbox import sum_weighted_rows
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Bound, Mat, Mixed, Screen, Task, Vec, View
from dmtl.screens.common.distances import compute_clip_shares, compute_distances_from, split_columns


class Last(NamedTuple):
    """The state of the screen, which is its output of the previous round."""

    value: Vec
    """(d,) The previous output."""
    known: bool
    """Whether there has been an output yet."""

    @property
    def _resizable(self) -> tuple[str, ...]:
        return ("value",)  # A method may send more numbers than its model has.


@dataclass(frozen=True, slots=True)
class CentredClipping(Screen):
    """Centred clipping: clip all vectors, the local one too, into a ball around the last output.

    value = v_L,  v_l = v_{l-1} + sum_j w_j clip(x_j - v_{l-1}, tau),  the sum over the local vector, j = 0, as well;
    v_0 is this rank's output of the round before, and x in the first round.  clip(z, tau) = z min(1, tau / |z|).
    It assumes nothing about the number of Byzantine neighbours: |value - v_0| <= L tau for all messages.
    It was made for a server, whose vectors are gradients or momenta of one model. On a graph the centre lags: it comes
    at most L tau nearer to the local model in a round, so a model that moves faster is left behind, and the influence
    of earlier malicious messages on the centre remains. ``self-centred-clipping`` is the rule for a graph.
    Differences from the paper: mixing weights in place of 1 / n; without neighbours the local vector stays. Trust:
    min(1, tau / |x_j - v|) in the last of the L steps.

    Karimireddy, He and Jaggi, "Learning from history for Byzantine robust optimization", ICML 2021.
    """

    tau: float
    """radius of the ball, in the units of the model"""
    iterations: int = 1
    """L, steps in a round"""

    units = MappingProxyType({"tau": "length"})
    example = MappingProxyType({"tau": 0.7})
    runs_on_device = True

    def __post_init__(self) -> None:
        check_at_least("centred-clipping", "tau", self.tau, 0, "a distance")
        check_at_least("centred-clipping", "iterations", self.iterations, 1)

    def capacity(self, neighbours: int) -> int:
        """Return the number of neighbours if tau is finite, or else 0."""
        return neighbours if self.tau < np.inf else 0

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Return the bound L tau on the distance from the previous output, which at first is the local vector."""
        return Bound(0.0, self.iterations * self.tau) if self.tau < np.inf else None

    def init(self, task: Task, view: View) -> Last:
        return Last(np.zeros(task.dim, view.weights.dtype), False)

    def __call__(self, rows: Mat, weights: Vec, memory: Last, task: Task, view: View) -> Mixed:
        centre, share = rows[0], np.ones(len(rows))
        memory = memory if len(memory.value) == len(centre) else Last(np.zeros_like(centre), False)
        if len(rows) == 1:
            centre = centre.copy()
        else:
            centre = memory.value if memory.known else centre
            for _ in range(self.iterations):
                share = compute_clip_shares(compute_distances_from(rows, centre), self.tau)
                effective_weights = weights * share
                centre_weight = np.sum(weights - effective_weights).astype(rows.dtype)
                if get_donated_view(rows) is None:
                    centre = sum_weighted_rows(effective_weights.astype(rows.dtype), rows) + centre_weight * centre
                    continue
                for tile in split_columns(rows):  # The previous state is donated too, so it may be overwritten.
                    memory.value[tile] = (
                        effective_weights.astype(rows.dtype) @ rows[:, tile] + centre_weight * centre[tile]
                    )
                centre = memory.value
        return Mixed(centre, share[1:], Last(centre, True), make_status_codes(share[1:], Status.FAR))
