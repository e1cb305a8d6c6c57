"""What an omniscient attacker computes from a target's data: the minimiser of its loss, and where that loss is flat."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from numpy.typing import DTypeLike

from dmtl.attacks._directions import unit
from dmtl.attacks.omniscient import Knowledge
from dmtl.core.task import Proximable, Smooth
from dmtl.core.types import Mat, Task, Vec, View

__all__ = ["TargetVectors", "flattest_direction", "minimiser"]

PROXIMAL_STEPS = 30
"""Most proximal steps; few are needed, as the proximal term is weak."""
GRADIENT_STEPS = 1000
"""Steps where the task has no proximal map."""
POWER_STEPS = 40
"""Steps of the power iteration that finds a flat direction."""


class TargetVectors(NamedTuple):
    """A vector for each target, computed from its data before round 0."""

    rows: Mat
    """(k_out, d), 0 for a Byzantine target"""

    @classmethod
    def of(cls, view: View, known: Knowledge, compute: Callable[[Task], Vec]) -> TargetVectors:
        """Call ``compute`` on the task of every honest target."""
        dtype = view.weights.dtype
        by_rank = {rank: compute(known.task(rank)) for rank in view.targets if rank not in known.byzantine}
        none = np.zeros(len(next(iter(by_rank.values()), ())), dtype)
        rows = np.array([by_rank.get(rank, none) for rank in view.targets], dtype)
        return cls(rows.reshape(len(view.targets), len(none)))


def minimiser(task: Task, dtype: DTypeLike) -> Vec:
    """Return the minimiser (d,) of a task's loss, as near as a bounded number of steps comes to it."""
    start = np.zeros(task.dim, dtype)
    return _proximal_point(task, start) if isinstance(task, Proximable) else _gradient_descent(task, start)


def _proximal_point(task: Proximable, w: Vec) -> Vec:
    """Iterate w+ = prox(w), with a proximal term that is as weak as rounding allows."""
    eps = float(np.finfo(w.dtype).eps)
    for _ in range(PROXIMAL_STEPS):
        after = task.prox(w, _smoothness(task) * eps**0.5)
        moved, w = float(np.linalg.norm(after - w)), after
        if moved <= eps**0.5 * float(np.linalg.norm(w)):  # steps shrink, so the remaining distance is shorter still
            break
    return w


def _gradient_descent(task: Task, w: Vec) -> Vec:
    """Return the best of many (sub)gradient steps; without a smoothness their length is 1 / sqrt(1 + t)."""
    best, least = w, task.loss(w)
    for t in range(GRADIENT_STEPS):
        g = task.grad(w)
        length = float(np.linalg.norm(g))
        if length == 0:
            break
        step = 1 / task.smoothness if isinstance(task, Smooth) else 1 / (length * (1 + t) ** 0.5)
        w = (w - step * g).astype(w.dtype)
        loss = task.loss(w)
        if loss < least:
            best, least = w, loss
    return best


def flattest_direction(task: Task, at: Vec, start: Vec) -> Vec:
    """Return the part of ``start`` (d,) along which the loss rises least around its minimiser ``at``, of length 1.

    It is a power iteration on the inverse Hessian, through proximal maps, or on I - H / L, through gradients.
    """
    if not isinstance(task, Proximable | Smooth):
        return unit(start.astype(at.dtype))
    reach = 0.01 * (1 + float(np.linalg.norm(at)))
    v = unit(start.astype(at.dtype))
    for _ in range(POWER_STEPS):
        if isinstance(task, Proximable):
            v = task.prox(at + reach * v, 0.01 * _smoothness(task)) - at
        elif isinstance(task, Smooth):
            v = v - (task.grad(at + reach * v) - task.grad(at)) / (reach * task.smoothness)
        v = unit(v)
    return v


def _smoothness(task: Task) -> float:
    return task.smoothness if isinstance(task, Smooth) else 1.0
