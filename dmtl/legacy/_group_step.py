"""The last step by groups with which runs of format 9 end."""

from __future__ import annotations

import numpy as np

from dmtl.algorithms.wrappers._personalised.nearest_step import GroupStep, compute_echo_limit, compute_misfits
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core.types import Block, Mask, Mat, Vec

__all__ = ["choose_group_step"]


class _Format9(GroupStep):
    """It judges each first model without regard to the others, and has the group's last models as a third centre."""

    ties_level = False

    def find_echoes(self, own: OwnRows, first_slopes: Block, last_slopes: Block) -> Mask:
        return compute_misfits(own, first_slopes) <= compute_echo_limit(own)

    def weigh_centres(self, group_weights: Vec, equal_weights: Vec, selection_cost: float) -> tuple[Mat, Vec]:
        prior = np.exp([-selection_cost, -selection_cost, 0]) / 3
        return np.array([group_weights, group_weights, equal_weights]), prior

    def estimate_spread(self, own: OwnRows, slopes: Vec, distances: Vec) -> float:
        return min(own.alone.uncertainty, float(slopes @ slopes))


def choose_group_step(number: int) -> GroupStep:
    """Return the last step by groups for settings of a format."""
    return _Format9() if number <= 9 else GroupStep()
