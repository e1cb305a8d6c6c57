"""Functions that give one number, or one for each node of a batch. They use ``math``, as numpy rounds differently."""

from __future__ import annotations

import math

import numpy as np

from dmtl.core._batched.values import each, number
from dmtl.core.types import Vec

ROUNDING = 1e-12
"""The relative size below which a number counts as a rounding error."""


def compute_lower_median(values: Vec) -> float:
    """Return the lower median, so that of two neighbours the nearer one counts."""
    return number(np.sort(values)[(len(values) - 1) // 2]) if len(values) else 0.0


def exp(value: float) -> float:
    """Return ``math.exp(value)``, for each node if the value is batched."""
    return each(math.exp, value)


def log(value: float) -> float:
    """Return ``math.log(value)``, for each node if the value is batched."""
    return each(math.log, value)


def maximum(first: float, second: float) -> float:
    """Return the larger of two Python numbers, for each node if they are batched."""
    larger_number: float = each(max, first, second)
    return larger_number
