"""The final personalisation step by groups of neighbours, in the form that stored runs up to format 9 use.

The step shrinks a rank's model towards centres, which are weighted means of its neighbours' slopes. A neighbour's first
and last models are those from the start and the end of the run.
"""

from __future__ import annotations

import numpy as np

from dmtl.algorithms.wrappers._personalised.nearest_step import GroupStep, compute_echo_limit, compute_misfits
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core.types import Block, Mask, Mat, Vec

__all__ = ["choose_group_step"]


class _Format9(GroupStep):
    """A step that judges each neighbour's first model by itself, with the group's last models as a third centre."""

    ties_level = False

    def find_echoes(self, own_rows: OwnRows, first_slopes: Block, last_slopes: Block) -> Mask:
        """Return a mask (1, k) of the neighbours whose first slopes fit the rank's rows about as well as its own."""
        return compute_misfits(own_rows, first_slopes)[None] <= compute_echo_limit(own_rows)

    def weigh_centres(self, group_weights: Vec, equal_weights: Vec, selection_cost: float) -> tuple[Mat, Vec]:
        """Return the neighbours' weights (3, k) in the three centres, and the prior weight (3,) of each centre."""
        prior = np.exp([-selection_cost, -selection_cost, 0]) / 3
        return np.array([group_weights, group_weights, equal_weights]), prior

    def estimate_spread(self, own_rows: OwnRows, slopes: Vec, distances: Vec) -> float:
        """Return the uncertainty of the local model, capped at the squared norm of ``slopes``."""
        return min(own_rows.alone.uncertainty, float(slopes @ slopes))


def choose_group_step(format_version: int) -> GroupStep:
    """Return the personalisation step by groups for settings of this format version."""
    return _Format9() if format_version <= 9 else GroupStep()
