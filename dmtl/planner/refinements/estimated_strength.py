"""Give the unstated strengths of a penalty the values that suit the data, before round 0.

The penalties are normal priors, or close to them, so their strengths follow from the ``TaskSpread`` of the data. The
run stores the values as its settings, and so keeps them when it is resumed. The declared defaults remain for models
that are not linear, and for streams, whose later rows must stay unseen.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import sqrt
from typing import Any, cast

import msgspec
import numpy as np

from dmtl.algorithms._alone import MAX_FEATURES
from dmtl.core._decision import METHOD_PREFIX, Decision, Notice
from dmtl.core._observations import LINEAR_LOSSES, Observations
from dmtl.core.errors import ConfigError
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import Purpose, make_rng
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.types import Mat, Method, Vec
from dmtl.inputs.kinds import add_brief
from dmtl.planner.checked_run import Plan, get_datasets, get_tasks
from dmtl.planner.choices.strength import is_unstated
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.stages.situation import RunFacts
from dmtl.stats.linear.task_spread import (
    MIN_ROWS,
    TaskSpread,
    count_projections,
    estimate_own_share,
    estimate_spread,
    sketch_task,
)
from dmtl.tasks.hinge import Hinge
from dmtl.tasks.logistic import Logistic

_MAX_RANKS = 32
"""A larger run measures a random sample of its ranks."""
_MIN_COMMON_SHARE = 0.1
"""Unrelated tasks keep this share of common variance, so that all ridges are finite."""


def estimate_strengths(plan: Plan, log: DecisionLog, method: Method, facts: RunFacts) -> list[Decision]:
    """Return the decisions on the strengths of a method, or none if the data give no estimate. It is collective."""
    if not (plan.info.couplings.sum() > 0 and _has_linear_tasks(plan, facts)):
        return []
    if not (values := _estimate_values(plan, method, is_unstated(log, method, "delta"))):
        return []
    name = plan.config.algorithm["name"]
    listing = ",".join(f"{setting}={value:g}" for setting, value in values.items())
    reason = f"{name!r} takes {listing} from the noise of the tasks and the spread between them."
    if getattr(method, "relations", "") == "graph" and is_unstated(log, method, "relations"):
        reason += f" Its relations are the graph's; {name}:relations=learned with --tune learns them, as in its paper."
    reason = add_brief(reason, f"estimated {listing}.")
    return [Decision(METHOD_PREFIX + setting, value, reason, Notice.LOG) for setting, value in values.items()]


def record_estimates(log: DecisionLog, strengths: Sequence[Decision]) -> DecisionLog:
    """Return a log whose settings say that these strengths were estimated, which a resumed run cannot tell."""
    values = tuple((decision.setting.removeprefix(METHOD_PREFIX), decision.value) for decision in strengths)
    return log.set_without_record(planning=msgspec.structs.replace(log.config.planning, estimated_strengths=values))


def estimate_again(plan: Plan) -> Method:
    """Return the method of a plan with the strengths that its tasks give in place of the recorded estimates.

    A user who has changed one of them since has stated them all. The call is collective.
    """
    method = cast(Any, plan.method)
    recorded = dict(plan.config.planning.estimated_strengths)
    if any(getattr(method, setting, None) != value for setting, value in recorded.items()):
        return plan.method
    declared = replace(method, **{setting: method.__dataclass_fields__[setting].default for setting in recorded})
    return cast(Method, replace(declared, **_estimate_values(plan, declared, "delta" in recorded)))


def _estimate_values(plan: Plan, method: Method, has_open_delta: bool) -> dict[str, float]:
    """Return the estimated settings of a method by name, or none if the data give no estimate. It is collective."""
    if (spread := _gather_spread(plan)) is None:
        return {}
    values = cast(Estimated, method).match_prior(_describe_prior(spread, plan, has_open_delta))
    if getattr(method, "step_size", None):  # A stronger pull could make a stated step diverge.
        values["strength"] = min(values["strength"], cast(Any, method).strength)
    if not all(0 < value < np.inf for value in values.values()):
        return {}
    return {setting: float(f"{value:.2g}") for setting, value in values.items()}  # Machines differ in later digits.


def _describe_prior(spread: TaskSpread, plan: Plan, has_open_delta: bool) -> TaskPrior:
    """Return the prior from which a method computes its strengths."""
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    return TaskPrior(
        pull=spread.pull,
        distance=spread.distance,
        ridge=spread.ridge,
        own=spread.ridge / spread.own_share,
        common=spread.ridge / max(1 - spread.own_share, _MIN_COMMON_SHARE),
        task_count=plan.info.ranks,
        slope_count=task.dim - task.intercepts,
        degree=2 * float(plan.info.couplings.sum()) / plan.info.ranks,
        mean_coupling=float(plan.info.couplings.mean()),
        has_open_delta=has_open_delta,
    )


def _has_linear_tasks(plan: Plan, facts: RunFacts) -> bool:
    """Return whether all tasks are linear models of one size, with rows that the estimate can read."""
    if not facts.tasks:
        return (plan.config.task or {}).get("name") in (*LINEAR_LOSSES, "hinge")
    has_rows = all(isinstance(task, Likelihood) and task._get_observations(keeps_sparse=True) for task in facts.tasks)
    return has_rows and len({task.dim for task in facts.tasks}) == 1


def _gather_spread(plan: Plan) -> TaskSpread | None:
    """Return the prior of the tasks, or None if fewer than two ranks report on their rows. It is collective."""
    tasks = get_tasks(plan)
    if isinstance(plan.task, Hinge):  # It has no likelihood, and its models are about as long as logistic ones.
        tasks = replace(tasks, settings=Logistic(bias=plan.task.bias))
    first_task = tasks.get(get_datasets(plan).ranks[0])
    slope_count = first_task.dim - first_task.intercepts
    rng = make_rng(plan.config.seed, Purpose.INIT, plan.topology.size, 1)
    sample = set(rng.permutation(plan.topology.size)[:_MAX_RANKS].tolist())
    seed = int(rng.integers(2**32))
    level_direction = rng.choice([-1.0, 1.0], first_task.intercepts) / sqrt(first_task.intercepts or 1)

    def gather(topic: str, length: int, measure: Callable[[Likelihood, Observations], Vec]) -> Mat:
        """Return the finite reports (n, length) of the sampled ranks. A rank abstains with zeros."""

        def report(rank: int) -> list[Vec]:
            if rank in sample:
                task = cast(Likelihood, tasks.get(rank))
                rows = cast(Observations, task._get_observations(keeps_sparse=True))
                if np.count_nonzero(rows.weights) >= MIN_ROWS and min(rows.x.shape) <= MAX_FEATURES:
                    with suppress(ConfigError, np.linalg.LinAlgError):
                        return [measure(task, rows)]
            return [np.zeros(length)]

        reports = np.array([numbers for (numbers,) in tasks.allgather(topic, report)])[sorted(sample)]
        usable_reports: Mat = reports[np.isfinite(reports).all(axis=1) & reports.any(axis=1)]
        return usable_reports

    def fit_alone(task: Likelihood, rows: Observations) -> Vec:
        model, variance = task.alone()
        noise = 1.0
        if task.has_noise:  # This is the noise variance with the highest evidence.
            squares = 2 * task.misfit(model) + model[:slope_count] @ model[:slope_count] / variance
            noise = float(squares / (len(rows.y) - task.intercepts))
        return np.array([len(rows.y), variance, noise, model[slope_count:] @ level_direction])

    def sketch(task: Likelihood, rows: Observations) -> Vec:
        return sketch_task(rows, task.dim // rows.x.shape[1], bool(task.intercepts), variance, seed)

    with np.errstate(all="ignore"):  # False numbers may overflow.
        fits = gather("local ridge", 4, fit_alone)
        fits = fits[(fits[:, :3] > 0).all(axis=1)]
        if len(fits) < 2 or not slope_count:
            return None
        variance = float(f"{np.median(fits[:, 1]):.2g}")
        sketches = gather("sketch", 2 + count_projections(slope_count), sketch)
        if len(sketches) < 2:
            return None
        return estimate_spread(fits, estimate_own_share(sketches), slope_count, first_task.intercepts)
