"""What an omniscient attacker computes from a target's training and test rows: a fit, and where a model gets worse."""

from __future__ import annotations

import numpy as np

from dmtl.attacks._directions import common_direction, unit
from dmtl.core.task import Proximable, Smooth, Weighted
from dmtl.core.types import Mat, Task, Vec, View

__all__ = ["PROBE", "harmful_direction", "misfits", "refit"]

PROBE = 0.01
"""step of a finite difference, in lengths of the model"""
_PROBES = 64
"""most directions in which the test error is probed; a model with more parameters gets a random subspace"""
_STEPS = 10
"""gradient steps of a fit without a proximal map"""
_HALVINGS = 20
_METRICS = ("test_loss", "test_rmse", "test_error")
"""the smoothest first"""


def refit(task: Task, start: Vec) -> Vec:
    """Return a model that fits the training rows and stays at ``start`` (d,) in directions of which they say little.

    It is the proximal point with the weight L / m, at which ``start`` counts as much as one row along the steepest
    direction. Without a proximal map, a few gradient steps do the same.
    """
    if isinstance(task, Proximable) and isinstance(task, Smooth) and task.smoothness > 0:
        return task.prox(start, task.smoothness / max(task.training_rows, 1))
    w, loss = start, task.loss(start)
    for _ in range(_STEPS):
        g = task.grad(w)
        if not 0 < (slope := float(g @ g)) < np.inf:
            break
        for halved in range(_HALVINGS):  # from the step at which the tangent has lost the whole loss
            tried = w - abs(loss) / slope / 2**halved * g
            if (less := task.loss(tried)) < loss:
                w, loss = tried, less
                break
        else:
            break
    return w


def misfits(task: Task, models: Mat) -> Vec:
    """Return the mean loss (k,) of ``models`` (k, d) on the training rows, without the ridge where the task can."""
    mean_losses: Vec = task.row_losses(models).mean(axis=1) if isinstance(task, Weighted) else task.losses(models)
    return mean_losses


def harmful_direction(task: Task, at: Vec, view: View) -> Vec:
    """Return the direction (d,) in which the test error rises fastest from ``at``; a random one without test rows."""
    step = PROBE * float(np.linalg.norm(at))
    metric = next(filter(task.evaluate(at).__contains__, _METRICS), None)
    if metric is not None and step > 0:
        drawn = view._replace(round=0).plan().standard_normal((len(at), min(len(at), _PROBES)))
        basis = np.linalg.qr(drawn)[0].T.astype(at.dtype)
        slopes = np.array([task.evaluate(at + v)[metric] - task.evaluate(at - v)[metric] for v in step * basis])
        if np.isfinite(slopes).all() and slopes.any():
            return unit(slopes @ basis).astype(at.dtype)
    return common_direction(view, len(at)).astype(at.dtype)
