"""The warning that the test errors of a run are affected by the upper limit on predicted counts."""

from __future__ import annotations

from collections.abc import Iterable

LIMITED_SHARE = "test_limited"
"""The name of the metric with the share of a rank's test rows whose predictions were limited."""


def describe_limited_predictions(shares: Iterable[object]) -> str:
    """Return a warning from each honest rank's ``LIMITED_SHARE``, or an empty string if no prediction was limited."""
    numbers = [share for share in shares if isinstance(share, float) and share >= 0]
    if not any(numbers):
        return ""
    return (
        f"the predicted counts of {100 * sum(numbers) / len(numbers):.3g} % of the test rows were limited, because "
        "they lay far above their task's training counts. The setting limited=false of the loss gives the errors "
        "without that limit."
    )
