"""The defence of a run: which screen it has, what that guarantees, and why it was chosen."""

from __future__ import annotations

from collections.abc import Callable

from dmtl._inputs.kinds import Kind, mark
from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Method
from dmtl.experiment._checked_run import Plan, settings_of, tasks_of, vary, with_settings
from dmtl.experiment._defence._neural_screen import NETWORK_LOSSES, choose_neural_screen
from dmtl.experiment._defence.auto_screen import (
    JUDGING_SCREEN,
    Judging,
    assess_judging,
    is_auto,
)
from dmtl.experiment._defence.guarantee import Guarantee, assess_guarantee
from dmtl.experiment._defence.screen_checks import BEYOND
from dmtl.experiment._planner.decisions import Settings, has_auto_screen
from dmtl.experiment._planner.situation import Situation
from dmtl.experiment.specs import Spec

__all__ = [
    "decide_screen",
]

_ANCHOR_STEPS = 10
"""The gradient steps in a round by which the anchor of 'gate-cap-anchor' follows a method that solves locally."""


def decide_screen(
    settings: Settings, method: Method, situation: Situation, complete_plan: Callable[[Settings], Plan]
) -> Plan:
    """Return the plan with the screen that the user has named, or else with the best candidate of ``auto``.

    What a screen guarantees depends on the decisions that follow it, which ``complete_plan`` makes for each candidate.
    The call is collective.
    """
    if not is_auto(settings.request):
        plan = complete_plan(settings)
        guarantee = assess_guarantee(plan) if plan.byzantine or has_auto_screen(settings.request) else Guarantee()
        return _add_guarantee(plan, guarantee, _advise_on_network(plan) or "--screen auto looks for one that holds.")
    if parts := choose_neural_screen(settings.config, method, situation):
        plan = complete_plan(settings.spell_out(screen=[*settings.config.screen[:-1], *parts]))
        guarantee = assess_guarantee(plan)
        advice = _advise_on_network(plan) or "For a neural network, --screen auto chooses by measured errors."
    else:
        judging = Judging.SOUND if situation.can_hold_out else Judging.IMPOSSIBLE
        screen, plan, guarantee = _try_candidates(settings, method, situation, judging, complete_plan)
        parts = [screen]
        advice = _advise_on_network(plan) or "No other screen has a bound here."
    if parts[-1]["name"] == "average":
        settings = settings_of(plan).decide("screen", plan.config.screen, "the method does not use a screen.")
    else:
        settings = settings_of(plan).decide("screen", plan.config.screen, _explain(parts, guarantee), Notice.NOTE)
    return _add_guarantee(with_settings(plan, settings), guarantee, advice)


def _try_candidates(
    settings: Settings,
    method: Method,
    situation: Situation,
    judging: Judging,
    complete_plan: Callable[[Settings], Plan],
) -> tuple[Spec, Plan, Guarantee]:
    """Return the first candidate that bounds an attack over the run, or else the first one that can run."""
    config = settings.config
    rules = situation.rules
    unbounded = []
    refusals = []
    for candidate in rules.list_candidates(config, method, situation.network, situation.tasks_differ, judging):
        try:
            plan = complete_plan(settings.spell_out(screen=[*config.screen[:-1], candidate]))
        except CompatibilityError as refusal:
            refusals.append(refusal)
            continue
        # Whether a screen can judge models is known only once the tasks have been built.
        if rules.follows_method and judging is Judging.SOUND and plan.screen.judges:
            ability = assess_judging(plan.algorithm, plan.screen, tasks_of(plan), plan.byzantine)
            if ability is Judging.IMPOSSIBLE or (ability is Judging.COSTLY and method._screen_for_few_rows):
                return _try_candidates(settings, method, situation, ability, complete_plan)
        screen = candidate
        if candidate["name"] == JUDGING_SCREEN and plan.config.algorithm.get("solver") == "proximal":
            screen = {**candidate, "steps": _ANCHOR_STEPS}
            plan = complete_plan(settings.spell_out(screen=[*config.screen[:-1], screen]))
        guarantee = assess_guarantee(plan)
        outcome = (screen, plan, guarantee)
        if situation.hides_attackers and plan.byzantine:  # The choice is that of the same run without its attackers.
            guarantee = assess_guarantee(vary(plan, byzantine={}))
        if guarantee.bound:
            return outcome
        unbounded.append(outcome)
    if not unbounded:
        raise refusals[0]
    return unbounded[0]


def _add_guarantee(plan: Plan, guarantee: Guarantee, advice: str) -> Plan:
    """Return the plan with its guarantee, and with a warning if only single rounds are bounded."""
    warnings = plan.warnings
    if plan.byzantine and guarantee.warning:
        warnings += (guarantee.warning,)
    elif plan.byzantine and guarantee.weakness and guarantee.holds_per_round:
        warnings += (mark(Kind.UNBOUNDED, f"{BEYOND}{guarantee.weakness}. {advice}"),)
    return vary(plan, warnings=warnings, guarantee=guarantee.bound, weakness=guarantee.weakness)


def _advise_on_network(plan: Plan) -> str:
    """Return the way out for a neural network, or an empty string. That method does not learn a common model."""
    if (plan.config.task or {}).get("name") not in NETWORK_LOSSES or plan.config.test_set == "common":
        return ""
    return "A steady pull can ruin a screened neural network, and --algorithm auto withstands it."


def _spell(screen: Spec) -> str:
    options = ",".join(f"{key}={value}" for key, value in screen.items() if key != "name")
    return f"{screen['name']}:{options}" if options else str(screen["name"])


def _explain(parts: list[Spec], guarantee: Guarantee) -> str:
    name = "+".join(map(_spell, parts))
    if guarantee.bound:
        return f"--screen auto chose {name}: {guarantee.bound}."
    return f"--screen auto chose {name}, without a guarantee: {guarantee.weakness}."
