"""Work that is asked for rank by rank, and done for many ranks at once."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Generic, TypeVar

from dmtl.core._batched.stacked_task import FEWEST

__all__ = ["Ahead"]

T = TypeVar("T")


class Ahead(Generic[T]):
    """A pure function of a rank. The first call for a block of ranks computes it for all of them.

    That is an attempt: where it fails or leaves a rank out, and when a rank asks again, ``one`` answers. So an error is
    raised for the rank that has it, in the words of ``one``.
    """

    def __init__(
        self,
        one: Callable[[int], T],
        many: Callable[[Sequence[int]], Iterable[tuple[int, T]]],
        ranks: Sequence[int],
        size: int,
    ) -> None:
        """``ranks``, ascending, are those that will ask, and ``size`` of them are a block."""
        self._one, self._many, self._ranks, self._size = one, many, ranks, size
        self._tried, self._waiting = set[int](), dict[int, T]()

    def __call__(self, rank: int) -> T:
        """Return the value of a rank."""
        if rank not in self._waiting:
            first = bisect_left(self._ranks, rank) // self._size * self._size
            block = self._ranks[first : first + self._size]
            if first not in self._tried and len(block) >= FEWEST and rank in block:
                self._tried.add(first)
                with suppress(Exception):
                    self._waiting.update(self._many(block))
        return self._waiting.pop(rank) if rank in self._waiting else self._one(rank)
