"""Ditto, in which each rank learns a personal model that is pulled towards the shared model."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, NamedTuple

from dmtl.algorithms.local_steps.steps import (
    check_training,
    choose_common_step_size,
    count_local_steps,
    make_proximal_gradient,
    run_sgd,
    shorten_step_size,
)
from dmtl.algorithms.one_model.diffusion import AdaptThenCombine
from dmtl.core.checks import check_non_negative
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.strengths import Estimated
from dmtl.core.types import Task, Vec, View


class State(NamedTuple):
    """The personal model and the shared model."""

    x: Vec
    """(d,) The personal model v."""
    psi: Vec
    """(d,) The shared model after local training, which is sent."""


@dataclass(frozen=True, slots=True)
class Ditto(AdaptThenCombine[State], Estimated):
    r"""Ditto by gossip: all ranks learn a shared model, and each a personal one that stays near it.

    Problem: min over v_k of f_k(v_k) + strength / 2 |v_k - w|^2 for each rank k, w the shared model of 'fedavg-gossip'.
    Update: w_k = sum_l a_lk psi_l;  v_k+ = v_k after K steps on f_k + strength / 2 |. - w_k|^2;  psi_k = w_k after K
    steps on f_k. The screen computes the sum, so the method works with every screen.
    The shared model does not depend on the personal ones: for strength -> 0 these learn without cooperation, for
    strength -> infinity they are the shared one. 'pfedme' has the same personal problem, and a centre that follows the
    personal models. If f_k is mu-strongly convex, an attack that moves w_k by r moves v_k by at most
    r strength / (strength + mu).
    Convergence: v_k tends to the proximal point of f_k at the limit of w_k. That is the minimiser of sum f_k on a
    complete graph with one local step, and has the drift of 'fedavg-gossip' with more.
    Differences from the paper: neighbours average in place of a server; all ranks take part in all rounds; both models
    take the same number of steps.

    Message: psi, f = 1.
    Li, Hu, Beirami and Smith, "Ditto: fair and robust federated learning through personalization", ICML 2021.
    """

    strength: float = 0.3
    """weight of the distance from the shared model, lambda of the paper, at least 0; unless stated, estimated"""
    epochs: int = 1
    """passes over the local rows in a round for each of the two models, at least 1"""
    steps: int | None = None
    """K, local steps in a round for each of the two models, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """step by rounds; default: 1 / L for the shared model, and 1 / (L_k + strength) for the personal one"""
    smoothness: float | None = None
    """L; default: the largest Lipschitz constant of all ranks, on which they agree before the first step"""

    common_step: ClassVar[bool] = True
    _preferred_screen: ClassVar[str] = "trimmed-mean"
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'ditto' step_size")
        check_training("ditto", self.epochs, self.steps)
        check_non_negative("ditto", "strength", self.strength)

    def with_smoothness(self, smoothness: float) -> Ditto:
        """Return the method with that Lipschitz constant for the shared model."""
        return replace(self, smoothness=smoothness)

    def adapt(self, x: Vec, state: State | None, task: Task, view: View, ahead: int) -> State:
        """Take local steps on the personal model, pulled towards the shared one, and on that. Both start at ``x``."""
        v, w = x if state is None else state.x, x
        rng = view.batch(ahead)
        target_round = view.round + ahead
        step_count = count_local_steps(task, view, self.epochs, self.steps)
        mu = shorten_step_size(compute_step_size(self.step_size, target_round, task), self.strength)
        v = run_sgd(make_proximal_gradient(task, w, self.strength), v, rng, mu, step_count)
        return State(
            v,
            run_sgd(
                task.grad,
                w,
                rng,
                choose_common_step_size(self.step_size, target_round, task, self.smoothness),
                step_count,
            ),
        )
