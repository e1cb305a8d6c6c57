"""Parallel multi-task learning without a server: FISTA on the dual of all tasks, with an exactly solved coupling."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common._momentum import update_momentum
from dmtl.algorithms.consensus.graph_info import GraphInfo, GraphMethod
from dmtl.algorithms.consensus.roots import compute_averaging_roots
from dmtl.algorithms.regularised._precision import Precision, check_precision
from dmtl.algorithms.regularised.dmtrl import DMTRL
from dmtl.core._batched.values import number
from dmtl.core._method import Convergence
from dmtl.core.errors import ConfigError
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.task import Dual
from dmtl.core.types import Algorithm, Inbox, Mix, Needs, Task, Vec, View

_NEEDS = Needs.DUAL | Needs.EDGEWISE | Needs.FRESH | Needs.STATIC | Needs.UNDIRECTED | Needs.UNSCREENED


class State(NamedTuple):
    """This rank's duals, and the linear system in progress."""

    x: Vec
    """The model (d,) that belongs to the duals of the step before ``alpha``."""
    alpha: Vec
    """The dual variable of each row (m,)."""
    ahead: Vec
    """The extrapolated duals (m,), at which the next gradient is taken."""
    lead: float
    """The factor by which the last change of ``alpha`` is added to it, to give the extrapolated duals."""
    t: float
    """The momentum parameter of FISTA."""
    pull: Vec
    """The right-hand side X'ahead / m (d,) of the linear system."""
    solution: Vec
    """The message (d + 1,): the solution so far, followed by the average of the restart criterion."""
    done: int
    """The number of completed rounds of the linear solve."""
    curve: float
    """The curvature q of the dual per row."""


@dataclass(frozen=True, slots=True)
class PMTL(GraphMethod, Estimated):
    r"""Parallel multi-task learning without a server: accelerated gradients on the dual of all tasks.

    Problem: min over W of sum_t f_t(w_t) + strength/2 tr(W K W'), K = L_a + delta I, a the graph's edge weights (1 if
    none); f_t(w) = 1/m sum_i phi_i(x_i'w) + l2/2 |w|^2. Its dual has one number per row:
    max of -sum_t 1/m sum_i phi_i*(-alpha_i) - 1/2 tr(B Q^-1 B'),  b_t = X_t'alpha_t/m,  Q = strength K + l2 I.
    Intercepts are free: they are not in W K W', and Q = l2 I for them.
    Update (FISTA): W = B(beta) Q^-1;  alpha_i+ = argmax over b of -phi_i*(-b) - b x_i'w_t - q_t/2 (b - beta_i)^2, all
    rows at once, q_t = |X_t diag(g)^(-1/2)|_2^2 / m, so that each task has its own step size. g_j is the smallest
    eigenvalue of Q for parameter j, strength delta + l2, and l2 for intercepts;
    beta+ = alpha+ + ((t - 1) / t+) (alpha+ - alpha). It restarts, with t = 1, where
    sum_t q_t/m <beta - alpha+, alpha+ - alpha> > 0.
    Only W couples the tasks. It is solved by w <- w + (b - Q w)_t / theta_i with theta_i all distinct eigenvalues of Q
    in turn, which ends at the exact solution: each step eliminates one eigenvalue. With theta_1 = g the first step
    needs no message, so a step of FISTA takes as many rounds as the Laplacian has distinct nonzero eigenvalues: n / 2
    on a ring, 1 on the complete graph. The restart criterion is averaged in the same rounds.
    Convergence: every rank makes the steps of a central solver, up to rounding. alpha is feasible in every round.
    Without the restart the dual is within O(1 / k^2) of its maximum after k steps; measured, the final rate is linear.
    It is slow where g is small, as with a weak l2. 'dmtrl' has no inner solve and needs no g, and is the better method
    on large graphs. This one is the published algorithm, step by step, and suits graphs with few distinct eigenvalues.

    Differences from the paper: its server collects B and computes W = B Q^-1. (Where rounding would spoil the solve,
    the theta_i are Chebyshev's, in more rounds.) New are the step sizes per task, the restart (one step late) and l2,
    which has to be the same for all tasks. 'dmtrl:relations=learned' learns the relations. A lost message makes the
    solution inexact. There is no defence against Byzantine ranks.

    Message: the solution in progress and the restart criterion, d + 1 numbers, f = 1.
    Zhang, "Parallel multi-task learning", ICDM 2015; Beck and Teboulle, SIAM J. Imaging Sciences 2, 2009 (FISTA);
    O'Donoghue and Candes, Found. Comput. Math. 15, 2015 (the restart).
    """

    strength: float = 1.0
    """weight of the relations, at least 0; unless stated, estimated"""
    delta: float = 0.1
    """additional ridge, relative to ``strength``, at least 0; estimated with an unstated strength"""

    needs: ClassVar[Needs] = _NEEDS

    @property
    def _convergence(self) -> Convergence:
        return Convergence(cross_validates=True)

    def __post_init__(self) -> None:
        check_precision("pmtl", self.strength, self.delta)

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return prior.match_graph(self.delta)

    def on_graph(self, info: GraphInfo) -> Solving:
        """Return the algorithm for that graph. Raise ConfigError unless all edge weights are above 0."""
        if not (info.couplings > 0).all():
            raise ConfigError("'pmtl' needs edge weights above 0. Leave such edges out of the graph.")
        is_unweighted = (info.couplings == 1).all()
        roots = info.roots if is_unweighted else compute_averaging_roots(info.laplacian(info.couplings), info.dtype)
        return Solving(Precision(self.strength, self.delta), info.ranks, roots)


