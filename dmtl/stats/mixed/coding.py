"""The effects that a user asks for, as combinations of the parameters of a standardised model.

A model has an indicator for every level of a categorical column, and only the differences between levels are
determined. So a level is measured against the first of its column.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Mask, Mat


class Coding(NamedTuple):
    """The encoding of the user's columns as the p features of a model."""

    means: tuple[float, ...]
    deviations: tuple[float, ...]
    """A feature is (value - mean) / deviation."""
    numbers: tuple[int, ...]
    """The indices of the features that are numeric columns of the user's table."""
    levels: tuple[range, ...] = ()
    """The features of each categorical column."""
    target_offset: float = 0.0
    """The offset that is added to the linear predictor, in its own units, to undo the centring of the targets."""

    def list_effects(self, has_intercept: bool) -> Mat:
        """Return a matrix whose rows express the user's effects as combinations of the model's parameters.

        The first row is the linear predictor where all numeric columns are zero and all categories have their first
        level. One row follows for each feature that is not a first level.
        """
        slopes = np.diag(1 / np.array(self.deviations))
        origin = np.zeros(len(slopes))
        for first_level, *other_levels in self.levels:
            origin[first_level] = 1.0
            slopes[other_levels] -= slopes[first_level]
        matrix = np.vstack(((origin - self.means) / self.deviations, slopes[origin == 0]))
        return np.column_stack((matrix, np.arange(len(matrix)) == 0)) if has_intercept else matrix

    def find_indicator_features(self) -> Mask:
        """Return whether each feature has the mean and the variance of a column of zeros and ones."""
        means = np.array(self.means)
        is_indicator: Mask = np.isclose(np.square(self.deviations), means * (1 - means), rtol=0.5, atol=0.0)
        return is_indicator

    def find_indicators(self) -> Mask:
        """Return whether each effect is the first, or that of an indicator."""
        return np.append(True, np.delete(self.find_indicator_features(), [level[0] for level in self.levels]))
