"""FedNova without a server: ranks that take different numbers of local steps count alike.

A round has local (inner) steps and then an outer step, which is the exchange. tau is a rank's estimate of the mean
number of local steps of all ranks.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.local_steps.outer import Inner, InnerOuter, Outer, Steps
from dmtl.algorithms.local_steps.steps import MOST_STEPS, check_training, count_local_steps
from dmtl.core._decision import METHOD_PREFIX, Decision, MethodFacts
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Task, Vec, View

_ROUNDING = 1.001
"""A margin on the limit of the steps, because rounding can lift an average of equal numbers slightly above them."""


class Length(NamedTuple):
    """The memory of FedNova's outer step, which is the effective number of local steps in a round."""

    tau: float
    """The average of the numbers of local steps of the nearby ranks."""


@dataclass(frozen=True)
class Normalised(Outer[Length]):
    """An outer step that averages models after rescaling their updates to the same number of local steps."""

    most_steps: float = MOST_STEPS

    opens: ClassVar[bool] = True

    def get_vector_length(self, dim: int) -> int:
        """Return d + 1, for the model and the number of steps tau."""
        return dim + 1

    def start(self, x: Vec, steps: int) -> Length:
        """Start with the local number of steps."""
        return Length(float(steps))

    def make_message(self, memory: Length, inner: Inner) -> tuple[Vec, ...]:
        """Return start + (tau / steps) (end - start) of the ``inner`` steps, with tau appended."""
        rescaled_model = inner.start + memory.tau / inner.steps * (inner.end - inner.start)
        return (np.append(rescaled_model, rescaled_model.dtype.type(memory.tau)),)

    def step(self, memory: Length, inner: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, Length]:
        """Return the averaged model and the averaged tau, which is clipped to between 1 and ``most_steps``."""
        return mean[0][:-1], Length(float(np.clip(mean[0][-1], 1, self.most_steps)))


@dataclass(frozen=True, slots=True)
class FedNovaGossip(InnerOuter):
    r"""FedNova by gossip: local epochs whose number of steps does not weight the tasks, all ranks learn one model.

    Problem: min sum_k f_k(x), one x for all ranks, where tau_k differ: the local steps of a round, as with epochs on
    unequal numbers of rows.
    Update: d_k = (y_k - x_k) / tau_k, y_k being x_k after tau_k steps w+ = w - mu grad f_k(w; next batch);
    psi_k = x_k + t_k d_k;  x_k+ = sum_l a_lk psi_l;  t_k+ = sum_l a_lk t_l, t_k = tau_k at the start.
    With 'fedavg-gossip' a rank with twice the steps counts twice. Here t tends to the mean of all tau_k on every rank,
    for doubly stochastic weights, and all count alike. The screen computes the sums. Where all tau_k are equal, as on
    full batches, it is 'fedavg-gossip', and as there many local steps on tasks that differ cause drift.
    On a complete graph with the plain average these are the iterates of the server, tau_eff the mean of the tau_k.
    Differences from the paper: neighbours average in place of a server, with the weights of the graph and not by
    numbers of rows; so the ranks exchange once before the first step, to know t. Local steps have no momentum.

    Message: (psi, t) in one, f = 1, d + 1 numbers. In a user's own loop: ``dmtl.join(method="fednova-gossip")``, where
    ranks may give ``peer.optimizer`` different numbers of steps.
    Wang, Liu, Liang, Joshi and Poor, "Tackling the objective inconsistency problem in heterogeneous federated
    optimization", NeurIPS 2020.
    """

    epochs: int = 1
    """passes over the local rows in a round, at least 1"""
    steps: int | None = None
    """local steps in a round, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """mu by rounds; default: 1 / L, L the largest Lipschitz constant of all ranks' gradients"""
    most_steps: int | None = None
    """the limit of t, or 0 for none; default: with a screen the largest tau_k, which no honest average exceeds"""

    common_step: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'fednova-gossip' step_size")
        check_training("fednova-gossip", self.epochs, self.steps)
        if self.most_steps is not None and self.most_steps < 0:
            raise ConfigError(f"'fednova-gossip' has most_steps={self.most_steps}. Give at least 1, or 0 for no limit.")

    def _decide_settings(self, run: MethodFacts) -> list[Decision]:
        """Under a screen, set a missing ``most_steps`` to the largest number of local steps of any rank."""
        if self.most_steps is not None or not run.has_screen:
            return []
        reason = "under a screen no message may claim more local steps than the largest rank takes."
        return [Decision(METHOD_PREFIX + "most_steps", self.steps or self.epochs * run.batches, reason)]

    def outer(self, task: Task | None = None) -> Normalised:
        """Return the outer step, which averages normalised updates. ``most_steps`` applies only with a ``task``."""
        if task is None or not self.most_steps:  # A user's own loop may take any number of steps.
            return Normalised()
        return Normalised(self.most_steps * _ROUNDING)

    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the local steps."""
        return Steps(count_local_steps(task, view, self.epochs, self.steps), self.step_size)
