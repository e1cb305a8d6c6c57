"""Gradient tracking with several local steps between two exchanges."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.local_steps.outer import Inner, InnerOuter, Outer, Steps
from dmtl.algorithms.local_steps.steps import check_training
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Needs, Task, Vec, View

SHARE = 0.25
"""The default sum of the step sizes of all local steps in a round, times the Lipschitz constant."""


class Correction(NamedTuple):
    """The memory of gradient tracking, which is the correction of the local gradients."""

    c: Vec
    """(d,) The vector that is added to each local gradient."""


class Tracking(Outer[Correction]):
    """An outer step that averages the models and the mean gradients of the inner steps.

    The difference between the averaged and the local mean gradient corrects the next local gradients.
    """

    vectors: ClassVar[int] = 2
    tracks: ClassVar[bool] = True
    by_coordinate: ClassVar[bool] = True

    def start(self, x: Vec, steps: int) -> Correction:
        """Start without a correction."""
        return Correction(np.zeros_like(x))

    def get_gradient_correction(self, memory: Correction) -> Vec:
        """Return the vector c that is added to each local gradient."""
        return memory.c

    def make_message(self, memory: Correction, inner: Inner) -> tuple[Vec, ...]:
        """Return the trained model and the mean of the corrected gradients."""
        return inner.end, inner.gradient

    def step(self, memory: Correction, inner: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, Correction]:
        """Return the averaged model and the next correction."""
        return mean[0], Correction(memory.c - inner.gradient + mean[1])


@dataclass(frozen=True, slots=True)
class LocalTracking(InnerOuter):
    r"""Gradient tracking with local steps (K-GT): all ranks reach the minimiser of sum f_k, with few exchanges.

    Problem: min sum_k f_k(x), one x for all ranks.
    Update: psi_k = x_k after K steps w+ = w - mu (grad f_k(w; next batch) + c_k), z_k the mean of these corrected
    gradients; x_k+ = sum_l w_kl psi_l, c_k+ = c_k - z_k + sum_l w_kl z_l, c_k = 0 at the start.
    The corrections sum to 0 for doubly stochastic weights, and at the minimiser c_k = -grad f_k: no rank drifts towards
    its own minimiser, as with 'fedavg-gossip'. A screen, a malicious or a lost message breaks that sum for good.
    With ``dmtl.join(method="local-tracking")`` the same corrections go to the gradients of the user's own loop.
    Differences from the paper: the server step size is 1, and c starts at 0, not at the difference from the mean
    gradient.
    Beside steep columns of a linear model, the other columns take a longer default step, as in 'diffusion'. That is the
    paper's method on rescaled columns. A stated step size applies to all columns.

    Message: (psi, z) in one, f = 2.
    Liu, Lin, Koloskova and Stich, "Decentralized gradient tracking with local steps", Optimization Methods and
    Software, 2024.
    """

    steps: int = 5
    """K, local steps in a round, at least 1"""
    step_size: Schedule | None = None
    """mu; default: 1 / (4 K L), L the largest Lipschitz constant of all ranks' gradients"""

    needs: ClassVar[Needs] = Needs.FRESH | Needs.UNDIRECTED | Needs.DOUBLY_STOCHASTIC
    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'local-tracking' step_size")
        check_training("local-tracking", 1, self.steps)

    def outer(self, task: Task | None = None) -> Tracking:
        """Return the outer step, which averages models and gradients."""
        return Tracking()

    def with_smoothness(self, smoothness: float) -> LocalTracking:
        """Return the method with the default step size for that Lipschitz constant."""
        return replace(self, step_size=SHARE / (self.steps * smoothness))

    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the local steps."""
        return Steps(self.steps, self.step_size)
