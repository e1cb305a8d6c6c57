"""The tasks of a stack of nodes, as one task."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched import stacked_functions  # noqa: F401  (gives the functions of numpy their stacked forms)
from dmtl.core._batched.stacked import Alike, SplitError, joined, stacked, taken, unstacked

__all__ = ["FEWEST", "StackedTask", "divided"]

Places = NDArray[np.intp]

FEWEST = 8
"""nodes below which a stack takes longer than they do alone"""
_KEPT = 8
"""parts of a stack that are remembered: each has its own copy of their rows"""


def divided(error: Exception, places: Places) -> tuple[list[Places], Places]:
    """Return the groups of ``places`` that are worth another try after an error, and the places that are left."""
    known = isinstance(error, SplitError) and len(error.keys) == len(places)
    groups = [places[group] for group in error.groups()] if known else []  # type: ignore[attr-defined]
    groups = [group for group in groups if FEWEST <= len(group) < len(places)]
    return groups, np.setdiff1d(places, np.concatenate([places[:0], *groups]), assume_unique=True)


class StackedTask(Alike):
    """Tasks of one class. Each method finds out for itself which of them can compute it together.

    A gradient needs equally many rows, since zeros as padding would change its bits. A proximal map by the spectrum
    does not. Tasks that are left over, and all where nodes take different branches, compute one by one.
    """

    def __init__(self, members: Sequence[Any]) -> None:
        super().__init__(members)
        self._groups: dict[Any, tuple[list[Places], Places]] = {}
        """method -> the places of tasks that compute it together, and of those that do so alone"""
        self._together: dict[bytes, Alike] = {}
        self._parts: dict[bytes, StackedTask] = {}

    def _method(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return partial(self._call, function)

    def _some(self, places: Places) -> StackedTask:
        if (key := places.tobytes()) not in self._parts:
            if len(self._parts) >= _KEPT:
                del self._parts[next(iter(self._parts))]
            self._parts[key] = StackedTask([self._members[place] for place in places.tolist()])
        return self._parts[key]

    def _call(self, function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        members = self._members
        untried, single = self._groups.get(function) or ([np.arange(len(members))], np.arange(0))
        untried, groups, found = list(untried), [], []
        while untried:
            places = untried.pop()
            own, settings = (arguments, named) if len(places) == len(members) else taken((arguments, named), places)
            try:
                found.append(function(self._alike(places), *own, **settings))
                groups.append(places)
            except Exception as error:  # a true error occurs again where a task computes alone
                again, left = divided(error, places)
                untried, single = untried + again, np.sort(np.concatenate((single, left)))
        self._groups[function] = groups, single
        if not len(single):
            return joined(found, groups)
        columns = [unstacked(argument, len(single)) for argument in taken(arguments, single)]
        tasks, keywords = [members[place] for place in single.tolist()], unstacked(taken(named, single), len(single))
        rest = [function(*own, **settings) for settings, *own in zip(keywords, tasks, *columns, strict=True)]
        return joined([*found, stacked(rest)], [*groups, single])

    def _alike(self, places: Places) -> Alike:
        if (key := places.tobytes()) not in self._together:
            self._together[key] = Alike([self._members[place] for place in places.tolist()])
        return self._together[key]
