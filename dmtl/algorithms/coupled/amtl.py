"""Graph-regularised multi-task learning on asynchronous ranks."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.coupled._couplings import apply_edge_weights
from dmtl.core.checks import check_at_least, check_positive_share
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.types import Algorithm, Inbox, Mix, Needs, Task, Vec, View

WINDOW = 5
"""The number of rounds over which the dynamic step averages the delay."""


class State(NamedTuple):
    """The model, and the delays of the last rounds."""

    x: Vec
    """(d,) The model."""
    delays: Vec
    """(5,) The age of the oldest message in each of the last rounds, with the newest round last. It starts at 0."""


@dataclass(frozen=True, slots=True)
class AMTL(Algorithm[State], Estimated):
    r"""Asynchronous steps on the objective of 'laplacian'; for the trace norm of the AMTL paper use 'trace-norm'.

    This method takes only the relaxed and dynamic steps from Baytas et al. Their method for non-smooth penalties is
    form=asynchronous of 'trace-norm' and 'joint-sparse', which both choose automatically on asynchronous ranks.

    Problem: min sum_k f_k(x_k) + (strength / 2) sum_{edges kl} w_kl a_kl |x_k - x_l|^2, that of 'laplacian', w the
    mixing weights and a the graph's edge weights (1 if none).
    Update: x_k+ = x_k + min(1, c eta) (p_k - x_k), p_k the model after a step of 'laplacian' with the newest messages,
    however old, and eta the relaxation; c = log(max(nu, 10)) with ``dynamic``, nu the mean delay of the last five
    rounds; else c = 1. With c eta >= 1 this is 'laplacian', bit for bit.

    Convergence: for m-strongly convex f_k and mu at most the default a step shrinks the error of x_k to at most 1 -
    min(1, c eta) mu m times the largest error of any model that enters it. So the method converges to the minimiser of
    'laplacian' for every eta in (0, 1] and for any delay, lost messages included, as long as messages of every
    neighbour keep arriving (Bertsekas and Tsitsiklis, chapter 6). The relaxation then only slows it down. The paper
    does not assume strong convexity and needs eta below about 1 / (2 tau / sqrt(n) + 1), tau the longest delay in
    updates. The dynamic step recovers a part of what the relaxation costs; from eta = 1 / log 10 = 0.43 on it is a full
    step.

    Differences from the paper: the graph replaces the server, and the server's proximal map is not needed, because this
    regulariser is smooth. The delay of a round is the largest age among its messages, in rounds; the paper measures
    seconds, and c depends on that unit. A rank with slow neighbours takes longer steps; in the paper the slow rank
    itself does. c eta is at most 1. A message older than ``staleness`` counts as missing: its weight goes to the local
    model, and the limit is that of the graph without that link.

    Message: x, f = 1.
    Baytas, Yan, Jain and Zhou, "Asynchronous multi-task learning", ICDM 2016; Bertsekas and Tsitsiklis, "Parallel and
    distributed computation", 1989.
    """

    strength: float = 1.0
    """weight of the regulariser that couples neighbours, at least 0; unless stated, estimated"""
    relaxation: float = 0.9
    """eta, the share of a step that is taken, above 0 and at most 1"""
    dynamic: bool = False
    """whether ranks whose messages arrive late take longer steps"""
    staleness: int = 0
    """ignore messages that are older than this number of rounds; 0: use the newest, however old"""
    step_size: Schedule | None = None
    """mu; default: that of 'laplacian'"""

    needs: ClassVar[Needs] = Needs.UNDIRECTED

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'amtl' step_size")
        check_at_least("amtl", "strength", self.strength, 0)
        check_positive_share("amtl", "relaxation", self.relaxation)
        if self.staleness < 0:
            raise ConfigError(f"'amtl' has staleness={self.staleness}. It must be at least 0; 0 sets no limit.")

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return prior.match_laplacian()

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` without delays."""
        return State(x0, np.zeros(WINDOW, x0.dtype))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a relaxed gradient step on the loss and the regulariser together."""
        x, delays, age = state.x, state.delays, inbox.age
        strength = self.strength * apply_edge_weights(mix, inbox, view)
        if self.staleness:
            is_late = age > self.staleness
            mix.reject(is_late)
            age = age[~is_late]
        if self.dynamic:
            delays = np.append(delays[1:], age.max(initial=0).astype(delays.dtype))
        mu = compute_step_size(self.step_size, view.round, task, 2 * strength)
        share = min(1.0, self._compute_delay_factor(delays) * self.relaxation)
        return State(x - share * mu * (task.grad(x, view.batch()) + strength * (x - mix())), delays)

    def _compute_delay_factor(self, delays: Vec) -> float:
        """Return the factor c by which the mean delay lengthens a dynamic step, or 1 without ``dynamic``."""
        return math.log(max(float(delays.mean()), 10.0)) if self.dynamic else 1.0
