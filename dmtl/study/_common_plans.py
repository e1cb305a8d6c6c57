"""Reuse of one run's plan for other runs, so that a job which computes a part of a study need not plan them all."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from dmtl.experiment.config import Config
from dmtl.results.baseline import BEST_ALONE, choose_baseline

__all__ = ["has_common_reference", "make_data_key"]


_IRRELEVANT_SETTINGS = ("algorithm", "screen", "byzantine", "link", "compressor", "rounds", "tune")


def make_data_key(raw_config: Mapping[str, Any]) -> str:
    """Return a text that is the same for runs which differ only in their method, their links and their attack."""
    return repr({name: value for name, value in raw_config.items() if name not in _IRRELEVANT_SETTINGS})


def has_common_reference(planned_config: Config) -> bool:
    """Return whether a run's baseline of learning alone is ``local:best=true``, which does not depend on the method.

    One plan then provides the baseline for all runs on the same data.
    """
    return choose_baseline(msgspec.to_builtins(planned_config)) == BEST_ALONE
