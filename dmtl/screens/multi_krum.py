"""Multi-Krum, which averages the vectors with the best Krum scores."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.gram import average_by_shares, compute_squared_distances, select_smallest
from dmtl.screens.krum import compute_krum_ratio, compute_krum_scores


@dataclass(frozen=True, slots=True)
class MultiKrum(Budgeted):
    """Multi-Krum: average the q vectors with the smallest distances to their nearest others.

    value = mean of the q vectors with the smallest scores; score_i as in ``krum``, over m - f - 2 of the 1 + k = m.
    The local vector is one candidate among the others and may be left out.
    Assumes at most f Byzantine neighbours among k >= 2f + 2. With r the largest distance of an honest neighbour and
    l = min(f, q), |value - x| <= r (1 + 2 (l / q) sqrt((m - f - 2) / (m - 2f - 1))): where a malicious vector is chosen
    an honest one is left out, whose score is at most (m - f - 2) (2r)^2. Weights are not used.
    Differences from the paper: this bound; vectors that tie at the cut-off count in equal shares; q is at most m - f;
    where the graph gives k < 2f + 2, f shrinks to (k - 2) // 2. Trust: 1 for a chosen neighbour, less in a tie.

    Blanchard, El Mhamdi, Guerraoui and Stainer, "Machine learning with adversaries: Byzantine tolerant gradient
    descent", NIPS 2017.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""
    q: int | None = None
    """number of vectors that are averaged; left out: m - f, all but f"""

    extra = 2
    runs_on_device = True

    def __post_init__(self) -> None:
        Budgeted.__post_init__(self)
        if self.q is not None and self.q < 1:
            raise ConfigError(f"'multi-krum' has q={self.q}. q is how many are averaged, at least 1; or leave it out.")

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        m, f = len(weights), self.feasible(len(weights) - 1)
        q = min(self.q or m, m - f)
        return 1 + 2 * min(f, q) / q * compute_krum_ratio(m, f)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        m, f = len(rows), self.feasible(len(rows) - 1)
        return average_by_shares(
            rows, select_smallest(compute_krum_scores(compute_squared_distances(rows), f), min(self.q or m, m - f))
        )
