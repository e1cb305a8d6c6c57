"""The opening lines of a run: its ranks, its attackers, its method, and the notes of its plan.

They name no option that the user has not given. The settings of a screen that dmtl has chosen, and what that screen
guarantees, are left to ``dmtl report --all`` and ``dmtl check``.
"""

from __future__ import annotations

from collections.abc import Mapping

from dmtl.inputs.kinds import get_brief, get_choice_reason
from dmtl.inputs.text import escape_controls
from dmtl.planner.defence.safeguard import BUILT_IN, name_defence
from dmtl.planner.plan import Plan
from dmtl.results.scores.defence_table import UNSCREENED, name_ranks
from dmtl.settings.families import format_method_name

_PLAIN_SIGN_FLIP = {"name": "sign-flip", "scale": 1.0, "of": "own"}


def describe_ranks(plan: Plan) -> str:
    """Return the first line of a run, with the numbers of ranks and of their neighbours, and with its attackers."""
    return "; ".join(filter(None, (_describe_graph(plan), describe_attackers(plan))))


def _describe_graph(plan: Plan) -> str:
    size = plan.topology.size
    if size == 1:
        return "1 rank"
    if plan.config.time_varying:
        return f"{size:,} ranks whose neighbours change from round to round"
    degrees = plan.topology.mixing.links.degree
    min_degree, max_degree = int(degrees.min()), int(degrees.max())
    count = f"{max_degree:,}" if min_degree == max_degree else f"{min_degree:,} to {max_degree:,}"
    neighbours = f"{count} neighbour" if min_degree == max_degree == 1 else f"{count} neighbours"
    if plan.topology.directed:
        return f"{size:,} ranks that receive from {neighbours} each"
    return f"{size:,} ranks with {neighbours} each"


def describe_attackers(plan: Plan) -> str:
    """Return a clause that names the Byzantine ranks and their attacks, or an empty string if there are none."""
    ranks = sorted(plan.byzantine)
    if not ranks:
        return ""
    subject = name_ranks(ranks, {rank: escape_controls(plan.label(rank)) for rank in ranks})
    ending = "s" if len(ranks) == 1 else ""
    specs = [spec for group in plan.config.byzantine for spec in (group.attack, group.poison) if spec]
    if specs and all(spec == _PLAIN_SIGN_FLIP for spec in specs):
        return f"{subject} send{ending} negated messages"
    names = list(dict.fromkeys(map(_name_attack, specs)))
    if not names:
        return f"{subject} attack{ending}"
    return f"{subject} use{ending} the {'attack' if len(names) == 1 else 'attacks'} {', '.join(names)}"


def _name_attack(spec: Mapping[str, object]) -> str:
    return repr(str(spec["name"]).rpartition(":")[2])


def describe_method(plan: Plan) -> str:
    """Return the line that names the method of a run, the reason for it if dmtl has chosen it, and its screen."""
    method = f"the method is {format_method_name(plan.config.algorithm)}"
    if reason := next(filter(None, map(get_choice_reason, plan.notes)), ""):
        method += f", because {reason}"
    screen = name_defence(plan)
    if screen in UNSCREENED:
        return f"{method}; it has no screen"
    if screen == BUILT_IN:
        return f"{method}; it has a screen of its own"
    if screen.startswith(f"{BUILT_IN}+"):
        return f"{method}; it has a screen of its own, and also uses {screen.removeprefix(f'{BUILT_IN}+')}"
    return f"{method}; its screen is {screen}"


def list_notes(plan: Plan) -> list[str]:
    """Return the notes of a plan that a run prints below its method. Under attack they have their brief forms."""
    details = set()
    if _has_chosen_screen(plan):
        details = {
            decision.reason
            for decision in plan.decisions
            if decision.setting in ("screen", "personalise") and decision.value and decision.overruled is None
        }
    notes = [note for note in plan.notes if not (get_choice_reason(note) or note in details)]
    return [*filter(None, map(get_brief, notes))] if plan.byzantine else notes


def _has_chosen_screen(plan: Plan) -> bool:
    """Return whether dmtl has asked for ``--screen auto`` itself, in a decision that the choice has then revised."""
    return any(decision.setting == "screen" and decision.revised for decision in plan.decisions)
