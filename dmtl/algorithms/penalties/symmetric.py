"""Symmetric matrices as vectors for messages: the upper triangle, row by row."""

from __future__ import annotations

from functools import lru_cache
from math import isqrt

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mat, Vec

__all__ = ["length", "order", "square", "triangle"]


def length(d: int) -> int:
    """Return d (d + 1) / 2, the length of the triangle of a matrix (d, d)."""
    return d * (d + 1) // 2


def order(upper: Vec) -> int:
    """Return d for a triangle."""
    return (isqrt(8 * len(upper) + 1) - 1) // 2


def triangle(matrix: Mat) -> Vec:
    """Return the upper triangle of a matrix (d, d)."""
    upper: Vec = matrix.reshape(-1)[_index_triangle(len(matrix))[0]]
    return upper


def square(upper: Vec) -> Mat:
    """Return the symmetric matrix (d, d) with that upper triangle."""
    matrix: Mat = upper[_index_triangle(order(upper))[1]]
    return matrix


@lru_cache(4)
def _index_triangle(d: int) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Return the place in the flat matrix of each entry of the triangle, and (d, d) the other way round."""
    rows, columns = np.triu_indices(d)
    back = np.empty((d, d), np.intp)
    back[rows, columns] = back[columns, rows] = np.arange(len(rows))
    return rows * d + columns, back
