"""Clustered and hierarchical multi-task learning without a master."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dmtl.algorithms.common.solvers import Formed, Solver, check_solver
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.lifts.lifted import Lifted
from dmtl.algorithms.penalties.spectral import Clustered
from dmtl.algorithms.penalties.tree import Tree
from dmtl.algorithms.regularised._replicated import NEEDS as REPLICATED
from dmtl.algorithms.regularised._replicated import Replicated, make_replicated
from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.algorithms.regularised.forms import NEEDS, Form, check_form, make_form
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.types import Needs


@dataclass(frozen=True, slots=True)
class ClusteredMTL(Screenable, Formed):
    """Clustered multi-task learning (convex CMTL): tasks form k clusters, which are not known beforehand.

    Problem: min over W and M of sum_t f_t(w_t) + strength eta (1 + eta) tr(W (eta I + M)^-1 W'), tr M = k, 0 <= M <= I.
    Update (form=replicated): every rank takes the steps of 'central-fista', to rounding, on every graph.
    By default, tasks with a Hessian or a proximal map take ADMM in its place, as in 'trace-norm'.
    form=lifted: A = eta I + M (d, d) that all ranks agree on, min sum_t [f_t(w_t) + c w_t' A_t^-1 w_t], eta I <= A <=
    (1 + eta) I, tr A <= eta d + k, A_t equal on all edges. The engine solves it, see 'nids', 'pg-extra' and 'dadmm'.
    Differences from the papers: there is no master, and the derivation is ours, since no parallel form was published.
    M (T, T) needs all models in one place. But for fixed singular values sigma of W the best M has the right singular
    vectors of W, so the minimum over M is c sum_i sigma_i^2 / (eta + m_i), m the water-filling of k over sigma: a
    function of the singular values alone. Its proximal map keeps the singular vectors of V and takes sigma_i to
    sigma_i (eta + m_i) / (eta + m_i + 2 c step), m the water-filling with eta + 2 c step. For such a map rank t gets
    its column from V V' = sum_t v_t v_t', which is d x d and an average: w_t = Q diag(shares) Q' v_t. The same with
    M (d, d) is convex alternating structure optimisation (cASO), so this method is both.

    Message: replicated: the upper triangle of V V' in an exact average and one number for the restart,
    d (d + 1) / 2 + 1, f = 1; lifted: the upper triangle of A, d (d + 1) / 2, f = 1.
    Jacob, Bach and Vert, "Clustered multi-task learning: a convex formulation", NIPS 2008; Zhou, Chen and Ye,
    "Clustered multi-task learning via alternating structure optimization", NIPS 2011.
    """

    k: int = 2
    """number of clusters, at least 1"""
    strength: float = 0.1
    """weight of the penalty, a number of at least 0: no value makes W 0"""
    eta: float = 0.1
    """ratio of the costs of a difference between and within clusters, above 0"""
    form: Form = "replicated"
    """how the penalty is computed without a master: replicated or lifted"""
    engine: str | None = None
    """solver of the lifted form: nids, pg-extra or dadmm; default: nids"""
    solver: Solver = "auto"
    """of the replicated form; fast: ADMM, where tasks and run allow it; gradient: FISTA; auto: fast"""
    screened: bool = False
    """relay signed models, clip them and weigh them by the local data, as --screen auto does; see 'trace-norm'"""

    needs: ClassVar[Needs] = NEEDS

    def __post_init__(self) -> None:
        check_solver("clustered", self.solver)
        check_form("clustered", self._make_penalty(), self.form, self.engine)

    def _bind_unscreened(self, info: GraphInfo) -> Replicated | Lifted:
        return make_form(self._make_penalty(), self.form, self.engine, info, self.solver)

    def _make_penalty(self) -> Clustered:
        return Clustered(self.k, self.strength, self.eta)


@dataclass(frozen=True, slots=True)
class Hierarchical(Screenable, Estimated):
    """Hierarchical multi-task learning: a known taxonomy of tasks, each group with a common part.

    Problem: min of sum_t f_t(w_t) + own/2 sum_t |u_t|^2 + group/2 sum_g |u_g|^2 + common/2 |u_0|^2, where
    w_t = u_t + sum_{groups g with t} u_g + u_0.
    Update: every rank takes the steps of 'central-fista', to rounding, on every graph. The members of a group need not
    be neighbours.
    Differences from the paper: there is no master, and the derivation is ours, since no parallel form was published.
    For given models, the penalty at the best parts is 1/2 tr(W K^-1 W'), K = I / own + sum_g 1_g 1_g' / group + 1 1' /
    common, with the proximal map V K (K + step I)^-1. All ranks know the taxonomy and so this T x T matrix. Its entries
    are the same for all tasks of a finest group, except on the diagonal, so a column needs only the sum of the v_t of
    each such
    group: one average of d numbers per finest group, in which a rank contributes to its own group.

    Message: the sums of all finest groups in an exact average and one number for the restart, f = 1.
    Widmer, Leiva, Altun and Ratsch, "Leveraging sequence classification by taxonomy-based multitask learning", RECOMB
    2010 (the problem).
    """

    groups: str = ""
    """groups of ranks, levels separated by /, from coarse to fine: 0-3|4-7/0-1|2-3; empty: one group of all"""
    own: float = 1.0
    """ridge on the part of a single task, above 0; unless stated, estimated"""
    group: float = 0.1
    """ridge on the common part of a group, above 0; unless stated, estimated"""
    common: float = 0.01
    """ridge on the common part of all tasks, above 0; unless stated, estimated"""
    screened: bool = False
    """relay signed models, clip them and weigh them by the local data, as --screen auto does; see 'trace-norm'"""

    needs: ClassVar[Needs] = REPLICATED
    strengths: ClassVar[tuple[str, ...]] = ("own", "group", "common")

    def __post_init__(self) -> None:
        self._make_penalty()

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return {"own": prior.own, "group": min(prior.own, 2 * prior.common), "common": 2 * prior.common}

    def _bind_unscreened(self, info: GraphInfo) -> Replicated:
        return make_replicated("hierarchical", self._make_penalty(), info)

    def _make_penalty(self) -> Tree:
        return Tree(self.groups, self.own, self.group, self.common)
