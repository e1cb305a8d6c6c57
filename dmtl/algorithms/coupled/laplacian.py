"""Multi-task learning with a graph Laplacian regulariser, solved exactly."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import ceil, sqrt
from typing import ClassVar, Literal, NamedTuple, cast, get_args

import numpy as np

from dmtl.algorithms.common._momentum import estimate_rate, extrapolate
from dmtl.algorithms.common.solvers import SOLVER, Accelerable, Accelerated, can_take_proximal_steps
from dmtl.algorithms.coupled._couplings import apply_edge_weights
from dmtl.core._batched.values import number
from dmtl.core._decision import Decision, MethodFacts, Notice
from dmtl.core._newton import WARM_TOLERANCE
from dmtl.core.errors import ConfigError, make_unknown_name_error
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.task import Proximable, Smooth
from dmtl.core.types import Inbox, Mix, Needs, Task, Vec, View

_Solver = Literal["auto", "fast", "gradient", "proximal"]

_STIFFNESS_THRESHOLD = 100
"""The ratio L / rho above which an iterative proximal map pays off.

It costs some 40 gradients, and saves 9 rounds of 10.
"""
_TRIAL, _SHORTEST = 12, 8
"""The rounds that the models need to follow a change of the settings at strength 1, and the minimum at any strength."""
_MIN_RELATIVE_RHO = 1e-6
"""The smallest rho, relative to L. A rank without neighbours or without strength would otherwise have rho = 0."""


class State(NamedTuple):
    """The model, and its extrapolation if there is a momentum."""

    x: Vec
    """(d,) The model."""
    ahead: Vec | None = None
    """(d,) The model z extrapolated by the momentum, or None if there is no momentum."""


@dataclass(frozen=True, slots=True)
class Laplacian(Accelerated[State], Accelerable, Estimated):
    r"""Multi-task learning with a Laplacian regulariser: each rank its own model, close to those of its neighbours.

    Problem: min sum_k f_k(x_k) + (strength / 2) sum_{edges kl} w_kl a_kl |x_k - x_l|^2. Here w are the symmetric mixing
    weights, and a the graph's edge weights, which are 1 if it has none.

    Update: in the plain form, each rank k sends x_k to its neighbours, and takes a gradient step:
        p_k = strength sum_l w_kl a_kl (x_k - x_l)
        x_k+ = x_k - mu (grad f_k(x_k) + p_k)
    The pull p_k is computed as strength c_k (x_k - mix_k), where c_k is the largest edge weight of the rank, and mix_k
    the average with the weights w_kl a_kl / c_k. A screen takes the place of that average.

    With solver=proximal, which --screen auto chooses for least squares, a rank solves its local problem instead:
        x_k+ = argmin_x f_k(x) + strength c_k / 2 |x - mix_k|^2
    That has the same fixed points, and no momentum that could amplify a false message. It needs a closed form, so other
    losses, sparse rows and l2=auto keep the gradient step.

    The plain form runs with solver=gradient or a step size, for tasks without a proximal map, and by default wherever
    messages may be false, late, lost or inexact. Otherwise a rank sends an extrapolated model z_k, and takes an
    accelerated proximal gradient step with the loss as the proximal part:
        p_k = strength sum_l w_kl a_kl (z_k - z_l)
        rho_k = 2 strength sum_l w_kl a_kl
        x_k+ = argmin_x f_k(x) + rho_k / 2 |x - z_k + p_k / rho_k|^2
        z_k+ = x_k+ + beta_k (x_k+ - x_k)
    The momentum beta_k rises to (1 - q) / (1 + q), where q^2 = m_k / (m_k + rho_k), and f_k is m_k-strongly convex. So
    the number of rounds does not depend on the largest curvature L_k. A proximal map without a closed form is used only
    where L_k > 100 rho_k, and is solved from z_k until its gradient has shrunk by the factor 1e-4. Elsewhere the step
    x_k+ = z_k - (grad f_k(z_k) + p_k) / (L_k + rho_k) costs less.

    Convergence: the plain form is gradient descent on the joint objective, so constant mu_k <= 1 / (L_k + 2 strength
    c_k) reach its exact minimiser. On a time-varying graph w changes in each round, and the gradient is stochastic.
    With a constant mu the models then keep moving at a distance of about sqrt(mu) from the minimiser for the mean
    weights, and with '3/t' they reach it.

    With strength = 0 each rank learns alone, and strength -> infinity is consensus. Intercepts are coupled like all
    other parameters, so if targets have very different means, centre them or choose a weaker strength. The problem is
    that of 'central-fista:penalty=(laplacian)'. Those of 'mocha', 'pmtl' and others have no factor w_kl, which with
    metropolis weights is 1 / (1 + the larger degree of k and l).

    strength=auto runs 'adaptive-gossip' in place of this method, and so does an unstated strength, unless a solver, a
    step size, a ridge, mini-batches or --tune ask for a fixed objective. Where that method cannot run, strength=auto
    becomes 1 with a warning, and an unstated strength is estimated.

    Differences from the papers: the regulariser's gradient is taken at the same point as that of the loss. The
    diffusion form takes it after the gradient step, and its limit is off by O(mu).

    Message: z, or x without a momentum, f = 1.
    Evgeniou, Micchelli and Pontil, "Learning multiple tasks with kernel methods", JMLR 6, 2005 (the regulariser);
    Nassif, Vlaski, Richard and Sayed, "Learning over multitask graphs", IEEE Open Journal of Signal Processing 1,
    2020 (on a network).
    """

    strength: float | Literal["auto"] = 1.0
    """weight of the regulariser, at least 0; auto: run 'adaptive-gossip'; unless stated, auto or else estimated"""
    step_size: Schedule | None = None
    """mu; default: 1 / (L + 2 strength c), L the Lipschitz constant of the task's gradient"""
    solver: _Solver = "auto"  # type: ignore[assignment]
    """fast: with a momentum, where that is safe; proximal: local solves; gradient: gradient steps; auto: by the run"""

    needs: ClassVar[Needs] = Needs.UNDIRECTED

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'laplacian' step_size")
        if self.solver not in get_args(_Solver):
            raise make_unknown_name_error("solver of 'laplacian'", self.solver, get_args(_Solver))
        if self.strength != "auto" and not self.strength >= 0:
            raise ConfigError(f"'laplacian' has strength={self.strength}. It must be at least 0, or auto.")
        if self.strength == "auto" and (self.step_size is not None or self.solver in ("fast", "gradient")):
            raise ConfigError(
                "'laplacian' has strength=auto, which takes no gradient steps. Leave out step_size and solver."
            )

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return prior.match_laplacian()

    @property
    def _fixed_strength(self) -> float:
        """The strength as a number. Raise ConfigError if it is 'auto'."""
        if self.strength == "auto":
            raise ConfigError(
                "'laplacian' has strength=auto, which needs a planned run of linear tasks. Use dmtl.simulate or "
                "dmtl.plan, or give a number."
            )
        return self.strength

    @property
    def accelerated(self) -> bool:
        """Whether the method uses a momentum for the tasks that allow it."""
        return self.solver == "fast" and self.step_size is None

    def _decide_solver(self, run: MethodFacts) -> Decision:
        """Choose 'proximal' where local solves are wanted and possible, and otherwise the usual solver."""
        is_wanted = self.solver == "proximal" or run.prefers_local_solves
        if not is_wanted or run.needs_gradients or self.step_size is not None:
            return Accelerable._decide_solver(self, run)
        reason = (
            f"{run.name!r} takes solver=proximal: a rank solves its local problem where that has a closed form, "
            "without the momentum that is unsafe with a screen."
        )
        return Decision(SOLVER, "proximal", reason, Notice.CHECK if self.solver == "proximal" else Notice.LOG)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``."""
        can_accelerate = isinstance(task, Proximable) and isinstance(task, Smooth) and not view.stochastic
        return State(x0, x0 if self.accelerated and can_accelerate else None)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the point at which the next step is taken."""
        return (state.ahead if self.accelerated and state.ahead is not None else state.x,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a step on the loss and the regulariser together."""
        x = state.x
        strength = self._fixed_strength * apply_edge_weights(mix, inbox, view)
        if self.accelerated and state.ahead is not None:
            z = state.ahead
            return self._step_with_momentum(x, z, strength * (z - mix()), task, view)
        if self.solver == "proximal" and can_take_proximal_steps(self, task):
            centre = mix()
            prox = cast(Proximable, task).prox
            return State(prox(centre, strength) if self.strength else prox(x, _MIN_RELATIVE_RHO))
        mu = compute_step_size(self.step_size, view.round, task, 2 * strength)
        return State(x - mu * (task.grad(x, view.batch()) + strength * (x - mix())))

    def doubt(self, state: State, task: Task, view: View, apart: Callable[[Vec], float]) -> float:
        """Return the residual 1 (no estimate) until the slowest direction has had time to move, and then 0.

        Under a strong coupling all models start slowly, which could be mistaken for convergence. Without a momentum the
        residual is always 0.
        """
        if not self.accelerated or state.ahead is None:
            return 0.0
        return float(view.round * estimate_rate(task, self._choose_step(task, view)[0]) < 1)

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        """Return the number of rounds of a tuning trial, or 0 if the method does not use a momentum.

        It grows as the square root of the strength, and is larger if the steps may be short gradient steps.
        """
        if not (self.accelerated and isinstance(task, Proximable) and isinstance(task, Smooth)):
            return 0
        rounds = max(_SHORTEST, _TRIAL * sqrt(self._fixed_strength))
        return ceil(rounds * (1 if is_warm else 1.5) * (1 if task.direct_prox else 4))

    def _step_with_momentum(self, x: Vec, z: Vec, pull: Vec, task: Task, view: View) -> State:
        """Take an accelerated step from the extrapolated model ``z``, where the regulariser has the gradient ``pull``.

        diag(rho) is an upper bound on the regulariser's Hessian. So the objective plus the squared length of the last
        step, in the metric of the steps, falls for any beta_k below 1: ranks need not agree on the momenta, nor on the
        kind of step.
        """
        rho, is_proximal = self._choose_step(task, view)
        if is_proximal:
            new_model = cast(Proximable, task)._approach_prox(z - pull / rho, rho, z, WARM_TOLERANCE)
        else:
            new_model = z - (task.grad(z) + pull) / rho
        return State(new_model, extrapolate(x, new_model, estimate_rate(task, rho), view.round))

    def _choose_step(self, task: Task, view: View) -> tuple[float, bool]:
        """Return the inverse of the step size, and whether the step is a proximal one."""
        smoothness = cast(Smooth, task).smoothness
        coupling_curvature = 2 * self._fixed_strength * number(view.weights[1:] @ view.couplings)
        rho = number(np.maximum(coupling_curvature, _MIN_RELATIVE_RHO * smoothness))
        if cast(Proximable, task).direct_prox or smoothness > _STIFFNESS_THRESHOLD * rho:
            return rho, True
        return rho + smoothness, False
