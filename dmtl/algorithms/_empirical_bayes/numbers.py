"""The functions of ``math``, for a number or for one of each node; those of numpy round differently."""

from __future__ import annotations

import math

from dmtl.core._batched.values import each

__all__ = ["ROUNDING", "exp", "log", "maximum"]

ROUNDING = 1e-12
"""Beside numbers of the size 1, smaller ones count as rounding errors."""


def exp(value: float) -> float:
    """Return e to that power."""
    return each(math.exp, value)


def log(value: float) -> float:
    """Return the natural logarithm."""
    return each(math.log, value)


def maximum(first: float, second: float) -> float:
    """Return the larger of two Python numbers."""
    larger: float = each(max, first, second)
    return larger
