"""Twenty small tasks from each of ten sources, for ``personalised.py``."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

import dmtl.data

TASKS = 20
CLUSTERS = {"one cluster": 1, "two clusters": 2, "unrelated": TASKS}
REAL = {
    "School": (20, 80),
    "survey": (10, 10),
    "Exam": (12, 43),
    "HSB": (10, 35),
    "Produc": (5, 12),
    "Landmine": (40, 200),
    "Chem97": (15, 100),
}
"""The training and test rows of a task."""
CLASSES = ("Landmine", "Chem97")
SETS = (*CLUSTERS, *REAL)


@cache
def read_source(name: str) -> tuple[Any, Any, Any]:
    """Return the features, the target and the task of each row."""
    if name == "survey":
        pool = dmtl.data.ComputerSurvey().load(TASKS, 0)
        return pool.x[:, 1:], pool.y, pool.task
    pool = getattr(dmtl.data, "Hsb82" if name == "HSB" else name)().load(TASKS, 0)
    return pool.x, pool.y > np.median(pool.y) if name in CLASSES else pool.y, pool.task


def write_tasks(name: str, seed: int, path: Path) -> dict[str, str]:
    """Write one draw of a set to ``path``, and return the settings that read it."""
    rng = np.random.default_rng(seed)
    training, testing = REAL.get(name, (25, 100))
    task, row = np.indices((TASKS, training + testing)).reshape(2, -1)
    if name in CLUSTERS:
        centres, deviations = rng.normal(size=(2, TASKS, 30)) / np.sqrt(30)
        x = rng.normal(size=(len(task), 30))
        y = rng.normal(np.vecdot(x, centres[task % CLUSTERS[name]] + 0.3 * deviations[task]), 0.5)
    else:
        features, targets, owners = read_source(name)
        large = rng.permutation(np.flatnonzero(np.bincount(owners) >= training + testing))[:TASKS]
        rows = np.concatenate([rng.permutation(np.flatnonzero(owners == one))[: training + testing] for one in large])
        x = features[rows].astype(float)
        x = x[:, np.ptp(x[row < training], axis=0) > 0]
        y = targets[rows].astype(int if name in CLASSES else float)
    np.savez(path, X=x, y=y, task=task, test=row >= training)
    return {"data": str(path), "partition": "natural", "task": "logistic" if name in CLASSES else "least-squares"}
