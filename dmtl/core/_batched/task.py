"""The tasks of a batch of nodes, presented as one task."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np

from dmtl.core._batched import functions  # noqa: F401  (registers the to_batch forms of numpy's functions)
from dmtl.core._batched.values import Alike, Indices, SplitError, from_batch, joined, taken, to_batch

__all__ = ["FALLBACK_LISTENERS", "FEWEST", "BatchedTask", "split_after"]

FEWEST = 8
"""The smallest number of nodes for which a batch is faster than single nodes."""
_CACHED_SUBSETS = 8
"""The number of subsets of a batch that are cached. Each holds its own copy of its tasks' rows."""

FALLBACK_LISTENERS: list[Callable[[str, Exception], None]] = []
"""Functions that are told which work could not be batched, and why. ``core/`` itself writes no log."""


def split_after(error: Exception, indices: Indices) -> tuple[list[Indices], Indices]:
    """Divide the nodes of a failed computation into groups that are worth another try, and those that go alone."""
    groups = []
    if isinstance(error, SplitError) and len(error.keys) == len(indices):
        groups = [indices[group] for group in error.groups() if FEWEST <= len(group) < len(indices)]
    grouped = np.concatenate([indices[:0], *groups])
    return groups, np.setdiff1d(indices, grouped, assume_unique=True)


class BatchedTask(Alike):
    """Tasks of one class. Each method finds out separately which of the tasks can compute it together.

    A gradient needs equally many rows, because padding with zeros would change its last bits. A proximal map by an
    eigendecomposition does not. Tasks that fit into no group compute one by one.
    """

    def __init__(self, members: Sequence[Any]) -> None:
        super().__init__(members)
        self._divisions: dict[Any, tuple[list[Indices], Indices]] = {}
        """For each method, the groups of tasks that compute it together, and the tasks that compute it alone."""
        self._groups: dict[bytes, Alike] = {}
        self._subsets: dict[bytes, BatchedTask] = {}

    def _bind(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return partial(self._call, function)

    def _subset(self, indices: Indices) -> BatchedTask:
        key = indices.tobytes()
        if key not in self._subsets:
            if len(self._subsets) >= _CACHED_SUBSETS:
                del self._subsets[next(iter(self._subsets))]
            self._subsets[key] = BatchedTask([self._members[index] for index in indices.tolist()])
        return self._subsets[key]

    def _call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a method of all tasks, in as few groups as possible, and remember the groups for the next call."""
        count = len(self._members)
        known_groups, singles = self._divisions.get(function) or ([np.arange(count)], np.arange(0))
        pending = list(known_groups)
        groups = []
        results = []
        while pending:
            indices = pending.pop()
            group_args, group_kwargs = (args, kwargs) if len(indices) == count else taken((args, kwargs), indices)
            try:
                results.append(function(self._group(indices), *group_args, **group_kwargs))
                groups.append(indices)
            except Exception as error:  # A real error is raised again when a task computes alone.
                for listener in FALLBACK_LISTENERS:
                    listener(f"{function.__qualname__} of {len(indices)} tasks at once", error)
                smaller_groups, left_over = split_after(error, indices)
                pending += smaller_groups
                singles = np.sort(np.concatenate((singles, left_over)))
        self._divisions[function] = (groups, singles)
        if not len(singles):
            return joined(results, groups)
        return joined([*results, self._call_singly(function, args, kwargs, singles)], [*groups, singles])

    def _call_singly(self, function: Callable[..., Any], args: Any, kwargs: Any, indices: Indices) -> Any:
        tasks = [self._members[index] for index in indices.tolist()]
        columns = [from_batch(argument, len(tasks)) for argument in taken(args, indices)]
        keywords = from_batch(taken(kwargs, indices), len(tasks))
        calls = zip(keywords, tasks, *columns, strict=True)
        return to_batch([function(*positional, **named) for named, *positional in calls])

    def _group(self, indices: Indices) -> Alike:
        key = indices.tobytes()
        if key not in self._groups:
            self._groups[key] = Alike([self._members[index] for index in indices.tolist()])
        return self._groups[key]
