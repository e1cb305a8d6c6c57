"""The folds of a method without summaries: their rows, and the baselines that predict them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._alone import learn_alone
from dmtl.core.arrays import Mat
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Data, Dataset, Pool, RowValues
from dmtl.data.sparse import stacked
from dmtl.experiment._folds import CALIBRATION
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import make
from dmtl.results.baseline import LINEAR_LOSSES

__all__ = ["FoldRows", "predict_alone", "predict_pooled"]


class FoldRows(Data):
    """The rows that a plan has read already, with those of one fold as the test rows."""

    own: ClassVar[bool] = True

    def __init__(self, plan: Plan, folds: NDArray[np.int64], fold: int) -> None:
        """``folds`` (m,) is what ``assign_folds`` returns."""
        self._pool = replace(plan.pool, test=folds == fold).take_rows(np.flatnonzero(folds != CALIBRATION))
        self._apart = plan.apart

    @property
    def splits(self) -> bool:
        return self._apart

    def load(self, ranks: int, seed: int) -> Pool:
        return self._pool

    def load_ranks(self, own: OwnRanks, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        return self._pool


def predict_alone(plan: Plan, datasets: Mapping[int, Dataset]) -> dict[int, Mat]:
    """Return what each rank's own training rows predict for its test rows; nothing for other than linear losses."""
    if (plan.config.task or {}).get("name") not in LINEAR_LOSSES:
        return {}
    tasks: list[Any] = [plan.task.build(data) for data in datasets.values()]
    models = learn_alone(tasks)
    return {rank: task.predictions(model) for rank, task, model in zip(datasets, tasks, models, strict=True)}


def predict_pooled(plan: Plan, datasets: Mapping[int, Dataset]) -> dict[int, Mat]:
    """Return what one model of all training rows predicts for the test rows of each rank."""
    loss = plan.config.task or {}
    if loss.get("name") not in LINEAR_LOSSES:
        return {}
    parts = list(datasets.values())
    first = parts[0]
    if any((part.level, part.unit) != (first.level, first.unit) for part in parts) or plan.config.standardise == "own":
        return {}
    arrays = [stacked([getattr(part, name) for part in parts]) for name in ("x", "y", "test_x", "test_y")]
    x, y, test_x, test_y = arrays
    together = Dataset(x, y, x[:0], y[:0], test_x, test_y, first.classes, level=first.level, unit=first.unit)
    weights = _join_values([part.weights for part in parts])
    exposure = _join_values([part.exposure for part in parts])
    task = make("task", {**loss, "l2": "auto"}).build(replace(together, weights=weights, exposure=exposure))
    predictions = task.predictions(task.solution)
    ends = np.cumsum([len(part.test_y) for part in parts])
    return dict(zip(datasets, np.split(predictions, ends[:-1]), strict=True))


def _join_values(parts: Sequence[RowValues | None]) -> RowValues | None:
    values = [part for part in parts if part]
    if not values:
        return None
    train = np.concatenate([part.train for part in values])
    return RowValues(train, train[:0], np.concatenate([part.test for part in values]))
