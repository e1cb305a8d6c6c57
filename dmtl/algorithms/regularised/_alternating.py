"""ADMM on every rank, with one exact average per step: the replicated method for tasks that can be solved locally."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

import numpy as np

from dmtl.algorithms.common.solvers import Brisk
from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.penalties.intercepts import penalised
from dmtl.algorithms.penalties.penalty import columns
from dmtl.algorithms.regularised._pulled import has_hessian, pulled
from dmtl.algorithms.regularised._replicated import Replicated, State
from dmtl.core._batched.stacked import each, number
from dmtl.core.task import Proximable
from dmtl.core.types import Mask, Task, Vec, View

__all__ = ["Alternating"]

_RELAXED = 1.6
"""over-relaxation, between 1 and 2"""
_FIRST = 0.01
_LEAST, _MOST = 1e-8, 10.0
"""rho at the start and its bounds, relative to the largest Lipschitz constant"""
_BALANCE = 2.0
"""rho tends to that many times |Y| / |W|"""
_LEAP = 10.0
"""largest factor by which rho changes in a step"""
_PATIENCE = 10
"""steps after which rho follows half as fast; the changes are summable, so that ADMM converges"""
_WARM, _COLD = 2, 5
"""steps after which a setting is judged"""
_TINY = 1e-30


@dataclass(frozen=True, slots=True)
class Alternating(Replicated, Brisk[State]):
    """``Replicated`` with a local solve in place of the gradient step; FISTA for tasks without Hessian or proximal map.

    z_t = argmin f_t(z) + rho/2 |z - w_t + y_t / rho|^2;  V = a Z + (1 - a) W + Y / rho;  W+ = prox(V, 1 / rho);
    Y+ = rho (V - W+). The map of the penalty needs the same average as in FISTA, and Y is the slope of the certificate.
    The curvature of the losses no longer sets the number of steps, but rho does. It follows the ratio of the sizes of Y
    and W, which are averaged with the summaries. That rule is continuous, so ranks whose averages differ by rounding
    keep the same rho up to rounding.

    In the state, z is the local solution, and t - 1 the number of steps.

    Boyd, Parikh, Chu, Peleato and Eckstein, Foundations and Trends in Machine Learning 3, 2011; Lorenz and Tran-Dinh,
    "Non-stationary Douglas-Rachford and alternating direction method of multipliers", COAP 74, 2019 (rho).
    """

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, q + 2), for a summary and the squares of y and w."""
        return 1, Replicated.message_shape(self, task)[1] + _solvable(task)

    def rate(self, state: State) -> float:
        """Return the step of the penalty's proximal map."""
        return Replicated.rate(self, state) if state.rho is None else 1 / state.rho

    def summed(self, state: State, total: Vec) -> Vec:
        """Return the sum of the summaries."""
        return Replicated.summed(self, state, total) if state.rho is None else total[:-2]

    def doubt(self, state: State, task: Task, view: View, apart: Callable[[Vec], float]) -> float:
        """Return how far the local solution is from the model: W can stand still at 0 while Y grows."""
        return 0.0 if state.rho is None else apart(columns(state.z, self.penalty.copies))

    def trial(self, task: Task, warm: bool) -> int:
        """Return the rounds of a few steps."""
        average = max(len(self.info.roots), 1)
        return _solvable(task) * (_WARM * average if warm else self.info.diameter + _COLD * average)

    def warmed(self, state: State, task: Task, view: View) -> State:
        """Keep W, Y and rho, and let rho follow at full speed again."""
        return self._solved(state._replace(t=2.0), state.slope, task, view)

    def _started(self, state: State, task: Task) -> State:
        return state._replace(rho=0.0) if _solvable(task) else state

    def _first_sum(self, state: State, task: Task, view: View) -> State:
        if state.rho is None:
            return Replicated._first_sum(self, state, task, view)
        rho = _FIRST * float(state.smoothness.x[0])
        return self._solved(state._replace(rho=rho), np.zeros_like(state.w), task, view)

    def _proximal_step(self, state: State, total: Vec, task: Task, view: View) -> State:
        if state.rho is None:
            return Replicated._proximal_step(self, state, total, task, view)
        w = self._local(task, view).shrink(state.v, total[:-2], 1 / state.rho)
        y = state.rho * (state.v - w)
        rho = each(_adapted, state.rho, number(total[-2]), number(total[-1]), state.t - 1, float(state.smoothness.x[0]))
        state = state._replace(x=columns(w, self.penalty.copies), w=w, slope=y, t=state.t + 1, rho=rho)
        return self._solved(state, y, task, view)

    def _solved(self, state: State, y: Vec, task: Task, view: View) -> State:
        """Solve the local problem, and start the average of the summary."""
        rho, copies, rows = cast(float, state.rho), self.penalty.copies, self._penalised(task)
        centre = state.w - y / rho
        # Two parts meet the loss as their sum, and share its move equally.
        whole = columns(centre, copies)
        if has_hessian(task):
            pull = (rho / copies * rows[: task.dim]).astype(whole.dtype)
            model = pulled(task, columns(state.z, copies), whole, pull)
        else:
            model = cast(Proximable, task).prox(whole, rho / copies)
        z = centre + np.concatenate([(model - whole) / copies] * copies)
        v = np.where(rows, _RELAXED * z + (1 - _RELAXED) * state.w + y / rho, z)
        squares = np.array([y @ y, state.w @ (rows * state.w)], v.dtype, like=v)
        return state._replace(z=z, v=v, mean=Averaging(np.concatenate((self._local(task, view).summary(v), squares))))

    def _penalised(self, task: Task) -> Mask:
        """Return (D,) which entries of a column the penalty sees."""
        copies = self.penalty.copies
        return penalised(copies * task.dim, copies, 0 if self.penalty.on_intercepts else task.intercepts)


def _solvable(task: Task) -> bool:
    return has_hessian(task) or isinstance(task, Proximable)


def _adapted(rho: float, duals: float, models: float, steps: float, smoothness: float) -> float:
    """Return the next rho from |Y|^2 and |W|^2 after so many ``steps``; before the first there is no Y."""
    if not steps:
        return rho
    wanted = _BALANCE * (max(duals, _TINY) / max(models, _TINY)) ** 0.5
    factor = min(max(wanted / rho, 1 / _LEAP), _LEAP) ** (1 / (1 + (steps / _PATIENCE) ** 2))
    return float(min(max(rho * factor, _LEAST * smoothness), _MOST * smoothness))
