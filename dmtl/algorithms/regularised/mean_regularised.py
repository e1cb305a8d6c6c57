"""Mean-regularised multi-task learning without a server."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dmtl.algorithms.common.solvers import Accelerable, Solver, check_solver
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.lifts.lifted import NEEDS, Lifted
from dmtl.algorithms.penalties.quadratic import Mean
from dmtl.algorithms.regularised._eliminated import Eliminated
from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.algorithms.regularised.forms import check_engine, make_lifted
from dmtl.core.checks import check_non_negative
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.types import Needs


@dataclass(frozen=True, slots=True)
class MeanRegularised(Screenable, Accelerable, Estimated):
    """Mean-regularised tasks: each rank its own model, close to the mean of all ranks' models; on a graph.

    Problem: min over W = [w_1 .. w_T] of sum_t f_t(w_t) + strength / 2 sum_t |w_t - mean|^2. The mean is taken over all
    models, while 'laplacian' uses only the neighbours; so the solution does not depend on the graph.
    Update: for a given mean z each rank finds its best w_t. What remains is a function of z, which the ranks minimise
    by Newton steps, each from one exact average of the Schur complements S_t = strength (H_t + strength I)^-1 H_t, H_t
    the Hessian of f_t. Least squares needs one step. That is for tasks with a Hessian and at most 100 parameters;
    others, and solver=gradient, take the lifted form.
    Lifted form: min sum_t [f_t(w_t) + strength / 2 |w_t - z_t|^2], z_t equal on all edges, whose best z is the mean.
    w_t stays on its rank. The problem is smooth, with Lipschitz constant strength + L / 2 + sqrt(L^2 / 4 + strength^2),
    L that of the loss. An engine solves it, see 'nids', 'extra' and 'dadmm'; the limit is exact on every graph.
    Differences from the paper: the lifted form in a network; the original solves for all tasks in one place.
    In a user's own loop, ``dmtl.join`` runs 'ditto' with strength 1 under this name.

    Message: the average in progress, d (d + 3) / 2 + 2; lifted: z, or z extrapolated ('nids'), d numbers; f = 1.
    Evgeniou and Pontil, "Regularized multi-task learning", KDD 2004.
    """

    strength: float = 1.0
    """weight of the distances from the mean, a number of at least 0: no value makes them 0; unless stated, estimated"""
    engine: str = "nids"
    """solver of the lifted form: nids, pg-extra, extra or dadmm"""
    solver: Solver = "auto"
    """fast: Newton steps, where tasks and run allow it and the engine is nids; gradient: the lifted form; auto: fast"""
    screened: bool = False
    """relay signed models, clip them and weigh them by the local data, as --screen auto does; see 'trace-norm'"""

    needs: ClassVar[Needs] = NEEDS

    def __post_init__(self) -> None:
        check_non_negative("mean-regularised", "strength", self.strength, "a weight")
        check_solver("mean-regularised", self.solver)
        check_engine("mean-regularised", self.engine, self._make_penalty())

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return {"strength": prior.own}

    @property
    def accelerated(self) -> bool:
        """Whether the method takes Newton steps for tasks that allow them."""
        return self.solver == "fast" and self.engine == "nids"

    def _make_penalty(self) -> Mean:
        return Mean(self.strength)

    def _bind_unscreened(self, info: GraphInfo) -> Eliminated | Lifted:
        method = make_lifted(self._make_penalty(), self.engine, info)
        return Eliminated(self.strength, method) if self.accelerated else method
