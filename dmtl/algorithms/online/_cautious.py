"""Gradient steps that are shortened where they would raise the loss, which makes them safe for features of any scale.

This also holds for steps on a single row.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.schedules import Schedule, evaluate_schedule, is_limit
from dmtl.core.types import Task, Vec, View

__all__ = ["find_step_factor"]

_MAX_TRIES = 50
_MIN_FACTOR = 1e-12
"""The smallest factor by which one try multiplies the length of a step."""


def find_step_factor(
    schedule: Schedule, x: Vec, g: Vec, direction: Vec, task: Task, view: View, round_offset: int = 0
) -> float:
    """Return the factor, at most 1, that keeps the step -eta ``direction`` (d,) from ``x`` from raising the loss.

    It is 1 unless the schedule is a limit, as in '<=0.1'. ``g`` (d,) is the gradient at ``x`` on the rows of the round,
    the same as those on which losses are compared. The next try is the minimiser of the parabola with the two known
    losses and the slope at ``x``, which is exact for least squares.
    """
    if not is_limit(schedule):
        return 1.0
    eta, slope, factor = evaluate_schedule(schedule, view.round + round_offset), float(g @ direction), 1.0
    for _ in range(_MAX_TRIES):
        old_loss, new_loss = task.losses(np.stack((x, x - eta * factor * direction)), view.batch(round_offset)).tolist()
        # Within rounding the step is as good as any.
        if new_loss - old_loss <= 8 * float(np.finfo(x.dtype).eps) * abs(old_loss):
            break
        expected_decrease = eta * factor * slope
        factor *= (
            max(expected_decrease / (2 * (new_loss - old_loss + expected_decrease)), _MIN_FACTOR)
            if np.isfinite(new_loss)
            else _MIN_FACTOR
        )
    return factor
