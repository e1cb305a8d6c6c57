"""Builds the tasks of a process."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dmtl.core.task import TaskSettings
from dmtl.experiment.datasets import Datasets

__all__ = ["Builder"]


class Builder:
    """Builds the task of a rank from its data."""

    def __init__(self, tuned: bool) -> None:
        """``tuned``: the same rows will be asked for with several ridges."""
        self._tuned = tuned
        self.ranks: Sequence[int] = ()
        """those that will be asked for, ascending; none: all for which this process answers"""

    def task(self, data: Datasets, settings: TaskSettings, rank: int) -> Any:
        """Return what ``settings`` build of a rank's data."""
        return settings.build(data.dataset(rank))
