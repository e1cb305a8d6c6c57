"""Personalised models around a common centre, by Moreau envelopes and gossip."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from dmtl.algorithms.local_steps.steps import check_training, make_proximal_gradient, run_sgd
from dmtl.core.checks import check_at_least, check_non_negative
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size, evaluate_schedule
from dmtl.core.strengths import Estimated
from dmtl.core.types import Algorithm, Inbox, Mix, Task, Vec, View


class State(NamedTuple):
    """The personal model, and this rank's copy of the common centre."""

    x: Vec
    """(d,) The personal model theta."""
    w: Vec
    """(d,) The centre after local training, which is sent."""


@dataclass(frozen=True, slots=True)
class PFedMe(Algorithm[State], Estimated):
    r"""pFedMe by gossip: each rank its own model, close to a common centre that moves towards all of them.

    Problem: min over w of sum_k F_k(w), F_k(w) = min over theta of f_k(theta) + strength / 2 |theta - w|^2, the Moreau
    envelope of f_k; the model of rank k is the minimising theta_k.
    Update: w_k = sum_l a_lk w_l;  theta_k+ = theta_k after ``steps`` gradient steps on f_k + strength / 2 |. - w_k|^2;
    w_k+ = w_k - eta strength (w_k - theta_k+), a gradient step on F_k, and eta strength is the ``share``. The last two
    happen ``local_rounds`` times between two averages. The screen computes the averages, so the method works with every
    screen.
    strength -> 0 learns without cooperation; strength -> infinity is one model for all ranks. The problem is that of
    'mean-regularised', whose limit is exact on every graph; this method works with screens, and on tasks that are not
    convex.
    Convergence: on a complete graph with one local round the limit solves the problem exactly, at any share. On other
    graphs, and with more local rounds, a constant share leaves a distance that falls with the share; a falling schedule
    removes it. For a convex f_k theta_k is within |grad f_k(w_k)| / strength of w_k. If f_k is mu-strongly convex, an
    attack that moves w_k by r moves theta_k by at most r strength / (strength + mu).
    Differences from the paper: neighbours average in place of a server. theta starts at its last value, so the limit
    does not depend on ``steps``. Each inner step draws its own batch; the paper uses one batch for all of them.

    Message: w, f = 1.
    T. Dinh, Tran and Nguyen, "Personalized federated learning with Moreau envelopes", NeurIPS 2020.
    """

    strength: float = 1.0
    """weight of the distance from the centre, lambda of the paper, at least 0; unless stated, estimated"""
    share: Schedule = 0.1
    """eta strength, the step of the centre towards the local model, above 0 and at most 1"""
    steps: int = 5
    """inner gradient steps on the personal model, at least 1"""
    local_rounds: int = 1
    """updates of model and centre between two averages, R of the paper, at least 1"""
    step_size: Schedule | None = None
    """inner step by rounds; default: 1 / (L + strength), L the Lipschitz constant of the task's gradient"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'pfedme' step_size")
        check_schedule(self.share, "'pfedme' share")
        check_training("pfedme", 1, self.steps)
        check_non_negative("pfedme", "strength", self.strength)
        if not 0 < evaluate_schedule(self.share, 0) <= 1:
            raise ConfigError(f"'pfedme' has share={self.share}. It must be above 0 and at most 1.")
        check_at_least("pfedme", "local_rounds", self.local_rounds, 1)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start model and centre at ``x0``, and train once."""
        return self._train(State(x0, x0), task, view, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the centre."""
        return (state.w,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Average the centres, then train for the next round."""
        return self._train(State(state.x, mix()), task, view, 1)

    def _train(self, state: State, task: Task, view: View, round_offset: int) -> State:
        """Return the state after ``local_rounds`` times training the model and moving the centre towards it."""
        theta, w = state
        rng, target_round = view.batch(round_offset), view.round + round_offset
        mu, share = (
            compute_step_size(self.step_size, target_round, task, self.strength),
            evaluate_schedule(self.share, target_round),
        )
        for _ in range(self.local_rounds):
            theta = run_sgd(make_proximal_gradient(task, w, self.strength), theta, rng, mu, self.steps)
            w = w - share * (w - theta)
        return State(theta, w)
