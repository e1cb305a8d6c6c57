"""Adam on tracked gradients: adaptive steps that end in the minimiser of all losses."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar

from dmtl.algorithms.local_steps.local_tracking import SHARE, Tracking
from dmtl.algorithms.local_steps.outer import InnerOuter, Steps
from dmtl.algorithms.local_steps.steps import check_training
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.task import Smooth
from dmtl.core.types import Needs, Task, View


@dataclass(frozen=True, slots=True)
class GTAdam(InnerOuter):
    r"""GTAdam: each rank takes steps of Adam on its estimate of the mean gradient, and all reach one minimiser.

    Problem: min sum_k f_k(x), one x for all ranks.
    Update: s_k = grad f_k(x_k) + c_k, the tracked gradient; psi_k = x_k - mu d_k, d_k the direction of Adam for s_k;
    x_k+ = sum_l w_kl psi_l;  c_k+ = sum_l w_kl s_l - grad f_k(x_k), c_k = 0 at the start, which is the usual
    s_k+ = sum_l w_kl s_l + grad f_k(x_k+) - grad f_k(x_k). With ``steps`` above 1 it is 'local-tracking' with Adam.
    The s_k tend to the mean gradient, whatever the tasks are, so Adam comes to rest at the minimiser of the sum, while
    with local gradients it would weight each task by the inverse of its scale. A screen, a malicious or a lost message
    breaks the sum of the c_k for good.

    Adam with a constant mu comes to rest for a while only: as gradients vanish its steps per gradient grow until they
    are too long. So without a given step_size, and where tasks know the Lipschitz constants of their gradients, the
    mean square of each coordinate is replaced by the largest square so far, and the step is
    mu = max_j sqrt(v_j) / (4 K L): the coordinate with the largest gradient takes that of 'local-tracking', others
    longer ones. That is ours, does not depend on the scale of losses or targets, and converges linearly, measured to
    1e-14 on all graphs tried and for constants L_k between 1 and 1,000.
    Differences from the paper: adapt-then-combine, so x and s are sent together after the step; Adam corrects the bias
    of its means, and has no upper bound on the mean squares.

    Message: (psi, s) in one, f = 2. In a user's own loop: ``dmtl.join(method="gt-adam")`` with an Adam of PyTorch.
    Carnevale, Farina, Notarnicola and Notarstefano, "GTAdam: gradient tracking with adaptive momentum for distributed
    online optimization", IEEE Transactions on Control of Network Systems 10(3), 2023; the largest square is that of
    Reddi, Kale and Kumar, "On the convergence of Adam and beyond", ICLR 2018.
    """

    step_size: Schedule | None = None
    """mu by rounds; default: 0.001 for networks, else by the Lipschitz constants and the gradients, see above"""
    steps: int = 1
    """K, steps of Adam in a round, at least 1"""
    smoothness: float | None = None
    """L; default: the largest Lipschitz constant of all ranks, on which they agree before the first step"""

    needs: ClassVar[Needs] = Needs.FRESH | Needs.UNDIRECTED | Needs.DOUBLY_STOCHASTIC
    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    steps_anywhere: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'gt-adam' step_size")
        check_training("gt-adam", 1, self.steps)

    def outer(self, task: Task | None = None) -> Tracking:
        """Return the outer step, which averages models and tracked gradients."""
        return Tracking()

    def with_smoothness(self, smoothness: float) -> GTAdam:
        """Return the method for that Lipschitz constant."""
        return replace(self, smoothness=smoothness)

    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the local steps: 'steady-adam' for a smooth task without a step size, else Adam."""
        if self.step_size is None and isinstance(task, Smooth):
            return Steps(self.steps, SHARE / (self.steps * (self.smoothness or task.smoothness)), "steady-adam")
        return Steps(self.steps, 0.001 if self.step_size is None else self.step_size, "adam")
