"""Projections on balls around 0, which keep accumulated variables bounded."""

from __future__ import annotations

from typing import Any, cast

import numpy as np

from dmtl.core._batched.ragged import find_layout
from dmtl.core._batched.values import Batched, count_nodes, either, number
from dmtl.core.types import Mat, Vec

__all__ = ["into_ball", "into_balls"]


def into_ball(y: Vec, radius: float) -> Vec:
    """Project ``y`` (d,) on the ball of that radius; -y gives exactly the negative, so both ends of an edge agree."""
    norm = number(np.linalg.norm(y))
    inside = norm <= radius
    return y * either(inside, 1.0, radius / either(inside, 1.0, norm))


def into_balls(rows: Mat, radius: Vec) -> Mat:
    """Project each of ``rows`` (k, d) on the ball of its ``radius`` (k,); rows inside are unchanged, bit for bit."""
    if nodes := count_nodes((rows, radius)):  # The edges of all nodes form one batch.
        edges = find_layout(rows, nodes)
        if edges.total:
            vectors: Any = Batched(edges.flatten(rows))
            by_edge: Any = into_ball(vectors, number(Batched(edges.flatten(radius))))
            return cast(Mat, edges.unflatten(by_edge.rows))
    projected = [into_ball(row, number(r)) for row, r in zip(rows, radius, strict=True)]
    return np.array(projected, rows.dtype, like=rows).reshape(rows.shape)
