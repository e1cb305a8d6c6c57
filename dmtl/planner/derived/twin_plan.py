"""The plan of the twin: the same run, in which the Byzantine ranks are honest, or with ``twin=silent`` send nothing.

Comparing a run with its twin measures the harm of the attack. The twin keeps what the planner has chosen for the run,
such as the screen, its budget and the rounds. What follows from the rows, such as scales and strengths, is its own.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

import msgspec

from dmtl.attacks.silent import Silent
from dmtl.core._needs import Sharing
from dmtl.core.lazy import is_instance_of
from dmtl.data.collective import Collective, OwnRanks
from dmtl.planner.building.nodes import find_backdoor
from dmtl.planner.checked_run import Plan, copy_plan, find_powerless_attackers
from dmtl.planner.choices.method import bind_and_wrap
from dmtl.planner.stages.network import Byzantine


def is_twin_silent(plan: Plan) -> bool:
    """Return whether the Byzantine ranks of a run's twin send nothing. Otherwise they are honest."""
    return plan.config.twin == "silent"


def is_twin_needed(plan: Plan) -> bool:
    """Return whether a synchronous run with honest and Byzantine ranks can differ from its twin, and may have one."""
    if not (plan.config.twin and 0 < len(plan.byzantine) < plan.topology.size) or plan.config.asynchronous:
        return False
    is_silent = is_twin_silent(plan)
    if plan.method._sharing.has_messages and not is_silent:
        return True
    powerless_ranks = find_powerless_attackers(plan)
    return any(
        (poison or rank not in powerless_ranks) and not (is_silent and isinstance(attack, Silent))
        for rank, (attack, poison) in plan.byzantine.items()
    )


def find_trigger(plan: Plan) -> float | None:
    """Return the feature value of a backdoor's trigger, which is tried on the twin too, or None without a backdoor."""
    backdoor = find_backdoor(attack for attack, _ in plan.byzantine.values())
    return backdoor.value if backdoor else None


def plan_twin(plan: Plan, collective: Collective | None) -> Plan:
    """Return the plan of the twin of a run.

    A job of several processes needs a new ``collective``, because the values that the twin gathers may differ.
    """
    is_silent = is_twin_silent(plan)
    attack_spec = {"name": "silent"} if is_silent else None
    groups = [msgspec.structs.replace(group, attack=attack_spec, poison=None) for group in plan.config.byzantine]
    config = msgspec.structs.replace(plan.config, byzantine=groups)
    # The ranks stay listed, so that --tune keeps its rounds. But a screen must not be told that honest ranks attack.
    ranks = plan.byzantine if is_silent or not plan.screen.needs_byzantine else ()
    byzantine = dict.fromkeys(ranks, Byzantine(Silent() if is_silent else None, None))
    own_ranks = OwnRanks(collective, plan.process) if collective else None
    twin = copy_plan(plan, config=config, byzantine=byzantine, seat=collective, own=own_ranks)
    # Poison and false scales change the rows, and a user-defined task may keep a state.
    has_same_rows = all(attack and not poison for attack, poison in plan.byzantine.values())
    has_same_rows &= is_silent or bool(config.truthful_scales)
    has_foreign_module = plan.task.uses_device and not is_instance_of(plan.task, "dmtl.tasks._cnn:CNN")
    if not (has_same_rows and type(plan.task).__module__.startswith("dmtl.")) or has_foreign_module:
        twin = replace(twin)  # The copy does not reuse the cached tasks.
    if config.planning.estimated_strengths and not has_same_rows:
        twin = _renew_strengths(twin)
    twin = _renew_session(twin)
    twin.agree()
    return twin


def _renew_strengths(twin: Plan) -> Plan:
    """Return the twin with the strengths that its own rows give, since attackers may have moved those of the run."""
    from dmtl.planner.refinements.estimated_strength import estimate_again  # Other runs need not load it.

    method = estimate_again(twin)
    return copy_plan(twin, method=method, algorithm=bind_and_wrap(method, twin.config, twin.info))


def _renew_session(twin: Plan) -> Plan:
    """Return the twin with a new algorithm if its method relays signed messages, so that it has its own state."""
    method = twin.method
    if method._sharing is Sharing.SIGNED_MODELS:
        from dmtl.planner.methods.screened_setup import add_screened_rounds  # Other runs need not load these.

        return add_screened_rounds(twin, cast(Any, method), twin.config.rounds)
    if method._sharing is Sharing.SEALED_SUMMARIES:
        from dmtl.planner.methods.mixed_setup import renew_gossip

        return renew_gossip(twin)
    if (
        is_instance_of(method, "dmtl.algorithms.auto.empirical_bayes.method:EmpiricalBayes")
        and cast(Any, method).sealed
    ):
        from dmtl.planner.methods.sealed_setup import add_sealed_rounds

        return add_sealed_rounds(twin, cast(Any, method))
    return twin
