"""Checks of whether a neighbour's models are those of a rank that trains by itself."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec

__all__ = ["MEMORY", "Checks"]

MOST_PACE = 1.4
"""How many times as fast as the rank's own model, or the median one, a neighbour's may change. One that is aimed anew
in each round jumps."""
LEAST_LAG = 0.15
"""The least cosine between what the rank has learnt and what a neighbour's model lacks. Honest neighbours reach about
0.5, and an altered copy of the rank's own model about 0."""
LEAST_RELATIVE_LAG = 0.6
"""The least ratio of what a neighbour's model lacks of the rank's learning to what other neighbours' models lack."""
FEWEST_PARAMETERS = 64
"""With fewer, the standard error of a cosine is about as large as that least one, and honest neighbours would fail."""
MEMORY = 0.7
"""The weight of the earlier rounds in each sum."""


class Checks(NamedTuple):
    """What a rank remembers for the checks, on a sample of n coordinates."""

    positions: Mat
    """(1 + k, n) how far the rank and each neighbour had moved from their starts when they were last seen"""
    spare_pace: Vec
    """(k,) the discounted sum of the moves that were allowed, less those that were made"""
    spare_lag: Vec
    """(k,) the discounted sum of the cosines, each less the least one"""

    @classmethod
    def at_start(cls, origins: Mat) -> Checks | None:
        """Return the checks of ranks that are at their ``origins`` (1 + k, n); None for too few parameters."""
        if origins.shape[1] < FEWEST_PARAMETERS:
            return None
        return cls(np.zeros_like(origins), np.zeros(len(origins) - 1), np.zeros(len(origins) - 1))

    @property
    def passed(self) -> Mask:
        """(k,) which neighbours pass both checks."""
        return (self.spare_pace >= 0) & (self.spare_lag > 0)

    def keep_up(self, reach: float) -> Mask:
        """Return (k,) which neighbours have come nearly as far from their starts as the rank, or to ``reach``.

        A pull towards the others would mostly undo the rank's training. ``reach`` is how far it would have come at its
        present pace: once it has little left to learn, slower neighbours no longer hold it back.
        """
        distances = _compute_lengths(self.positions)
        return np.asarray(distances[1:] >= min(distances[0] / MOST_PACE, reach))

    def find_copies(self, related: Mask, learnt: Vec) -> Mask:
        """Return (k,) the ``related`` neighbours that have much more of what the rank has ``learnt`` than others have.

        More than a third of the neighbours, and at least two, must lack more. So the honest ones need be no majority,
        and fewer Byzantine ones cannot raise the standard.
        """
        lags = _compute_lacking(self.positions) @ learnt
        standards = np.sort(lags[related & self.keep_up(np.inf)])[: -max(len(lags) // 3, 1)]
        return np.asarray(related & (lags < LEAST_RELATIVE_LAG * standards.max(initial=-np.inf)))

    def observe(self, positions: Mat, present: Mask, learnt: Vec) -> Checks:
        """Return the checks after a round. Of the neighbours' ``positions``, only the ``present`` ones are read."""
        is_seen = np.append(True, present)
        positions = np.where(is_seen[:, None], positions, self.positions)
        moves = _compute_lengths(positions - self.positions)
        allowed_move = MOST_PACE * max(moves[0], np.sort(moves[is_seen])[present.sum() // 2])
        lacking = _compute_lacking(positions)
        lengths = _compute_lengths(lacking) * float(np.linalg.norm(learnt))
        cosines = np.divide(lacking @ learnt, lengths, out=np.full_like(lengths, LEAST_LAG), where=lengths > 0)
        spare_pace = MEMORY * self.spare_pace + allowed_move - moves[1:]
        return Checks(positions, spare_pace, MEMORY * self.spare_lag + present * (cosines - LEAST_LAG))


def _compute_lacking(positions: Mat) -> Mat:
    """Return (k, n) the rank's position less that of each neighbour."""
    # A neighbour that trains faster is ahead in what is common, so it is compared at the rank's own distance.
    distances = _compute_lengths(positions)
    shrinkage = np.divide(distances[0], distances, out=np.ones_like(distances), where=distances > distances[0])
    lacking: Mat = positions[0] - shrinkage[1:, None].astype(positions.dtype) * positions[1:]
    return lacking


def _compute_lengths(rows: Mat) -> Vec:
    """Return the norm of each row, in double precision because a malicious one may be huge."""
    lengths: Vec = np.sqrt(np.einsum("ij,ij->i", rows, rows, dtype=np.float64))
    return lengths
