"""Attacks that have no way to act on a method, so that a run with them tests no defence."""

from __future__ import annotations

from collections.abc import Mapping

from dmtl._inputs.kinds import Kind, mark
from dmtl.algorithms.consensus.graph_info import CentralMethod
from dmtl.algorithms.coupled.local import Local
from dmtl.algorithms.regularised._screened.method import is_screened
from dmtl.attacks.silent import Silent
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Method
from dmtl.experiment._auto_methods import is_mixed_model
from dmtl.experiment.stages.network import Byzantine

__all__ = ["find_powerless", "warn_of_powerless"]

"""The beginning of the warning. Studies store it, and recognise such runs by it."""

_FORGE = "dmtl.attacks.forge:Forge"


def find_powerless(method: Method, byzantine: Mapping[int, Byzantine]) -> dict[int, str]:
    """Return the ranks whose attack has no way to act on the method, each with the reason as a clause."""
    reasons = {}
    for rank, (attack, poison) in byzantine.items():
        if isinstance(method, Local) or (isinstance(method, CentralMethod) and not poison):
            reasons[rank] = "no messages are sent"
        elif attack and is_mixed_model(method) and not attack._conduct_with_summaries():
            reasons[rank] = "summaries are sealed, so an attack on messages is only silence"
        elif attack and not (poison or is_mixed_model(method) or attack._alters_messages):
            reasons[rank] = "the attack forges summaries, and this method sends none"
        elif attack and attack._alters_messages and is_screened(method) and not is_instance_of(attack, _FORGE):
            reasons[rank] = "models are signed, so an attack on messages is only silence"
    return reasons


def warn_of_powerless(method: Method, byzantine: Mapping[int, Byzantine]) -> list[str]:
    """Return a warning for each reason why an attack tests nothing. Methods without messages are run as references."""
    if isinstance(method, Local | CentralMethod):
        return []
    remedy = "'forge' or a dmtl.SummaryAttack" if is_mixed_model(method) else "an attack on messages"
    remedy = "'forge'" if is_screened(method) else remedy
    unintended = {rank: faults for rank, faults in byzantine.items() if not isinstance(faults.attack, Silent)}
    reasons = dict.fromkeys(find_powerless(method, unintended).values())
    sentences = (f"the attack has no way to act: {reason}. To test the defence, use {remedy}." for reason in reasons)
    return [mark(Kind.POWERLESS, sentence) for sentence in sentences]
