"""APFL: each rank mixes a personal model with the shared one, and learns the share."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.local_steps.steps import (
    check_training,
    choose_common_step_size,
    count_local_steps,
    run_sgd,
    shorten_step_size,
)
from dmtl.algorithms.one_model.diffusion import AdaptThenCombine
from dmtl.core.checks import check_non_negative, check_positive_share
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.types import Task, Vec, View


class State(NamedTuple):
    """The mixture, its personal part and the shared model."""

    x: Vec
    """(d,) The model, which is the mixture alpha v + (1 - alpha) w of the personal part and the shared model w."""
    v: Vec
    """(d,) The personal part."""
    psi: Vec
    """(d,) The shared model after local training, which is sent."""
    alpha: float
    """The share of the personal part."""


@dataclass(frozen=True, slots=True)
class APFL(AdaptThenCombine[State]):
    r"""APFL by gossip: the model of a rank is a mixture of a personal and the shared one, in a learned share.

    Problem: min over v_k and alpha_k in [0, 1] of f_k(alpha_k v_k + (1 - alpha_k) w) + strength / 2 |v_k - w|^2 for
    each rank k, w the shared model of 'fedavg-gossip'.
    Update: w_k = sum_l a_lk psi_l;  alpha_k+ = alpha_k - mu <grad f_k(m), v_k - w_k> / |v_k - w_k|^2, held in [0, 1],
    m = alpha_k v_k + (1 - alpha_k) w_k the mixture;  v_k+ = v_k after K steps v - mu (alpha_k grad f_k(m) +
    strength (v - w_k));  psi_k = w_k after K steps on f_k. The screen computes the sum, so the method works with every
    screen.
    Differences from the paper: neighbours average in place of a server; alpha moves once in a round, and its step is
    divided by |v - w|^2, which makes it that of a gradient step from w to v, whatever the scale of the models. The
    strength is ours: without it the mixture of a convex task tends to the minimiser of f_k alone, and what its rows do
    not determine is lost.

    Message: psi, f = 1.
    Deng, Kamani and Mahdavi, "Adaptive personalized federated learning", 2020.
    """

    strength: float = 0.03
    """weight of the distance of v from the shared model, at least 0; 0: as in the paper"""
    share: float = 0.5
    """alpha at the start, above 0 and at most 1"""
    epochs: int = 1
    """passes over the local rows in a round for each of the two models, at least 1"""
    steps: int | None = None
    """K, local steps in a round for each of the two models, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """mu by rounds; default: 1 / L for the shared model, and 1 / L_k for the mixture"""
    smoothness: float | None = None
    """L; default: the largest Lipschitz constant of all ranks, on which they agree before the first step"""

    common_step: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'apfl' step_size")
        check_non_negative("apfl", "strength", self.strength)
        check_training("apfl", self.epochs, self.steps)
        check_positive_share("apfl", "share", self.share)

    def with_smoothness(self, smoothness: float) -> APFL:
        """Return the method with that Lipschitz constant for the shared model."""
        return replace(self, smoothness=smoothness)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the share of the personal part."""
        return {"share": state.alpha}

    def adapt(self, x: Vec, state: State | None, task: Task, view: View, ahead: int) -> State:
        """Take a step of the share, and local steps on the personal and the shared model. Both start at ``x``."""
        w, v, alpha = (x, x, self.share) if state is None else (x, state.v, state.alpha)
        rng = view.batch(ahead)
        target_round = view.round + ahead
        step_count = count_local_steps(task, view, self.epochs, self.steps)
        mu, difference = compute_step_size(self.step_size, target_round, task), v - w
        if squared_distance := float(difference @ difference):
            slope = float(task.grad(w + alpha * difference, rng) @ difference)
            alpha = float(np.clip(alpha - mu * slope / squared_distance, 0, 1))
        mu = shorten_step_size(mu, self.strength)
        for _ in range(step_count):
            v = v - mu * (alpha * task.grad(w + alpha * (v - w), rng) + self.strength * (v - w))
        shared_model = run_sgd(
            task.grad, w, rng, choose_common_step_size(self.step_size, target_round, task, self.smoothness), step_count
        )
        return State(w + alpha * (v - w), v, shared_model, alpha)
