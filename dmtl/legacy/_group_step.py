"""The last step by groups with which runs of format 9 end."""

from __future__ import annotations

import numpy as np

from dmtl.algorithms.wrappers._personalised.nearest_step import (
    GroupStep,
    Neighbours,
    average_with_clipping,
    compute_echo_limit,
    compute_misfits,
    fit_related,
    sharpen,
    weigh_groups,
)
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core.types import Block, Mask, Vec

__all__ = ["choose_group_step"]


class _Format9(GroupStep):
    """It judges each first model without regard to the others, and has the group's last models as a third centre."""

    def find_echoes(self, own: OwnRows, first_slopes: Block, last_slopes: Block) -> Mask:
        return compute_misfits(own, first_slopes) <= compute_echo_limit(own)

    def learn_from(self, own: OwnRows, neighbours: Neighbours, is_used: Mask) -> Vec:
        if not is_used.any():
            return own.local.model
        first_slopes = neighbours.first_slopes[is_used]
        last_slopes = neighbours.last_slopes[is_used]
        equal_weights = neighbours.plausibilities[is_used] / neighbours.plausibilities[is_used].sum()
        group_weights, selection_cost = weigh_groups(own, first_slopes, equal_weights)
        slopes = np.array([first_slopes, last_slopes, last_slopes])
        centres = average_with_clipping(own, slopes, np.array([group_weights, group_weights, equal_weights]))
        centres[1:] -= own.estimate_echoes(centres[1:], neighbours.leverage)
        related = fit_related(own, centres, np.exp([-selection_cost, -selection_cost, 0]) / len(centres))
        if not own.task.has_noise:
            related = sharpen(own, related)
        used = len(first_slopes)
        return own.conclude(related, unrelated=0.5, models=neighbours.last_models, stake=used / (used + 1))

    def estimate_spread(self, own: OwnRows, slopes: Vec, distances: Vec) -> float:
        return float(min(own.alone.uncertainty, slopes @ slopes))


def choose_group_step(number: int) -> GroupStep:
    """Return the last step by groups for settings of a format."""
    return _Format9() if number <= 9 else GroupStep()
