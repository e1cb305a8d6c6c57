"""Refuse the settings that void differential privacy, and name what the guarantee of a run does not cover.

The noise is made for one row's effect on a mean of clipped gradients. Whatever else depends on the rows is either
refused here, or is fixed before round 0 and named. ``tests/contracts/test_privacy.py`` checks that.
"""

from __future__ import annotations

import msgspec

from dmtl.core.errors import CompatibilityError
from dmtl.data._auto_features import is_dictionary
from dmtl.planner.checked_run import Plan, copy_plan, get_datasets
from dmtl.planner.common.privacy_budget import describe_budget, list_leaks
from dmtl.planner.stages.data import GivenTasks
from dmtl.tasks._poisson import PoissonTask
from dmtl.tasks.linear import LinearTask


def check_privacy(plan: Plan) -> Plan:
    """Return the plan with its total epsilon and the gaps of its guarantee, or raise CompatibilityError for a leak.

    A forced run with a leak goes on, and warns that it is not private.
    """
    config = plan.config
    settings = msgspec.structs.asdict(config)
    if isinstance(plan.task, GivenTasks):
        tasks = (task for task in plan.task.tasks if isinstance(task, LinearTask))
        settings["task"] = {name: "auto" for task in tasks for name in _list_estimated_settings(task)}
    if leaks := list_leaks(settings, plan.screen.judges):
        cause, remedy = leaks[0]
        objection = f"this run is not private despite its epsilon, because {cause}. {remedy}"
        if not config.force:
            raise CompatibilityError(f"{objection} With --force it runs without privacy.")
        return copy_plan(plan, warnings=(*plan.warnings, objection))
    note = (
        f"{describe_budget(settings)}; each further run adds its own. It does not cover the run's files, output and "
        "failures, nor what sites exchange beforehand: names of columns, categories and classes, and counts of rows "
        "and cells."
    )
    warnings = [f"epsilon does not cover {'; nor '.join(gaps)}."] if (gaps := _list_gaps(plan)) else []
    return copy_plan(plan, inferences=(*plan.inferences, note), warnings=(*plan.warnings, *warnings))


def _list_estimated_settings(task: LinearTask) -> list[str]:
    """Return the settings that were ``auto`` when the user built this task."""
    has_chosen_ridge = (task.ridges if isinstance(task, PoissonTask) else task.solution) is not None
    return ["l2"] * has_chosen_ridge + ["dispersion"] * (getattr(task.settings, "dispersion", None) == "auto")


def _list_gaps(plan: Plan) -> list[str]:
    """Return the steps of this run's preprocessing through which a row has an effect beyond its own gradient."""
    if isinstance(plan.task, GivenTasks):
        return []
    config = plan.config
    pool = plan.pool
    is_scaled = (config.standardise, config.targets) != ("none", "none")
    is_private = plan.own and plan.own.is_private
    is_imputed = (pool.missing and not is_private) or not (plan.apart or get_datasets(plan).is_complete)
    has_drawn_rows = config.held_out or (config.test and pool.test is None)
    gaps = {
        "the exact means and variances that scale the rows (scale them by public numbers, and give --standardise none "
        "--targets none)": is_scaled,
        "the exact means and variances from which missing values are filled": is_imputed,
        "the quantiles of --features auto": is_dictionary(config.features),
        "any moments and knots in the formula": config.data.get("formula") and not is_private,
        "the hashes of the rows, which --force sends": config.force and plan.apart,
        "the draw of test and held-out rows, which depends on their classes": pool.classes and has_drawn_rows,
        "a partition that depends on the targets": (config.partition or {}).get("name") not in ("natural", "iid"),
        "the models and scales of --start-from": config.start_from,
        "a whole binomial row, whose successes and failures each cost it": pool.schema and pool.schema.has_totals,
        "a row's use in several tasks, each of which costs it": config.shared_rows,
    }
    return [gap for gap, is_present in gaps.items() if is_present]
