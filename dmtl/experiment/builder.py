"""Builds the tasks of a process: those with equally many rows in stacks, and each once for all ridges of --tune.

A stack is built by ``build`` itself, from ``Stacked`` rows. Its first task is built alone as well, and if a bit differs
all are.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import fields, is_dataclass, replace
from functools import cache
from typing import Any

import numpy as np

from dmtl.core._batched.stacked import unstacked
from dmtl.core.task import TaskSettings
from dmtl.experiment.ahead import Ahead
from dmtl.experiment.datasets import Datasets
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.logistic import Logistic
from dmtl.tasks.softmax import Softmax

__all__ = ["Builder"]

_LINEAR = (LeastSquares, Logistic, Softmax)
"""settings whose ``build`` takes stacks, and whose tasks have ``ridged``; a subclass may do neither"""


class Builder:
    """Builds the task of a rank from its data."""

    def __init__(self, tuned: bool) -> None:
        """``tuned``: the same rows will be asked for with several ridges."""
        self._tuned = tuned
        self._builds: dict[tuple[float, TaskSettings, int], Any] = {}
        """share of held-out rows, settings and number of ``ranks`` -> from a rank to its task"""
        self.ranks: Sequence[int] = ()
        """those that will be asked for, ascending; none: all for which this process answers"""

    def task(self, data: Datasets, settings: TaskSettings, rank: int) -> Any:
        """Return what ``settings`` build of a rank's data."""
        linear: Any = settings
        if type(linear) not in _LINEAR or isinstance(linear.l2, str):
            return settings.build(data.dataset(rank))
        if self._tuned:
            return self._build(data, _unridged(linear))(rank).ridged(linear)
        return self._build(data, linear)(rank)

    def _build(self, data: Datasets, settings: TaskSettings) -> Any:
        key = data.config.held_out, settings, len(self.ranks)
        if key not in self._builds:
            data.agree()  # a question to other processes must not be part of an attempt

            def one(rank: int) -> Any:
                return settings.build(data.dataset(rank))

            def many(block: Sequence[int]) -> Iterator[tuple[int, Any]]:
                for ranks, together in data.stacks(block):
                    tasks = _apart(settings.build(together), len(ranks))
                    if _same(tasks[0], one(ranks[0])):
                        yield from zip(ranks, tasks, strict=True)

            build = Ahead(one, many, self.ranks or data.ranks, data.block)
            self._builds[key] = cache(build) if self._tuned else build
        return self._builds[key]


@cache
def _unridged(settings: Any) -> Any:
    return replace(settings, l2=0.0)


def _apart(task: Any, count: int) -> list[Any]:
    """Return the task of each rank from that of a stack."""
    values = unstacked({field.name: getattr(task, field.name) for field in fields(task)}, count)
    return [type(task)(**own) for own in values]


def _same(left: Any, right: Any) -> bool:
    """Return whether two tasks or parts of them have the same types, bits and order in memory."""
    if type(left) is not type(right):
        return False
    if is_dataclass(left):
        return all(_same(getattr(left, field.name), getattr(right, field.name)) for field in fields(left))
    if isinstance(left, tuple):
        return all(map(_same, left, right))
    if isinstance(left, np.ndarray):
        ours, theirs = ((own.shape, own.dtype, own.flags.forc, own.flags.fnc, own.tobytes()) for own in (left, right))
        return ours == theirs
    return bool(left == right)
