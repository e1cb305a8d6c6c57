"""Adapt-then-combine diffusion, and the round that it shares with the methods of several local steps."""

from __future__ import annotations

from abc import abstractmethod
from dataclasses import dataclass
from typing import ClassVar, NamedTuple, Protocol, TypeVar

import numpy as np

from dmtl.core.checks import check_share_below_one
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.types import Algorithm, Inbox, Mix, ModelState, Task, Vec, View


class Adapted(ModelState, Protocol):
    """The state of a method that averages adapted models."""

    @property
    def psi(self) -> Vec:
        """The adapted model (d,), which is sent."""


A = TypeVar("A", bound=Adapted)


class AdaptThenCombine(Algorithm[A]):
    """A method that alternates local training with an average over the neighbours.

    The first training happens before round 0, so that a round is one exchange and then the training for the next.
    """

    __slots__ = ()

    @abstractmethod
    def adapt(self, x: Vec, state: A | None, task: Task, view: View, ahead: int) -> A:
        """Train from ``x`` (d,), the model after averaging.

        ``state`` is the state before averaging, and ``ahead`` is the offset of the round that the training is for,
        which is 1. Before round 0 they are None and 0.
        """

    def init(self, x0: Vec, task: Task, view: View) -> A:
        """Start at ``x0`` and train once."""
        return self.adapt(x0, None, task, view, 0)

    def send(self, state: A, view: View) -> tuple[Vec, ...]:
        """Send the adapted model."""
        return (state.psi,)

    def step(self, state: A, inbox: Inbox, mix: Mix, task: Task, view: View) -> A:
        """Average the adapted models, then train for the next round."""
        return self.adapt(mix(), state, task, view, 1)


class State(NamedTuple):
    """The model, the adapted model and the moving average of the gradients."""

    x: Vec
    """(d,) The model, after combining."""
    psi: Vec
    """(d,) The model after adapting, which is sent."""
    m: Vec
    """(d,) The moving average of the gradients, or (0,) without momentum."""


@dataclass(frozen=True, slots=True)
class Diffusion(AdaptThenCombine[State]):
    r"""Adapt-then-combine diffusion (decentralised gradient descent): all ranks learn one model by gossip.

    Problem: min sum_k f_k(x), one x for all ranks.
    Update: psi_k = x_k - mu m_k;  x_k+ = sum_l a_lk psi_l,
    m_k the gradient grad f_k(x_k), or with momentum beta its average: m_k+ = beta m_k + (1 - beta) grad f_k(x_k).
    The screen computes the sum, so the method works with every screen. A constant mu leaves an O(mu) distance to the
    minimiser, and a falling schedule removes it. On tasks that differ the common model is a compromise.
    Averaging gradients over rounds makes honest messages differ less, which leaves less room to hide an attack.
    With ``step_size=0`` there is no learning, and this is plain gossip averaging.
    If a few rows make some columns of a linear model steep, only these columns keep the short default step, and the
    others take a longer one. That leaves the minimiser as it is. A stated step size applies to all columns.
    Differences from the paper: the first adaptation happens before round 0, so that a round is one exchange and then
    one gradient.

    Momentum before screening is that of Karimireddy, He and Jaggi, "Learning from history for Byzantine robust
    optimization", ICML 2021; m starts at the first gradient.

    Message: psi, f = 1.
    Chen and Sayed, "Diffusion adaptation strategies for distributed optimization and learning over networks",
    IEEE Transactions on Signal Processing 60(8), 2012.
    """

    step_size: Schedule | None = None
    """mu; default: 1 / L, L the largest Lipschitz constant of all ranks' gradients"""

    momentum: float = 0.0
    """beta in [0, 1), the weight of the last averaged gradient; 0: the gradient itself"""

    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'diffusion' step_size")
        check_share_below_one("diffusion", "momentum", self.momentum)

    def adapt(self, x: Vec, state: State | None, task: Task, view: View, ahead: int) -> State:
        """Take one gradient step."""
        m = self._init_momentum(x, task, view) if state is None else state.m
        mu = compute_step_size(self.step_size, view.round + ahead, task)
        if not mu:
            return State(x, x, m)
        gradient = task.grad(x, view.batch(ahead))
        if self.momentum:
            gradient = m = self.momentum * m + (1 - self.momentum) * gradient
        psi = mu * gradient
        # Subtract in place if possible, because a neural network's parameters are a rank's largest array.
        return State(x, np.subtract(x, psi, out=psi if psi.dtype == x.dtype else None), m)

    def _init_momentum(self, x: Vec, task: Task, view: View) -> Vec:
        """Return the initial moving average, which is the first gradient, or an empty vector without momentum."""
        return task.grad(x, view.batch()) if self.momentum else np.zeros(0, x.dtype)
