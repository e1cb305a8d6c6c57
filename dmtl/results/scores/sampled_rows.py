"""The metric that marks evaluations on samples of the rows, and the sentence that explains them in a figure."""

from __future__ import annotations

from collections.abc import Iterable

SAMPLED_ROWS = "sampled_rows"
"""The name of the metric with an evaluation's sample size, which is 0 for all rows. Runs that never sample lack it."""


def describe_samples(sizes: Iterable[float | None]) -> str:
    """Return a sentence for a figure whose points have samples of these sizes, or an empty string if none has."""
    if not (distinct_sizes := sorted({size for size in sizes if size and size > 0})):
        return ""
    size_text = f"{distinct_sizes[0]:,.0f}" + f" to {distinct_sizes[-1]:,.0f}" * (len(distinct_sizes) > 1)
    return f"Points before the last round are scored on samples of {size_text} rows a rank."
