"""Unit vectors along which attacks move their targets."""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Vec, View


def normalise_vector(vector: Vec) -> Vec:
    """Return ``vector`` scaled to length 1, or zero if it is zero."""
    length = float(np.linalg.norm(vector))
    return vector / length if length > 0 else np.zeros_like(vector)


def draw_common_direction(view: View, d: int) -> Vec:
    """Return a random unit vector (d,) that is the same for all Byzantine ranks and in all rounds."""
    return normalise_vector(view._replace(round=0).plan().standard_normal(d))
