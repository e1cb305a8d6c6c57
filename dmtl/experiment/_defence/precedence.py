"""A defence that the user has asked for stays on, and an option that excludes it gives way with a warning."""

from __future__ import annotations

from dmtl.core._decision import list_changes
from dmtl.core._needs import Sharing
from dmtl.core.types import Method
from dmtl.experiment._defence.auto_screen import DefenceRules, is_auto
from dmtl.experiment._planner.decisions import Settings

__all__ = ["decide_screened_form", "drop_conflicting_options"]


def decide_screened_form(settings: Settings, method: Method, rules: DefenceRules) -> tuple[Settings, Method]:
    """Give the method its screened form under ``--screen auto``, and leave out trials that would run without it."""
    name = settings.config.algorithm["name"]
    if is_auto(settings.request) and rules.follows_method and (screened := method._screened_form()):
        settings = settings.record(list_changes(method, screened, f"--screen auto turns on the defence of {name!r}."))
        method = screened
    if settings.config.tune and method._sharing is Sharing.SIGNED_MODELS and "tune" in rules.yielding_options:
        reason = (
            f"the screened variant of {name!r} lets each rank's rows choose how much it takes from the others, and "
            "trials would switch its defence off."
        )
        settings = settings.decide("tune", "", reason)
    return settings, method


def drop_conflicting_options(settings: Settings, rules: DefenceRules) -> Settings:
    """Leave out the options with which the screened variant of a penalty cannot relay its records."""
    config = settings.config
    variant = f"the screened variant of {config.algorithm['name']!r}"
    if config.stop and "stop" in rules.yielding_options:
        settings = settings.decide("stop", "", f"{variant} is finished after a fixed number of passes.")
    if config.compressor and "compressor" in rules.yielding_options:
        settings = settings.decide("compressor", None, f"{variant} sends signed records, which must arrive exactly.")
    if config.asynchronous and "transport" in rules.yielding_options:
        reason = f"{variant} needs synchronous rounds."
        settings = settings.decide("transport", "sync" if config.transport == "async" else "simulated", reason)
        if config.seconds:
            settings = settings.decide("seconds", 0.0, "synchronous ranks have no time limit.")
    return settings
