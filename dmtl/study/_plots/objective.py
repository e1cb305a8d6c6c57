"""The convex problem that the honest ranks of a run solve, and its central solution."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any

import numpy as np

from dmtl.algorithms import penalties
from dmtl.algorithms.penalties.intercepts import Free, exclude_intercepts
from dmtl.algorithms.penalties.network import OnEdges
from dmtl.algorithms.penalties.penalty import Linked, Penalty, sum_parts
from dmtl.algorithms.penalties.quadratic import OnGraph
from dmtl.algorithms.regularised.central import CentralFISTA, Problem
from dmtl.core._needs import Sharing
from dmtl.core.errors import ConfigError
from dmtl.core.task import Smooth
from dmtl.core.types import Mat
from dmtl.network.spectrum import Laplacian
from dmtl.planner.plan import Plan
from dmtl.settings.registry import BUILTIN
from dmtl.settings.specs import find_builtin_method
from dmtl.tasks.linear import LinearTask

_PENALTIES: dict[str, Any] = {
    "amtl": penalties.Laplacian,
    "clustered": penalties.Clustered,
    "dirty": penalties.Dirty,
    "hierarchical": penalties.Tree,
    "joint-sparse": penalties.Rows,
    "laplacian": penalties.Laplacian,
    "mean-regularised": penalties.Mean,
    "network-lasso": penalties.Fused,
    "relationship": penalties.Relationship,
    "rmtfl": penalties.RobustFeatures,
    "robust-mtl": penalties.Robust,
    "trace-norm": penalties.LowRank,
}
"""The class of the penalty of each method whose own settings include those of the penalty."""
_PRECISION_MATRIX_METHODS = ("dmtrl", "mocha", "pmtl")
_CONSENSUS_METHODS = (
    *("central-fista", "central-ista", "central-pnopt", "central-sparsa", "smtl", "dadmm", "extra", "nids", "pg-extra"),
    *("diffusion", "exact-diffusion", "gradient-tracking", "pairwise-gossip", "pdmm", "gt-adam", "local-gossip"),
    *("local-tracking", "fedavg-gossip", "fednova-gossip", "fedprox-gossip", "scaffold-gossip"),
)
"""The methods that seek one common model, unless they have a setting ``penalty``."""
CONVEX_METHODS = (*_PENALTIES, *_PRECISION_MATRIX_METHODS, *_CONSENSUS_METHODS, "local")
_MAX_STEPS = 2**16
_MAX_SPLITTING_STEPS = 5000
_NO_PENALTY = penalties.Mean(0.0)


@dataclass(frozen=True)
class _Consensus(Penalty):
    """The constraint that all tasks have the same model, with a penalty on that model."""

    penalty: Penalty

    def value(self, w: Mat) -> float:
        return self.penalty.value(w[:, :1])

    def prox(self, v: Mat, step: float) -> Mat:
        return self.penalty.prox(v.mean(axis=1, keepdims=True), step / v.shape[1]).repeat(v.shape[1], axis=1)


class Objective:
    """The sum of the honest ranks' losses and of the method's penalty on their models."""

    def __init__(self, plan: Plan) -> None:
        """Set up the problem of a run with a convex method.

        Raises ConfigError, with a clause that gives the reason, if the run has no fixed problem with smooth losses.
        """
        if changing_options := [name for name in ("stream", "tune", "private") if getattr(plan.config, name)]:
            raise ConfigError(f"--{changing_options[0]} changes its objective")
        if plan.method._sharing is Sharing.SIGNED_MODELS:
            raise ConfigError("a screened penalty gives a posterior mean, and minimises no objective")
        if plan.method._learns_strength:
            raise ConfigError("'adaptive-gossip' gives a posterior mean, and minimises no objective")
        honest_ranks = [rank for rank in range(plan.topology.size) if rank not in plan.byzantine]
        tasks = [node.task for node in plan.nodes(honest_ranks)]
        if not all(isinstance(task, LinearTask) and isinstance(task, Smooth) for task in tasks):
            raise ConfigError(
                "a central solution needs a linear model with a smooth loss; try a run with --stop gap=1e-6"
            )
        self._problem = Problem(tasks, _build_penalty(plan, honest_ranks, tasks[0].intercepts))
        self._split: Mat | None = None
        self.precision = max(1e-12, 10 * float(np.finfo(plan.config.dtype).eps))
        """The relative difference in the objective below which it may be a rounding error."""

    def __call__(self, models: Mat) -> float:
        """Return the objective of the models (d, T). If the tasks share one model, it is evaluated at their mean."""
        return self._problem.objective(self._find_variables(models))

    def minimise(self, models: Mat) -> float:
        """Return the minimal value of the objective, which is sought from these ``models``."""
        return self._problem.objective(self._solve(models, np.inf))

    def find_minimiser(self, models: Mat, tolerance: float) -> Mat:
        """Return the optimal models (d, T) to a relative ``tolerance``, which are sought from these ``models``."""
        return sum_parts(self._solve(models, tolerance), self._problem.penalty.copies)

    def _solve(self, models: Mat, tolerance: float) -> Mat:
        """Return the optimal variables, found by FISTA from the better of these ``models`` and 0.

        FISTA stops once doubling the steps gains nothing, and moves the variables by at most the share ``tolerance``.
        Raises ConfigError if that does not happen.
        """
        solver = CentralFISTA()
        final_point = self._find_variables(models)
        start = min(np.zeros_like(final_point), final_point, key=self._problem.objective)
        state = solver.begin(self._problem, start)
        previous_value = np.inf
        previous_point = start
        for step in range(1, _MAX_STEPS + 1):
            state = solver.move(self._problem, state)
            if step >= 32 and step.bit_count() == 1:
                value = self._problem.objective(state.w)
                is_settled = np.linalg.norm(state.w - previous_point) / tolerance <= np.linalg.norm(state.w)
                if is_settled and abs(previous_value - value) <= self.precision / 10 * max(abs(value), 1):
                    return state.w
                previous_value = value
                previous_point = state.w
        raise ConfigError(f"its central solution has not converged in {_MAX_STEPS:,} steps; give the loss a larger l2")

    def _find_variables(self, models: Mat) -> Mat:
        """Return the point at which the objective is evaluated, which for most penalties is the ``models`` (d, T).

        If the tasks share one model, each column is the mean model. Models that are sums of two parts are split by
        Douglas-Rachford steps into the parts (2d, T) with the smallest penalty.
        """
        penalty = self._problem.penalty
        if isinstance(penalty, _Consensus):
            return _Consensus(_NO_PENALTY).prox(models, 1.0)
        if penalty.copies == 1:
            return models
        split = np.vstack([models, 0 * models]) if self._split is None else self._split
        step = 0.1 * float(np.sum(models**2)) / (penalty.value(np.vstack([models, models]) / 2) or 1) or 1
        for _ in range(_MAX_SPLITTING_STEPS):
            parts: Mat = split + np.tile(models - sum_parts(split, 2), (2, 1)) / 2
            change = penalty.prox(2 * parts - split, step) - parts
            split = split + change
            if np.abs(change).max() <= self.precision:
                break
        self._split = split
        return parts


def name_base_method(plan: Plan) -> str:
    """Return the name of a run's method, or of the built-in one that it extends, or else an empty string."""
    name = str(plan.config.algorithm["name"])
    return name if name in BUILTIN["algorithm"] else find_builtin_method(plan.method)


