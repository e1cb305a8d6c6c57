"""Default step sizes that differ between the columns of a table, for any method that averages towards one model.

Theory of operation
-------------------
The common scale is a median, so a rare value can be hundreds of deviations large on one rank. That rank's Lipschitz
constant L then shortens the step 1 / L in all columns. Let the diagonal matrix D shrink such steep columns to an
ordinary size, and let L' be the constant of the shrunken rows. Each column takes the longer of 1 / L and D / L'.

* All ranks have the same D, so this is the paper's method on rescaled columns. The minimiser and the weight of each
  rank stay as they are. If each rank had its own D, a rank would lose its weight in a column in which it knows most,
  the others would fit that column as if its large values did not exist, and least squares could diverge.
* D follows from the moments that ranks exchange anyway, which may be false. But no common step is below 1 / L, so
  false moments can only take the gain away.
* Either step times the Hessian has eigenvalues of at most 1, so the longer one has none above 2, and a gradient step
  expands no distance. A rank whose own constants exceed the common ones shortens all its steps by one factor.

The method takes the longest step, and sees each gradient multiplied by its column's share of that step. This is right
only for a method that uses nothing but the product of step size and gradient, which the planner tries beforehand.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from functools import cache
from typing import Any, SupportsIndex

import numpy as np

from dmtl.core.types import Algorithm, Inbox, Mix, Task, Vec, View


class _ScaledTask:
    """A task whose gradient is multiplied by ``shares`` (d,). In all else it is the task itself."""

    def __init__(self, task: Task, shares: Vec) -> None:
        self._task = task
        self._shares = shares

    @property  # type: ignore[misc]
    def __class__(self) -> type:  # Methods find out by isinstance what a task can do.
        return self._task.__class__

    def __getattr__(self, name: str) -> Any:
        return getattr(self._task, name)

    def grad(self, x: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the scaled gradient."""
        return self._shares * self._task.grad(x, rng)


@dataclass(frozen=True)
class ColumnSteps(Algorithm[Any]):
    """The first base of a method in which each parameter takes its own share of the step. The state is unchanged."""

    column_shares: Vec = field(kw_only=True, compare=False, repr=False)
    """(d,) The factors of the step size, at most 1. All ranks of a run have the same."""
    plain_method: Algorithm[Any] = field(kw_only=True, compare=False, repr=False)

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        return add_column_steps, (self.plain_method, self.column_shares)

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start the method on the scaled task."""
        return self.plain_method.init(x0, self._scale(task), view)

    def meanwhile(self, state: Any, task: Task, view: View) -> Any:
        """Let the method work on the scaled task."""
        return self.plain_method.meanwhile(state, self._scale(task), view)

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> Any:
        """Take the method's step on the scaled task."""
        return self.plain_method.step(state, inbox, mix, self._scale(task), view)

    def _scale(self, task: Task) -> Any:
        return _ScaledTask(task, self.column_shares)


def add_column_steps(method: Any, shares: Vec) -> Algorithm[Any]:
    """Return a method with the settings and declarations of ``method``, which takes these ``shares`` of its step."""
    settings = {setting.name: getattr(method, setting.name) for setting in fields(method) if setting.init}
    method_class: type = type(method)
    scaled_method: Algorithm[Any] = _make_class(method_class)(**settings, column_shares=shares, plain_method=method)
    return scaled_method


@cache
def _make_class(method_class: type) -> Any:
    """Return the subclass with column steps. It is cached, because only methods of one class are batched together."""
    names = {name: getattr(method_class, name) for name in ("__module__", "__qualname__", "__doc__")}
    return dataclass(frozen=True)(type(method_class.__name__, (ColumnSteps, method_class), names))
