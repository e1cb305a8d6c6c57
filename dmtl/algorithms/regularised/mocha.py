"""MOCHA without a server: local dual solvers that may be slow or drop out, coupled by their neighbours' models.

A neighbour's force is the gradient of the coupling along their edge, and ``cap`` limits its length. The certificate is
a bound on the optimality gap.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar, Literal, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.common._absence import Counts, count_silence, find_absent, start_silence
from dmtl.algorithms.common.ball import project_onto_balls
from dmtl.algorithms.common.forces import Capped, compute_radii
from dmtl.algorithms.consensus.graph_info import GraphInfo, GraphMethod
from dmtl.algorithms.local_steps.steps import MOST_STEPS
from dmtl.algorithms.penalties.spectral import Relationship
from dmtl.algorithms.regularised._coordinate_ascent import ascend_dual, draw_row_order
from dmtl.algorithms.regularised._dual_alternating import DualAlternating
from dmtl.algorithms.regularised._precision import Coupled, check_precision, update_received_models
from dmtl.core._batched.ragged import collect_ragged
from dmtl.core._batched.values import choose_array, is_true_on_any_node, number
from dmtl.core._method import Convergence
from dmtl.core.checks import check_choice, check_share
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.task import Dual
from dmtl.core.types import Inbox, Mat, Mix, Needs, Recovery, Task, Vec, View

_INTERCEPT_CURVATURE = 1.0
"""The proximal weight mu_t of an intercept, which is the curvature of a squared loss along the intercept."""


class State(NamedTuple):
    """The model, its duals, and the messages of the last exchange."""

    x: Vec
    """The model (d,)."""
    alpha: Vec
    """The dual variable of each row (m,)."""
    sent: Vec
    """The model (d,) that this rank sent last."""
    received: Mat
    """The last model of each neighbour (k, d). The local model stands in for an absent neighbour."""
    silence: Counts
    """The number of rounds since each neighbour's last message (k,)."""


