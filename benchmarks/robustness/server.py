"""What a server reaches with the rows of all tasks: mean-regularised and trace-norm, for grids of strengths.

The solvers share nothing with dmtl's methods. All minimise the sum of the losses of all rows and a penalty, by L-BFGS.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import product

import numpy as np
from scipy.optimize import minimize
from scipy.special import expit

from dmtl.data import Dataset

Penalised = Callable[[np.ndarray], tuple[float, np.ndarray]]


class Server:
    """The training rows of all tasks. Models are (tasks, features + 1, scores), the intercepts last."""

    def __init__(self, tasks: Sequence[Dataset]) -> None:
        self.classes, most = tasks[0].classes, max(len(data.y) for data in tasks)
        scores = self.classes if self.classes > 2 else 1
        self.shape = len(tasks), tasks[0].x.shape[1] + 1, scores
        self.x, self.y = np.zeros((len(tasks), most, self.shape[1])), np.zeros((len(tasks), most, scores))
        for x, y, data in zip(self.x, self.y, tasks, strict=True):
            x[: len(data.y)] = np.column_stack((data.x, np.ones(len(data.y))))
            y[: len(data.y)] = np.eye(scores)[data.y.astype(int)] if scores > 1 else data.y[:, None]

    def loss(self, models: np.ndarray) -> tuple[float, np.ndarray]:
        """Return the sum over all rows, and its gradient. Rows that only fill up a task add a constant."""
        z = self.x @ models
        if self.classes > 2:
            by_class = np.moveaxis(z, 2, 0).copy()  # Sums along the first axis are several times faster.
            largest = by_class.max(axis=0)
            odds = np.exp(by_class - largest)
            sums = odds.sum(axis=0)
            total, fitted = (largest + np.log(sums)).sum(), np.moveaxis(odds / sums, 0, 2)
        elif self.classes:
            total, fitted = np.logaddexp(0, z).sum(), expit(z)
        else:
            total, fitted = np.vdot(z, z) / 2, z
        return total - np.vdot(z, self.y), self.x.mT @ (fitted - self.y)

    def deviations(self, weights: float, intercept: float) -> np.ndarray:
        return np.sqrt([weights] * (self.shape[1] - 1) + [intercept])[:, None]

    def mean_regularised(self) -> Iterator[np.ndarray]:
        """Yield w_t = m + v_t with ridges on both; the intercepts have ridges of their own."""
        point = np.zeros((self.shape[0] + 1, *self.shape[1:]))
        for level, common, ridge in product((0.1, 10.0), (1.0, 30.0), np.geomspace(1000, 1, 7)):
            models, point = self.fit(self.deviations(1 / common, 100.0), self.deviations(1 / ridge, level), point)
            yield models

    def fit(self, mean: np.ndarray, own: np.ndarray, start: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the models m + v_t for the prior standard deviations of both parts, and a start for the next fit."""

        def penalised(p):
            value, slope = self.loss(p[0] * mean + p[1:] * own)
            return value + np.vdot(p, p) / 2, np.concatenate(([slope.sum(axis=0) * mean], slope * own)) + p

        point = _minimiser(penalised, start)
        return point[0] * mean + point[1:] * own, point

    def trace_norm(self) -> Iterator[np.ndarray]:
        """Yield the minimisers with the trace norm of the weights, as (|A|^2 + |B|^2) / 2 for W = A B."""
        tasks, rows, scores = self.shape
        width = (rows - 1) * scores
        rank = min(tasks, width)
        for strength in np.geomspace(0.1, 5, 8) * np.sqrt(self.x[..., -1].sum() / tasks) * np.sqrt(max(tasks, 20) / 20):

            def parts(p):
                a, b, level = np.split(p, [tasks * rank, (tasks + width) * rank])
                a, b, level = a.reshape(tasks, rank), b.reshape(rank, width), level.reshape(tasks, 1, scores)
                return a, b, level, np.concatenate(((a @ b).reshape(tasks, -1, scores), level), axis=1)

            def penalised(p, strength=strength):
                a, b, level, models = parts(p)
                value, slope = self.loss(models)
                weights = slope[:, :-1].reshape(tasks, width)
                value += strength * (np.vdot(a, a) + np.vdot(b, b)) / 2 + np.vdot(level, level) / 20
                slopes = weights @ b.T + strength * a, a.T @ weights + strength * b, slope[:, -1:] + level / 10
                return value, np.concatenate([part.ravel() for part in slopes])

            start = 0.1 * np.random.default_rng(0).normal(size=(tasks + width) * rank + tasks * scores)
            yield parts(_minimiser(penalised, start))[-1]


def _minimiser(penalised: Penalised, start: np.ndarray) -> np.ndarray:
    def flat(point):
        value, slope = penalised(point.reshape(start.shape))
        return value, slope.ravel()

    options = {"maxiter": 300, "ftol": 1e-7}
    return minimize(flat, start.ravel(), jac=True, method="L-BFGS-B", options=options).x.reshape(start.shape)
