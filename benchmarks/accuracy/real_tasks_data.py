"""The data of real_tasks.py, divided into rows for training and for test, and standardised."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import numpy as np

from dmtl.data.schools import Exam

COMPONENTS = 200
"""number of principal directions on which HAR's features are projected; 0: no projection"""
Part = tuple[np.ndarray, np.ndarray]
"""x (m, p) and y (m,)"""


class Rows(NamedTuple):
    """One task's rows."""

    train: Part
    test: Part


def school(folder: Path, seed: int, share: float) -> list[Rows]:
    """Read a split of Argyriou, Evgeniou and Pontil: X (m, 28), the bias last, and split_train (10, m)."""
    with np.load(folder / "school" / "school.npz") as file:
        x, y, task = file["X"][:, :27].astype(float), file["y"].astype(float), file["task"]
        first = file["split_train"][seed]
    return divided(x, y - y[first].mean(), task, first)


def exam(folder: Path, seed: int, share: float) -> list[Rows]:
    """Read the 65 schools, with a random share of each school's rows for training."""
    pool = Exam().load(0, 0)
    first = draw(np.zeros(len(pool.y)), pool.task, seed, share)
    return divided(pool.x, pool.y - pool.y[first].mean(), pool.task, first)


def landmine(folder: Path, seed: int, share: float) -> list[Rows]:
    """Read the mine fields, with a random share of each field's rows for training."""
    with np.load(folder / "landmine" / "landmine.npz") as file:
        x, y, task = file["X"].astype(float), file["y"].astype(float), file["task"]
    return divided(x, y, task, draw(y, task, seed, share))


def har(folder: Path, seed: int, share: float) -> list[Rows]:
    """Read the task 'sitting (3) or not' of each person."""
    with np.load(folder / "har" / "har_features561.npz") as file:
        x, y, task = file["X"].astype(float), (file["y"] == 3).astype(float), file["task"]
    return projected(divided(x, y, task, draw(y, task, seed, share)), COMPONENTS)


def draw(y: np.ndarray, task: np.ndarray, seed: int, share: float) -> np.ndarray:
    """Draw the rows (m,) for training: a share of each task's, with at least one row of each class."""
    rng, first = np.random.default_rng([17, seed]), np.zeros(len(y), bool)
    for number in np.unique(task):
        rows = rng.permutation(np.flatnonzero(task == number))
        lead = [rows[y[rows] == label][0] for label in np.unique(y[rows])]
        rest = rows[~np.isin(rows, lead)]
        first[[*lead, *rest[: max(round(share * len(rows)) - len(lead), 0)]]] = True
    return first


def divided(x: np.ndarray, y: np.ndarray, task: np.ndarray, first: np.ndarray) -> list[Rows]:
    """Standardise on the training rows of all tasks, and return the rows of each task."""
    mean, spread = x[first].mean(axis=0), x[first].std(axis=0)
    x = (x - mean) / np.where(spread > 0, spread, 1.0)
    divided_tasks = []
    for number in np.unique(task):
        own = task == number
        divided_tasks.append(Rows((x[own & first], y[own & first]), (x[own & ~first], y[own & ~first])))
    return divided_tasks


def projected(tasks: list[Rows], count: int) -> list[Rows]:
    """Project features on the leading principal directions of the training rows of all tasks."""
    if not count:
        return tasks
    rows = np.concatenate([task.train[0] for task in tasks])
    axes = np.linalg.eigh(rows.T @ rows)[1][:, -count:]
    return [Rows((train[0] @ axes, train[1]), (test[0] @ axes, test[1])) for train, test in tasks]


def selection(tasks: list[Rows], seed: int) -> list[Rows]:
    """Divide the training rows again: four fifths for training, and one fifth that selects the settings."""
    rng, divided_tasks = np.random.default_rng([18, seed]), []
    for x, y in (task.train for task in tasks):
        kept = draw(y if len(np.unique(y)) == 2 else np.zeros(len(y)), np.zeros(len(y)), int(rng.integers(2**31)), 0.8)
        divided_tasks.append(Rows((x[kept], y[kept]), (x[~kept], y[~kept])))
    return divided_tasks