@dataclass(frozen=True, slots=True)
class MOCHA(Coupled[State], Capped, GraphMethod, Estimated):
    r"""MOCHA without a server: related tasks, each solved on its own dual as far as time allows; ranks may drop out.

    Problem: min P(W) = sum_t f_t(w_t) + strength/2 tr(W K W'), K = L_a + delta I, a the graph's edge weights (1 if
    none); f_t(w) = 1/m sum_i phi_i(x_i'w) + l2/2 |w|^2. K is the precision matrix of the tasks: K_ts = 0 without an
    edge.
    Update: mu_t = strength sum_s |K_ts|;  c_t = w_t - (strength / mu_t) sum_s K_ts w_s; coordinate ascent from the
    duals of the round before on  min over w of q_t(w) = f_t(w) + mu_t/2 |w - c_t|^2, over a share of the rows in the
    order of a fresh permutation; w_t+ = w_t(alpha) if q_t is not larger there than at w_t, else w_t+ = w_t.

    Convergence: K is at most diag(sum_s |K_ts|), so P falls by at least the sum of the decreases of the q_t. Up to
    rounding it never rises, whichever ranks work in a round and however little; a rank that drops out or is slow only
    costs time. A rank that never works keeps its model, and the others converge to the minimiser given that model. If a
    step is rejected its duals stay, and the next sweep continues from them. With strength delta + l2 > 0 the minimiser
    of P is unique, and W converges to it linearly where a round reaches, on average, a fixed share of the possible
    decrease of q_t. alpha is feasible in every round, and ``certificate`` bounds the optimality gap of P by one number
    of each rank, computed from its neighbours' messages; the bound converges to 0 with the gap.
    If a message is late or lost, the last model of that neighbour replaces it, and P may rise for a round. With local
    problems solved exactly, the largest error of all ranks shrinks by the ratio of 2 strength deg_t to
    strength (2 deg_t + delta) + l2 each time all ranks have worked and all messages have arrived, in any order and with
    any delay, so the limit is the same (Bertsekas and Tsitsiklis, chapter 6); with a few sweeps this is measured and
    not proved. A neighbour that has sent no message at all, or none for most of the run, is absent: its edge exerts no
    force.

    Differences from the paper: it couples tasks through the dense covariance K^-1 and a server; here neighbours
    exchange models, coupled by the sparse K, with the row sums of |K| for its sigma'. The test before a step and the
    bound are additions. The ridge l2 of a task and its bias are part of the local problem. Where strength and l2 are 0,
    mu_t is 1: proximal point steps.

    With relations=learned all tasks are related, and K = Omega^-1 + delta I for the best Omega >= 0 with trace T. That
    is the paper's problem, also for its hinge loss: sum f_t + strength/(2 T) |W|_*^2 + strength delta/2 |W|_F^2. In
    place of its alternation between W and Omega, ranks run ADMM with the same local dual steps and one exact average
    for each. With the hinge loss the steps go only to rows whose duals can move. A rank that drops out skips its dual
    steps, and still relays. Convergence with such inexact steps is measured and not proved. This form has no
    certificate and no defence.

    Byzantine ranks: the dual of an edge, strength a_ts (w_t - w_s), grows with the message. A cap keeps it in the ball
    of radius cap a_ts, times the trust of a screen. The square of that edge in P becomes Huber's function, which is no
    more curved, so without a screen P still never rises. If f_t is mu-strongly convex, a converged model is within
    sum_s cap a_ts / mu of the minimiser of f_t + strength delta/2 |w|^2, for all messages. With a cap there is no
    certificate.

    The ridge strength delta pulls every model towards 0, with or without a screen. Where features vary little within a
    task, the default can make the models much worse than learning alone. Give delta=0 there.

    Message: w_t, f = 1.
    Smith, Chiang, Sanjabi and Talwalkar, "Federated multi-task learning", NIPS 2017; Jaggi et al., "Communication-
    efficient distributed dual coordinate ascent", NIPS 2014 (local dual solvers); Bertsekas and Tsitsiklis, "Parallel
    and distributed computation", 1989.
    """

    strength: float = 1.0
    """weight of the relations, at least 0; unless stated, estimated"""
    delta: float = 0.1
    """additional ridge, relative to ``strength``, at least 0; estimated with an unstated strength"""
    passes: float = 1.0
    """sweeps over the rows in a round, above 0; below 1: a share of the rows"""
    least: float | None = None
    """smallest number of sweeps; each round draws one between this and ``passes``; default: always ``passes``"""
    drop: float = 0.0
    """probability that a rank drops out of a round, in [0, 1]"""
    cap: float | None = None
    """largest force of a neighbour, at least 0; default: 0.1 with a screen, else no limit"""
    screened: bool = True
    """whether a screen's trust scales the cap; false: a screen has no effect"""
    relations: Literal["graph", "learned"] = "graph"
    """precision of the tasks: that of the graph, or learned with the models, as in the paper"""

    recovery: ClassVar[Recovery] = Recovery.RESTARTS
    _preferred_screen: ClassVar[str] = "cs-plus"

    def __post_init__(self) -> None:
        check_precision("mocha", self.strength, self.delta)
        if not 0 < self.passes <= MOST_STEPS:
            raise ConfigError(f"'mocha' has passes={self.passes}. It must be above 0 and at most {MOST_STEPS:,}.")
        if self.least is not None and not 0 <= self.least <= self.passes:
            raise ConfigError(f"'mocha' has least={self.least}. It must be from 0 to passes={self.passes}.")
        check_share("mocha", "drop", self.drop, "a probability")
        self.check_cap("mocha")
        check_choice("mocha", "relations", self.relations, ("graph", "learned"))
        if self.relations == "learned" and self.cap is not None:
            raise ConfigError(
                "'mocha' has relations=learned, whose exact sums take neither a cap nor a screen. Leave these out, or "
                "use relations=graph."
            )

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        if self.relations == "learned":
            return prior.match_learnt_relations(self.delta, trace=prior.task_count)
        return prior.match_graph(self.delta)

    def on_graph(self, info: GraphInfo) -> MOCHA | DualAlternating:
        """Return the method itself for relations=graph, or else ADMM with dual local steps for learned relations."""
        if self.relations == "graph":
            return self
        penalty = Relationship(self.strength / info.ranks, self.strength * self.delta)
        return DualAlternating(penalty, info, budget=self._draw_step_count)

    @property
    def needs(self) -> Needs:  # type: ignore[override]
        """The requirements: a task with a dual, and undirected links. With a cap, the method can use a screen."""
        if self.relations == "learned":
            return DualAlternating.needs
        return Needs.DUAL | Needs.UNDIRECTED | self.screening

    @property
    def _convergence(self) -> Convergence:
        # A rank that works little or rarely has steady scores long before it has learnt.
        has_full_sweeps = self.passes >= 1 and self.least is None and not self.drop
        return Convergence(ends_by_scores=has_full_sweeps, cross_validates=True)

    def exposure(self) -> str:
        """Return a warning that the method is open to attack, or an empty string if it has a cap."""
        return "" if self.largest < np.inf else "has duals that an attack can move without bound."

    def lacks(self, task: Task) -> str:
        """Return the requirement of a certificate that is not met, or an empty string."""
        return self.precision.describe_missing_requirement(task) if self.cap is None else "duals without a cap"

    def curvature(self, task: Task) -> float:
        """Return the task's strong convexity, or the smallest curvature of the ridges if that is larger."""
        if not isinstance(task, Dual):  # The rank will refuse this task, with a remedy.
            return 0.0
        return max(task.strong_convexity, float(self.precision.bound_curvature(task).min()))

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with duals of 0."""
        alpha = np.zeros(len(cast(Dual, task).rows), x0.dtype)
        return State(x0, alpha, x0, np.tile(x0, (len(view.sources), 1)), start_silence(view))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Run coordinate ascent on the local problem, and accept its model if that is no worse.

        With a cap, the neighbours' models are clipped first. A rank that drops out keeps its model and its duals.
        """
        x = state.x
        dual = cast(Dual, task)
        silence = count_silence(state.silence, inbox.valid)
        neighbour_models = np.where(
            find_absent(silence, view)[:, None], x, update_received_models(state.received, inbox)
        )
        if self.cap is not None and self.strength:
            trust = np.where(inbox.valid, mix.trust(), 1) if self.asks else np.ones_like(view.couplings)
            neighbour_models = self._clip_neighbour_models(
                x, neighbour_models, compute_radii(self.cap, trust, view), task, view
            )
        rows = collect_ragged(self._draw_rows, view.rng(Purpose.BATCH), state.alpha.shape[0])
        is_working = rows.shape[0] > 0
        if not is_true_on_any_node(is_working):
            return State(x, state.alpha, x, neighbour_models, silence)
        mu = self._compute_proximal_weights(dual, x, view)
        c = x - self.precision.compute_gradient(task, x, neighbour_models, view) / np.where(mu > 0, mu, 1)
        alpha, w = ascend_dual(dual, state.alpha, c, mu, rows)
        is_accepted = is_working & _is_no_worse(task, w, x, c, mu)
        return State(choose_array(is_accepted, w, x), alpha, x, neighbour_models, silence)

    def metrics(self, state: State, view: View) -> Mapping[str, Vec]:
        """Return the distances to the neighbours' last models, unless a cap has clipped these."""
        differences = state.received - state.sent
        return {"distance": np.sqrt((differences * differences).sum(axis=1))} if view.round and self.cap is None else {}

    def _clip_neighbour_models(self, x: Vec, neighbour_models: Mat, radius: Vec, task: Task, view: View) -> Mat:
        """Return the neighbours' models (k, d), moved towards ``x`` until each force is at most its ``radius`` (k,)."""
        differences = neighbour_models - x
        differences[:, task.dim - task.intercepts :] = 0  # Intercepts are not coupled.
        stiffness = self.strength * view.couplings
        return x + project_onto_balls(differences, radius / np.where(stiffness > 0, stiffness, np.inf))

    def _compute_proximal_weights(self, dual: Dual, x: Vec, view: View) -> Vec:
        """Return the weight mu_t of the proximal term for each parameter (d,)."""
        row_sum = self.precision.sum_absolute_row(view)
        mu = np.full_like(x, row_sum if row_sum + dual.ridge > 0 else 1.0)
        mu[dual.dim - dual.intercepts :] = _INTERCEPT_CURVATURE
        return mu

    def _draw_rows(self, rng: np.random.Generator, row_count: int) -> NDArray[np.intp]:
        """Return the row of each coordinate step in this round."""
        return draw_row_order(rng, row_count, self._draw_step_count(rng, row_count))

    def _draw_step_count(self, rng: np.random.Generator, row_count: int) -> int:
        """Return the number of coordinate steps in this round, which is 0 for a rank that drops out."""
        drop_draw, passes_draw = rng.random(2).tolist()
        min_passes = self.passes if self.least is None else self.least
        return (
            0
            if drop_draw < self.drop
            else math.ceil((min_passes + (self.passes - min_passes) * passes_draw) * row_count)
        )


def _is_no_worse(task: Task, new_model: Vec, old_model: Vec, c: Vec, mu: Vec) -> bool:
    """Return whether the local objective is no larger at ``new_model`` than at ``old_model``, up to rounding.

    The objective is the task's loss plus a quadratic pull towards ``c`` with the weights ``mu``.
    """
    old_value = task.loss(old_model) + number((old_model - c) @ (mu * (old_model - c))) / 2
    new_value = task.loss(new_model) + number((new_model - c) @ (mu * (new_model - c))) / 2
    return new_value <= old_value + 4 * float(np.finfo(old_model.dtype).eps) * abs(old_value)
