"""What runs, reports and studies say about the metrics of a stream."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from statistics import median_high
from typing import Any

HINDSIGHT_RATIO = "hindsight_ratio"
_MAX_HINDSIGHT_RATIO = 1.25
"""On shuffled rows the ratio is below 1, since the final model has seen the rows that it is scored on."""


def name_online_unit(config: Mapping[str, Any], metric_names: Collection[str]) -> str:
    """Return the unit of a run's online error, as far as its loss and the names of its metrics show it."""
    loss = (config.get("task") or {}).get("name")
    if "test_error" in metric_names or loss in ("logistic", "softmax", "hinge"):
        return "error rate"
    is_squared = "online_rmse" in metric_names or "test_rmse" in metric_names or loss in ("poisson", "bearing")
    return "MSE" if is_squared else "MSE or error rate"


def describe_forgetting(hindsight_ratios: Iterable[object]) -> str:
    """Return a warning if the final models of half of the ranks fit the earlier rows badly, or an empty string."""
    ratios = [ratio for ratio in hindsight_ratios if isinstance(ratio, float) and ratio > 0]
    if not (ratios and median_high(ratios) > _MAX_HINDSIGHT_RATIO):
        return ""
    return (
        f"the final models suit only the last rows: on the whole stream they have about {median_high(ratios):,.1f} "
        f"times the online loss. Shuffle the rows, unless they really arrive in this order."
    )
