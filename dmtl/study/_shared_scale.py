"""The common scale of a study that began before attackers reported true means and variances by default.

False ones move every ridge, step size and coupling, so such a study rules them out if its cells differ in attackers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dmtl.experiment.config import get_true_format, parse_config
from dmtl.formats.table import FIRST_FORMAT_WITH_TRUE_SCALES

__all__ = ["TRUTHFUL_SCALES_NOTE", "is_truthful_scale_needed"]

TRUTHFUL_SCALES_NOTE = "Attackers report the scale of their data truthfully, so that it is the same in all cells."


def is_truthful_scale_needed(cells: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether the cells differ in their attacking ranks, and all would have false scales by default.

    Ranks that only poison their data do not count as attackers.
    """
    attackers = set()
    for raw_config in cells:
        config = parse_config(raw_config)
        if "truthful_scales" in raw_config or get_true_format(config) >= FIRST_FORMAT_WITH_TRUE_SCALES:
            return False
        # A group with neither attack nor poison gets the default attack.
        groups = [group for group in config.byzantine if group.attack or not group.poison]
        attackers.add(tuple((group.count, group.ranks) for group in groups))
    return len(attackers) > 1
