"""Divisors of gradients and lengths of directions, so that the scale of a loss does not decide on task weights."""

from __future__ import annotations

from typing import Literal, NamedTuple, get_args

import numpy as np

from dmtl.core.errors import unknown
from dmtl.core.types import Mat, Task, Vec, View

__all__ = [
    "STEEPEST",
    "Normalise",
    "Slope",
    "check_normalise",
    "null_loss",
    "rescaled",
    "slope",
    "towards_mean",
    "units",
]

Normalise = Literal["none", "l2", "loss", "loss+"]
"""1, the gradient's length, the loss, or the product of both"""

STEEPEST = 10.0
"""largest squared length of a gradient at the start, in units of its loss, as a multiple of the median; and largest
Lipschitz constant in these units"""


class Slope(NamedTuple):
    """A task's gradient and its divisor."""

    g: Vec
    """(d,)"""
    scale: float
    """c, in the precision of messages"""


def check_normalise(method: str, normalise: str) -> None:
    """Raise ConfigError for an unknown normaliser."""
    if normalise not in get_args(Normalise):
        raise unknown(f"normalise of '{method}'", normalise, get_args(Normalise))


def slope(normalise: str, x: Vec, part: slice, task: Task, view: View, round_offset: int) -> Slope:
    """Return the gradient at ``x`` (d,), on the batch ``round_offset`` rounds later, and its divisor.

    The length is that of the ``part`` from which task weights are computed.
    """
    loss = task.loss(x, view.batch(round_offset)) if normalise in ("loss", "loss+") else 1.0
    g = task.grad(x, view.batch(round_offset))
    length = float(np.linalg.norm(g[part])) if normalise in ("l2", "loss+") else 1.0
    scale = float(x.dtype.type(loss * length))
    return Slope(g, scale if scale > 0 and np.isfinite(scale) else 1.0)


def rescaled(alpha: Vec, scales: Vec) -> Vec:
    """Return the weights (T,) of the gradients, with sum 1, from those of the gradients over ``scales`` (T,)."""
    weights = alpha / scales
    normalised: Vec = weights / weights.sum()
    return normalised


def null_loss(task: Task) -> float:
    """Return the loss of parameters 0, by which others are measured; 1 where that is no measure."""
    loss = float(task.loss(np.zeros(task.dim)))
    return loss if loss > 0 and np.isfinite(loss) else 1.0


def units(losses: Vec, squares: Vec) -> Vec:
    """Return the units (T,) of the tasks' losses, with harmonic mean 1, from those of parameters 0.

    ``squares`` (T,) are the squared lengths of the first gradients over these ``losses``. A task of one row whose
    target happens to be nearly 0 has a tiny loss there. In units of it the task would outweigh all others, and steps
    would be so short that nobody learns. So a task whose gradient is far longer than most has a larger unit.
    """
    typical = float(np.median(squares))
    raw_units = losses * np.maximum(1.0, squares / (STEEPEST * typical)) if typical > 0 else losses
    scaled: Vec = raw_units * np.mean(1 / raw_units)
    return scaled


def towards_mean(alpha: Vec, gram: Mat) -> Vec:
    """Return the weights times a number, so that the direction u has the length of the mean gradient's part along it.

    ``gram`` (T, T) are the inner products of the gradients g_t. Then <g, u> = |u|^2 for their mean g. So with a step of
    1 / L the mean loss falls by at least |u|^2 / (2 L), whatever the lengths that a method gives to directions.
    """
    slopes = gram @ alpha
    square = float(alpha @ slopes)
    scaled: Vec = alpha * (max(float(slopes.mean()), 0.0) / square if square > 0 else 0.0)
    return scaled
