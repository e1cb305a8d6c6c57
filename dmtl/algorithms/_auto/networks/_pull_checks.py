"""Checks of whether a neighbour's models are those of a rank that trains by itself."""

from __future__ import annotations

from enum import IntEnum
from statistics import median
from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec

__all__ = ["NEGLIGIBLE", "Checks", "Obstacle", "Record"]

MOST_PACE = 1.4
"""How many times as fast as the rank's own model, or the median one, a neighbour's may change. One that is aimed anew
in each round jumps."""
LEAST_LAG = 0.15
"""The least cosine between what the rank has learnt and what a neighbour's model lacks. Honest neighbours reach about
0.5, and an altered copy of the rank's own model about 0."""
FEWEST_PARAMETERS = 64
"""With fewer, the standard error of a cosine is about as large as that least one, and honest neighbours would fail."""
MEMORY = 0.7
"""The weight of the earlier rounds in each sum."""
NEGLIGIBLE = 0.1
"""The share of a loss, or of one wrong class, below which a difference between two networks hardly counts."""


class Obstacle(IntEnum):
    """What chiefly keeps a rank from following its neighbours. Runs store the numbers."""

    UNHEARD = 0
    UNRELATED = 1
    IRREGULAR = 2
    REFUTED = 3
    UNCONFIRMED = 4
    NO_ROWS = 5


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

    def observe(self, positions: Mat, present: Mask, learnt: Vec) -> Checks:
        """Return the checks after a round. Of the neighbours' ``positions``, only the ``present`` ones are read."""
        is_seen = np.append(True, present)
        positions = np.where(is_seen[:, None], positions, self.positions)
        moves = _compute_lengths(positions - self.positions)
        allowed_move = MOST_PACE * max(moves[0], np.sort(moves[is_seen])[present.sum() // 2])
        # A neighbour that trains faster is ahead in what is common, so it is compared at the rank's own distance.
        distances = _compute_lengths(positions)
        shrinkage = np.divide(distances[0], distances, out=np.ones_like(distances), where=distances > distances[0])
        lacking = positions[0] - shrinkage[1:, None].astype(positions.dtype) * positions[1:]
        lengths = _compute_lengths(lacking) * float(np.linalg.norm(learnt))
        cosines = np.divide(lacking @ learnt, lengths, out=np.full_like(lengths, LEAST_LAG), where=lengths > 0)
        spare_pace = MEMORY * self.spare_pace + allowed_move - moves[1:]
        return Checks(positions, spare_pace, MEMORY * self.spare_lag + present * (cosines - LEAST_LAG))


class Record(NamedTuple):
    """How the neighbours' models have fitted the rank's rows, and how far the rank has followed them.

    A neighbour that learns the same thing gets better on these rows. One that has become worse than it once was is
    refuted. No neighbour is compared with another, so this needs no honest majority.
    """

    best: Vec
    """(k,) the lowest score of each neighbour so far: the mean of loss / (loss + unit), which no single row decides"""
    refuted: Mask
    unit: float = 0.0
    """the mean loss of the rank's own model in the first round"""
    followed: float = 0.0
    """the mean over the rounds of the median trust"""
    obstacle: int = 0
    """the ``Obstacle`` of the last round"""

    def observe(self, losses: Mat, present: Mask) -> Record:
        """Return the record after the ``losses`` (present neighbours, rows) of a round."""
        scores = 1 - np.mean(self.unit / (losses.clip(0) + self.unit), axis=1)
        best = self.best.copy()
        refuted = self.refuted.copy()
        best[present] = np.minimum(best[present], scores)
        refuted[present] = scores > best[present] + NEGLIGIBLE
        return self._replace(best=best, refuted=refuted)

    def conclude(self, trust: Vec, present: Mask, passed: Mask, round: int) -> Record:
        """Return the record after a pull with this ``trust`` (k,), in which some neighbours ``passed`` the checks."""
        votes = trust[present & passed & ~self.refuted].tolist()
        reasons = np.where(self.refuted, Obstacle.REFUTED, np.where(passed, Obstacle.UNRELATED, Obstacle.IRREGULAR))
        obstacle = int(np.bincount(reasons[present], minlength=1).argmax())
        followed = self.followed + (median([0.0, *votes]) - self.followed) / (round + 1)
        return self._replace(followed=followed, obstacle=obstacle)

    def report(self) -> dict[str, float]:
        """Return the metrics of a run; 'refuted' is a share of the neighbours."""
        refuted = float(self.refuted.sum() / max(len(self.refuted), 1))
        return {"followed": self.followed, "obstacle": int(self.obstacle), "refuted": refuted}


def _compute_lengths(rows: Mat) -> Vec:
    """Return the norm of each row, in double precision because a malicious one may be huge."""
    lengths: Vec = np.sqrt(np.einsum("ij,ij->i", rows, rows, dtype=np.float64))
    return lengths
