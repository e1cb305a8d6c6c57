"""Reuse of one run's plan for other runs, so that a job which computes a part of a study need not plan them all."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from dmtl.experiment.config import Config, parse_config
from dmtl.experiment.plan import Plan, plan
from dmtl.network.generators.common import DisconnectedDrawError
from dmtl.results.baseline import BEST_ALONE, choose_baseline

__all__ = ["has_common_reference", "make_data_key", "plan_connected_draw"]

_MAX_DRAWS = 20
_IRRELEVANT_SETTINGS = ("algorithm", "screen", "byzantine", "link", "compressor", "rounds", "tune")


def plan_connected_draw(raw_config: Mapping[str, Any]) -> Plan:
    """Return the plan that stands for all seeds of a cell, which is that of the first seed with a connected graph."""
    for seed in range(_MAX_DRAWS):
        with suppress(DisconnectedDrawError):
            return plan(parse_config({**raw_config, "seed": seed}))
    return plan(parse_config(raw_config))


def make_data_key(raw_config: Mapping[str, Any]) -> str:
    """Return a text that is the same for runs which differ only in their method, their links and their attack."""
    return repr({name: value for name, value in raw_config.items() if name not in _IRRELEVANT_SETTINGS})


def has_common_reference(planned_config: Config) -> bool:
    """Return whether a run's baseline of learning alone is ``local:best=true``, which does not depend on the method.

    One plan then provides the baseline for all runs on the same data.
    """
    return choose_baseline(msgspec.to_builtins(planned_config)) == BEST_ALONE
