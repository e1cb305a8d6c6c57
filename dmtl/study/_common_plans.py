"""What one plan says about other runs of a study, so that a part of the study need not plan them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from dmtl.experiment.config import Config
from dmtl.results.baseline import BEST_ALONE, choose_baseline

__all__ = ["describe_data", "has_common_reference"]


def describe_data(raw: Mapping[str, Any]) -> str:
    """Return a text that is the same for runs which differ only in their method, their screen and their attack."""
    return repr({name: value for name, value in raw.items() if name not in ("algorithm", "screen", "byzantine")})


def has_common_reference(planned: Config) -> bool:
    """Return whether the reference of a run depends on no method, so that one plan serves all runs on its data."""
    return choose_baseline(msgspec.to_builtins(planned)) == BEST_ALONE