def _build_penalty(plan: Plan, honest_ranks: list[int], intercepts: int) -> Penalty:
    """Return the penalty that the method of a run puts on the models of the honest ranks.

    Raises ConfigError if it depends on a graph that changes, or is not defined without the Byzantine ranks.
    """
    if not (name := name_base_method(plan)):
        return _Consensus(_NO_PENALTY)
    method: Any = plan.absolute_method
    penalty = getattr(method, "penalty", None) if name in _CONSENSUS_METHODS else _NO_PENALTY
    if name in _CONSENSUS_METHODS and (penalty is None or getattr(method, "common", False)):
        return _Consensus(exclude_intercepts(penalty or _NO_PENALTY, intercepts))
    if name == "dmtrl" and method.relations != "graph":
        return exclude_intercepts(penalties.Relationship(method.strength, method.strength * method.delta), intercepts)
    if name == "mocha" and method.relations != "graph":
        return exclude_intercepts(method.on_graph(plan.info).penalty, intercepts)
    if name in _PENALTIES:
        penalty = _PENALTIES[name](**{field.name: getattr(method, field.name) for field in fields(_PENALTIES[name])})
    if name not in _PRECISION_MATRIX_METHODS and isinstance(penalty, Penalty):
        return exclude_intercepts(penalty, intercepts)
    if plan.changing:
        raise ConfigError("--time-varying changes its objective")
    info = plan.info
    is_honest = np.isin(info.edges, honest_ranks).all(axis=1)
    edges = np.searchsorted(honest_ranks, info.edges[is_honest])
    weights = info.couplings[is_honest]
    if isinstance(penalty, penalties.Fused):
        return OnEdges(penalty.strength * weights, edges)
    if isinstance(penalty, penalties.Laplacian):
        matrix = Laplacian(len(honest_ranks), edges, weights * info.mixing[is_honest]).dense()
        return OnGraph(penalty.strength, *np.linalg.eigh(matrix))
    if isinstance(penalty, Linked):
        if plan.byzantine:
            raise ConfigError("its penalty is not defined without the Byzantine ranks")
        return exclude_intercepts(penalty.linked(info), intercepts)
    values, vectors = np.linalg.eigh(Laplacian(len(honest_ranks), edges, weights).dense())
    precision = OnGraph(method.strength, values + method.delta, vectors)
    return Free(precision, intercepts) if intercepts else precision
