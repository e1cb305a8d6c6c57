"""Resolve conflicts between a requested defence and other options: the defence stays, and the option is dropped.

The screened form or variant of a penalty relays signed models, called records, which must arrive exactly and on time.
"""

from __future__ import annotations

from dmtl.core._decision import list_changes
from dmtl.core._needs import Sharing
from dmtl.core.types import Method
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.screening.auto_screen import is_screen_auto


def decide_screened_form(log: DecisionLog, method: Method) -> tuple[DecisionLog, Method]:
    """Switch the method to its screened form under ``--screen auto``, and drop ``--tune`` if it conflicts.

    The screened form is the variant with a built-in defence. Trials of ``--tune`` would run without signed records.
    """
    name = log.config.algorithm["name"]
    if is_screen_auto(log.request) and (screened_method := method._screened_form()):
        log = log.record(list_changes(method, screened_method, f"--screen auto turns on the defence of {name!r}."))
        method = screened_method
    if log.config.tune and method._sharing is Sharing.SIGNED_MODELS:
        reason = (
            f"the screened variant of {name!r} lets each rank's rows choose how much it takes from the others, and "
            "trials would switch its defence off."
        )
        log = log.decide("tune", "", reason)
    return log, method


def drop_conflicting_options(log: DecisionLog) -> DecisionLog:
    """Drop or replace the options with which the screened variant of a penalty cannot relay its records."""
    config = log.config
    variant = f"the screened variant of {config.algorithm['name']!r}"
    if config.stop:
        log = log.decide("stop", "", f"{variant} is finished after a fixed number of passes.")
    if config.compressor:
        log = log.decide("compressor", None, f"{variant} sends signed records, which must arrive exactly.")
    if config.asynchronous:
        reason = f"{variant} needs synchronous rounds."
        log = log.decide("transport", "sync" if config.transport == "async" else "simulated", reason)
        if config.seconds:
            log = log.decide("seconds", 0.0, "synchronous ranks have no time limit.")
    return log
