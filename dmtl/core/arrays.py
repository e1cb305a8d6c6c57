"""Type aliases for arrays. Shapes use ``d`` for parameters, ``k`` for neighbours and ``f`` for vectors in a message."""

from __future__ import annotations

from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

__all__ = ["Block", "Mask", "Mat", "Vec", "find_unique"]

Vec = NDArray[np.floating[Any]]
"""One flat parameter vector, of shape (d,)."""
Mat = NDArray[np.floating[Any]]
"""One vector in each row, of shape (k, d) or (1 + k, d)."""
Block = NDArray[np.floating[Any]]
"""One message for each neighbour, of shape (k, f, d)."""
Mask = NDArray[np.bool_]

Numbers = TypeVar("Numbers", bound=np.generic)


def find_unique(values: NDArray[Numbers]) -> NDArray[Numbers]:
    """Return the unique values in ascending order.

    Asking for counts keeps ``np.unique`` from importing numpy's masked arrays, which is a tenth of a rank's start-up
    time.
    """
    return np.unique(values, return_counts=True)[0]
