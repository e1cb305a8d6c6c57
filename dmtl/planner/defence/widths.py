"""Measure the bounds that are a distance from the locally trained model, and find out whether they are vacuous.

A method that limits the force of its neighbours ends within the radius r = force / curvature of that model, and a
screen that stays near that model (its anchor) may be given its radius. If r exceeds the norm of the model, the ball
contains the zero model too, so the bound is true but useless.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf
from typing import NamedTuple

import numpy as np

from dmtl.core.task import Proximable, Task
from dmtl.core.types import Vec
from dmtl.planner.building.rank_tasks import RankTasks

_PROXIMAL_FRACTION = 0.01
"""A negligible weight for the proximal term, as a fraction of the smallest curvature."""


class Ball(NamedTuple):
    """The ball around one rank's locally trained model in which a bound keeps the model of that rank."""

    rank: int
    radius: float
    norm: float
    """The norm of the local model without its intercepts, which depend on the targets' mean; 0 if it is not known."""

    @property
    def relative_radius(self) -> float:
        """The radius divided by the norm. The bound is vacuous if this ratio is at least 1."""
        return self.radius / self.norm if self.radius < inf and self.norm > 0 else inf


def measure_balls(
    tasks: RankTasks,
    ranks: Collection[int],
    find_radius: Callable[[int, Task], float],
    find_curvature: Callable[[Task], float],
) -> list[Ball]:
    """Return the balls of these ranks, in descending order of their relative radius. The call is collective."""

    def measure_ball(rank: int) -> list[Vec]:
        task = tasks.get(rank)  # Every rank builds its task, because that may gather the common scale.
        if rank not in ranks:
            return [np.zeros(2)]
        curvature = find_curvature(task)
        return [np.array([find_radius(rank, task), _measure_norm(task, curvature) if curvature > 0 else 0.0])]

    measurements = tasks.allgather("bound", measure_ball)
    balls = [Ball(rank, *map(float, np.abs(measurements[rank][0]))) for rank in ranks]
    return sorted(balls, key=lambda ball: -ball.relative_radius)


def _measure_norm(task: Task, curvature: float) -> float:
    """Return the norm of the model that minimises the task's loss, without its intercepts."""
    from dmtl.attacks.minimisers import find_minimiser

    local_model = (
        task.prox(np.zeros(task.dim), _PROXIMAL_FRACTION * curvature)
        if isinstance(task, Proximable)
        else find_minimiser(task, float)
    )
    return float(np.linalg.norm(local_model[: task.dim - task.intercepts]))
