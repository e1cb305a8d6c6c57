"""The effects that a user asks for, as combinations of the parameters of a standardised model.

A model has an indicator for every level of a categorical column, and only the differences between levels are
determined. So a level is measured against the first of its column.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Mat

__all__ = ["Coding"]


class Coding(NamedTuple):
    """How the user's columns have become the p features of a model."""

    means: tuple[float, ...]
    deviations: tuple[float, ...]
    """A feature is (value - mean) / deviation."""
    numbers: tuple[int, ...]
    """The features that are columns of numbers, as the user gave them."""
    levels: tuple[range, ...] = ()
    """The features of each categorical column."""
    target_offset: float = 0.0
    """What is added to a score, in its own units, to undo the centring of the targets."""

    def list_effects(self, has_intercept: bool) -> Mat:
        """Return a row for the score at zero and the first levels, and one for each feature but a first level."""
        slopes = np.diag(1 / np.array(self.deviations))
        origin = np.zeros(len(slopes))
        for first, *others in self.levels:
            origin[first] = 1.0
            slopes[others] -= slopes[first]
        matrix = np.vstack(((origin - self.means) / self.deviations, slopes[origin == 0]))
        return np.column_stack((matrix, np.arange(len(matrix)) == 0)) if has_intercept else matrix
