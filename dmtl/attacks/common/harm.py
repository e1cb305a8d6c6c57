"""Fits and harmful directions that an omniscient attacker computes from a target's training and test rows.

A target is a rank to which the attacker sends, and the colluders are the Byzantine ranks.
"""

from __future__ import annotations

import numpy as np

from dmtl.attacks.common.directions import draw_common_direction, normalise_vector
from dmtl.core.task import Proximable, Smooth, Weighted
from dmtl.core.types import Mat, Task, Vec, View

PROBE_STEP = 0.01
"""The step of a finite difference, relative to the norm of the model."""
_MAX_PROBES = 64
"""The maximum number of directions in which the test error is probed. Larger models get a random subspace."""
_STEPS = 10
"""The number of gradient steps of a fit for a task without a proximal map."""
_HALVINGS = 20
_METRICS = ("test_loss", "test_rmse", "test_error")
"""The test metrics in order of preference, with the smoothest first."""


def refit_model(task: Task, start: Vec) -> Vec:
    """Return a model that fits the training rows and stays near ``start`` (d,) where the rows do not determine it.

    It is the proximal point with the weight L / m, for the smoothness L and m training rows, so that ``start`` counts
    as much as one row along the steepest direction. For a task without a proximal map, a few gradient steps have the
    same effect.
    """
    if isinstance(task, Proximable) and isinstance(task, Smooth) and task.smoothness > 0:
        return task.prox(start, task.smoothness / max(task.training_rows, 1))
    w, loss = start, task.loss(start)
    for _ in range(_STEPS):
        g = task.grad(w)
        if not 0 < (slope := float(g @ g)) < np.inf:
            break
        for halvings in range(_HALVINGS):  # Backtrack from the step at which the linearised loss is zero.
            candidate = w - abs(loss) / slope / 2**halvings * g
            if (candidate_loss := task.loss(candidate)) < loss:
                w, loss = candidate, candidate_loss
                break
        else:
            break
    return w


def compute_training_losses(task: Task, models: Mat) -> Vec:
    """Return the mean training loss (k,) of ``models`` (k, d), without the ridge term if the task can omit it."""
    mean_losses: Vec = task.row_losses(models).mean(axis=1) if isinstance(task, Weighted) else task.losses(models)
    return mean_losses


def find_harmful_direction(task: Task, model: Vec, view: View) -> Vec:
    """Return the unit direction (d,) in which the test error rises fastest from ``model``.

    If that direction cannot be measured, as without test rows, the result is the colluders' common random direction.
    """
    step = PROBE_STEP * float(np.linalg.norm(model))
    metric = next(filter(task.evaluate(model).__contains__, _METRICS), None)
    if metric is not None and step > 0:
        gaussian_matrix = view._replace(round=0).plan().standard_normal((len(model), min(len(model), _MAX_PROBES)))
        basis = np.linalg.qr(gaussian_matrix)[0].T.astype(model.dtype)
        slopes = np.array([task.evaluate(model + v)[metric] - task.evaluate(model - v)[metric] for v in step * basis])
        if np.isfinite(slopes).all() and slopes.any():
            return normalise_vector(slopes @ basis).astype(model.dtype)
    return draw_common_direction(view, len(model)).astype(model.dtype)
