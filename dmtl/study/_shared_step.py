"""One rule for the default step size in all cells of a study that use the same method.

Behind a screen the common step size ignores ranks whose losses are far steeper than the others, since these may lie.
The plain average trusts them, and so can take much shorter steps. That would be mistaken for a gain of the screen.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dmtl.experiment.config import get_true_format, parse_config
from dmtl.experiment.specs import make_from_spec
from dmtl.formats.table import FIRST_FORMAT_WITH_COMMON_STEPS

__all__ = ["apply_screened_step", "list_screened_methods"]


def list_screened_methods(cells: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the names of the methods that have a screen other than the plain average in some of the ``cells``."""
    return {parse_config(raw_config).algorithm["name"] for raw_config in cells if not _has_plain_average(raw_config)}


def apply_screened_step(raw_config: Mapping[str, Any], screened_methods: set[str]) -> Mapping[str, Any]:
    """Return the settings of a run, with the step size of a screen if it averages and leaves its step size open."""
    if not (screened_methods and _has_plain_average(raw_config)):
        return raw_config
    config = parse_config(raw_config)
    if get_true_format(config) < FIRST_FORMAT_WITH_COMMON_STEPS or config.algorithm["name"] not in screened_methods:
        return raw_config
    if getattr(make_from_spec("algorithm", config.algorithm), "step_size", None) is not None:
        return raw_config
    return {**raw_config, "planning": {**raw_config.get("planning", {}), "has_screened_step": True}}


def _has_plain_average(raw_config: Mapping[str, Any]) -> bool:
    return parse_config(raw_config).screen == [{"name": "average"}]
