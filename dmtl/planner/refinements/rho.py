"""Choose the penalty parameter of a primal-dual method: rho of 'pdmm' and 'dadmm', and sigma of 'network-lasso'.

Let all losses have the curvature h, and let g be the second eigenvalue of the graph's Laplacian over the mean degree.
ADMM is then fastest if the proximal weight of a rank, which is rho times the degree, is h / sqrt(g (2 - g)).
Real losses have many curvatures, and the flattest direction of their sum is unknown, because ranks share no Hessians.
So h is only placed in a range. Its upper end follows from the mean eigenvalue m of a typical rank's Hessian, and its
lower end is sqrt(m / L) times that, where L is the largest eigenvalue. The declared default moves no further than into
this range. It stays as it is wherever the result could depend on it, as in screened or attacked runs.

A larger rho slows the flattest direction down. So unless the run standardises the columns, it rises only if they have
no flat direction: they are of similar size, and not nearly collinear. Tasks that are given as objects are measured
together. Otherwise each rank measures its own rows, which tend to look flatter than all rows, and the majority decides.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf, sqrt

import numpy as np

from dmtl.core._component import has_declared_value
from dmtl.core._decision import METHOD_PREFIX, Decision
from dmtl.core.inheritance import find_update_owner
from dmtl.core.task import Proximable, Smooth, Task
from dmtl.core.types import Vec
from dmtl.planner.checked_run import Plan, apply_decisions, get_decision_log, get_tasks
from dmtl.planner.choices.method import bind_and_wrap
from dmtl.planner.choices.solvers import is_gradient_only
from dmtl.planner.choices.strength import ADAPTIVE_LOSSES
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.specs import describe_as_spec, find_builtin_method
from dmtl.tasks.linear import LinearTask, compute_second_moment, scale_rows

_MAX_CURVATURE = 1.75
"""The upper end of the range of h, in mean eigenvalues."""
_MIN_CROSSINGS = 10
"""A run of fewer rounds than this over sqrt(g) keeps the default, since the fastest rho may start more slowly."""
_USUAL_LAG = 60
"""The rounds until the few local steps of 'dadmm' catch up with a rho that is hundreds of times below the default.

With a factor F between the two, they take at most F / 3 rounds, and at least sqrt(F).
"""
_RIDGE = 0.03
"""The curvature is measured at the local model with this further ridge, relative to L."""
_MIN_EVENNESS = 0.2
"""A direction is flat if the columns' second moment in it is below this share of the mean over all directions."""
_MAX_COLUMNS = 1000
"""More columns than this take too long to measure, and count as having a flat direction."""


def decide_rho(plan: Plan, facts: RunFacts) -> Plan:
    """Return the plan with a penalty parameter that suits its graph and losses, if it is unstated. It is collective."""
    name = find_builtin_method(plan.method)
    setting = "sigma" if name == "network-lasso" else "rho"
    default = getattr(plan.method, setting)
    log = get_decision_log(plan)
    is_stated = log.find_stated_value(METHOD_PREFIX + setting) is not None
    if is_stated or not (has_declared_value(plan.method, setting) and _is_exact(plan, facts)):
        return plan
    tasks = get_tasks(plan)
    curvatures = np.vstack(tasks.allgather("mean curvature", lambda rank: [_estimate_curvatures(tasks.get(rank))]))
    degree = 2 * len(plan.info.edges) / plan.info.ranks
    weights = plan.info.mixing if name == "dadmm" else np.ones(len(plan.info.edges)) / degree
    gap = min(1.0, plan.info.laplacian(weights).bounds[0])
    if not (gap > 0 and np.isfinite(curvatures).all() and curvatures.min() > 0):
        return plan
    mean, largest = np.median(curvatures, axis=0)
    high = _MAX_CURVATURE * mean / sqrt(gap * (2 - gap)) / (2 if name == "dadmm" else degree)
    if not default:
        from dmtl.algorithms.one_model.dadmm import DEFAULT_RHO_SHARE  # 'pdmm' need not load the penalties.

        default = DEFAULT_RHO_SHARE * curvatures[:, 1].max()
    # A larger sigma shortens the primal steps of 'network-lasso'.
    low = high * sqrt(mean / largest) if name != "network-lasso" else 0
    if low <= default <= high or (default < low and not _may_rise(plan, facts)):
        return plan
    value = float(f"{np.clip(default, low, high):.2g}")  # The last digits differ between machines.
    reason = f"{name!r} takes {setting}={value:g} from the graph and the curvature of the losses."
    rounds = log.request.rounds or inf
    lag = np.clip(_USUAL_LAG, sqrt(default / value), default / value / 3) if name == "dadmm" else 0
    if rounds * sqrt(gap) < _MIN_CROSSINGS or rounds < lag:
        value = float(default)  # It is recorded, so that the run keeps it if it is resumed for longer.
        reason = f"{name!r} keeps {setting}={value:g}, because the run is too short to gain from another value."
    log, method = log.change_method(plan.method, [Decision(METHOD_PREFIX + setting, value, reason)])
    log = log.set_without_record(algorithm=describe_as_spec("algorithm", method))
    return apply_decisions(plan, log, method=method, algorithm=bind_and_wrap(method, log.config, plan.info))


