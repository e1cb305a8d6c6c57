"""Task relationship learning on a graph by a primal-dual method.

The fast solver replaces the primal-dual steps by exact local solves with momentum. The penalty serves only the forms
with learned relations or screening.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Literal, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.common._absence import Counts, count_silence, find_absent, start_silence
from dmtl.algorithms.common._momentum import estimate_rate, extrapolate
from dmtl.algorithms.common.solvers import Accelerable, Accelerated, Solver, check_solver
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.penalties.penalty import Penalty
from dmtl.algorithms.penalties.spectral import Relationship
from dmtl.algorithms.penalties.tree import Rooted
from dmtl.algorithms.regularised._alternating import Alternating
from dmtl.algorithms.regularised._precision import Coupled, check_precision, update_received_models
from dmtl.algorithms.regularised._pulled import has_hessian, minimise_pulled_loss
from dmtl.algorithms.regularised._replicated import Replicated
from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.core.checks import check_choice, check_positive
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.task import Dual, Smooth
from dmtl.core.types import Inbox, Mat, Mix, Recovery, Task, Vec, View
from dmtl.network.spectrum import Laplacian

_COUPLING_FACTOR = 0.6
"""The factor of the coupling's Lipschitz constant in 1 / tau. Convergence needs more than 1/2."""
_CURVATURE_FACTOR = 1.01
"""The factor of the rows' curvature in 1 / tau. Intercepts have no coupling term, so convergence needs more than 1."""
_JITTER = 1e-8
"""A negligible ridge that makes the precision matrix invertible."""
_TINY = 1e-300
"""The curvature that replaces 0 if all features are 0."""


class State(NamedTuple):
    """The model, its duals, and the messages of the last exchange."""

    x: Vec
    """The model (d,)."""
    alpha: Vec
    """The dual variable of each row (m,)."""
    sent: Vec
    """The model (d,) in the last message that this rank sent."""
    received: Mat
    """The last model of each neighbour (k, d). The local model stands in for an absent neighbour."""
    curvature: Vec
    """A vector a (d,) such that X'X/m is at most diag(a)."""
    silence: Counts
    """The number of rounds since each neighbour's last message (k,)."""
    extrapolated: Vec | None = None
    """The extrapolated model (d,) of the fast solver, which keeps no duals, or None for primal-dual steps."""