@dataclass(frozen=True, slots=True)
class Solving(Algorithm[State]):
    """The algorithm of 'pmtl' on a graph with known eigenvalues."""

    precision: Precision
    ranks: int
    values: tuple[float, ...] = field(repr=False)
    """The roots of the polynomial in the weighted Laplacian L_a that gives an exact average."""

    needs: ClassVar[Needs] = _NEEDS

    @property
    def _convergence(self) -> Convergence:
        """The convergence traits. Tuning trials use 'dmtrl', because this method cannot start from a model."""
        return Convergence(trial_solver=DMTRL(*self.precision, solver="fast"))

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, d + 1)."""
        return 1, task.dim + 1

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start with duals of 0; ``x0`` is the reported model until the first solution.

        Raise ConfigError if the problem is not strongly convex.
        """
        dual = cast(Dual, task)
        min_curvature = self.precision.bound_curvature(task)
        if not (min_curvature > 0).all():
            raise ConfigError("'pmtl' needs a task with a ridge. Give it an l2 above 0, as in --loss hinge:l2=0.01.")
        x = np.asarray(dual.rows, np.float64)
        alpha = np.zeros(len(x), x0.dtype)
        dual_curvature = float(np.linalg.norm(x / np.sqrt(min_curvature), 2)) ** 2 / len(x)
        state = State(x0, alpha, alpha, 0.0, 1.0, x0, x0, 0, dual_curvature)
        return self._begin_linear_system(state._replace(x=np.zeros_like(x0)), 0.0, dual)._replace(x=x0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the solution so far."""
        return (state.solution,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take one round of the linear system, and one step of FISTA once it is solved."""
        dual = cast(Dual, task)
        if state.done < len(self.values):
            state = self._step_linear_system(state, inbox, dual, view)
        return state if state.done < len(self.values) else self._step_dual(state, dual)

    def _step_linear_system(self, state: State, inbox: Inbox, dual: Dual, view: View) -> State:
        """Take one round of the solve of Q w = b, which eliminates one eigenvalue from the error of the solution.

        The same round advances the average of the restart criterion.
        """
        eigenvalue = self.values[state.done]
        a = view.couplings
        messages = inbox.messages[:, 0]
        is_valid = inbox.valid
        if not is_valid.all():
            a = a[is_valid]
            messages = messages[is_valid]
        difference = a.sum() * state.solution - a @ messages.copy()
        min_curvature = self.precision.bound_curvature(dual).astype(state.x.dtype)
        solution = state.solution.copy()
        feature_slice = slice(dual.dim - dual.intercepts)
        residual = state.pull - self.precision.strength * difference[:-1] - min_curvature * solution[:-1]
        solution[feature_slice] += residual[feature_slice] / (
            self.precision.strength * eigenvalue + min_curvature[feature_slice]
        )
        solution[-1] -= difference[-1] / eigenvalue
        return state._replace(solution=solution, done=state.done + 1)

    def _step_dual(self, state: State, dual: Dual) -> State:
        """Take a step of FISTA on the duals, given the solved model, and start the next linear system."""
        w = state.solution[:-1]
        x = (w + state.lead * state.x) / (1 + state.lead)
        alpha = dual.dual_steps(state.ahead, dual._score_rows(w), state.curve)
        extrapolation, t = update_momentum(state.t, state.solution[-1] > 0)
        restart = state.curve / alpha.shape[0] * number((state.ahead - alpha) @ (alpha - state.alpha))
        next_point = alpha + extrapolation * (alpha - state.alpha)
        return self._begin_linear_system(
            state._replace(x=x, alpha=alpha, ahead=next_point, lead=extrapolation, t=t), restart, dual
        )

    def _begin_linear_system(self, state: State, restart: float, dual: Dual) -> State:
        """Start the linear system for the model of the extrapolated duals, with the step that needs no message."""
        pull = dual._average_rows(state.ahead)
        solution = np.append(
            pull / self.precision.bound_curvature(dual).astype(pull.dtype), np.full(1, restart, pull.dtype, like=pull)
        )
        return state._replace(pull=pull, solution=solution, done=0)
