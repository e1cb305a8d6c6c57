"""Learning without cooperation: the baseline of every comparison."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, NamedTuple

from dmtl.core.schedules import Schedule, check_schedule, step_size
from dmtl.core.solved import Solved
from dmtl.core.types import Algorithm, Inbox, Mix, Needs, Task, Vec, View

__all__ = ["Local", "State"]


class State(NamedTuple):
    """The model."""

    x: Vec
    """(d,)"""


@dataclass(frozen=True, slots=True)
class Local(Algorithm[State]):
    r"""Local baseline: gradient descent of each rank on its own loss, without messages.

    Update: x+ = x - mu grad f(x).
    With mu = 1/L it converges to the minimiser of its own f. A task with l2=auto knows that minimiser, and with the
    default step size the rank goes there at once. That is the baseline "alone" of reported gains.

    Message: none (f = 0).
    """

    step_size: Schedule | None = None
    """mu; default: 1 / L, L the Lipschitz constant of the task's gradient"""

    needs: ClassVar[Needs] = Needs.UNSCREENED
    _learns_alone: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'local' step_size")

    def exposure(self) -> str:
        """Return nothing, because it receives no message."""
        return ""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (0, d)."""
        return 0, task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``."""
        return State(x0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send nothing."""
        return ()

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take one gradient step, or go to a minimiser that is known."""
        if self.step_size is None and isinstance(task, Solved) and task.solution is not None:
            return State(task.solution.astype(state.x.dtype))
        mu = step_size(self.step_size, view.round, task)
        return State(state.x - mu * task.grad(state.x, view.batch()))
