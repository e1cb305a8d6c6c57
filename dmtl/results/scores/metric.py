"""The choice of the metric by which runs, reports and studies judge models."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Any

METRICS = ("test_deviance", "test_error", "test_rmse", "test_loss")
"""The error of a run is measured by the first of these metrics that its ranks report."""
BACKDOOR_SUCCESS = "backdoor_success"
TWIN_BACKDOOR_SUCCESS = "twin_backdoor_success"
"""The success rate of a backdoor's trigger in the same run without the attack."""
AUC = "test_auc"
METRIC_SYNONYMS = {"auc": AUC, "log_loss": "test_loss", "calibration_error": "test_calibration_error"}
"""The stored name of each metric that ``--metric`` also takes by a shorter one."""
ONLINE_ERROR = "online_error"
"""The error rate or mean squared error on the rows of a stream, each predicted before it is learnt from."""
ALONE_ONLINE_ERROR = "alone_online_error"
WORSE_THAN_ALONE_RATIO = 1.02
"""A run counts as worse than learning alone if the ratio of their errors exceeds this."""
_RARE_CLASS_SHARE = 0.2


def choose_default_metric(names: Collection[str], minority_share: float | None = None) -> str:
    """Return the metric among ``names`` by which models are judged, or an empty string if there is no test metric.

    It is the AUC if classes are rare, since nearly all models then have the same error rate. Without a
    ``minority_share`` it is always an error, of which less is better.
    """
    if AUC in names and are_classes_rare(minority_share):
        return AUC
    return next((name for name in METRICS if name in names), "")


def are_classes_rare(minority_share: float | None) -> bool:
    """Return whether less than a fifth of the test rows are known to lie outside the most frequent class."""
    return minority_share is not None and minority_share < _RARE_CLASS_SHARE


def compute_minority_share(counts_by_rank: Iterable[Sequence[int]]) -> float | None:
    """Return the share of all rows outside the most frequent class, or None if no rank has counted any."""
    totals: list[int] = [sum(counts) for counts in zip_longest(*counts_by_rank, fillvalue=0)]
    return 1 - max(totals) / sum(totals) if any(totals) else None


def describe_rarity(minority_share: float) -> str:
    """Return the clause that says how rare the classes are."""
    return f"only {100 * minority_share:.2g} % of the test rows lie outside the most frequent class"


def get_online_error_alone(baseline: Mapping[str, Any], get_metric: Callable[[str], float | None]) -> float | None:
    """Return a rank's online error alone: from its last metrics, or else from a baseline that has as many rows."""
    if (error := get_metric(ALONE_ONLINE_ERROR)) is not None:
        return error
    return baseline.get(ONLINE_ERROR) if baseline.get("online_rows") == get_metric("online_rows") else None
