"""A common standardisation of the data for all cells of a study.

Before round 0 an attacker claims extreme means and variances. The medians on which ranks agree then stay within the
range of the honest ranks, but they move, and with them every ridge, step size and coupling. That changes errors in
either direction, also those of a method that reads no message, and would be mistaken for the effect of the named
attack.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dmtl.experiment.config import parse_config

__all__ = ["TRUTHFUL_SCALES_NOTE", "is_truthful_scale_needed"]

TRUTHFUL_SCALES_NOTE = "Attackers report the scale of their data truthfully, so that it is the same in all cells."


def is_truthful_scale_needed(cells: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether the cells differ in their attacking ranks, and the user has not set ``truthful_scales`` in any.

    Ranks that only poison their data do not count as attackers.
    """
    attackers = set()
    for raw_config in cells:
        if "truthful_scales" in raw_config:
            return False
        # A group with neither attack nor poison gets the default attack.
        groups = [group for group in parse_config(raw_config).byzantine if group.attack or not group.poison]
        attackers.add(tuple((group.count, group.ranks) for group in groups))
    return len(attackers) > 1
