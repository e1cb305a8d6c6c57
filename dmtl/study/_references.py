"""What makes the runs of a study a fair comparison: a baseline for each, and screens that are set for their attack."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from dmtl.core.errors import ConfigError
from dmtl.experiment._defence.budget import choose_budget, list_open_budgets, with_budget
from dmtl.experiment.config import Config, load, true_format
from dmtl.experiment.plan import plan
from dmtl.experiment.specs import describe_screen, make_screen
from dmtl.experiment.stages.network import network_of
from dmtl.formats.table import FIRST_FORMAT_WITH_BEST_ALONE
from dmtl.results.baseline import BEST_ALONE, choose_baseline

__all__ = ["count_ranks", "has_open_bound", "make_reference", "set_open_bounds"]

_COOPERATION = (
    *("byzantine", "screen", "compressor", "tune", "held_out", "private", "stop", "personalise"),
    *("time_varying", "link", "splits", "join", "slow", "pace", "max_age", "seconds", "truthful_scales"),
)
"""The settings that say how ranks cooperate, which the reference of learning alone does not take over."""


def make_reference(raw: Mapping[str, Any], planned: Config | None = None) -> dict[str, Any]:
    """Return the settings with which the ranks of the run ``raw`` learn alone, on the same rows.

    ``planned`` is the configuration of that run's plan, with any seed; by default the run is planned here.
    """
    reference = {name: value for name, value in raw.items() if name not in _COOPERATION}
    if reference.get("transport") == "simulated-async":
        del reference["transport"]
    config = planned or plan(load(raw)).config
    baseline = choose_baseline(msgspec.to_builtins(config))
    if baseline == BEST_ALONE and true_format(config) < FIRST_FORMAT_WITH_BEST_ALONE:
        # A stored study keeps its figures.
        baseline = {"algorithm": {"name": "local"}, "task": {**(config.task or {}), "l2": "auto"}}
    return reference | baseline


def has_open_bound(raw: Mapping[str, Any]) -> bool:
    """Return whether a run has a screen or pre-screen whose number of Byzantine neighbours is not given."""
    return any(list_open_budgets(load(raw).screen))


def count_ranks(raw: Mapping[str, Any]) -> int:
    """Return the number of ranks of a run, which its data or its graph may decide."""
    alone = {name: value for name, value in raw.items() if name not in _COOPERATION}
    return load(raw).ranks or plan(load(alone | {"algorithm": "local:step_size=1"})).topology.size


def set_open_bounds(raw: Mapping[str, Any], ranks: int) -> dict[str, Any]:
    """Return the settings with each open bound of the screen set to the most Byzantine neighbours of an honest rank.

    The bound is at least 1. It is lower if the screen could not work with that bound on some rank's neighbours; the
    run is then beyond the screen's guarantee.
    """
    config = load(raw)
    budget = choose_budget(config.screen, network_of(config, ranks))
    chain = with_budget(config.screen, budget)
    with suppress(ConfigError):  # The budget may have no default.
        if describe_screen(make_screen(config.screen)) == describe_screen(make_screen(chain)):
            return dict(raw)
    return {**raw, "screen": chain}
