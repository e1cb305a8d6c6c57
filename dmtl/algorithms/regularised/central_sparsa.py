"""Central proximal gradient steps of spectral length (SpaRSA)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from dmtl.algorithms.penalties.penalty import Penalty
from dmtl.algorithms.regularised.central import LOW_RANK, CentralSolver, Problem
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec

__all__ = ["CentralSpaRSA", "Variables"]

_FLATTEST = 1e-10
"""smallest alpha, as a share of the Lipschitz constant"""


class Variables(NamedTuple):
    """The variables of all tasks."""

    w: Mat
    """(D, T) the iterate"""
    grad: Mat
    """(D, T) the gradient there; empty before the first step"""
    alpha: float
    """first alpha of the next step; 0: the Lipschitz constant"""
    used: float
    """alpha of the last step; 0 before it"""
    recent: Vec
    """(memory + 1,) or fewer: the objective at the last iterates"""


@dataclass(frozen=True, slots=True)
class CentralSpaRSA(CentralSolver):
    """Central SpaRSA: proximal gradient with spectral steps, all tasks in one process, as a reference.

    Problem: min over W = [w_1 .. w_T] of P(W) = sum_t f_t(w_t) + g(W), g the penalty.
    Update: W+ = prox_{g / alpha}(W - [grad f_t(w_t)]_t / alpha), alpha = <s, y> / <s, s> by the last step s and the
    change y of the gradient; alpha is doubled until P(W+) <= max of the last memory + 1 of P - (decrease / 2) alpha
    |W+ - W|^2. The objective may rise for a few steps and never exceeds the largest of those. A step needs one
    gradient, and far fewer steps are needed than by ISTA in most cases. It needs the data of all ranks in one place, so
    it runs in the simulator only.
    Differences from the paper: it starts from alpha = L, the Lipschitz constant of the gradient, and accepts every
    alpha >= L, for which the rule holds up to rounding.

    Message: none.
    Wright, Nowak and Figueiredo, "Sparse reconstruction by separable approximation", IEEE Trans. Signal Processing 57,
    2009.
    """

    penalty: Penalty = LOW_RANK
    """penalty that couples the tasks, with its settings in brackets: penalty=(l21:strength=0.2)"""
    memory: int = 5
    """number of earlier iterates whose objective a step may reach, at least 0; 0: the objective never rises"""
    decrease: float = 0.01
    """share of a quadratic decrease that a step has to make, between 0 and 1"""

    def __post_init__(self) -> None:
        if self.memory < 0:
            raise ConfigError(f"'central-sparsa' has memory={self.memory}. memory is a number of steps, at least 0.")
        if not 0 < self.decrease < 1:
            raise ConfigError(f"'central-sparsa' has decrease={self.decrease}. decrease is between 0 and 1.")

    def begin(self, problem: Problem, w: Mat) -> Variables:
        """Start at ``w``."""
        return Variables(w, w[:, :0], 0.0, 0.0, np.zeros(0, w.dtype))

    def move(self, problem: Problem, state: Variables) -> Variables:
        """Take one step, shortened until the rule holds."""
        smoothness = problem.smoothness
        grad = state.grad if state.grad.size else problem.grad(state.w)
        recent = state.recent if len(state.recent) else np.array([problem.objective(state.w)], state.w.dtype)
        alpha = state.alpha or smoothness
        while True:
            w = problem.penalty.prox(state.w - grad / alpha, 1 / alpha)
            value = problem.objective(w)
            s = w - state.w
            square = float(np.sum(s * s))
            if value <= recent.max() - self.decrease / 2 * alpha * square or alpha >= smoothness:
                break
            alpha = min(2 * alpha, smoothness)
        after = problem.grad(w)
        curvature = float(np.sum(s * (after - grad))) / square if square > 0 else smoothness
        return Variables(
            w,
            after,
            min(max(curvature, _FLATTEST * smoothness), smoothness),
            alpha,
            np.append(recent, w.dtype.type(value))[-self.memory - 1 :],
        )
