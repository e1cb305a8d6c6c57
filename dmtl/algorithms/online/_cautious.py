"""Steps that are shortened where they would raise the loss: safe on features of any scale, one row at a time too."""

from __future__ import annotations

import numpy as np

from dmtl.core.schedules import Schedule, is_limit, rate
from dmtl.core.types import Task, Vec, View

__all__ = ["share"]

_TRIES = 50
_LEAST = 1e-12
"""smallest factor by which one try shortens a step"""


def share(schedule: Schedule, x: Vec, g: Vec, direction: Vec, task: Task, view: View, round_offset: int = 0) -> float:
    """Return by how much to shorten the step -eta ``direction`` (d,) from ``x``, a factor of at most 1.

    It is 1 unless the schedule is a limit, as in '<=0.1'. ``g`` (d,) is the gradient at ``x`` on the rows of the round,
    the same as those on which losses are compared. The next try is the minimiser of the parabola through what is known,
    which is exact for least squares.
    """
    if not is_limit(schedule):
        return 1.0
    eta, slope, factor = rate(schedule, view.round + round_offset), float(g @ direction), 1.0
    for _ in range(_TRIES):
        before, after = task.losses(np.stack((x, x - eta * factor * direction)), view.batch(round_offset)).tolist()
        # Within rounding the step is as good as any.
        if after - before <= 8 * float(np.finfo(x.dtype).eps) * abs(before):
            break
        fall = eta * factor * slope
        factor *= max(fall / (2 * (after - before + fall)), _LEAST) if np.isfinite(after) else _LEAST
    return factor
