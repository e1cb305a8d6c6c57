"""The warning that the limit on predicted counts has entered the test errors of a run."""

from __future__ import annotations

from collections.abc import Iterable

__all__ = ["LIMITED_SHARE", "describe_limited_tests"]

LIMITED_SHARE = "test_limited"
"""The metric with the share of a rank's test rows whose predictions were limited."""


def describe_limited_tests(shares: Iterable[object]) -> str:
    """Return a warning from that metric of each honest rank; empty if no prediction was limited."""
    known = [share for share in shares if isinstance(share, float) and share >= 0]
    if not any(known):
        return ""
    return (
        f"the predicted counts of {100 * sum(known) / len(known):.3g} % of the test rows were limited, because they "
        "lay far above their task's training counts. The setting limited=false of the loss gives the errors without "
        "that limit."
    )
