"""The total epsilon of a run with differential privacy, from its settings, which may come from an untrusted folder."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmtl.algorithms.coupled._privacy import compute_privacy_loss

_JUDGING_SCREENS = ("evidential", "gate-cap-anchor", "loss-weighted", "ubar")


def has_epsilon(method: Mapping[str, Any]) -> bool:
    """Return whether the settings of a method ask for differential privacy."""
    return method.get("name") == "private-coordinate-descent" and bool(method.get("epsilon"))


def list_leaks(settings: Mapping[str, Any], is_judging: bool = False) -> list[tuple[str, str]]:
    """Return the cause and the remedy for each setting by which rows reach the messages without clipping and noise.

    ``is_judging`` says that the screen computes losses, which the name of a user's own screen does not show.
    """
    loss = settings.get("task") or {}
    is_judging |= any(part.get("name") in _JUDGING_SCREENS for part in settings.get("screen", ()))
    leaks = (
        (settings.get("tune"), "--tune sends votes on exact losses", "Leave out --tune."),
        (settings.get("stop"), "the stopping rule sends exact metrics", "Give --rounds, and leave out --stop."),
        (loss.get("l2") == "auto", "l2=auto is estimated without noise", "Give the loss a number, as l2=0.01."),
        (
            loss.get("dispersion") == "auto",
            "the dispersion is estimated without noise",
            "Give one, as in negative-binomial:dispersion=1.",
        ),
        (is_judging, "the screen judges models by exact losses", "Use --screen auto or median."),
    )
    return [(cause, remedy) for is_present, cause, remedy in leaks if is_present]


def describe_budget(settings: Mapping[str, Any]) -> str:
    """Return a clause with the largest privacy loss that the rounds of a run can have, by basic composition."""
    if leaks := list_leaks(settings):
        return f"the run is not private, because {leaks[0][0]}"
    method = settings["algorithm"]
    try:
        rounds = 1 if settings.get("stream") else int(settings["rounds"])  # A stream uses each row once.
        updates = min(int(method.get("updates") or rounds), rounds)
        epsilon, delta = compute_privacy_loss(float(method["epsilon"]), float(method.get("delta", 0)), updates)
    except (KeyError, OverflowError, TypeError, ValueError):
        return "the total epsilon is unknown, because the settings are damaged"
    total = f"{epsilon:g} with delta {delta:g}" if delta else f"{epsilon:g}"
    clause = f"the total epsilon for a row is {total}, from at most {updates:,} update{'s' * (updates != 1)}"
    return f"{clause}, and such a delta guarantees nothing" if delta >= 1 else clause
