"""Generated tasks with a known structure, for default_strengths.py.

Twenty tasks have 40 features, no bias, noise 0.3, and 30 rows, of which 20 (14 in the block 'clustered') are for
training. They have rank 3; or form 4 clusters with two outliers; or all use the same 8 features; or all but two do.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from dmtl.data.pool import Dataset
from dmtl.data.synthetic import Synthetic
from dmtl.tasks.least_squares import LeastSquares

T, D, RANK, CLUSTERS, SUPPORT, INLIERS = 20, 40, 3, 4, 8, 18
"""in blocks with outliers, the tasks from INLIERS on are the outliers"""
L2 = 1e-4


class Tasks(NamedTuple):
    """Tasks and the models that generated them."""

    truth: np.ndarray
    """(d, T) the true models"""
    tasks: list[Any]
    rows: list[tuple[np.ndarray, np.ndarray]]
    """of each task, for the selection of strengths"""


def draw(block: str, seed: int) -> Tasks:
    """Draw the tasks of a block. The data source 'synthetic' has no sparse tasks and no outliers: these replace its."""
    shape = "low-rank" if block == "low-rank" else "clustered"
    made = Synthetic(shape=shape, features=D, rows=30, rank=RANK, clusters=CLUSTERS).load(T, seed)
    assert made.truth is not None
    original = made.truth[:, :-1].T
    w, rng = original.copy(), np.random.default_rng([5, seed])
    if block.startswith("joint-sparse"):
        w[:] = 0
        w[rng.permutation(D)[:SUPPORT]] = rng.standard_normal((SUPPORT, T)) / SUPPORT**0.5
    if block in ("clustered", "joint-sparse with outliers"):
        w[:, INLIERS:] = rng.standard_normal((D, T - INLIERS)) * 2 / D**0.5
    y = made.y + np.sum(made.x * (w - original).T[made.task], axis=1)
    tasks, rows, none = [], [], (np.empty((0, D)), np.empty(0))
    learn = 14 if block == "clustered" else 20  # with 20, models learnt alone show the clusters as well
    for t in range(T):
        x, labels = made.x[made.task == t], y[made.task == t]
        tasks.append(LeastSquares(l2=L2, bias=False).build(Dataset(x[:learn], labels[:learn], *none, *none)))
        rows.append((x[learn:], labels[learn:]))
    return Tasks(w, tasks, rows)
