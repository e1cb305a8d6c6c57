"""Network lasso by a primal-dual method with bounded edge duals.

A neighbour's force is the norm of the dual of its edge. The guard is a bounded ridge that pulls the model towards 0,
and so resists a false force in directions that the rows leave undetermined.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import sqrt
from typing import Any, ClassVar, NamedTuple, SupportsIndex, cast

import numpy as np

from dmtl.algorithms.common.ball import project_onto_ball, project_onto_balls
from dmtl.algorithms.common.forces import BoundedForce
from dmtl.algorithms.coupled._couplings import find_max_edge_weight
from dmtl.core._component import reduce_with_default
from dmtl.core._method import Convergence
from dmtl.core.checks import check_at_least
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, evaluate_schedule
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View


class State(NamedTuple):
    """The model, the extrapolated model, and the dual variables of the edges."""

    x: Vec
    """(d,) The model."""
    ahead: Vec
    """(d,) The extrapolated model, which is twice the model less that of the previous round. It is sent."""
    y: Mat
    """(k, d) This rank's copy of each edge's dual, oriented away from this rank, with |y_j| <= strength a_j."""


@dataclass(frozen=True, slots=True)
class NetworkLasso(Algorithm[State], BoundedForce, Estimated):
    r"""Network lasso: each rank its own model, neighbours' models fused where the data allow it; exact primal-dual.

    Problem: min sum_k f_k(x_k) + strength sum_{edges kl} a_kl |x_k - x_l|_2, a the graph's edge weights (1 if none).
    The norm is not squared, so whole groups of ranks end with exactly the same model. Intercepts are in x_k.
    Update (Condat-Vu on the edges): x_k+ = x_k - tau_k (grad f_k(x_k) + sum_l y_kl);  xbar_k = 2 x_k+ - x_k;
    y_kl+ = P(y_kl + sigma (xbar_k - xbar_l)), P the projection on the ball of radius strength a_kl.
    Both ends of an edge compute its dual from the same numbers, so y_lk = -y_kl bit for bit, and no dual is sent.
    Convergence: to the exact minimiser for tau_k < 1 / (L_k / 2 + 2 sigma deg_k). The default has L_k in place of
    L_k / 2, so that a rank without neighbours takes the usual 1 / L_k.

    Byzantine ranks: whatever a neighbour sends, its force on the model is at most strength a_kl. If f_k is mu-strongly
    convex, the model converges to within r = sum_l strength a_kl / mu of the local baseline: for tau_k <= 1 / L_k the
    distance beyond r is multiplied by 1 - tau_k mu in every round, and the model never leaves that ball again. The
    bound holds for any number of Byzantine ranks, without a screen, and some attacks reach it. A screen multiplies the
    radius of an edge by its trust in that neighbour (ours); 'average' has full trust, which is the published method.
    With fewer rows than parameters mu is only the ridge, r exceeds the model, and the bound is vacuous; a run says so.
    A force then meets no resistance in the directions that the rows leave open. The guard (ours) opposes it there: a
    pull of the model towards 0, without its intercepts, by the ridge L_k / m_k for m_k rows and by no more than
    ``guard`` neighbours on the rank's heaviest edge could exert. It adds that force to the sum in r, and L_k / m_k to
    L_k. Differences from the papers: the first primal step happens before round 0, so that a round is one exchange; a
    missing message leaves that edge's dual as it was. Where links are inactive at both ends (a time-varying graph, a
    split, a rank that joins later) the limit is still the exact minimiser: measured, to 1e-8, with links active in 3 of
    10 rounds, and not proved. A message lost in one direction only makes the two copies of a dual differ. A dual on the
    boundary of its ball recovers from that, so ranks with different models stay exact; inside the ball, where ranks
    fuse, the error stays: 5e-2 with a tenth of the messages lost.

    Message: xbar, f = 1.
    Hallac, Leskovec and Boyd, "Network lasso: clustering and optimization in large graphs", KDD 2015 (the problem);
    Condat, "A primal-dual splitting method ...", JOTA 158, 2013, and Vu, "A splitting algorithm for dual monotone
    inclusions ...", Adv. Comput. Math. 38, 2013 (the method).
    """

    strength: float = 0.1
    """weight of the norms, a number of at least 0: the largest force of a neighbour; unless stated, estimated"""
    sigma: float = 0.3
    """dual step, above 0, the same on all ranks; any value converges; unless stated, lowered as rho of 'pdmm' is"""
    step_size: Schedule | None = None
    """tau, the primal step; default: 1 / (L + 2 sigma deg), each rank its own"""
    guard: int | None = None
    """neighbours whose force the pull towards 0 can match; default: the most Byzantine ones of an honest rank"""

    limit: ClassVar[str] = "strength"
    needs: ClassVar[Needs] = Needs.EDGEWISE | Needs.UNDIRECTED | Needs.FRESH
    _preferred_screen: ClassVar[str] = "cs-plus"
    _convergence: ClassVar[Convergence] = Convergence(cross_validates=True)

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        return reduce_with_default(self, "sigma,strength", protocol)

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'network-lasso' step_size")
        check_at_least("network-lasso", "strength", self.strength, 0)
        if not self.sigma > 0:
            raise ConfigError(f"'network-lasso' has sigma={self.sigma}. It must be above 0.")
        check_at_least("network-lasso", "guard", self.guard, 0, "a number of neighbours")

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        # The forces of the neighbours point to the centre at about 45 degrees.
        strength = sqrt(2) * prior.pull * prior.distance / prior.degree
        return {"strength": min(strength, self.strength)}  # It is also the force of an attacker.

    def defended(self, screened: bool, byzantine: int) -> NetworkLasso:
        """Return the method with a guard against ``byzantine`` neighbours, unless the user has set ``guard``."""
        return replace(self, guard=byzantine) if self.guard is None else self

    def force(self, couplings: Vec) -> float:
        """Return the largest force that all edges and the guard together can exert on the model."""
        return self.strength * float(couplings.sum() + (self.guard or 0) * couplings.max())

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Take one primal step from ``x0`` with duals of 0."""
        y = np.zeros((len(view.sources), task.dim), x0.dtype)
        return self._take_primal_step(x0, y, task, view, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the extrapolated model."""
        return (state.ahead,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a dual step on every edge with a message, then a primal step."""
        radius = self.strength * view.couplings * mix.trust()
        is_valid = inbox.valid[:, None]
        unprojected_duals = state.y + self.sigma * (state.ahead - np.where(is_valid, inbox.messages[:, 0], 0))
        y = np.where(is_valid, project_onto_balls(unprojected_duals, radius), state.y)
        return self._take_primal_step(state.x, y, task, view, 1)

    def _take_primal_step(self, x: Vec, y: Mat, task: Task, view: View, round_offset: int) -> State:
        """Return the state after a gradient step from ``x`` on the loss, the duals ``y`` (k, d) and the guard."""
        gradient, ridge = task.grad(x, view.batch(round_offset)) + y.sum(axis=0), self._compute_guard_ridge(task)
        if ridge:
            features = slice(task.dim - task.intercepts)
            gradient[features] += project_onto_ball(
                ridge * x[features], cast(int, self.guard) * self.strength * find_max_edge_weight(view)
            )
        new_model = x - self._compute_primal_step_size(task, view, view.round + round_offset) * gradient
        return State(new_model, 2 * new_model - x, y)

    def _compute_guard_ridge(self, task: Task) -> float:
        """Return the guard's ridge, which is one row's curvature along the steepest direction, or 0 without a guard."""
        rows = task.training_rows if self.guard else 0
        return task.smoothness / rows if rows and isinstance(task, Smooth) else 0.0

    def _compute_primal_step_size(self, task: Task, view: View, round: int) -> float:
        """Return the scheduled step size, or by default 1 / (L + the guard's ridge + 2 sigma degree)."""
        if self.step_size is not None:
            return evaluate_schedule(self.step_size, round)
        degree: int = view.couplings.shape[0]
        return 1 / (cast(Smooth, task).smoothness + self._compute_guard_ridge(task) + 2 * self.sigma * degree)