def _is_exact(plan: Plan, facts: RunFacts) -> bool:
    """Return whether a new run has the plain method, built-in convex losses, and messages that keep its limit."""
    config = plan.config
    conditions = plan.conditions
    if facts.tasks:
        is_convex = all(find_update_owner(type(task)).__module__.startswith("dmtl.tasks.") for task in facts.tasks)
    else:
        is_convex = (config.task or {}).get("name") in ADAPTIVE_LOSSES
    obstacles = (
        *(plan.byzantine, not plan.screen.linear, config.compressor, config.tune),
        *(config.asynchronous, config.time_varying, conditions.splits, conditions.joins, conditions.later),
        *(plan.topology.directed, conditions.link.age, conditions.link.drop and not plan.method.tolerates_loss),
        *(config.algorithm.get(setting) is not None for setting in ("cap", "penalty", "step_size")),
        is_gradient_only(config, facts.tasks),
    )
    return is_convex and not any(obstacles)


def _may_rise(plan: Plan, facts: RunFacts) -> bool:
    """Return whether the columns allow a rho above the default. It is collective."""
    if facts.tasks:
        return _has_even_columns(facts.tasks)
    if plan.config.standardise != "none" and not plan.config.start_from:
        return True
    tasks = get_tasks(plan)
    votes = tasks.allgather("even columns", lambda rank: [np.array([float(_has_even_columns([tasks.get(rank)]))])])
    return bool(np.mean(np.vstack(votes) == 1) > 0.5)


def _has_even_columns(tasks: Sequence[Task]) -> bool:
    """Return whether the tasks' training rows together have no flat direction. The intercept's column counts too."""
    parts = [task.parts.train for task in tasks if isinstance(task, LinearTask)]
    widths = {part.x.shape[1] for part in parts}
    if len(parts) < len(tasks) or len(widths) > 1 or max(widths) > _MAX_COLUMNS:
        return False
    eigenvalues = np.linalg.eigvalsh(sum(compute_second_moment(scale_rows(part)) for part in parts))
    # In a sample of m rows and q columns, the flattest direction looks flatter by a factor of about 1 - q / m.
    shrinkage = max(1 - max(widths) / sum(part.x.shape[0] for part in parts), 0.5)
    return bool(eigenvalues[0] > _MIN_EVENNESS * shrinkage * eigenvalues.mean())


def _estimate_curvatures(task: Task) -> Vec:
    """Return a Hessian's mean eigenvalue along random directions, and L. Both are 0 without strong convexity."""
    if not (isinstance(task, Proximable) and isinstance(task, Smooth) and task.strong_convexity > 0):
        return np.zeros(2)
    model = task.prox(np.zeros(task.dim), _RIDGE * task.smoothness)
    steps = np.random.default_rng(0).choice([-0.01, 0.01], (8, task.dim)) / sqrt(task.smoothness)
    products = [step @ (task.grad(model + step) - task.grad(model - step)) / (2 * step @ step) for step in steps]
    return np.array([np.mean(products), task.smoothness])
