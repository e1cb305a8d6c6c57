"""The gradients of all tasks where every penalised parameter is 0: they determine the scale of relative strengths."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

import numpy as np

from dmtl.algorithms.common.recentred import recentred
from dmtl.algorithms.consensus.typical import largest_typical
from dmtl.core._component import Component
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.strengths import absolute, is_relative
from dmtl.core.types import Mat, Task, Vec

__all__ = ["descent", "in_numbers", "slope", "slopes", "stacked"]

_SHORT = 1e-4
"""length of the step whose change of the gradient gives the curvature"""

P = TypeVar("P", bound=Component)


def slope(task: Task) -> Vec:
    """Return the gradient of the loss without the rows of intercepts, (d - k,).

    It is taken where all parameters are 0 but the k intercepts, which minimise the loss.
    """
    return task.grad(recentred(task, np.zeros(task.dim)))[: task.dim - task.intercepts]


def descent(task: Task) -> Vec:
    """Return the model after one step down that slope, (d - k,), of the length at which a quadratic loss is least."""
    w = recentred(task, np.zeros(task.dim))
    g = task.grad(w)
    g[task.dim - task.intercepts :] = 0
    size = float(np.linalg.norm(g))
    if not (size and np.isfinite(size)):
        return g[: task.dim - task.intercepts]
    step = _SHORT / size * g
    curvature = float((task.grad(w + step) - task.grad(w - step)) @ step) / (2 * _SHORT**2)
    return -g[: task.dim - task.intercepts] / max(curvature, np.finfo(np.float64).eps)


def stacked(task_slopes: Sequence[Vec]) -> Mat:
    """Return the slopes of all tasks, (d - k, n); raise a ConfigError if they differ in length or are not finite."""
    for rank, each in enumerate(task_slopes):
        if len(each) != len(task_slopes[0]):
            raise CompatibilityError(
                f"rank {rank} has {len(each)} parameters with a penalty and rank 0 has {len(task_slopes[0])}. "
                f"Give all ranks data with the same columns and classes."
            )
        if not np.isfinite(each).all():
            raise ConfigError(
                f"a strength is relative to the gradients of all tasks, and that of rank {rank} is not finite. "
                f"Give a number, or data of usual size."
            )
    return np.stack(task_slopes, axis=1)


def slopes(tasks: Iterable[Task]) -> Mat:
    """Return the slopes of all tasks, as ``stacked``."""
    with np.errstate(all="ignore"):
        return stacked([slope(task) for task in tasks])


def in_numbers(method: P, of_all: Callable[[Callable[[Task], Vec]], Sequence[Vec]], robust: bool = True) -> P:
    """Return a method with every relative strength as a number; ``of_all`` applies a function to all ranks' tasks.

    ``robust``: an outlier counts as if it were as long as the longest of the others, or it would set every strength.
    """
    if not is_relative(method):
        return method

    def columns(function: Callable[[Task], Vec]) -> Mat:
        columns = stacked(of_all(function))
        lengths = np.hypot.reduce(columns.astype(np.float64), axis=0, initial=0.0)  # no square can overflow
        most = largest_typical(lengths.tolist())
        return columns * np.where(lengths > most, most / lengths, 1).astype(columns.dtype) if robust else columns

    with np.errstate(all="ignore"):
        return absolute(method, columns(slope), lambda: columns(descent))
