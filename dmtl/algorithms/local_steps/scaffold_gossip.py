"""SCAFFOLD without a server: neighbours average models and control variates."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar

from dmtl.algorithms.local_steps.local_tracking import SHARE, Correction, Tracking
from dmtl.algorithms.local_steps.outer import Inner, InnerOuter, Steps, move_towards
from dmtl.algorithms.local_steps.steps import check_training
from dmtl.core.checks import check_positive
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Task, Vec, View


@dataclass(frozen=True, slots=True)
class Variates(Tracking):
    """SCAFFOLD's outer step, which is that of 'local-tracking' except that it sends uncorrected gradients.

    The next correction therefore depends only on the latest messages.
    """

    outer_step: float

    def make_message(self, memory: Correction, inner: Inner) -> tuple[Vec, ...]:
        """Return the trained model and the mean local gradient, which is the next control variate."""
        return inner.end, inner.gradient - memory.c

    def step(self, memory: Correction, inner: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, Correction]:
        """Return the model moved towards the average, and as correction the mean control variate less the local one."""
        local_variate = self.make_message(memory, inner)[1]
        return move_towards(inner.start, mean[0], self.outer_step), Correction(mean[1] - local_variate)


@dataclass(frozen=True, slots=True)
class ScaffoldGossip(InnerOuter):
    r"""SCAFFOLD by gossip: local steps corrected by the gradients of the neighbours, all ranks learn one model.

    Problem: min sum_k f_k(x), one x for all ranks, with fewer exchanges than gradients.
    Update: psi_k = x_k after K steps w+ = w - mu (grad f_k(w; next batch) - c_k + b_k);  c_k+ the mean of the K local
    gradients;  b_k+ = sum_l a_lk c_l+;  x_k+ = x_k + eta (sum_l a_lk psi_l - x_k);  b_k = c_k = 0 at the start.
    The screen computes both sums. No sum over all ranks has to be kept, so the method works with every screen, and the
    effect of a malicious message ends.
    On a complete graph with the plain average these are the iterates of SCAFFOLD's server, and for eta = 1 those of
    'local-tracking': no rank drifts towards its own minimiser. On other graphs b_k is the mean gradient of the
    neighbours and not of all ranks, and most of the drift stays: 'local-tracking' has none there.
    Differences from the paper: neighbours average in place of a server, all ranks take part in all rounds, and the
    control variates are those of its option II.
    Beside steep columns of a linear model, the other columns take a longer default step, as in 'diffusion'. That is the
    paper's method on rescaled columns. A stated step size applies to all columns.

    Message: (psi, c) in one, f = 2. In a user's own loop: ``dmtl.join(method="scaffold-gossip")``.
    Karimireddy, Kale, Mohri, Reddi, Stich and Suresh, "SCAFFOLD: stochastic controlled averaging for federated
    learning", ICML 2020.
    """

    steps: int = 5
    """K, local steps in a round, at least 1"""
    step_size: Schedule | None = None
    """mu; default: 1 / (4 K L), L the largest Lipschitz constant of all ranks' gradients"""
    outer_step: float = 1.0
    """eta, the server's step size, above 0"""

    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    _amplifies: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'scaffold-gossip' step_size")
        check_training("scaffold-gossip", 1, self.steps)
        check_positive("scaffold-gossip", "outer_step", self.outer_step)

    def outer(self, task: Task | None = None) -> Variates:
        """Return the outer step, which averages models and control variates."""
        return Variates(self.outer_step)

    def with_smoothness(self, smoothness: float) -> ScaffoldGossip:
        """Return the method with the default step size for that Lipschitz constant."""
        return replace(self, step_size=SHARE / (self.steps * smoothness))

    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the local steps."""
        return Steps(self.steps, self.step_size)
