"""The step size of a study that release 0.19.0 began, in which the plain average follows the screens beside it.

Behind a screen the common step size ignores ranks whose losses are far steeper than the others, and these take shorter
steps. That lowers their weight in the limit of the plain average, so the cells of other studies keep their own rule.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dmtl.experiment.config import get_true_format, parse_config
from dmtl.experiment.specs import make_from_spec
from dmtl.formats.table import FIRST_FORMAT_WITH_COMMON_STEPS, FIRST_FORMAT_WITH_SINGLE_RUN_CELLS

__all__ = ["apply_screened_step", "list_screened_methods"]


def list_screened_methods(cells: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the names of the methods that have a screen other than the plain average in some of the ``cells``."""
    return {parse_config(raw_config).algorithm["name"] for raw_config in cells if not _has_plain_average(raw_config)}


def apply_screened_step(raw_config: Mapping[str, Any], screened_methods: set[str]) -> Mapping[str, Any]:
    """Return the settings of a run, with the step size of a screen if it averages and leaves its step size open."""
    if not (screened_methods and _has_plain_average(raw_config)):
        return raw_config
    config = parse_config(raw_config)
    has_common_steps = FIRST_FORMAT_WITH_COMMON_STEPS <= get_true_format(config) < FIRST_FORMAT_WITH_SINGLE_RUN_CELLS
    if not has_common_steps or config.algorithm["name"] not in screened_methods:
        return raw_config
    if getattr(make_from_spec("algorithm", config.algorithm), "step_size", None) is not None:
        return raw_config
    return {**raw_config, "planning": {**raw_config.get("planning", {}), "has_screened_step": True}}


def _has_plain_average(raw_config: Mapping[str, Any]) -> bool:
    return parse_config(raw_config).screen == [{"name": "average"}]
