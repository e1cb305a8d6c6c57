"""Learned task relations without a server.

The relations are the entries of the tasks' covariance Omega. The replicated method runs the central solver on every
rank, and its certificate is a bound on the optimality gap.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common.solvers import Accelerated, Formed, Solver, check_solver
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.lifts.lifted import Lifted
from dmtl.algorithms.penalties.gathered import Gathered, choose_message_form
from dmtl.algorithms.penalties.spectral import Relationship as Penalty
from dmtl.algorithms.penalties.symmetric import from_triangle
from dmtl.algorithms.regularised._replicated import NEEDS as REPLICATED
from dmtl.algorithms.regularised._replicated import Replicated
from dmtl.algorithms.regularised._replicated import State as Inner
from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.algorithms.regularised.forms import NEEDS, Form, check_form, make_form
from dmtl.algorithms.wrappers.certified import Certified
from dmtl.core._method import Convergence
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.types import Inbox, Mat, Mix, Needs, Recovery, Task, Vec, View


class State(NamedTuple):
    """The replicated method's state, and the matrices from which the task relations are computed."""

    x: Vec
    """The model (d,)."""
    inner: Inner
    root: Mat
    """A matrix R (q, r) with R R' = W W' after the last step, without the intercepts. It is 0 before the first step."""
    received: Mat
    """The last model of each neighbour (k, d), or 0 before its first message."""


@dataclass(frozen=True, slots=True)
class Relationship(Screenable, Formed, Estimated):
    """Multi-task relationship learning (MTRL): learns the covariance of the tasks together with the models.

    Problem: min over W and Omega of sum_t f_t(w_t) + ridge/2 |W|_F^2 + strength/2 tr(W Omega^-1 W'), Omega >= 0 with
    trace 1.
    Update (form=replicated): FISTA as in 'central-fista', up to rounding, on every graph.
    By default, tasks with a Hessian or a proximal map take ADMM in its place, as in 'trace-norm'.
    Differences from the paper: it alternates between models for a fixed Omega and Omega = (W'W)^(1/2) / tr, (T, T), on
    a server. With the best Omega the last term is strength/2 |W|_*^2, so the problem is convex in W alone, and its
    minimiser is that of the alternation. The proximal map of the squared trace norm shrinks singular values, so rank t
    finds its own column from V V' = sum_t v_t v_t', an exact average.
    Relations: after a step a rank knows the singular values and left vectors of W, so D = (W W')^(1/2). A neighbour's
    model w_s comes with each message and gives Omega_ts = w_t' D^+ w_s / tr D, because (W'W)^(1/2) = W' D^+ W. So each
    rank has the row of Omega for its neighbourhood, in the rank files as 'relations': above 0 for similar tasks, below
    0 for opposite ones. They are exact once the models have converged.

    form=lifted: ranks agree on A (d, d), min sum_t [f_t(w_t) + ridge/2 |w_t|^2 + strength/2 w_t' A_t^-1 w_t], A_t >= 0
    with trace at most 1, equal on all edges; the best A is D / tr D. An engine solves it, see 'nids', 'pg-extra' and
    'dadmm'. It reports no relations: Omega_ts = w_t' A^+ w_s / (tr D)^2 needs tr D and the neighbours' models, which
    messages do not contain.

    For given relations use 'dmtrl' or 'mocha'.
    Message: replicated: the upper triangle of the average in progress, the restart criterion, and the model,
    d (d + 3) / 2 + 1, or (T + 1) d + 1 where T < d / 8, f = 1; lifted: the upper triangle of A, d (d + 1) / 2, f = 1.
    Zhang and Yeung, "A convex formulation for learning task relationships in multi-task learning", UAI 2010; Liu, Pan
    and Ho, "Distributed multi-task relationship learning", KDD 2017.
    """

    strength: float = 0.1
    """weight of the relations, a number of at least 0: no value makes W 0; unless stated, estimated"""
    ridge: float = 0.0
    """weight of the ridge, at least 0"""
    form: Form = "replicated"
    """how the coupling is computed"""
    engine: str | None = None
    """solver of the lifted form: nids, pg-extra or dadmm; default: nids"""
    solver: Solver = "auto"
    """of the replicated form; fast: ADMM, where tasks and run allow it; gradient: FISTA; auto: fast"""
    screened: bool = False
    """relay signed models, clip them and weigh them by the local data, as --screen auto does; see 'trace-norm'"""

    needs: ClassVar[Needs] = NEEDS

    def __post_init__(self) -> None:
        check_solver("relationship", self.solver)
        check_form("relationship", self._make_penalty(), self.form, self.engine)

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return prior.match_learnt_relations(0.0)

    def _make_penalty(self) -> Penalty:
        return Penalty(self.strength, self.ridge)

    def _bind_unscreened(self, info: GraphInfo) -> Related | Lifted:
        """Return the algorithm of the chosen form. The replicated one is wrapped so that it reports the relations."""
        penalty = self._make_penalty()
        method = make_form(penalty, self.form, self.engine, info, self.solver)
        return Related(penalty, method) if isinstance(method, Replicated) else method


