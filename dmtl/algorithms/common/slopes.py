"""The gradients of all tasks where every penalised parameter is 0: they determine the scale of relative strengths.

A relative strength is the weight of a penalty, given as a multiple of a reference value that depends on the data.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

import numpy as np

from dmtl.algorithms.consensus.extrema import compute_robust_maximum
from dmtl.core._component import Component
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.strengths import is_relative, resolve_relative_strengths
from dmtl.core.types import Mat, Task, Vec

_DIFFERENCE_STEP = 1e-4
"""The length of the step over which a difference of gradients estimates the curvature."""

P = TypeVar("P", bound=Component)


def compute_null_gradient(task: Task) -> Vec:
    """Return the gradient (d - k,) of the loss at the null model, without the entries of the k intercepts.

    In the null model, all parameters are 0 except the intercepts, which minimise the loss.
    """
    from dmtl.algorithms.common.refit import refit_intercepts

    return task.grad(refit_intercepts(task, np.zeros(task.dim)))[: task.dim - task.intercepts]


def descend_from_null_model(task: Task) -> Vec:
    """Return the weights (d - k,) after one gradient step from the null model, which has only intercepts.

    The step has the length that minimises a quadratic approximation of the loss.
    """
    from dmtl.algorithms.common.refit import refit_intercepts

    w = refit_intercepts(task, np.zeros(task.dim))
    g = task.grad(w)
    g[task.dim - task.intercepts :] = 0
    gradient_norm = float(np.linalg.norm(g))
    if not (gradient_norm and np.isfinite(gradient_norm)):
        return g[: task.dim - task.intercepts]
    step = _DIFFERENCE_STEP / gradient_norm * g
    curvature = float((task.grad(w + step) - task.grad(w - step)) @ step) / (2 * _DIFFERENCE_STEP**2)
    return -g[: task.dim - task.intercepts] / max(curvature, np.finfo(np.float64).eps)


def stack_task_vectors(vectors: Sequence[Vec]) -> Mat:
    """Return one vector per task as the columns of a matrix (d - k, n).

    Raise a ConfigError if the vectors differ in length or are not finite.
    """
    for rank, vector in enumerate(vectors):
        if len(vector) != len(vectors[0]):
            raise CompatibilityError(
                f"rank {rank} has {len(vector)} parameters with a penalty and rank 0 has {len(vectors[0])}. "
                f"Give all ranks data with the same columns and classes."
            )
        if not np.isfinite(vector).all():
            raise ConfigError(
                f"a strength is relative to the gradients of all tasks, and that of rank {rank} is not finite. "
                f"Give a number, or data of usual size."
            )
    return np.stack(vectors, axis=1)


def compute_null_gradients(tasks: Iterable[Task]) -> Mat:
    """Return the gradients of all tasks at their null models, as the columns of a matrix (d - k, n)."""
    with np.errstate(all="ignore"):
        return stack_task_vectors([compute_null_gradient(task) for task in tasks])


def resolve_method_strengths(
    method: P, map_over_tasks: Callable[[Callable[[Task], Vec]], Sequence[Vec]], robust: bool = True
) -> P:
    """Return the method with every relative strength replaced by a number.

    ``map_over_tasks`` applies a function to the tasks of all ranks. With ``robust``, the vector of an outlying task is
    shortened to the length of the longest other vector, because it would otherwise determine every strength.
    """
    if not is_relative(method):
        return method

    def columns(function: Callable[[Task], Vec]) -> Mat:
        """Return the ``function`` of each task as a column. With ``robust``, outlying columns are shortened."""
        columns = stack_task_vectors(map_over_tasks(function))
        lengths = np.hypot.reduce(columns.astype(np.float64), axis=0, initial=0.0)  # no square can overflow
        max_length = compute_robust_maximum(lengths.tolist())
        return (
            columns * np.where(lengths > max_length, max_length / lengths, 1).astype(columns.dtype)
            if robust
            else columns
        )

    with np.errstate(all="ignore"):
        return resolve_relative_strengths(
            method, columns(compute_null_gradient), lambda: columns(descend_from_null_model)
        )
