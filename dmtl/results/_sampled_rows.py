"""The record of evaluations that were scored on samples of the rows, and the words for them."""

from __future__ import annotations

from collections.abc import Iterable

__all__ = ["SAMPLED_ROWS", "describe_samples"]

SAMPLED_ROWS = "sampled_rows"
"""The metric with the size of an evaluation's samples, or 0 for all rows. Runs that never sample lack it."""


def describe_samples(sizes: Iterable[float | None]) -> str:
    """Return a sentence for a figure whose points have samples of these sizes, or an empty string if none has."""
    if not (distinct := sorted({size for size in sizes if size and size > 0})):
        return ""
    rows = f"{distinct[0]:,.0f}" + f" to {distinct[-1]:,.0f}" * (len(distinct) > 1)
    return f"Points before the last round are scored on samples of {rows} rows a rank."
