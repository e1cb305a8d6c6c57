"""The rule by which 'step-clipping' weakens a neighbour that keeps undoing the training.

The noise of mini-batches sets a wide radius. Honest noise cancels over the rounds, but a steady pull within the radius
adds up. Most harmful pulls shorten the model, or its distance from the first model, whereas honest differences are
almost orthogonal to both. So a rank watches six lengths: these two, for the whole model, its body and its head.

Large sites and those with rare classes lengthen the model, so that direction gets a much wider tolerance.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from dmtl.core.types import Block, Vec
from dmtl.screens._geometry import FIRST, ZERO, Geometry

__all__ = ["compute_pull_shares", "record_changes", "start_moments"]

DECAY = 0.9
"""The weight that earlier changes keep when a message arrives."""
OUTWARD_FACTOR = 4.0
"""The factor on the tolerance for a neighbour that lengthens the model."""


def start_moments(neighbours: int) -> Block:
    """Return the sums (k + 1, 3, 6) of 1, of each change and of its square. The last row is for the own steps."""
    return np.zeros((neighbours + 1, 3, 6))


def record_changes(moments: Block, slots: Any, geometry: Geometry, factors: Vec) -> Block:
    """Return the moments after messages from the neighbours in ``slots``, and a step, which ``factors`` have scaled."""
    differences = [
        geometry.compute_distances(landmark)[:, :FIRST] - np.sqrt(geometry.squares[:, landmark, None])
        for landmark in (FIRST, ZERO)
    ]
    changes = (np.concatenate(differences) * factors).T
    powers = np.stack((np.ones_like(changes), changes, changes * changes), axis=1)
    moments = moments.copy()
    moments[slots] = DECAY * moments[slots] + powers[:-1]
    moments[-1] = DECAY * moments[-1] + powers[-1]
    return moments


def compute_pull_shares(moments: Block, tolerance: float, chance_change: float) -> Vec:
    """Return the share (k,) of its weight that each neighbour keeps. ``chance_change`` is that of a random message."""
    counts = np.maximum(moments[:, 0], 1)
    means = moments[:-1, 1] / counts[:-1]
    mean_squares = np.where(moments[:, 0] > 0, moments[:, 2] / counts, np.inf)
    tertile = np.sort(mean_squares[:-1], axis=0)[(np.count_nonzero(moments[:-1, 0, 0]) - 1) // 3]
    typical_changes = np.maximum(np.sqrt(np.maximum(mean_squares[-1], tertile)), chance_change)
    pulls = np.maximum(-means, means / OUTWARD_FACTOR)
    is_excessive = pulls > tolerance * typical_changes
    ratios = np.where(is_excessive, tolerance * typical_changes / np.where(is_excessive, pulls, 1), 1)
    shares: Vec = np.square(np.square(ratios.min(axis=1)))
    return shares
