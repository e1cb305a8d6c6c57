"""Build the tasks of a process, in batches of ranks with equally many rows, and only once for all tuned ridges.

A batch of tasks comes from the ordinary ``build``, called with ``Batched`` rows. Its first task is also built alone,
and if any bit differs, every task of the batch is built alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import fields, is_dataclass, replace
from functools import cache
from typing import Any

import numpy as np

from dmtl.core._batched.values import BatchError, from_batch
from dmtl.core.task import TaskSettings
from dmtl.planner.common.batching import log_fallback
from dmtl.planner.common.caches import BatchedCache
from dmtl.planner.preprocessing.datasets import Datasets
from dmtl.tasks.rows import RowTask

_LINEAR_SETTINGS = (
    "dmtl.tasks.least_squares:LeastSquares",
    "dmtl.tasks.logistic:Logistic",
    "dmtl.tasks.softmax:Softmax",
)
"""The settings whose ``build`` accepts batches and whose tasks have ``ridged``. A subclass might support neither."""


class Builder:
    """A factory of the ranks' tasks. ``is_tuned`` says that the same rows will be requested with several ridges."""

    def __init__(self, is_tuned: bool) -> None:
        self._tuned = is_tuned
        self._builders: dict[tuple[float, TaskSettings, int], Any] = {}
        """The results of ``_get_builder``, by held-out fraction, settings and number of ``ranks``."""
        self.ranks: Sequence[int] = ()
        """The ranks that will be requested, in ascending order. If empty, all ranks of this process."""
        self._test_part: Any = ()
        """The test rows of the last task, if all ranks are scored on the common test set."""

    def task(self, data: Datasets, settings: TaskSettings, rank: int) -> Any:
        """Return the task that ``settings`` build from a rank's data."""
        task = self._build_unshared(data, settings, rank)
        if data.config.test_set == "common" and isinstance(task, RowTask):
            self._share_test_rows(task)
        return task

    def _share_test_rows(self, task: RowTask) -> None:
        """Let a new task reuse the previous task's test rows if they are equal, so that they are stored only once."""
        test_part = task.parts.test
        if type(test_part) is type(self._test_part) and all(map(_has_equal_values, test_part, self._test_part)):
            object.__setattr__(task, "parts", task.parts._replace(test=self._test_part))
        self._test_part = task.parts.test

    def _build_unshared(self, data: Datasets, settings: TaskSettings, rank: int) -> Any:
        """Return a rank's task with its own test rows.

        A tuned linear task is derived from the cached one without a ridge.
        """
        linear_settings: Any = settings
        if not can_change_ridge(linear_settings):
            return settings.build(data.prepare_dataset(rank))
        if self._tuned:
            return self._get_builder(data, _remove_ridge(linear_settings))(rank).ridged(linear_settings)
        return self._get_builder(data, linear_settings)(rank)

    def _get_builder(self, data: Datasets, settings: TaskSettings) -> Any:
        """Return a function from a rank to its task, which builds whole blocks of ranks at once."""
        key = data.config.held_out, settings, len(self.ranks)
        if key not in self._builders:
            data.agree_on_preprocessing()  # A collective call must not happen inside an attempt that may be repeated.

            def build_one(rank: int) -> Any:
                return settings.build(data.prepare_dataset(rank))

            def build_many(block: Sequence[int]) -> Iterator[tuple[int, Any]]:
                for ranks, batched_data in data.make_node_batches(block):
                    try:
                        tasks = _split_batch(settings.build(batched_data), len(ranks))
                    except BatchError as error:  # Tasks with other numbers of rows may still form batches.
                        log_fallback(f"the construction of {len(ranks)} tasks", error)
                        continue
                    if _is_bitwise_equal(tasks[0], build_one(ranks[0])):
                        yield from zip(ranks, tasks, strict=True)
                    else:
                        log_fallback(
                            f"the construction of {len(ranks)} tasks", f"rank {ranks[0]} gets other bits alone"
                        )

            batched_builder = BatchedCache(build_one, build_many, self.ranks or data.ranks, data.block_size)
            self._builders[key] = cache(batched_builder) if self._tuned else batched_builder
        return self._builders[key]


def can_change_ridge(settings: Any) -> bool:
    """Return whether the tasks of these settings can be derived from the tasks without a ridge."""
    class_path = f"{type(settings).__module__}:{type(settings).__qualname__}"
    return class_path in _LINEAR_SETTINGS and not isinstance(settings.l2, str)


@cache
def _remove_ridge(settings: Any) -> Any:
    return replace(settings, l2=0.0)


def _split_batch(task: Any, count: int) -> list[Any]:
    """Split the task of a batch into the task of each rank."""
    values = from_batch({field.name: getattr(task, field.name) for field in fields(task)}, count)
    return [type(task)(**arguments) for arguments in values]


def _has_equal_values(left: Any, right: Any) -> bool:
    """Return whether two dense arrays or tensors are equal and on the same device, or other values are identical."""
    if not (hasattr(left, "device") and hasattr(right, "device")):
        return left is right
    is_alike = (left.shape, left.dtype, left.device) == (right.shape, right.dtype, right.device)
    return is_alike and bool((left == right).all())


def _is_bitwise_equal(left: Any, right: Any) -> bool:
    """Return whether two tasks, or parts of them, have the same types, bits and memory layout."""
    if type(left) is not type(right):
        return False
    if is_dataclass(left):
        return all(_is_bitwise_equal(getattr(left, field.name), getattr(right, field.name)) for field in fields(left))
    if isinstance(left, tuple):
        return all(map(_is_bitwise_equal, left, right))
    if isinstance(left, np.ndarray):
        left_layout, right_layout = (
            (array.shape, array.dtype, array.flags.forc, array.flags.fnc, array.tobytes()) for array in (left, right)
        )
        return left_layout == right_layout
    return bool(left == right)