@dataclass(frozen=True, slots=True)
class Related(Certified[State], Accelerated[State]):
    """The replicated method, with the model added to each message."""

    penalty: Penalty
    method: Replicated = field(repr=False)

    needs: ClassVar[Needs] = REPLICATED
    recovery: ClassVar[Recovery] = Recovery.RESTARTS

    @property
    def _convergence(self) -> Convergence:
        """The convergence traits. Tuning trials use the replicated method alone, since they need no relations."""
        return Convergence(trial_solver=self.method)

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, q + d), for the replicated method's message and the model."""
        return 1, self.method.message_shape(task)[1] + task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start without relations."""
        size = task.dim - task.intercepts
        is_gathered = isinstance(choose_message_form(self.penalty, size, 0, self.method.info.ranks), Gathered)
        root = np.zeros((size, self.method.info.ranks if is_gathered else size), x0.dtype)
        neighbour_models = np.zeros((len(view.sources), task.dim), x0.dtype)
        return State(x0, self.method.init(x0, task, view), root, neighbour_models)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the average in progress and the model."""
        return (np.concatenate((*self.method.send(state.inner, view), state.x)),)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the replicated method's step, keep the neighbours' models, and renew the root of W W' when W changes."""
        sums = inbox.messages[:, :, : -task.dim]
        models = inbox.messages[:, 0, -task.dim :]
        inner_state = self.method.step(state.inner, inbox._replace(messages=sums), mix, task, view)
        root = state.root
        if self.method.is_step_due(state.inner):
            root = self._compute_root(state, inbox)
        neighbour_models = np.where(inbox.valid[:, None], models, state.received)
        return State(inner_state.x, inner_state, root, neighbour_models)

    def lacks(self, task: Task) -> str:
        """Return the requirement of the replicated method's certificate that is not met, or an empty string."""
        return self.method.lacks(task)

    def certificate(self, state: State, task: Task, view: View) -> float:
        """Return this rank's term of the replicated method's gap bound."""
        return self.method.certificate(state.inner, task, view)

    def doubt(self, state: State, task: Task, view: View, apart: Callable[[Vec], float]) -> float:
        """Return the replicated method's residual, or 0 if that method is not accelerated."""
        return self.method.doubt(state.inner, task, view, apart) if isinstance(self.method, Accelerated) else 0.0

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        """Return the replicated method's number of rounds in a tuning trial, or 0 if that method is not accelerated."""
        return self.method._count_trial_rounds(task, is_warm)

    def warmed(self, state: State, task: Task, view: View) -> State:
        """Return the state for a warm start from the state of other settings, as the replicated method computes it."""
        return state._replace(inner=cast(Accelerated[Inner], self.method).warmed(state.inner, task, view))

    def metrics(self, state: State, view: View) -> dict[str, Any]:
        """Return the row of Omega for this rank: its own entry, then its neighbours'."""
        return {"relations": _compute_relations(state.x, np.concatenate((state.x[None], state.received)), state.root)}

    def _compute_root(self, state: State, inbox: Inbox) -> Mat:
        """Return a matrix R with R R' = W W', where W is the proximal map of V.

        If the ranks have summed V V', R has its eigenvectors and the shrunk singular values. If they have gathered V
        itself, R is W.
        """
        info = self.method.info
        mean = state.inner.mean
        if not mean.is_complete(info.roots):
            mean = mean.advance(inbox.messages[:, 0, : len(mean.x)], inbox.valid, info.roots)
        total = self.method.extract_summaries(state.inner, mean.x * info.ranks)
        step = self.method.compute_step_size(state.inner)
        size, column_count = state.root.shape
        if column_count < size:
            models: Mat = self.penalty.prox(total.reshape(column_count, size).T, step)
            return models
        eigenvalues, eigenvectors = np.linalg.eigh(from_triangle(total))
        sigma = np.sqrt(np.maximum(eigenvalues[::-1], 0))
        shrunk_sigma = sigma * self.penalty.factors(sigma, step)
        factor: Mat = eigenvectors[:, ::-1] * shrunk_sigma
        return factor


def _compute_relations(local_model: Vec, models: Mat, root: Mat) -> Vec:
    """Return the entries Omega_ts = w_t' D^+ w_s / tr D of the local model w_t with each of ``models`` (m, d).

    D is (R R')^(1/2) with the ``root`` R. The entries are 0 if R is 0.

    Intercepts, the last parameters, are not in D and do not count.
    """
    local_model = local_model[: len(root)]
    models = models[:, : len(root)]
    vectors, sigma, _ = np.linalg.svd(root, full_matrices=False)
    is_nonzero = sigma > sigma.max(initial=0.0) * 1e-7  # This finds the numerical rank of W from its root.
    if not is_nonzero.any():
        return np.zeros(len(models), local_model.dtype)
    axes = vectors[:, is_nonzero] / np.sqrt(sigma[is_nonzero])
    row: Vec = models @ axes @ (axes.T @ local_model) / sigma.sum()
    return row
