"""Decide whether ``local`` goes to the minimiser of each loss at once, in place of gradient steps.

Gradient descent needs thousands of rounds on correlated features or few rows. Both ways have the same limit, so the
planner takes the short one unless the user has said anything about the training.
"""

from __future__ import annotations

from collections.abc import Callable

from dmtl.algorithms.coupled.local import Local
from dmtl.core._decision import METHOD, Decision
from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Proximable, Smooth
from dmtl.core.types import Method
from dmtl.experiment._checked_run import Plan, datasets_of, tasks_of
from dmtl.experiment._planner.decisions import Settings
from dmtl.experiment._planner.personalising import LOSSES
from dmtl.experiment._planner.situation import Situation
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.solvers import needs_gradients
from dmtl.experiment.user_code import is_place
from dmtl.formats.table import FIRST_FORMAT_WITH_EXACT_LOCAL

__all__ = ["decide_exact_local"]


def decide_exact_local(
    plan: Plan, settings: Settings, situation: Situation, plan_method: Callable[[Settings, Method], Plan]
) -> Plan:
    """Return a new plan with ``local:exact=true`` if the user has left the training of ``local`` wholly open.

    ``settings`` are those from which ``plan_method`` has made the plan. The call may be collective. It raises
    CompatibilityError if the user has stated that setting for a loss without a proximal map.
    """
    config = settings.config
    method = plan.method
    if isinstance(method, Local) and method.exact:
        if not _has_proximal_maps(plan, situation):
            raise CompatibilityError(
                "'local' has exact=true, which needs a smooth loss with a proximal map, such as least squares. "
                "Leave it out."
            )
        return plan
    is_open = method == Local() and true_format(config) >= FIRST_FORMAT_WITH_EXACT_LOCAL
    # Ranks that join late, and a limit in seconds, refer to a run of many rounds.
    has_length = config.rounds or config.stop or config.tune or config.join or config.seconds
    if not is_open or has_length or needs_gradients(config, situation.tasks):
        return plan
    if not (_needs_solving(config, situation) and _has_proximal_maps(plan, situation)):
        return plan
    reason = "'local' goes to the minimiser of each loss at once, because neither settings nor rounds were given."
    return plan_method(*settings.change_method(method, [Decision(METHOD + "exact", True, reason)]))


def _needs_solving(config: Config, situation: Situation) -> bool:
    """Return whether the losses have a minimiser that is yet to be found. Without a ridge, classes may have none."""
    if situation.tasks:
        return all(task.strong_convexity > 0 or getattr(task, "direct_prox", False) for task in situation.tasks)
    loss = config.task or {}
    ridge = loss.get("l2")
    return ridge != "auto" and (ridge != 0 or loss.get("name") == "least-squares")


def _has_proximal_maps(plan: Plan, situation: Situation) -> bool:
    """Return whether all losses are smooth and have a proximal map. One of the user's own is built to find that out."""
    tasks = situation.tasks
    if not tasks:
        name = (plan.config.task or {}).get("name", "")
        if not is_place(name):
            return name in LOSSES
        tasks = [tasks_of(plan).get(datasets_of(plan).ranks[0])]
    return all(isinstance(task, Proximable) and isinstance(task, Smooth) for task in tasks)
