"""Estimates of how a run was planned, for the earlier file formats whose settings have no table ``planning``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.experiment._planner.personalising import PERSONALISABLE_LOSSES, list_method_obstacles
from dmtl.experiment.config import Config, get_true_format
from dmtl.experiment.registry import BUILTIN
from dmtl.experiment.specs import NESTED_KINDS, get_setting_types, make_from_spec
from dmtl.formats.table import FIRST_FORMAT_WITH_PLANNING

__all__ = ["can_stored_run_personalise", "is_possibly_from_auto"]


def is_possibly_from_auto(config: Config) -> bool:
    """Return whether tuned settings of an earlier format may be those that a run of ``--screen auto`` has stored.

    The stored settings no longer contain ``auto``, so such a run is recognised only by the settings that a plan fills
    in.
    """
    is_filled_in = bool(config.rounds and config.tune_folds and config.eval_every)
    return is_filled_in and get_true_format(config) < FIRST_FORMAT_WITH_PLANNING


def can_stored_run_personalise(stored_config: Mapping[str, Any]) -> bool:
    """Return whether a stored run probably allows the final personalisation step. No code of the user is loaded.

    This estimates ``Planning.can_personalise`` from the stored settings.
    """
    if (
        stored_config.get("stream")
        or stored_config.get("private")
        or (stored_config.get("task") or {}).get("name") not in PERSONALISABLE_LOSSES
    ):
        return False
    algorithm = stored_config.get("algorithm", {})
    name = algorithm.get("name", "")
    if name not in BUILTIN["algorithm"]:
        return not algorithm.get("screened")  # It may be a subclass of a screened penalty.
    setting_kinds = get_setting_types("algorithm", name)
    flat_spec = {key: value for key, value in algorithm.items() if setting_kinds.get(key) not in NESTED_KINDS}
    try:  # The penalty is left out, because it may be user-defined.
        method = make_from_spec("algorithm", flat_spec)
    except ConfigError:
        return False
    return not any(list_method_obstacles(method, name).values())
