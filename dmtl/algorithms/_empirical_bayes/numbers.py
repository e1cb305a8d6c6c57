"""Functions of ``math`` that take one number, or one for each node of a batch. Those of numpy round differently."""

from __future__ import annotations

import math

from dmtl.core._batched.values import each

__all__ = ["ROUNDING", "exp", "log", "maximum"]

ROUNDING = 1e-12
"""The relative size below which a number counts as a rounding error."""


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
