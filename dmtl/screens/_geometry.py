"""All distances that 'step-clipping' needs, from one pass over the rows.

The points are the k neighbours' vectors, followed by three landmarks: the last result, the first vector and zero. They
are measured from the rank's own vector, so that float32 resolves the short steps of a long model.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.types import Block, Mat, Vec
from dmtl.screens._distances import TILE

__all__ = ["FIRST", "LAST", "ZERO", "Geometry", "measure_geometry"]

LAST, FIRST, ZERO = -3, -2, -1


class Geometry(NamedTuple):
    """The points' inner products. Their first axis has the whole vector, its body and its head."""

    squares: Mat
    """(3, k + 3) The squared distances from the own vector."""
    products: Block
    """(3, k + 3, 3) The products with the landmarks."""

    def compute_distances(self, landmark: int) -> Mat:
        """Return the points' distances (3, k + 3) from a landmark."""
        squares = self.squares - 2 * self.products[:, :, landmark] + self.squares[:, landmark, None]
        distances: Mat = np.sqrt(np.maximum(squares, 0))
        return distances


def measure_geometry(rows: Mat, last_result: Vec, first_vector: Vec, head_start: int) -> Geometry:
    """Return the geometry of the ``rows`` (1 + k, d). The head consists of the columns from ``head_start`` on."""
    squares = np.zeros((3, len(rows) + 2), like=rows)
    products = np.zeros((3, len(rows) + 2, 3), like=rows)
    for part, start, stop in ((1, 0, head_start), (2, head_start, rows.shape[1])):
        for offset in range(start, stop, TILE):
            tile = slice(offset, min(offset + TILE, stop))
            own = rows[0, tile]
            points = np.empty((len(rows) + 2, len(own)), rows.dtype, like=rows)
            np.subtract(rows[1:, tile], own, out=points[:LAST])
            points[LAST] = last_result[tile] - own
            points[FIRST] = first_vector[tile] - own
            points[ZERO] = -own
            squares[part] += np.vecdot(points, points)
            products[part] += np.vecdot(points[:, None], points[LAST:])
    squares[0] = squares[1] + squares[2]
    products[0] = products[1] + products[2]
    return Geometry(squares, products)
