"""Checks of whether a neighbour's models are those of a rank that trains by itself.

The pace is the distance that a model moves in a round. The lag of a neighbour is the rank's displacement from its start
minus the neighbour's. An honest neighbour has not made the rank's own updates, so its lag points along them.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.device.array import OnDevice
from dmtl.core.types import Mask, Mat, Vec

MAX_PACE_RATIO = 1.4
"""The largest ratio of a neighbour's pace to the rank's own or the median pace, whichever is larger.

An attack that is aimed anew in each round makes the model jump.
"""
MIN_LAG_COSINE = 0.15
"""The smallest cosine between the sum of the rank's updates and a neighbour's lag. Honest neighbours reach about
0.5, and an altered copy of the rank's own model about 0."""
MIN_RELATIVE_LAG = 0.6
"""The smallest ratio of a neighbour's lag along the rank's updates to the lag of other neighbours."""
MIN_PROJECTION = 0.15
"""The share of the rank's own weights that a neighbour's must contain. Honest ranks share their initial weights."""
MIN_PARAMETERS = 64
"""With fewer parameters, a cosine's standard error is about ``MIN_LAG_COSINE``, and honest neighbours would fail."""
HISTORY_DECAY = 0.7
"""The weight of the earlier rounds in each sum."""


class Checks(NamedTuple):
    """A rank's running statistics for checking the pace and the lag of k neighbours, on a sample of n coordinates."""

    positions: Mat
    """(1 + k, n) The last seen displacement of the rank and of each neighbour from its initial model."""
    spare_pace: Vec
    """(k,) The discounted sum of the allowed distance minus the distance that each neighbour has moved."""
    spare_lag: Vec
    """(k,) The discounted sum of the margin by which the cosine of each neighbour's lag exceeds ``MIN_LAG_COSINE``."""

    @classmethod
    def from_origins(cls, origins: Mat) -> Checks | None:
        """Return the checks for the initial models ``origins`` (1 + k, n), or None if n is too small."""
        if origins.shape[1] < MIN_PARAMETERS:
            return None
        return cls(np.zeros_like(origins), np.zeros(len(origins) - 1), np.zeros(len(origins) - 1))

    @property
    def passes_checks(self) -> Mask:
        """The mask (k,) of the neighbours that pass both checks."""
        return (self.spare_pace >= 0) & (self.spare_lag > 0)

    def observe_positions(self, positions: Mat, present: Mask, learnt: Vec) -> Checks:
        """Return the checks updated with the ``positions`` (1 + k, n) after a round.

        Of the neighbours' positions, only those in the mask ``present`` are read. ``learnt`` (n,) is the sum of the
        rank's own updates.
        """
        is_seen = np.append(True, present)
        positions = np.where(is_seen[:, None], positions, self.positions)
        moves = _compute_row_norms(positions - self.positions)
        allowed_move = MAX_PACE_RATIO * max(moves[0], np.sort(moves[is_seen])[present.sum() // 2])
        lag_vectors = _compute_lag_vectors(positions)
        lengths = _compute_row_norms(lag_vectors) * float(np.linalg.norm(learnt))
        cosines = np.divide(lag_vectors @ learnt, lengths, out=np.full_like(lengths, MIN_LAG_COSINE), where=lengths > 0)
        spare_pace = HISTORY_DECAY * self.spare_pace + allowed_move - moves[1:]
        return Checks(positions, spare_pace, HISTORY_DECAY * self.spare_lag + present * (cosines - MIN_LAG_COSINE))


def find_fast_neighbours(positions: Mat, enough_distance: float) -> Mask:
    """Return a mask (k,) of the neighbours that have moved nearly as far as the rank, or ``enough_distance``.

    A pull towards slower neighbours would mostly undo the rank's training. ``enough_distance`` is the distance that
    the rank would have covered at its present pace. So once it has little left to learn, slower neighbours no
    longer hold it back.
    """
    distances = _compute_row_norms(positions)
    return np.asarray(distances[1:] >= min(distances[0] / MAX_PACE_RATIO, enough_distance))


@np.errstate(all="ignore")  # A message may be missing or huge.
def mark_aligned_models(own_model: Vec, models: Mat) -> Mask:
    """Return a mask (k,) of the ``models`` (k, d) that are neither negated nor shrunken forms of the rank's own.

    Such a neural network may predict well, and yet a pull towards it erases the rank's weights.
    """
    is_aligned: Mask = models @ own_model >= MIN_PROJECTION * (own_model @ own_model)
    return is_aligned


def find_copies(positions: Mat, is_related: Mask, update_sum: Vec) -> Mask:
    """Return a mask (k,) of the related neighbours that lag much less than others along the rank's ``update_sum``.

    Their models already contain the rank's updates, as copies of its own model would.

    More than a third of the neighbours, and at least two, must lag more. So the honest ones need not be a majority,
    and fewer Byzantine ones cannot raise the threshold.
    """
    lags = _compute_lag_vectors(positions) @ update_sum
    reference_lags = np.sort(lags[is_related & find_fast_neighbours(positions, np.inf)])[: -max(len(lags) // 3, 1)]
    return np.asarray(is_related & (lags < MIN_RELATIVE_LAG * reference_lags.max(initial=-np.inf)))


def _compute_lag_vectors(positions: Mat) -> Mat:
    """Return the lag (k, n) of each neighbour, which is the rank's position minus the neighbour's."""
    # A neighbour that trains faster is ahead in the common direction, so it is scaled back to the rank's own distance.
    distances = _compute_row_norms(positions)
    shrinkage = np.divide(distances[0], distances, out=np.ones_like(distances), where=distances > distances[0])
    lag_vectors: Mat = positions[0] - shrinkage[1:, None].astype(positions.dtype) * positions[1:]
    return lag_vectors


def _compute_row_norms(rows: Mat) -> Vec:
    """Return the norm of each row, in double precision because a malicious one may be huge."""
    if isinstance(rows, OnDevice):
        return np.asarray(np.linalg.norm(rows.astype(np.float64), axis=1))
    lengths: Vec = np.sqrt(np.einsum("ij,ij->i", rows, rows, dtype=np.float64))
    return lengths
