"""Federated averaging without a server: local epochs, then an average with the neighbours."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal, NamedTuple

import numpy as np

from dmtl.algorithms.local_steps.steps import Moments, Training, check_training, count_local_steps, run_adam
from dmtl.algorithms.one_model.diffusion import AdaptThenCombine
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.types import Task, Vec, View


class State(NamedTuple):
    """The model and the trained model."""

    x: Vec
    """(d,) The model, after averaging."""
    psi: Vec
    """(d,) The model after local training, which is sent."""
    moments: Moments = Moments(np.zeros(0), np.zeros(0), 0)
    """Adam's moment estimates, which are never sent."""


@dataclass(frozen=True, slots=True)
class FedAvgGossip(AdaptThenCombine[State]):
    r"""Federated averaging by gossip: several local epochs between two averages, all ranks learn one model.

    Problem: min sum_k f_k(x), one x for all ranks, with fewer exchanges than gradients.
    Update: psi_k = x_k after local steps v+ = momentum v + grad f_k(w; next batch) + weight_decay w, w+ = w - mu v;
    x_k+ = sum_l a_lk psi_l. An epoch is ceil(rows / batch) steps, and one step where the batch is all rows. v starts at
    zero in every round, because the average in between is not one of its steps.
    The screen computes the sum, so the method works with every screen. With one local step this is 'diffusion', bit for
    bit.
    With ``optimizer=adam`` local steps are those of Adam, whose moments stay on their rank from round to round. That is
    for neural networks: ``--algorithm fedavg-gossip:optimizer=adam,step_size=0.001/sqrt(t)``.
    On tasks that differ, many local steps cause drift: with a constant mu the limit is not the minimiser of sum f_k.
    For quadratics of Hessians H_k and minimisers b_k on a complete graph it solves
    sum_k [I - (I - mu H_k)^E] (x - b_k) = 0, E the number of steps; for E -> infinity that is the plain mean of the
    b_k. A falling schedule removes the drift.
    Differences from the paper: neighbours average in place of a server, with the weights of the graph and not by
    numbers of rows. The first training happens before round 0. Batches are drawn anew, so an epoch may miss some rows.
    Beside steep columns of a linear model, the other columns take a longer default step, as in 'diffusion'. That is the
    paper's method on rescaled columns. A stated step size applies to all columns.

    Message: psi, f = 1.
    McMahan, Moore, Ramage, Hampson and Aguera y Arcas, "Communication-efficient learning of deep networks from
    decentralized data", AISTATS 2017; by gossip: Lian et al., "Can decentralized algorithms outperform centralized
    algorithms?", NIPS 2017, and Koloskova, Loizou, Boreiri, Jaggi and Stich, "A unified theory of decentralized SGD
    with changing topology and local updates", ICML 2020.
    """

    epochs: int = 1
    """passes over the local rows in a round, at least 1"""
    steps: int | None = None
    """local steps in a round, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """mu by rounds; default: 1 / (L + weight_decay), L the largest Lipschitz constant of all ranks' gradients"""
    momentum: float = 0.0
    """weight of the last local step, in [0, 1)"""
    weight_decay: float = 0.0
    """weight of |w|^2 / 2 in local training, at least 0; Adam shrinks w by step_size weight_decay in each step"""
    optimizer: Literal["sgd", "adam"] = "sgd"
    """rule of the local steps; the default step_size of adam is 0.001"""

    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'fedavg-gossip' step_size")
        check_training("fedavg-gossip", self.epochs, self.steps, self.momentum, self.weight_decay)
        if self.optimizer == "adam":
            if self.momentum:
                raise ConfigError("'fedavg-gossip' has a momentum, and optimizer=adam its own. Leave momentum out.")
            if self.step_size is None:
                object.__setattr__(self, "step_size", 0.001)  # Adam's step ignores the scale of the loss.

    def with_smoothness(self, smoothness: float) -> FedAvgGossip:
        """Return the method with the default step size for that Lipschitz constant."""
        return replace(self, step_size=1 / (smoothness + self.weight_decay)) if self.step_size is None else self

    def adapt(self, x: Vec, state: State | None, task: Task, view: View, ahead: int) -> State:
        """Take the local steps."""
        if self.optimizer == "adam":
            moments = Moments(np.zeros_like(x), np.zeros_like(x), 0) if state is None else state.moments
            mu = compute_step_size(self.step_size, view.round + ahead, task)
            step_count = count_local_steps(task, view, self.epochs, self.steps)
            return State(x, *run_adam(task.grad, x, view.batch(ahead), mu, step_count, self.weight_decay, moments))
        training = Training(self.step_size, self.epochs, self.steps, self.momentum, self.weight_decay)
        return State(x, training.train_model(x, task, view, ahead))
