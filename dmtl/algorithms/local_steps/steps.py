"""Several gradient steps on local data between two exchanges, each on the next mini-batch."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, step_size
from dmtl.core.types import Task, Vec, View

__all__ = [
    *("EPSILON", "MOST_STEPS", "Gradient", "Moments", "Training", "adam"),
    *("check_strength", "check_training", "common_step", "descent", "near", "shorter", "steady_adam", "steps_of"),
]

MOST_STEPS = 1_000_000
"""largest number of local steps, epochs or sweeps between two exchanges"""

BETAS, EPSILON = (0.9, 0.999), 1e-8
"""Adam's weights of earlier gradients and of their squares, and what is added to the root of the latter"""

Gradient = Callable[[Vec, np.random.Generator | None], Vec]
"""(w, rng) -> gradient (d,); each call with the same generator draws the next batch"""


class Training(NamedTuple):
    """Settings of local training."""

    step_size: Schedule | None
    epochs: int
    steps: int | None
    momentum: float = 0.0
    weight_decay: float = 0.0
    proximal: float = 0.0
    """weight of the proximal term"""

    def after(self, w: Vec, task: Task, view: View, round_offset: int) -> Vec:
        """Return the model (d,) after training from ``w`` on f + proximal / 2 |. - w|^2 + weight_decay / 2 |.|^2.

        ``round_offset`` is 0 before round 0, and 1 in a round, which trains for the next. The momentum starts at zero.
        """
        mu = step_size(self.step_size, view.round + round_offset, task, self.weight_decay + self.proximal)
        if not mu:
            return w
        count = steps_of(task, view, self.epochs, self.steps)
        gradient = near(task, w, self.proximal, self.weight_decay)
        return descent(gradient, w, view.batch(round_offset), mu, count, self.momentum)


def common_step(schedule: Schedule | None, round: int, task: Task, smoothness: float | None) -> float:
    """Return a schedule's value, or for None 1 / ``smoothness``; where that is None too, the local 1 / L.

    For what ranks learn together beside something of their own: ``smoothness`` is the largest constant of all ranks.
    """
    return 1 / smoothness if schedule is None and smoothness else step_size(schedule, round, task)


def shorter(mu: float, strength: float) -> float:
    """Return the step for a loss with ``strength`` / 2 |w - anchor|^2 added: 1 / (L + strength) for mu = 1 / L."""
    return mu / (1 + mu * strength)


def steps_of(task: Task, view: View, epochs: int, steps: int | None) -> int:
    """Return the number of local steps: ``steps``, or if None those of ``epochs``.

    An epoch has ceil(rows / batch) steps, and one step on full batches.
    """
    if steps is not None:
        return steps
    return epochs * (task.batches if view.stochastic else 1)


def near(task: Task, anchor: Vec, proximal: float, decay: float = 0.0) -> Gradient:
    """Return the gradient of the task's loss + proximal / 2 |w - anchor|^2 + decay / 2 |w|^2."""
    if not (proximal or decay):
        return task.grad
    return lambda w, rng: task.grad(w, rng) + proximal * (w - anchor) + decay * w


def descent(
    gradient: Gradient, w: Vec, rng: np.random.Generator | None, mu: float, steps: int, momentum: float = 0.0
) -> Vec:
    """Return ``w`` (d,) after ``steps`` of v+ = momentum v + gradient, w+ = w - mu v, with v = 0 at the start."""
    v = w
    for step in range(steps):
        grad = gradient(w, rng)
        v = momentum * v + grad if momentum and step else grad
        w = w - mu * v
    return w


class Moments(NamedTuple):
    """What Adam knows of earlier gradients."""

    mean: Vec
    """(d,) their falling mean; (0,) where Adam is not used"""
    square: Vec
    """(d,) that of their squares"""
    steps: int
    """how many there were"""


def adam(
    gradient: Gradient,
    w: Vec,
    rng: np.random.Generator | None,
    mu: float,
    steps: int,
    decay: float,
    known: Moments,
    epsilon: float = EPSILON,
) -> tuple[Vec, Moments]:
    """Return ``w`` (d,) after ``steps`` of Adam with a weight decay apart from the gradient, and what it then knows.

    Kingma and Ba, ICLR 2015; Loshchilov and Hutter, "Decoupled weight decay regularization", ICLR 2019.
    """
    mean, square, count = known
    for _ in range(steps):
        grad = gradient(w, rng)
        count += 1
        mean = BETAS[0] * mean + (1 - BETAS[0]) * grad
        square = BETAS[1] * square + (1 - BETAS[1]) * grad * grad
        size = np.sqrt(square / (1 - BETAS[1] ** count)) + epsilon
        w = (1 - mu * decay) * w - mu / (1 - BETAS[0] ** count) * mean / size
    return w, Moments(mean, square, count)


def steady_adam(
    gradient: Gradient, w: Vec, rng: np.random.Generator | None, length: float, steps: int, known: Moments
) -> tuple[Vec, Moments]:
    """Return ``w`` (d,) after ``steps`` of Adam that come to rest, and what it then knows.

    The squares are the largest so far and no mean, so that steps do not grow as gradients vanish. ``length`` is the
    step per gradient for the coordinate with the largest one: others, whose gradients are smaller, take longer steps.
    """
    mean, square, count = known
    for _ in range(steps):
        grad = gradient(w, rng)
        count += 1
        mean = BETAS[0] * mean + (1 - BETAS[0]) * grad
        square = np.maximum(square, grad * grad)
        size = np.sqrt(square)
        w = w - length / (1 - BETAS[0] ** count) * size.max() * mean / np.maximum(size, np.finfo(size.dtype).tiny)
    return w, Moments(mean, square, count)


def check_strength(name: str, strength: float) -> None:
    """Raise ConfigError for a strength out of range."""
    if not (math.isfinite(strength) and strength >= 0):
        raise ConfigError(f"'{name}' has strength={strength}. It must be a finite number of at least 0.")


def check_training(name: str, epochs: int, steps: int | None, momentum: float = 0.0, weight_decay: float = 0.0) -> None:
    """Raise ConfigError for settings out of range."""
    for key, value in (("epochs", epochs), ("steps", steps)):
        if value is not None and not 1 <= value <= MOST_STEPS:
            raise ConfigError(f"'{name}' has {key}={value}. It must be at least 1 and at most {MOST_STEPS:,}.")
    if not 0 <= momentum < 1:
        raise ConfigError(f"'{name}' has momentum={momentum}. momentum is a share, at least 0 and below 1.")
    if not (math.isfinite(weight_decay) and weight_decay >= 0):
        raise ConfigError(f"'{name}' has weight_decay={weight_decay}. It must be a finite number of at least 0.")
