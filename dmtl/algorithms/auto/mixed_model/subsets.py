"""The subsets of the rows that one run fits side by side: all rows, the complete rows, and those outside each fold.

A task's summaries of all subsets are relayed in one record. So they are authenticated together, arrive together or not
at all, and are in the same checkpoint. Each subset has a screen and a population of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

import numpy as np

from dmtl.core._summary import Summary
from dmtl.core.arrays import Mat, Vec
from dmtl.stats.mixed.fit import Prior
from dmtl.stats.mixed.own_model import OwnModel
from dmtl.stats.mixed.own_task import OwnTask, fit_own_tasks
from dmtl.stats.mixed.summary import Design


class TestRows(NamedTuple):
    """The rows of one task in one fold, in the user's units."""

    targets: Vec
    weights: Vec
    predict: Callable[[Vec], Mat]


@dataclass(eq=False)
class Subset:
    """One subset of the rows, with the local tasks that the ranks of one process build from it."""

    kind: Literal["all", "complete", "fold"]
    design: Design
    own_tasks: dict[int, OwnTask] = field(default_factory=dict)
    substitutes: dict[int, OwnTask | None] = field(default_factory=dict)
    """For each rank that may not disclose its rows of this subset, the task that it summarises instead, or None."""
    test_rows: dict[int, Callable[[], TestRows]] = field(default_factory=dict)
    """For a fold, a function for each rank that returns its test rows. Taking them only when needed saves memory."""
    pooled: Vec | None = None
    """For a fold, one model for the training rows of all tasks, or None if the tasks have different scales."""
    undivided_ranks: set[int] = field(default_factory=set)
    """For a fold, the ranks whose substitutes include their test rows."""
    own_pooled: dict[int, Vec] = field(default_factory=dict)
    """For each of these ranks, the ``pooled`` model without its test rows, which only its process can compute."""

    def fit_posteriors(
        self, ranks: Sequence[int], priors: Sequence[Prior], arrived_share: float, is_last: bool
    ) -> list[OwnModel]:
        """Return the posterior of each of these ranks under its prior; see ``fit_own_tasks``."""
        return fit_own_tasks([self.own_tasks[rank] for rank in ranks], priors, arrived_share, is_last)

    def get_disclosed_task(self, rank: int) -> OwnTask | None:
        """Return the local task whose summary a rank sends, or None if the rank withholds this subset."""
        return self.substitutes.get(rank, self.own_tasks[rank])

    def compute_first_summary(self, rank: int) -> Summary:
        """Return the first summary of a rank's rows in this subset, or one of zeros if the rank withholds it."""
        if disclosed_task := self.get_disclosed_task(rank):
            return disclosed_task.first_summary
        size = self.design.parameters
        return Summary(np.zeros((size, size)), np.zeros(size), 0.0, 0, np.zeros(self.design.dispersion_numbers))
