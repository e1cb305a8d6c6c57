"""The guarantee of the methods that learn a prior from all tasks, and check it against a rank's own rows."""

from __future__ import annotations

from dmtl.core._claim import Claim

__all__ = ["CHECKED_PRIOR"]

CHECKED_PRIOR = Claim(
    "in benchmarks the honest ranks' mean test error is at most 1.3 times that of learning alone",
    "assumes that at most a quarter of the ranks is Byzantine, and that the others are connected",
    is_proved=False,
    needs_majority=True,
)
"""``benchmarks/robustness/guarantees.md`` lists the measurements, of which this is the worst."""
