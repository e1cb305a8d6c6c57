"""The error of a run that diverged, in the terms of the run's settings."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from dmtl.core.errors import DivergedError, rename_diverged_method
from dmtl.experiment._privacy_budget import has_epsilon
from dmtl.experiment.registry import BUILTIN

__all__ = ["reword_divergence"]

_FIRST_NUMBER = re.compile(r"(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?")


def reword_divergence(error: DivergedError, method: Mapping[str, Any]) -> None:
    """Let the error name a built-in method by its spec, and suggest a tenth of its step size.

    A node knows only the object into which the method was bound and wrapped.
    """
    name = method["name"]
    if name not in BUILTIN["algorithm"]:
        return
    advice = ""
    if step_size := method.get("step_size"):
        smaller_step = _FIRST_NUMBER.sub(lambda match: f"{float(match[0]) / 10:.3g}", str(step_size), 1)
        advice = f"Try '{name}:step_size={smaller_step}'."
        if has_epsilon(method):
            advice = f"Try step_size={smaller_step}; each run on these rows costs its epsilon again."
    rename_diverged_method(error, name, advice)
