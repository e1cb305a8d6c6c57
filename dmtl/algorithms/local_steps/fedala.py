"""FedALA: each rank learns, for each parameter, how much of the average it takes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.local_steps.steps import (
    check_training,
    count_local_steps,
    make_proximal_gradient,
    run_sgd,
    shorten_step_size,
)
from dmtl.core.checks import check_at_least, check_non_negative
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.types import Algorithm, Inbox, Mix, Task, Vec, View


class State(NamedTuple):
    """The model, the trained model and the weights."""

    x: Vec
    """(d,) The model, which lies between the local model and the average."""
    psi: Vec
    """(d,) The model after local training, which is sent."""
    weights: Vec
    """(d,) The share of the average in each parameter."""


@dataclass(frozen=True, slots=True)
class FedALA(Algorithm[State]):
    r"""FedALA by gossip: before local training a rank takes from the average what lowers its own loss.

    Problem: min F_k(x_k) = f_k(x_k) + strength / 2 |x_k - m_k|^2 for each rank k, m_k the average of the models nearby.
    Update: m_k = sum_l a_lk psi_l;  x_k = psi_k + W_k (m_k - psi_k), with weights W_k in [0, 1] of each parameter of
    the last ``layers`` layers, and 1 in the layers before them;  psi_k+ = x_k after local steps on F_k.
    The weights are learned by ``weight_steps`` projected gradient steps on F_k(x_k) in each round, and kept for the
    next: W+ = W - mu grad F_k(x) / (m - psi), held in [0, 1]. So x takes a plain gradient step of mu that cannot leave
    the box between the local model and the average, whatever the scales of both. The screen computes the average.
    A task without named layers has weights for all parameters.
    Differences from the paper: neighbours average in place of a server. Its step of the weights is not divided by
    (m - psi)^2, and so depends on the scale of the models; its weights are learned until convergence in the first round
    and in one pass over a part of the rows later. The strength is ours: without it the model of a convex task tends to
    the minimiser of f_k alone, and what its rows do not determine is lost.

    Message: psi, f = 1.
    Zhang, Hua, Wang, Song, Xue, Ma and Guan, "FedALA: adaptive local aggregation for personalized federated learning",
    AAAI 2023.
    """

    strength: float = 0.03
    """weight of the distance from the average, at least 0; 0: as in the paper"""
    layers: int = 1
    """number of the last layers that have weights, at least 1; the layers before them take the average as it is"""
    weight_steps: int = 1
    """gradient steps on the weights in a round, at least 1; neural networks gain from more, such as 20"""
    epochs: int = 1
    """passes over the local rows in a round, at least 1"""
    steps: int | None = None
    """local steps in a round, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """mu by rounds; default: 1 / L_k, L_k the Lipschitz constant of the task's gradient"""

    _preferred_screen: ClassVar[str] = "trimmed-mean"
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'fedala' step_size")
        check_non_negative("fedala", "strength", self.strength)
        check_training("fedala", self.epochs, self.steps)
        for name in ("layers", "weight_steps"):
            check_at_least("fedala", name, getattr(self, name), 1)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with weights of 1, and train once."""
        return self._train(x0, x0, np.ones_like(x0), task, view, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the share of the average that the rank takes, as a mean over all parameters."""
        return {"weight": float(state.weights.mean())}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Learn the share of the average in each parameter, then train for the next round."""
        local_model, mean = state.psi, mix()
        layer_starts = [layer.where.start for layer in task.layers.values()]
        weighted_slice = slice(layer_starts[-self.layers :][0] if layer_starts else 0, None)
        mu, rng = (
            shorten_step_size(compute_step_size(self.step_size, view.round + 1, task), self.strength),
            view.batch(1),
        )
        x, low, high = (
            local_model + state.weights * (mean - local_model),
            np.minimum(local_model, mean),
            np.maximum(local_model, mean),
        )
        gradient = make_proximal_gradient(task, mean, self.strength)
        for _ in range(self.weight_steps):
            x[weighted_slice] = np.clip(x - mu * gradient(x, rng), low, high)[weighted_slice]
        difference = mean - local_model
        weights = np.divide(x - local_model, difference, out=state.weights.copy(), where=difference != 0)
        return self._train(x, mean, weights, task, view, 1)

    def _train(self, x: Vec, mean: Vec, weights: Vec, task: Task, view: View, round_offset: int) -> State:
        """Return the state after local steps from ``x`` on the loss plus the pull towards ``mean``."""
        mu = shorten_step_size(compute_step_size(self.step_size, view.round + round_offset, task), self.strength)
        step_count = count_local_steps(task, view, self.epochs, self.steps)
        return State(
            x,
            run_sgd(make_proximal_gradient(task, mean, self.strength), x, view.batch(round_offset), mu, step_count),
            weights,
        )
