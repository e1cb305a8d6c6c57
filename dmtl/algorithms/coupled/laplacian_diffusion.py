"""Multitask diffusion: adapt, then smooth over the graph, by the Laplacian or a polynomial of it."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import cache
from typing import ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.coupled._couplings import apply_edge_weights, find_max_edge_weight
from dmtl.core._needs import Payload
from dmtl.core.checks import check_non_negative
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.types import Algorithm, Inbox, Mix, Needs, Task, Vec, View


class State(NamedTuple):
    """The model, the adapted model, and the polynomial of the Laplacian in progress."""

    x: Vec
    """(d,) The model, after the combination step."""
    psi: Vec
    """(d,) The model after the adaptation step, which is a local gradient step."""
    term: Vec
    """(d,) This rank's part of L^hop psi, which is sent."""
    total: Vec
    """(d,) The partial sum of c_s L^s psi up to s = hop."""
    hop: int
    """The number of rounds since the adaptation step."""


@dataclass(frozen=True, slots=True)
class LaplacianDiffusion(Algorithm[State], Estimated):
    r"""Multitask diffusion with a graph regulariser: adapt first, then combine, by the Laplacian or a polynomial of it.

    Problem: min over X = [x_1 .. x_n] of sum_k f_k(x_k) + (strength / 2) <X, r(L) X>, where r(L) = c_1 L + c_2 L^2 + ..
    and <X, L X> = sum_{edges kl} w_kl a_kl |x_k - x_l|^2, w the symmetric mixing weights, a the graph's edge weights (1
    if none); r(L) = L is the problem of 'laplacian'. r(lambda) is the weight of the graph frequency lambda: higher
    powers of L penalise smooth signals less and others more.
    Update: psi_k = x_k - mu grad f_k(x_k);  X+ = (I - mu strength r(L)) Psi. r(L) is computed hop by hop,
    L^s Psi = a (L^(s-1) Psi - mix of it), so a step takes as many rounds as the polynomial has a degree.
    Convergence: stable for mu <= 1 / (L_f + strength r(2 a)), the default, a the largest edge weight (2 a bounds the
    eigenvalues of L). A rank knows the weights of its own edges only, so give a step_size where others are much larger
    and the polynomial has a degree of 3 or more. With m-strongly convex f_k the error shrinks by 1 - mu m in each step,
    towards the point with X = (I - mu strength r(L)) (X - mu grad f(X)). That is the minimiser up to O(mu), because the
    regulariser is taken after the gradient step; 'laplacian' takes it at the same point and reaches the minimiser
    exactly. Mini-batches add noise of order sqrt(mu). strength = 0 learns without cooperation; a large strength is
    consensus.
    Differences from the papers: the first adaptation happens before round 0, so that a round is one exchange; the
    screen computes the sums, so the method works with every screen, for several hops as well.

    Message: L^hop psi, f = 1.
    Nassif, Vlaski, Richard and Sayed, "Learning over multitask graphs", Parts I and II, IEEE Open Journal of Signal
    Processing 1, 2020; Nassif, Vlaski, Richard, Chen and Sayed, "Multitask learning over graphs: an approach for
    distributed, streaming machine learning", IEEE Signal Processing Magazine 37(3), 2020 (polynomials).
    """

    strength: float = 1.0
    """weight of the regulariser that couples neighbours, at least 0; unless stated, estimated"""
    polynomial: str = "1"
    """coefficients of L, L^2 .., at least 0, with spaces between them: '1' is L, '0 1' is L^2"""
    step_size: Schedule | None = None
    """mu; default: 1 / (L_f + strength r(2 a)), L_f the Lipschitz constant of the task's gradient"""

    needs: ClassVar[Needs] = Needs.UNDIRECTED | Needs.FRESH

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'laplacian-diffusion' step_size")
        check_non_negative("laplacian-diffusion", "strength", self.strength)
        try:
            coefficients = _parse_coefficients(self.polynomial)
        except ValueError:
            coefficients = ()
        if not (
            coefficients
            and all(math.isfinite(coefficient) and coefficient >= 0 for coefficient in coefficients)
            and coefficients[-1] > 0
        ):
            raise ConfigError(
                f"'laplacian-diffusion' has polynomial={self.polynomial!r}. Give the coefficients of L, L^2 .., at "
                f"least 0, the last one above 0, with spaces between them: '1', '0 1'."
            )

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return prior.match_laplacian()

    @property
    def alternates(self) -> bool:
        """Whether a step takes several rounds, each of which sends a different vector."""
        return len(_parse_coefficients(self.polynomial)) > 1

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` and adapt once."""
        return self._adapt(x0, task, view, 0)

    @property
    def _payload(self) -> Payload:
        """The kind of vector that is sent. The higher terms of a polynomial are differences of models."""
        return Payload.OTHER if self.alternates else Payload.MODELS

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send L^hop psi."""
        return (state.term,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Apply the Laplacian once more. After the polynomial's last term, combine the models and adapt again."""
        coefficients = _parse_coefficients(self.polynomial)
        term = apply_edge_weights(mix, inbox, view) * (state.term - mix())
        total = state.total + coefficients[state.hop] * term
        if state.hop + 1 < len(coefficients):
            return state._replace(term=term, total=total, hop=state.hop + 1)
        x = state.psi - self._compute_step_size(task, view, 0) * self.strength * total
        return self._adapt(x, task, view, 1)

    def _adapt(self, x: Vec, task: Task, view: View, round_offset: int) -> State:
        """Take a local gradient step from ``x``, and start a new evaluation of the polynomial."""
        psi = x - self._compute_step_size(task, view, round_offset) * task.grad(x, view.batch(round_offset))
        return State(x, psi, psi, np.zeros_like(x), 0)

    def _compute_step_size(self, task: Task, view: View, round_offset: int) -> float:
        """Return the scheduled step size, or by default 1 / (L_f + strength r(2 a)) for the largest edge weight a."""
        eigenvalue_bound = 2.0 * find_max_edge_weight(view)
        bound = sum(
            coefficient * eigenvalue_bound**power
            for power, coefficient in enumerate(_parse_coefficients(self.polynomial), 1)
        )  # r(2 a)
        return compute_step_size(self.step_size, view.round + round_offset, task, self.strength * bound)


@cache
def _parse_coefficients(text: str) -> tuple[float, ...]:
    return tuple(float(word) for word in text.split())
