"""Deviations of the honest vectors from their mean, and how far from that mean a malicious vector may lie."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Vec


class Deviations(NamedTuple):
    """The h honest vectors x_j at one position of the messages, relative to their mean mu."""

    mean: NDArray[np.float64]
    """(d,) The mean mu."""
    each: NDArray[np.float64]
    """(h, d) The deviation x_j - mu of each vector."""
    squares: NDArray[np.float64]
    """(h,) The squared norms |x_j - mu|^2 of the deviations."""
    distances: NDArray[np.float64]
    """(h, h) The squared distances |x_j - x_l|^2 between the vectors."""

    @property
    def diameter(self) -> float:
        """The largest distance between two honest vectors."""
        return float(np.sqrt(self.distances.max()))

    @classmethod
    def from_vectors(cls, vectors: NDArray[np.float64]) -> Deviations:
        """Compute the deviations of ``vectors`` (h, d), where h is at least 1."""
        mean = vectors.mean(axis=0)
        deviations = vectors - mean
        gram = deviations @ deviations.T  # Without centring, a large common part would cancel digits.
        squares = gram.diagonal().copy()
        return cls(mean, deviations, squares, np.maximum(squares[:, None] + squares - 2 * gram, 0.0))


def compute_largest_step(deviations: Deviations, direction: Vec, bound: float) -> float:
    """Return the largest g >= 0 for which mu + g u is within ``bound`` of every honest vector.

    Here mu is the honest mean, and u is the ``direction`` (d,), of length 1 or 0. The result is 0 if u is 0 or if mu
    itself violates the bound. Since |mu + g u - x_j|^2 = g^2 - 2 g (x_j - mu).u + |x_j - mu|^2, each honest vector x_j
    allows g up to the larger root of a quadratic.
    """
    if not direction.any():
        return 0.0
    projections = deviations.each @ direction
    slack = bound**2 - deviations.squares
    if slack.min() < 0:
        return 0.0
    return float(np.min(projections + np.sqrt(projections**2 + slack)))
