"""Decide the screen of a run, and record its guarantee and the reason for the choice.

A guarantee is a bound on the effect of an attack over the whole run, or else the weakness that rules a bound out.
"""

from __future__ import annotations

from collections.abc import Callable

from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Method, Needs
from dmtl.inputs.kinds import Change, Kind, add_brief, add_remedy, find_kind, get_remedy, tag_sentence
from dmtl.planner.checked_run import Plan, apply_decisions, copy_plan, get_decision_log, get_tasks
from dmtl.planner.checks.screen_checks import BEYOND_GUARANTEE
from dmtl.planner.common.decisions import DecisionLog, has_auto_screen
from dmtl.planner.defence.guarantee import Guarantee, assess_guarantee, confirm_guarantee
from dmtl.planner.defence.safeguard import format_screens
from dmtl.planner.screening.auto_screen import (
    JUDGING_SCREEN,
    Judging,
    assess_judging,
    choose_pre_screens,
    is_screen_auto,
    list_candidates,
)
from dmtl.planner.screening.neural_screen import choose_averaging_screen
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import NEURAL_LOSSES
from dmtl.settings.specs import Spec, find_builtin_method

_ANCHOR_STEPS = 10
"""The gradient steps per round that the anchor of 'gate-cap-anchor' takes to keep up with a proximal solver."""
_COST_FOR_MIXTURES = (
    "this screen ties all components of 'fedem' to one local model, which costs true mixtures most of their gain. The "
    "screen 'cs-plus' with --personalise keeps more of it."
)


def decide_screen(
    log: DecisionLog, method: Method, facts: RunFacts, complete_plan: Callable[[DecisionLog], Plan]
) -> Plan:
    """Return the plan with the screen that the user has named, or else with the best candidate of ``auto``.

    The guarantee of a screen depends on the later decisions, which ``complete_plan`` makes for each candidate.
    The call is collective.
    """
    if not is_screen_auto(log.request):
        plan = complete_plan(log)
        guarantee = assess_guarantee(plan) if plan.byzantine or has_auto_screen(log.request) else Guarantee()
        advice = "--screen auto looks for one that holds."
        return _add_guarantee(plan, confirm_guarantee(plan, guarantee), Change.DEFENCE, advice)
    if parts := choose_averaging_screen(log.config, method, facts):
        plan = complete_plan(log.set_without_record(screen=[*log.config.screen[:-1], *parts]))
        guarantee = assess_guarantee(plan)
        advice = "This screen was chosen by measured errors."
    else:
        can_judge = facts.can_hold_out and Needs.CLIPPING not in method.needs  # Exact losses are not private.
        judging = Judging.SOUND if can_judge else Judging.IMPOSSIBLE
        parts, plan, guarantee = _try_candidates(log, method, facts, judging, complete_plan)
        advice = "No other screen has a bound here."
    guarantee = confirm_guarantee(plan, guarantee)
    if parts[-1]["name"] == "average":
        log = get_decision_log(plan).decide(
            "screen", plan.config.screen, "the method does not use a screen.", revises=True
        )
    else:
        reason = add_brief(_explain_choice(parts, guarantee), "")
        log = get_decision_log(plan).decide("screen", plan.config.screen, reason, Notice.NOTE, revises=True)
        if find_builtin_method(method) == "fedem" and parts[-1]["name"] == "anchored-median":
            log = log.decide("screen.name", "anchored-median", _COST_FOR_MIXTURES, Notice.NOTE)
    return _add_guarantee(apply_decisions(plan, log), guarantee, Change.OTHER, advice)


