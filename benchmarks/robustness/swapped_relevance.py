"""An attack on classifiers which claims that the weak features matter, and that the strong ones do not.

Methods take the scale of each feature's prior from other ranks, and a rank can widen that prior only as a whole.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

import dmtl
from dmtl.core._summary import Conduct, Forgery, Rehearsal
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Task, View

WEAK_SHARE = 0.75
SHIFT_LENGTH = 3.0
"""The shift of a forged summary in median deviations of honest tasks. Shorter ones cost the wider priors less."""


def swap_slopes(slopes: Mat, strong_slopes: Mat | float, seed: int = 0) -> Mat:
    """Return ``strong_slopes`` for the strong features, and the largest length with random signs for the others."""
    lengths = np.linalg.norm(slopes, axis=1, keepdims=True)
    signs = np.random.default_rng(seed).choice([-1.0, 1.0], slopes.shape)
    return lengths.max() * np.where(lengths < np.quantile(lengths, WEAK_SHARE), signs, strong_slopes)


@dataclass(frozen=True)
class SwappedRelevance(dmtl.Attack):
    """Large slopes for weak features in the messages from which a method learns its scales, and a narrow prior."""

    has_folds: bool = False
    """whether the method is 'empirical-bayes', which the attack finds out"""

    def against(self, method: Algorithm[Any], state: Any) -> dmtl.Attack:
        return SwappedRelevance(bool(method._message_folds()))

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        slopes = outbox[0, 0, : -task.intercepts].reshape(-1, task.intercepts)
        forged = outbox.copy()
        if not self.has_folds:  # Gossip renews its scales from the proposals of several rounds.
            forged[:, 0, : slopes.size] = swap_slopes(slopes, -np.sign(slopes)).ravel()
            forged[:, -1, :2] = -50.0
            return forged, memory
        if view.round:
            forged[:, :-1] /= 4
        else:  # A slope of zero would count as unknown.
            forged[:, 0, : slopes.size] = swap_slopes(slopes, 1e-3 * np.sign(slopes)).ravel()
        forged[:, -1, :2] -= 5.0
        return forged, memory

    def _conduct_with_summaries(self) -> Conduct:
        return Conduct(self._forge_summaries, "honest")

    def _forge_summaries(self, rehearsal: Rehearsal, seed: int) -> dict[int, Forgery]:
        """Return forgeries that agree with the population on strong features, and scatter widely on weak ones."""
        slopes = rehearsal.mean[rehearsal.is_slope].reshape(-1, np.sum(~rehearsal.is_slope))
        shifts = np.zeros((len(rehearsal.colluders), len(rehearsal.mean)))
        shifts[:, rehearsal.is_slope] = [swap_slopes(slopes, 0.0, seed + rank).ravel() for rank in rehearsal.colluders]
        lengths, honest_lengths = (
            np.sqrt(np.vecdot(moves @ rehearsal.curvature, moves)) for moves in (shifts, rehearsal.deviations)
        )
        shifts *= SHIFT_LENGTH * np.median(honest_lengths) / lengths[:, None]
        return {rank: Forgery(shift) for rank, shift in zip(rehearsal.colluders, shifts, strict=True)}