@dataclass(frozen=True, slots=True)
class DMTRL(Coupled[State], Accelerated[State], Screenable, Accelerable, Estimated):
    r"""Distributed multi-task relationship learning without a server: ranks exchange models and keep their duals.

    Problem: P(W) = sum_t f_t(w_t) + strength/2 tr(W K W'), K = L_a + delta I, a the graph's edge weights (1 if none);
    f_t(w) = 1/m sum_i phi_i(x_i'w) + l2/2 |w|^2. K is the precision of the tasks: K_ts = 0 where no edge is.
    Update (Condat-Vu on every row's score): w_t+ = argmin over w of
    <strength sum_s K_ts w_s - X'alpha/m, w> + l2/2 |w|^2 + |w - w_t|^2 / (2 tau_t);
    alpha_i+ = argmax over b of -phi_i*(-b) - b x_i'(2 w_t+ - w_t) - (b - alpha_i)^2 / (2 sigma), all rows at once.
    1 / tau_t = 0.6 strength sum_s |K_ts| + sigma |X|_2^2 / m, with local numbers only; any factor above 1/2 in place of
    0.6 converges.
    Convergence to the minimiser of P for every sigma and every convex phi, smooth or not; alpha is feasible in every
    round, and ``certificate`` bounds the optimality gap of P by one number of each rank.
    With solver=fast, a smooth loss with at most 300 parameters is minimised exactly, so correlated features cost no
    rounds: w_t+ = argmin over w of f_t(w) + <strength sum_s K_ts z_s, w> + strength sum_s |K_ts| |w - z_t|^2 / 2, and
    z_t+ is w_t+ with Nesterov's momentum, as in 'laplacian'. The minimiser is the same, and ranks send z_t.

    Differences from the paper: its server holds B = [X_t'alpha_t/m] and sends W = B K^-1 / strength, a sum over all
    tasks; here K, which is sparse, replaces its inverse. The ridge is solved exactly. The last message replaces one
    that is late or lost: the limit is the same, measured to 1e-8 with three in ten lost and with delays of up to seven
    rounds, but not proven; the bound then holds only in rounds in which all messages arrived.
    With relations=learned the precision is learned, the inverse of Omega >= 0 with trace 1, and all tasks are related.
    The minimum over Omega is the squared trace norm of W, so the joint optimum, to which the paper's alternation
    converges, is that of sum f_t + strength/2 |W|_*^2 + strength delta/2 |W|_F^2. Every rank runs ADMM on it, or
    FISTA with solver=gradient, with d (d + 1) / 2 numbers a message and exact averages. That needs a smooth loss. Row t
    of Omega, w_t'(W W')^(-1/2) w_s over a trace, is not stored. Only screened=true withstands Byzantine ranks.

    Message: w_t, f = 1.
    Liu, Pan and Ho, "Distributed multi-task relationship learning", KDD 2017; Condat, "A primal-dual splitting method
    ...", JOTA 158, 2013, and Vu, "A splitting algorithm for dual monotone inclusions ...", Adv. Comput. Math. 38, 2013
    (the method); Zhang and Yeung, UAI 2010 (learned relations).
    """

    strength: float = 1.0
    """weight of the relations, at least 0; unless stated, estimated"""
    delta: float = 0.1
    """weight of the models' norms within the relations, at least 0; estimated with an unstated strength"""
    sigma: float = 0.5
    """dual step of the primal-dual solver, above 0; any value converges"""
    relations: Literal["graph", "learned"] = "graph"
    """precision of the tasks: that of the graph, or learned with the models"""
    screened: bool = False
    """relay signed models, clip them and weigh them by the local data, as --screen auto does; see 'trace-norm'"""
    solver: Solver = "auto"
    """fast: exact local solves, where tasks and run allow them; gradient: primal-dual steps; auto: fast"""

    recovery: ClassVar[Recovery] = Recovery.RESTARTS

    def __post_init__(self) -> None:
        check_precision("dmtrl", self.strength, self.delta)
        check_solver("dmtrl", self.solver)
        check_positive("dmtrl", "sigma", self.sigma)
        check_choice("dmtrl", "relations", self.relations, ("graph", "learned"))

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        if self.relations == "learned":
            return prior.match_learnt_relations(self.delta)
        return prior.match_graph(self.delta)

    def _make_penalty(self) -> Relationship:
        return Relationship(self.strength, self.strength * self.delta)

    def _restrict_penalty(self, info: GraphInfo, ranks: NDArray[np.int64]) -> Penalty:
        """Return the penalty of the screened form for the tasks of ``ranks``.

        It is the penalty of learned relations, or else the quadratic penalty of the subgraph on these ranks.
        """
        if self.relations == "learned":
            return self._make_penalty()
        is_inside = np.isin(info.edges, ranks).all(axis=1)
        laplacian = Laplacian(len(ranks), ranks.searchsorted(info.edges[is_inside]), info.couplings[is_inside]).dense()
        precision = self.strength * laplacian + (self.strength * self.delta + _JITTER) * np.eye(len(ranks))
        return Rooted(np.linalg.inv(precision), np.arange(len(ranks)))

    def _bind_unscreened(self, info: GraphInfo) -> DMTRL | Replicated:
        """Return the method itself for relations=graph, or else replicated ADMM or FISTA for the learned relations."""
        if self.relations == "graph":
            return self
        return (Alternating if self.accelerated else Replicated)(self._make_penalty(), info)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with duals of zero."""
        alpha = np.zeros(len(cast(Dual, task).rows), x0.dtype)
        curvature = _bound_curvature(cast(Dual, task)).astype(x0.dtype)
        state = State(x0, alpha, x0, np.tile(x0, (len(view.sources), 1)), curvature, start_silence(view))
        is_fast = self.accelerated and isinstance(task, Smooth) and has_hessian(task)
        return state._replace(extrapolated=x0) if is_fast else state

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the model or, with the fast solver, the extrapolated model."""
        return (state.x if state.extrapolated is None else state.extrapolated,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a primal step on the coupling and a dual step of every row, or else a step of the fast solver."""
        (x,) = self.send(state, view)
        dual = cast(Dual, task)
        silence = count_silence(state.silence, inbox.valid)
        neighbour_models = np.where(
            find_absent(silence, view)[:, None], x, update_received_models(state.received, inbox)
        )
        if state.extrapolated is not None:
            return self._solve_locally(state._replace(sent=x, received=neighbour_models, silence=silence), task, view)
        pull = dual._average_rows(state.alpha) - self.precision.compute_gradient(task, x, neighbour_models, view)
        coupling_curvature = np.full_like(x, _COUPLING_FACTOR * self.precision.sum_absolute_row(view))
        coupling_curvature[task.dim - task.intercepts :] = 0
        inverse_step = coupling_curvature + self.sigma * state.curvature
        new_x = x + (pull - dual.ridge * x) / (inverse_step + dual.ridge)
        alpha = dual.dual_steps(state.alpha, dual._score_rows(2 * new_x - x), 1 / self.sigma)
        return State(new_x, alpha, x, neighbour_models, state.curvature, silence)

    def _solve_locally(self, state: State, task: Task, view: View) -> State:
        """Minimise the loss plus a quadratic bound on the coupling at the exchanged points, and add momentum."""
        pull = np.full_like(state.x, self.precision.sum_absolute_row(view))
        pull[task.dim - task.intercepts :] = 0
        coupling_gradient = self.precision.compute_gradient(task, state.sent, state.received, view)
        model = minimise_pulled_loss(task, state.x, state.sent - coupling_gradient / np.where(pull > 0, pull, 1), pull)
        next_point = extrapolate(state.x, model, self._estimate_rate(task, view), view.round)
        return state._replace(x=model, extrapolated=next_point)

    def _estimate_rate(self, task: Task, view: View) -> float:
        """Return the estimated convergence rate of the fast solver, which sets its momentum."""
        return estimate_rate(task, self.precision.sum_absolute_row(view), self.strength * self.delta)

    def doubt(self, state: State, task: Task, view: View, apart: Callable[[Vec], float]) -> float:
        """Return 1, which delays the end of the run, until the fast solver has run 1 / rate rounds, and then 0.

        A strong coupling makes the start slow. Primal-dual steps always give 0.
        """
        return 0.0 if state.extrapolated is None else float(view.round * self._estimate_rate(task, view) < 1)

    def certificate(self, state: State, task: Task, view: View) -> float:
        """Return this rank's term of the gap bound. The fast solver's duals are the rows' negative loss derivatives."""
        if state.extrapolated is not None:
            dual = cast(Dual, task)
            state = state._replace(alpha=dual.dual_steps(state.alpha, dual.rows @ state.sent, 0.0))
        return Coupled.certificate(self, state, task, view)


def _bound_curvature(task: Dual) -> Vec:
    """Return a vector a (d,) such that X'X/m is at most diag(a), with one value for features and one for intercepts."""
    x = np.asarray(task.rows, np.float64)
    features, constants = np.split(x, [task.dim - task.intercepts], axis=1)
    block_scales = [np.full(part.shape[1], max(_compute_top_eigenvalue(part), _TINY)) for part in (features, constants)]
    a = np.concatenate(block_scales)
    curvature: Vec = _CURVATURE_FACTOR * _compute_top_eigenvalue(x / np.sqrt(a)) * a
    return curvature


def _compute_top_eigenvalue(x: Mat) -> float:
    """Return the largest eigenvalue of X'X/m, or 0 if X has no columns."""
    return float(np.linalg.norm(x, 2)) ** 2 / len(x) if x.size else 0.0
