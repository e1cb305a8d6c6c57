"""Agglomerative clustering into two groups."""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mask, Mat

__all__ = ["bipartition", "cosines"]


def cosines(rows: Mat) -> Mat:
    """Return the cosine of each pair of rows (m, d), (m, m) in double precision; 0 where a row is 0."""
    unit = rows.astype(np.float64)
    for order in (np.inf, 2):  # by the largest entry first, so that no square overflows or underflows
        sizes = np.linalg.norm(unit, order, axis=1, keepdims=True)
        unit = unit / np.where(sizes > 0, sizes, 1.0)
    similarities: Mat = unit @ unit.T
    return similarities


def bipartition(similarity: Mat, complete: bool = True) -> Mask:
    """Return which members (m,) are in the group of member 0, after merging similar groups until two are left.

    ``similarity`` (m, m) is symmetric, m at least 2. The similarity of two groups is that of their least similar pair
    (``complete`` linkage) or of their most similar one (single linkage, which minimises the largest similarity between
    the two groups). Ties are broken by row order, so the same matrix gives the same groups everywhere.
    """
    merge = np.minimum if complete else np.maximum
    group = np.arange(len(similarity))
    s = np.where(np.eye(len(similarity), dtype=np.bool_), -np.inf, similarity)
    for _ in range(len(similarity) - 2):
        first, second = sorted(divmod(int(s.argmax()), len(s)))
        s[first] = s[:, first] = merge(s[first], s[second])
        s[first, first] = s[second] = s[:, second] = -np.inf
        group[group == second] = first
    side: Mask = group == group[0]
    return side