def _try_candidates(
    log: DecisionLog,
    method: Method,
    facts: RunFacts,
    judging: Judging,
    complete_plan: Callable[[DecisionLog], Plan],
) -> tuple[list[Spec], Plan, Guarantee]:
    """Return the specs, plan and guarantee of the first candidate screen that bounds an attack over the whole run.

    If no candidate does, the first one that can run is returned. If none can run, the first error is raised.
    """
    config = log.config
    unbounded_outcomes = []
    errors = []
    for candidate in list_candidates(config, method, facts.network, facts.tasks_differ, judging):
        is_median_of_equals = candidate["name"] == "median" and not (facts.tasks_differ or facts.feature_map)
        parts = [*choose_pre_screens(config, method, facts.network, facts.tasks, is_median_of_equals), candidate]
        try:
            plan = complete_plan(log.set_without_record(screen=[*config.screen[:-1], *parts]))
        except CompatibilityError as error:
            errors.append(error)
            continue
        # Whether a screen can judge models is known only once the tasks have been built.
        if judging is Judging.SOUND and plan.screen.judges:
            assessed_judging = assess_judging(plan.algorithm, plan.screen, get_tasks(plan), plan.byzantine)
            if assessed_judging is Judging.IMPOSSIBLE or (
                assessed_judging is Judging.COSTLY and method._screen_for_few_rows
            ):
                return _try_candidates(log, method, facts, assessed_judging, complete_plan)
        has_local_solves = plan.method._learns_strength or plan.config.algorithm.get("solver") == "proximal"
        if candidate["name"] == JUDGING_SCREEN and has_local_solves:
            parts[-1] = {**candidate, "steps": _ANCHOR_STEPS}
            plan = complete_plan(log.set_without_record(screen=[*config.screen[:-1], *parts]))
        guarantee = assess_guarantee(plan)
        outcome = (parts, plan, guarantee)
        if facts.hides_attackers and plan.byzantine:  # The choice is that of the same run without its attackers.
            guarantee = assess_guarantee(copy_plan(plan, byzantine={}))
        if guarantee.bound:
            return outcome
        unbounded_outcomes.append(outcome)
    if not unbounded_outcomes:
        raise errors[0]
    return unbounded_outcomes[0]


def _add_guarantee(plan: Plan, guarantee: Guarantee, change: Change, advice: str) -> Plan:
    """Return the plan with its guarantee. With Byzantine ranks it also gets the guarantee's warning, if there is one.

    Otherwise, if only single rounds of the attack are bounded, it gets a warning that ends with ``advice``. If the
    guarantee holds although the screen falls short at some rank, that shortfall becomes an ordinary warning.
    """
    warnings = plan.warnings
    if guarantee.bound:
        warnings = tuple(
            tag_sentence(Kind.OTHER, text.removeprefix(BEYOND_GUARANTEE), get_remedy(text))
            if find_kind(text) is Kind.UNBOUNDED
            else text
            for text in warnings
        )
    elif plan.byzantine and guarantee.warning:
        warnings += (guarantee.warning,)
    elif plan.byzantine and guarantee.weakness and guarantee.holds_per_round:
        method_advice = _advise_on_neural_network(plan)
        remedy = (Change.METHOD, method_advice) if method_advice else (change, advice)
        if method_advice or Kind.UNBOUNDED not in map(find_kind, warnings):  # A shortfall of the screen comes first.
            warnings += (add_remedy(f"{BEYOND_GUARANTEE}{guarantee.weakness}.", *remedy, Kind.UNBOUNDED),)
    return copy_plan(plan, warnings=warnings, guarantee=guarantee.bound, weakness=guarantee.weakness)


def _advise_on_neural_network(plan: Plan) -> str:
    """Return advice to use ``--algorithm auto`` for a neural network, or an empty string.

    There is no advice with a common test set, because that method does not learn a common model.
    """
    if (plan.config.task or {}).get("name") not in NEURAL_LOSSES or plan.config.test_set == "common":
        return ""
    return "A steady pull can ruin a screened neural network, and --algorithm auto resists it longer."


def _explain_choice(parts: list[Spec], guarantee: Guarantee) -> str:
    """Return the note that names the screen which ``auto`` has chosen, with its bound or its weakness."""
    name = format_screens(parts)
    if guarantee.bound:
        return f"the chosen screen is {name}: {guarantee.bound}."
    return f"the chosen screen is {name}, without a guarantee: {guarantee.weakness}."
