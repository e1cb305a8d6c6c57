"""The errors with which wide.py compares: least squares at each task alone, and on a server that has all rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, product

import numpy as np
from scipy.linalg import block_diag, solve
from sklearn.linear_model import LassoCV, RidgeCV
from wide_sets import Tasks

STEPS = 80
"""of the accelerated proximal gradient method, for each strength of a path"""

Decomposition = Callable[[np.ndarray], tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]]
"""From slopes (tasks, p) to the sizes that a penalty sums, and to a function that multiplies these by factors."""


def score_local_models(tasks: Tasks) -> list[float]:
    """Return the errors of a lasso and a ridge that each task cross-validates."""
    ridges = np.var(tasks.training[0][0], axis=0).sum() * np.logspace(-3, 2, 16)
    pairs = list(zip(tasks.training, tasks.tests, strict=False))
    return [
        tasks.score(model.fit(*training).predict(test[0]) for training, test in pairs)
        for model in (LassoCV(alphas=15, eps=0.02, tol=1e-3), RidgeCV(ridges))
    ]


def score_server(tasks: Tasks) -> float:
    """Return the least test error over three penalties and their strengths."""
    x, y = map(np.array, zip(*tasks.training, strict=True))
    models = chain(_fit_means(x, y), _fit_path(x, y, _split_by_feature), _fit_path(x, y, _split_by_direction))
    return min(
        tasks.score(test[0] @ slopes[task] + intercepts[task] for task, test in enumerate(tasks.tests))
        for slopes, intercepts in models
    )


def _fit_means(x: np.ndarray, y: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield slopes and intercepts of ridges on a common model plus a deviation of each task."""
    centre = x.mean(axis=(0, 1))
    length = np.sqrt(x.var(axis=(0, 1)).sum())
    scaled = (x - centre) / length
    stacked = np.vstack(scaled)
    between = stacked @ stacked.T + 1
    within = block_diag(*(scaled @ scaled.mT + 0.1))
    for own_share, ridge in product((0, 0.1, 0.4, 0.9), (0.03, 0.2, 1, 5)):
        kernel = (1 - own_share) * between + own_share * within + ridge * np.eye(y.size)
        duals = solve(kernel, y.ravel(), assume_a="pos").reshape(y.shape)
        pulls = (duals[:, None] @ scaled)[:, 0] / length
        slopes = (1 - own_share) * pulls.sum(axis=0) + own_share * pulls
        yield slopes, (1 - own_share) * duals.sum() + 0.1 * own_share * duals.sum(axis=1) - slopes @ centre


def _split_by_feature(slopes: np.ndarray) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    return np.linalg.norm(slopes, axis=0), lambda factors: slopes * factors


def _split_by_direction(slopes: np.ndarray) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    squares, axes = np.linalg.eigh(slopes @ slopes.T)
    return np.sqrt(squares.clip(0)), lambda factors: axes * factors @ axes.T @ slopes


def _fit_path(x: np.ndarray, y: np.ndarray, split: Decomposition) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield slopes and intercepts for falling strengths of a penalty."""
    means = x.mean(axis=1)
    centred = (x - means[:, None]).astype(np.float32)
    targets = y[:, None].astype(np.float32)
    curvature = np.linalg.eigvalsh(centred @ centred.mT).max()
    threshold = split((targets @ centred)[:, 0] / curvature)[0].max()
    slopes = np.zeros(means.shape, np.float32)
    for _ in range(9):
        threshold *= 0.6
        previous = slopes
        for step in range(STEPS):
            ahead = slopes + step / (step + 3) * (slopes - previous)
            residuals = targets - ahead[:, None] @ centred.mT
            sizes, rescale = split(ahead + (residuals @ centred)[:, 0] / curvature)
            previous = slopes
            slopes = rescale(1 - threshold / sizes.clip(threshold))
        yield slopes, y.mean(axis=1) - np.vecdot(means, slopes)
