"""Rows in memory as the data of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import name_order
from dmtl.core.errors import ConfigError
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Data, Pool

__all__ = ["Arrays"]


class Arrays(Data):
    """Rows with their targets and tasks. Under MPI all processes have the same tasks, or each has one of its own."""

    own: ClassVar[bool] = True

    def __init__(self, x: NDArray[Any], y: NDArray[Any], names: NDArray[np.str_], classify: bool) -> None:
        """``x`` (m, p), ``y`` (m,) and the ``names`` (m,) of their tasks; ``classify``: the targets are classes."""
        self._x, self._y, self._names, self._classify = x, y, names, classify
        self.tasks: tuple[str, ...] = tuple(sorted(np.unique(names).tolist(), key=name_order))
        self.classes = np.unique(y) if classify else np.zeros(0)
        """(c,) in order; once the rows are loaded, those of all processes"""

    @property
    def splits(self) -> bool:
        return True

    def load(self, ranks: int, seed: int) -> Pool:
        return self._pool(self._numbers(self.tasks), self.tasks)

    def load_ranks(self, own: OwnRanks, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        said = own.ask("arrays", lambda _: (self.tasks, self._x.shape[1]), tuple[tuple[str, ...], int])
        if other := next((rank for rank, (_, count) in enumerate(said) if count != said[0][1]), 0):
            raise ConfigError(f"rank {other} has {said[other][1]} features and rank 0 has {said[0][1]}. Give the same.")
        if self._classify:
            mine: list[bool | int | float | str] = [*self.classes.tolist()]
            known = own.ask("targets", lambda _: mine, list[bool | int | float | str])
            self.classes = np.unique([kind for kinds in known for kind in kinds])
        if len(self.tasks) > 1 and all(tasks == self.tasks for tasks, _ in said):
            labels = arranged(self.tasks)
            task = self._numbers(labels)
            return self._pool(np.where(np.isin(task, own.ranks), task, -1), labels)
        if not own.one_each or any(len(tasks) != 1 for tasks, _ in said):
            raise ConfigError(
                "the processes have rows of different tasks, so each must be one rank with one task. Give each the "
                "rows of a single task, without ranks and place, or give all the same rows."
            )
        counts = Counter(name for (name,), _ in said)
        labels = [name if counts[name] == 1 else f"{name} ({rank})" for rank, ((name,), _) in enumerate(said)]
        return self._pool(np.full(len(self._y), own.ranks[0]), labels)

    def _numbers(self, labels: Sequence[str]) -> NDArray[np.int64]:
        """Return (m,) the place of each row's task among the ``labels``; -1 for others."""
        names, code = np.unique(self._names, return_inverse=True)
        place = {label: number for number, label in enumerate(labels)}
        return np.array([place.get(name, -1) for name in names.tolist()], np.int64)[code]

    def _pool(self, task: NDArray[np.int64], labels: Sequence[str]) -> Pool:
        if len(self.classes) == 1:
            raise ConfigError(f"y has 1 class, {self.classes[0]!r}. Give rows of at least two classes.")
        rows, count = np.flatnonzero(task >= 0), len(self.classes)
        y = np.searchsorted(self.classes, self._y) if self._classify else self._y
        return Pool(
            self._x[rows].astype(np.float64, copy=False),
            y[rows].astype(np.float64, copy=False),
            task[rows],
            rows,
            count,
            labels=tuple(labels),
            features=tuple(f"x[:, {column}]" for column in range(self._x.shape[1])),
            kinds=tuple(map(str, range(count))),
        )
