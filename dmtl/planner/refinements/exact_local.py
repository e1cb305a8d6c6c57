"""Decide whether the method ``local`` computes the minimiser of each loss directly, in place of gradient steps.

Gradient descent needs thousands of rounds on correlated features or few rows. Both ways have the same limit, so the
planner takes the direct one unless the user has set any option of the training.
"""

from __future__ import annotations

from collections.abc import Callable

from dmtl.algorithms.coupled.local import Local, has_no_settings
from dmtl.core._decision import METHOD_PREFIX, Decision
from dmtl.core.errors import CompatibilityError
from dmtl.core.inheritance import keeps_update
from dmtl.core.task import Proximable, Smooth
from dmtl.core.types import Method
from dmtl.planner.checked_run import Plan, get_datasets, get_tasks
from dmtl.planner.choices.personalising import PERSONALISABLE_LOSSES
from dmtl.planner.choices.solvers import is_gradient_only
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config
from dmtl.settings.user_code import is_import_path


def decide_exact_local(
    plan: Plan, log: DecisionLog, facts: RunFacts, plan_method: Callable[[DecisionLog, Method], Plan]
) -> Plan:
    """Return a new plan with ``local:exact=true`` if the user has set no option of the training of ``local``.

    The losses must also have a minimiser and a proximal map. Otherwise ``plan`` is returned as it is.

    ``log`` is the decision log from which ``plan_method`` has made ``plan``. The call may be collective. It raises
    CompatibilityError if the user has stated ``exact=true`` for a loss without a proximal map.
    """
    config = log.config
    method = plan.method
    if isinstance(method, Local) and method.exact:
        if not _has_proximal_maps(plan, facts):
            raise CompatibilityError(
                "'local' has exact=true, which needs a smooth loss with a proximal map, such as least squares. "
                "Leave it out."
            )
        return plan
    has_default_settings = has_no_settings(method) and keeps_update(type(method))  # Other steps need their rounds.
    # Ranks that join late, and a limit in seconds, refer to a run of many rounds.
    has_length = config.rounds or config.stop or config.tune or config.join or config.seconds
    if not has_default_settings or has_length or is_gradient_only(config, facts.tasks):
        return plan
    if not (_has_unsolved_minimiser(config, facts) and _has_proximal_maps(plan, facts)):
        return plan
    reason = "'local' goes to the minimiser of each loss at once, because neither settings nor rounds were given."
    return plan_method(*log.change_method(method, [Decision(METHOD_PREFIX + "exact", True, reason)]))


def _has_unsolved_minimiser(config: Config, facts: RunFacts) -> bool:
    """Return whether the losses are sure to have a minimiser, which the task does not already compute for l2=auto.

    An unpenalised classifier may have none.
    """
    if facts.tasks:
        return all(task.strong_convexity > 0 or getattr(task, "direct_prox", False) for task in facts.tasks)
    loss = config.task or {}
    ridge = loss.get("l2")
    return ridge != "auto" and (ridge != 0 or loss.get("name") == "least-squares")


def _has_proximal_maps(plan: Plan, facts: RunFacts) -> bool:
    """Return whether all losses are smooth and have a proximal map. A user-defined task is built to find this out."""
    tasks = facts.tasks
    if not tasks:
        name = (plan.config.task or {}).get("name", "")
        if not is_import_path(name):
            return name in PERSONALISABLE_LOSSES
        tasks = [get_tasks(plan).get(get_datasets(plan).ranks[0])]
    return all(isinstance(task, Proximable) and isinstance(task, Smooth) for task in tasks)
