"""Federated averaging without a server, with a proximal term that limits local training."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar

from dmtl.algorithms.local_steps.fedavg_gossip import State
from dmtl.algorithms.local_steps.steps import Training, check_training
from dmtl.algorithms.one_model.diffusion import AdaptThenCombine
from dmtl.core.checks import check_non_negative
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Task, Vec, View


@dataclass(frozen=True, slots=True)
class FedProxGossip(AdaptThenCombine[State]):
    r"""FedProx by gossip: local epochs with a proximal term that keeps each model near the last average.

    Problem: min sum_k f_k(x), one x for all ranks, with fewer exchanges than gradients.
    Update: psi_k = x_k after local steps on f_k(w) + strength / 2 |w - x_k|^2;  x_k+ = sum_l a_lk psi_l.
    All other settings are those of 'fedavg-gossip'. The screen computes the sum.
    strength = 0 is 'fedavg-gossip', bit for bit; with one local step the proximal term is zero at any strength.
    With many steps psi_k nears the proximal map of f_k at x_k, which for a convex f_k is within
    |grad f_k(x_k)| / strength of x_k. On a complete graph the limit then solves sum_k (prox_k(x) - x) = 0: it nears the
    minimiser of sum f_k as the strength grows, while the progress of a round falls as 1 / strength.
    Differences from the paper: neighbours average in place of a server; all ranks take part and take all their steps,
    where the original has stragglers and inexact solutions.

    Message: psi, f = 1.
    Li, Sahu, Zaheer, Sanjabi, Talwalkar and Smith, "Federated optimization in heterogeneous networks", MLSys 2020.
    """

    strength: float = 0.1
    """weight of the proximal term, the paper's mu, at least 0"""
    epochs: int = 1
    """passes over the local rows in a round, at least 1"""
    steps: int | None = None
    """local steps in a round, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """step by rounds; default: 1 / (L + strength + weight_decay), L the largest Lipschitz constant of all ranks"""
    momentum: float = 0.0
    """weight of the last local step, in [0, 1); it starts at zero in every round"""
    weight_decay: float = 0.0
    """weight of |w|^2 / 2 in local training, at least 0"""

    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'fedprox-gossip' step_size")
        check_training("fedprox-gossip", self.epochs, self.steps, self.momentum, self.weight_decay)
        check_non_negative("fedprox-gossip", "strength", self.strength)

    def with_smoothness(self, smoothness: float) -> FedProxGossip:
        """Return the method with the default step size for that Lipschitz constant."""
        return replace(self, step_size=1 / (smoothness + self.strength + self.weight_decay))

    def adapt(self, x: Vec, state: State | None, task: Task, view: View, ahead: int) -> State:
        """Take the local steps."""
        training = Training(self.step_size, self.epochs, self.steps, self.momentum, self.weight_decay, self.strength)
        return State(x, training.train_model(x, task, view, ahead))
