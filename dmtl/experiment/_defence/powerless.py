"""Attacks that have no way to act on a method or begin too late, so that a run with them tests no defence.

If a method signs its models or seals its summaries, receivers discard an altered message, which then acts as silence.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmtl._inputs.kinds import Change, Kind, add_remedy
from dmtl.attacks.silent import Silent
from dmtl.core._needs import Sharing
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Method
from dmtl.experiment.stages.network import Byzantine

__all__ = ["find_first_attack_round", "find_powerless_attackers", "warn_of_powerless_attacks"]

_FORGE = "dmtl.attacks.forge:Forge"
_REMEDIES = {Sharing.SEALED_SUMMARIES: "'forge' or a dmtl.SummaryAttack", Sharing.SIGNED_MODELS: "'forge'"}


def find_powerless_attackers(method: Method, byzantine: Mapping[int, Byzantine]) -> dict[int, str]:
    """Return the ranks whose attack has no way to act on the method, each with the reason as a clause."""
    sharing = method._sharing
    has_summaries = sharing is Sharing.SEALED_SUMMARIES
    is_signed = sharing is Sharing.SIGNED_MODELS
    reasons = {}
    for rank, (attack, poison) in byzantine.items():
        if sharing is Sharing.NOTHING or (sharing is Sharing.ROWS and not poison):
            reasons[rank] = "no messages are sent"
        elif attack and has_summaries and not attack._conduct_with_summaries():
            reasons[rank] = "summaries are sealed, so an attack on messages is at most silence"
        elif attack and not (poison or has_summaries or attack._alters_messages):
            reasons[rank] = "the attack forges summaries, and this method sends none"
        elif attack and attack._alters_messages and is_signed and not is_instance_of(attack, _FORGE):
            reasons[rank] = "models are signed, so an attack on messages is at most silence"
    return reasons


def warn_of_powerless_attacks(method: Method, byzantine: Mapping[int, Byzantine]) -> list[str]:
    """Return a warning for each reason why an attack tests nothing. Silent ranks cause none.

    A method without messages is a baseline, and gets none.
    """
    if not method._sharing.has_messages:
        return []
    remedy = _REMEDIES.get(method._sharing, "an attack on messages")
    active_attackers = {rank: faults for rank, faults in byzantine.items() if not isinstance(faults.attack, Silent)}
    reasons = dict.fromkeys(find_powerless_attackers(method, active_attackers).values())
    findings = (f"the attack has no way to act: {reason}." for reason in reasons)
    return [add_remedy(finding, Change.ATTACK, f"Use {remedy}.", Kind.POWERLESS) for finding in findings]


def find_first_attack_round(attack: Any) -> int:
    """Return the round, counted from 0, in which the attack with this spec begins. The spec may come from a file."""
    if not isinstance(attack, Mapping):
        return 0
    first_round = attack.get("t0") if attack.get("name") == "sleeper" else 0
    return max(first_round if isinstance(first_round, int) else 0, find_first_attack_round(attack.get("inner")))
