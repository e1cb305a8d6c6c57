"""The defence of a run: which screen it has, what that guarantees, and why it was chosen."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from dmtl._inputs.kinds import Kind, mark
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Method
from dmtl.experiment._checked_run import Plan, tasks_of, vary
from dmtl.experiment._defence.auto_screen import (
    Judging,
    assess_judging,
    follows_method,
    is_auto,
    is_blind,
    list_candidates,
)
from dmtl.experiment._defence.guarantee import Guarantee, assess_guarantee
from dmtl.experiment._defence.screen_checks import BEYOND
from dmtl.experiment.config import Config
from dmtl.experiment.specs import Spec
from dmtl.experiment.stages.network import Network

__all__ = ["Defence", "choose_defence"]


class Defence(NamedTuple):
    """The defence of a run before round 0."""

    choice: Plan
    """The run with its form of the method, its screen, its cap and its held-out rows."""
    guarantee: Guarantee
    reason: str = ""
    """The sentence that explains what ``--screen auto`` has chosen."""

    def annotate_plan(self) -> Plan:
        """Return the plan with the guarantee, the reason, and a warning if only single rounds are bounded."""
        plan = self.choice
        bound, weakness, holds_per_round, warning = self.guarantee
        warnings = plan.warnings
        if plan.byzantine and warning:
            warnings += (warning,)
        elif plan.byzantine and weakness and holds_per_round:
            advice = "No other screen has a bound here." if self.reason else "--screen auto looks for one that holds."
            warnings += (mark(Kind.UNBOUNDED, f"{BEYOND}{weakness}. {advice}"),)
        notes = (*plan.notes, self.reason) if self.reason else plan.notes
        return vary(plan, warnings=warnings, notes=notes, guarantee=bound, weakness=weakness)


def choose_defence(
    config: Config,
    method: Method,
    network: Network,
    tasks_differ: bool,
    judging: Judging,
    assemble: Callable[[Spec | None], Plan],
) -> Defence:
    """Return the defence that the user has named, or else the first candidate that bounds an attack over the run.

    ``assemble`` returns the checked plan with a screen in place of ``auto``. If no candidate has a guarantee, the first
    one that can run is taken, and the reason says what it lacks. The call is collective.
    """
    if not is_auto(config):
        plan = assemble(None)
        return Defence(plan, assess_guarantee(plan) if plan.byzantine else Guarantee())
    unbounded = []
    refusals = []
    for candidate in list_candidates(config, method, network, tasks_differ, judging):
        try:
            plan = assemble(candidate)
        except CompatibilityError as refusal:
            refusals.append(refusal)
            continue
        # Whether a screen can judge models is known only once the tasks have been built.
        if follows_method(config) and judging is Judging.SOUND and plan.screen.judges:
            ability = assess_judging(plan.algorithm, plan.screen, tasks_of(plan), plan.byzantine)
            if ability is Judging.IMPOSSIBLE or (ability is Judging.COSTLY and method._screen_for_few_rows):
                return choose_defence(config, method, network, tasks_differ, ability, assemble)
        guarantee = assess_guarantee(plan)
        defence = Defence(plan, guarantee, "" if plan.screen.linear else _explain(candidate, guarantee))
        if is_blind(config) and plan.byzantine:  # The choice is that of the same run without its attackers.
            guarantee = assess_guarantee(vary(plan, byzantine={}))
        if guarantee.bound:
            return defence
        unbounded.append(defence)
    if not unbounded:
        raise refusals[0]
    return unbounded[0]


def _explain(screen: Spec, guarantee: Guarantee) -> str:
    name = f"{screen['name']}:b={screen['b']}" if "b" in screen else screen["name"]
    if guarantee.bound:
        return f"--screen auto chose {name}: {guarantee.bound}."
    return f"--screen auto chose {name}, without a guarantee: {guarantee.weakness}."
