"""Infer settings that the user has not stated, and report these inferences to the user."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from dmtl.core._decision import Notice
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Method
from dmtl.inputs.advice import advise
from dmtl.inputs.kinds import add_brief
from dmtl.planner.common.decisions import DecisionLog
from dmtl.settings.config import Config
from dmtl.settings.settings import SPEC_KEYS
from dmtl.settings.specs import Explained, find_builtin_method

_SIGNING_METHODS = ("auto", "mixed-model", "empirical-bayes")
"""These methods may sign what they send, and 'forge' has forgeries for each of them."""


def decide_attack(log: DecisionLog, method: Method) -> DecisionLog:
    """Give Byzantine ranks that have neither attack nor poison an attack that can act on the method."""
    config = log.config
    if all(group.attack or group.poison for group in config.byzantine):
        return log
    may_sign = find_builtin_method(method) in _SIGNING_METHODS or method._sharing is Sharing.SIGNED_MODELS
    name = "forge" if may_sign else "sign-flip"
    reason = add_brief(f"the attack is {name!r} by default.", "")
    attack = {"name": name}
    groups = [group if group.attack or group.poison else replace(group, attack=attack) for group in config.byzantine]
    return log.decide("byzantine.attack", name, reason, Notice.LOG).set_without_record(byzantine=groups)


def check_honest_rank(config: Config) -> None:
    """Raise CompatibilityError if all ranks are Byzantine, in a configuration in which they have been placed."""
    count = sum(len(group.ranks) for group in config.byzantine)
    if count == config.ranks:
        raise CompatibilityError(
            f"no rank is honest: {count} of {count} are Byzantine, so there is no result to measure. "
            + advise("byzantine", min(count - 1, max(1, count // 4)), "Give more ranks, or {}.")
        )


def list_explanations(config: Config) -> list[str]:
    """Return the distinct sentences that explain how specs differ from the user's input, as for a translated alias."""
    specs = [getattr(config, key) for key in SPEC_KEYS]
    specs += config.screen
    specs += [fault for group in config.byzantine for fault in (group.attack, group.poison)]
    return [*dict.fromkeys(spec.sentence for spec in specs if isinstance(spec, Explained))]


def log_inferences(sentences: Iterable[str]) -> None:
    """Log the inferences for a Python caller. Unless logging is configured, they go to standard error."""
    for sentence in sentences:
        import logging  # Most runs have nothing to log, and need not load this module.

        logging.getLogger("dmtl.inferences").warning("dmtl: %s", sentence)
