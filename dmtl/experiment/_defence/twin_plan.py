"""The plan of the silent twin: the same run, in which all Byzantine ranks send nothing."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

import msgspec

from dmtl.attacks.silent import Silent
from dmtl.core._needs import Sharing
from dmtl.core.types import Method
from dmtl.data.collective import Collective, OwnRanks
from dmtl.experiment._checked_run import vary
from dmtl.experiment._defence.auto_screen import DefenceRules
from dmtl.experiment._defence.powerless import find_powerless
from dmtl.experiment._planner.decisions import Settings
from dmtl.experiment._planners import find_planner
from dmtl.experiment.plan import Draft, Plan
from dmtl.experiment.stages.network import Byzantine

__all__ = ["needs_twin", "plan_twin"]


def needs_twin(plan: Plan) -> bool:
    """Return whether a run has an attack that a twin can measure, and the user has not switched that off."""
    if not (plan.config.twin and 0 < len(plan.byzantine) < plan.topology.size) or plan.config.asynchronous:
        return False
    powerless = find_powerless(plan.method, plan.byzantine)
    return any(
        (poison or rank not in powerless) and not isinstance(attack, Silent)
        for rank, (attack, poison) in plan.byzantine.items()
    )


def plan_twin(plan: Plan, collective: Collective | None) -> Plan:
    """Return the plan of the twin. Several processes need a new ``collective``, because their answers may differ."""
    groups = [msgspec.structs.replace(group, attack={"name": "silent"}, poison=None) for group in plan.config.byzantine]
    config = msgspec.structs.replace(plan.config, byzantine=groups)
    byzantine = dict.fromkeys(plan.byzantine, Byzantine(Silent(), None))
    own = OwnRanks(collective, plan.process) if collective else None
    twin = vary(plan, config=config, byzantine=byzantine, seat=collective, own=own)
    # Poison changes the rows, and a task of the user's may keep a state.
    has_same_rows = all(attack and not poison for attack, poison in plan.byzantine.values())
    if not (has_same_rows and type(plan.task).__module__.startswith("dmtl.")) or plan.task.uses_device:
        twin = replace(twin)  # This copy shares no task.
    method = _repeat_method(plan)
    if plan_method := find_planner(method):  # Such a method keeps a session for each run.
        assembled = twin
        twin = plan_method(method, Draft(Settings(config, config), DefenceRules(), True, lambda *_: assembled))
    twin.agree()
    return twin


def _repeat_method(plan: Plan) -> Method:
    """Return the method with which the twin takes the same rounds. Only the mixed model chooses how it relays."""
    if plan.method._sharing is not Sharing.SEALED_SUMMARIES:
        return plan.method
    # The folds matter only through the size of the messages, which sets the rounds.
    changes = {"flooding": "processes", "validation_folds": 0} if plan.steps_jointly else {"flooding": "ranks"}
    return cast(Method, replace(cast(Any, plan.method), **changes))
