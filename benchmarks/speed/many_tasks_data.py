"""The tasks of many_tasks.py. Each process draws only its own rows."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Data, Pool


@dataclass(frozen=True)
class Scattered(Data):
    """Regressions or classifiers whose slopes scatter around common ones."""

    rows: int = 60
    features: int = 20
    classes: int = 0

    splits: ClassVar[bool] = True

    def load(self, ranks: int, seed: int) -> Pool:
        return self.draw_tasks(range(ranks), ranks)

    def load_ranks(self, own: OwnRanks, arranged: Any) -> Pool:
        return self.draw_tasks(own.ranks, own.size)

    def draw_tasks(self, tasks: Sequence[int], count: int) -> Pool:
        x, y = map(np.concatenate, zip(*map(self.draw_rows, tasks), strict=True))
        labels = tuple(map(str, range(count)))
        return Pool(
            x=x, y=y, task=np.repeat(tasks, self.rows), group=np.arange(len(y)), classes=self.classes, labels=labels
        )

    def draw_rows(self, task: int) -> tuple[Any, Any]:
        rng = np.random.default_rng([1, 1 + task])
        shape = (self.features, self.classes or 1)
        slopes = np.random.default_rng(1).normal(size=shape) + 0.5 * rng.normal(size=shape)
        x = rng.normal(size=(self.rows, self.features))
        scores = x @ slopes / self.features**0.5
        if self.classes:
            return x, (2 * scores + rng.gumbel(size=scores.shape)).argmax(axis=1).astype(float)
        return x, scores[:, 0] + rng.normal(size=self.rows)
