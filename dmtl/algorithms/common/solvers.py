"""Methods with two solvers for one problem: gradient steps, and a faster one for tasks that offer more."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, ClassVar, Literal, Self, cast, get_args

from dmtl.core._convergence import Convergence
from dmtl.core.errors import unknown
from dmtl.core.types import Algorithm, Method, S, Task, Vec, View

__all__ = ["Accelerable", "Accelerated", "Formed", "Solver", "check_solver"]

Solver = Literal["auto", "fast", "gradient"]
"""fast: by the task's proximal map or Hessian, where it has one; gradient: by gradients alone.

A plan turns auto into one of them, because it knows screen and links. Nodes that are made by hand take it for gradient.
"""


class Accelerable(Method):
    """A method with the setting ``solver``. Both solvers have the same minimiser."""

    __slots__ = ()

    solver: Solver

    @property
    def _convergence(self) -> Convergence:
        return Convergence(cross_validates=True)

    @property
    def accelerated(self) -> bool:
        """Whether its settings ask for the faster solver; a task that cannot serve it still gets gradient steps."""
        return self.solver == "fast"

    @property
    def _is_accelerated(self) -> bool:
        return self.accelerated

    def _choose_solver(self, is_exact: bool) -> Self:
        if self.solver == "gradient":
            return self
        fast = replace(cast(Any, self), solver="fast")
        return cast(Self, fast if fast.accelerated and is_exact else replace(fast, solver="gradient"))


class Formed(Accelerable):
    """A method with several forms, of which the replicated one has a faster solver."""

    __slots__ = ()

    form: str
    forms: ClassVar[tuple[str, ...]] = ("replicated", "lifted")

    def for_unreliable_links(self) -> Self:
        """Return the asynchronous form in place of the replicated one, if the method has it."""
        if self.form == "replicated" and "asynchronous" in self.forms:
            return cast(Self, replace(cast(Any, self), form="asynchronous"))
        return self

    @property
    def accelerated(self) -> bool:
        """Whether it is the replicated form, by ADMM."""
        return self.solver == "fast" and self.form == "replicated"

    @property
    def _is_asynchronous(self) -> bool:
        return self.form == "asynchronous"

    def _for_incomplete_rounds(self) -> Self:
        return self.for_unreliable_links()


class Accelerated(Algorithm[S]):
    """The algorithm of a faster solver: what it tells those who end its run, or try several settings."""

    __slots__ = ()

    first_question: ClassVar[int] = 0
    """steps before ranks first ask whether it has converged, where ``steps_taken`` counts them; 0: as for any method"""

    def doubt(self, state: S, task: Task, view: View, apart: Callable[[Vec], float]) -> float:
        """How far this rank's predictions may still move, although they have not of late; 1: there is no telling.

        ``apart`` says how far those of another model (d,) are from the present ones, relative to their error.
        """
        return 0.0

    def trial(self, task: Task, warm: bool) -> int:
        """Rounds after which a setting can be judged, the same on all ranks; 0: not before it has converged.

        ``warm``: it starts from the state of a neighbouring value, and not from a model alone.
        """
        return 0

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        return self.trial(task, is_warm)

    def warmed(self, state: S, task: Task, view: View) -> S:
        """The state with which it goes on from that of other settings, at the end of their trial."""
        return state


def check_solver(method: str, solver: str) -> None:
    """Raise ConfigError for an unknown solver."""
    if solver not in get_args(Solver):
        raise unknown(f"solver of '{method}'", solver, get_args(Solver))
