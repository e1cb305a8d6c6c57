"""The run against which gains count: each rank alone, with its ridge chosen by evidence where the task allows that."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

__all__ = ["better_baseline"]

LINEAR_LOSSES = ("least-squares", "logistic", "softmax", "poisson", "negative-binomial")


def better_baseline(config: Mapping[str, Any]) -> str:
    """Return the options of a stronger baseline than the run of 'local' with these settings; empty if there is none."""
    task = config.get("task")
    if not isinstance(task, Mapping) or task.get("name") not in LINEAR_LOSSES or task.get("l2") == "auto":
        return ""
    return "" if config.get("stream") else f"--algorithm local --loss {task['name']}:l2=auto"
