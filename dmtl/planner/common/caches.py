"""Caches for the values that a plan computes on first use.

A cached value must not refer to its owner. That cycle would keep the rows of a finished run until the garbage collector
runs, which large arrays do not prompt.
"""

from __future__ import annotations

import weakref
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from functools import wraps
from typing import Any, Generic, TypeVar

from dmtl.core._batched.groups import MIN_BATCH_NODES
from dmtl.planner.common.batching import is_batching_enabled, log_fallback

S = TypeVar("S")
T = TypeVar("T")
_OWNER: Any = ...
"""The mark that is stored in place of a result which is its own owner. A copy keeps its identity."""


def bind_weakly(method: Callable[..., T]) -> Callable[..., T]:
    """Return a function that calls a bound method, and may be stored in its object without keeping that alive."""
    reference: Any = weakref.WeakMethod(method)
    return lambda *arguments: reference()(*arguments)


def cache_on_instance(function: Callable[[S], T]) -> Callable[[S], T]:
    """Decorate a function of one argument so that it runs once for each object, which then stores the result.

    This resembles ``cached_property``, but the call stays visible, which suits collective calls.
    """
    key = f"_result_of_{function.__name__}"

    @wraps(function)
    def call_once(owner: S) -> Any:
        attributes: dict[str, Any] = vars(owner)
        if key not in attributes:
            attributes[key] = _OWNER if (result := function(owner)) is owner else result
        return owner if attributes[key] is _OWNER else attributes[key]

    return call_once


class BatchedCache(Generic[T]):
    """A pure function of a rank, whose first call within a block of ranks computes the values of the whole block.

    ``compute_one`` is the reference implementation. It is used if ``compute_many`` fails or omits a rank, and when a
    rank is requested a second time. An error is therefore raised for the rank that causes it, with the usual message.

    ``ranks`` lists the ranks that will be requested, in ascending order, and each block has ``block_size`` of them.
    """

    def __init__(
        self,
        compute_one: Callable[[int], T],
        compute_many: Callable[[Sequence[int]], Iterable[tuple[int, T]]],
        ranks: Sequence[int],
        block_size: int,
    ) -> None:
        self._compute_one = compute_one
        self._compute_many = compute_many
        self._ranks = ranks if is_batching_enabled() else ()
        self._block_size = block_size
        self._tried_blocks: set[int] = set()
        self._values: dict[int, T] = {}

    def __call__(self, rank: int) -> T:
        """Return the value of a rank."""
        if rank not in self._values:
            self._compute_block(rank)
        return self._values.pop(rank) if rank in self._values else self._compute_one(rank)

    def _compute_block(self, rank: int) -> None:
        """Compute and store the values of the block with ``rank``, unless it is too small or was tried.

        Errors are logged.
        """
        start = bisect_left(self._ranks, rank) // self._block_size * self._block_size
        block = self._ranks[start : start + self._block_size]
        if start in self._tried_blocks or len(block) < MIN_BATCH_NODES or rank not in block:
            return
        self._tried_blocks.add(start)
        try:
            self._values.update(self._compute_many(block))
        except Exception as error:
            log_fallback(f"the data of ranks {block[0]} to {block[-1]}", error)
