"""Sorting networks reduced to the wanted order statistics: programs of minima, maxima and sums of whole rows."""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

import numpy as np

__all__ = ["Program", "program"]

_Made = tuple[np.ufunc, int, int]
"""a computed value: an operation on two values"""


class Program(NamedTuple):
    """Operations on places: the rows come first, then scratch rows."""

    steps: tuple[tuple[np.ufunc, int, int, int], ...]
    """(operation, places of its two operands, place of its result); a result never overwrites a row"""
    results: tuple[int, ...]
    """the places of the wanted values, in the order in which they were asked for"""
    scratch: int
    """number of scratch rows"""


@cache
def program(rows: int, first: int, ranks: tuple[int, ...], summed: range) -> Program:
    """Return a program for order statistics of the last ``rows - first`` rows.

    Its results are the order statistics ``ranks`` and then, unless ``summed`` is empty, the sum of the order statistics
    ``summed`` and of the rows before ``first``. Of several networks it is the one with the fewest steps.
    """
    m = rows - first
    # an imaginary smallest line shifts the pairs by one, which saves steps for the median of an even number
    shifted = [(i, j) for i, j in _pairwise(list(range(-1, m))) if i >= 0]
    networks = (_pairwise(list(range(m))), shifted, _peel_extremes(list(range(m))))
    return min((_cut(rows, first, ranks, summed, pairs) for pairs in networks), key=lambda plan: len(plan.steps))


def _cut(rows: int, first: int, ranks: tuple[int, ...], summed: range, pairs: list[tuple[int, int]]) -> Program:
    """Reduce the network with these comparators to the wanted values."""
    line, made = list(range(first, rows)), list[_Made]()
    for i, j in pairs:
        a, b = line[i], line[j]
        line[i], line[j] = rows + len(made), rows + len(made) + 1
        made += [(np.minimum, a, b), (np.maximum, a, b)]
    wanted = [line[rank] for rank in ranks]
    if summed:
        wanted.append(_chain(made, rows, [*range(first), *_summands(made, rows, {line[rank] for rank in summed})]))
    return _assign_slots(made, rows, wanted)


def _summands(made: list[_Made], rows: int, values: set[int]) -> list[int]:
    """Replace values by others with the same sum that take fewer steps.

    min(a, b) + max(a, b) = a + b, from the last comparator back.
    """
    for low in range(rows + len(made) - 2, rows - 1, -2):
        if low in values and low + 1 in values:
            values = values - {low, low + 1} | set(made[low - rows][1:])
    return sorted(values)


def _chain(made: list[_Made], rows: int, values: list[int]) -> int:
    """Append the additions of the values, from left to right; return the value of the sum."""
    total = values[0]
    for value in values[1:]:
        made.append((np.add, total, value))
        total = rows + len(made) - 1
    return total


def _assign_slots(made: list[_Made], rows: int, wanted: list[int]) -> Program:
    """Drop unused values, and give a value the place of one that is no longer needed."""
    last = dict.fromkeys(wanted, rows + len(made))
    for value in range(rows + len(made) - 1, rows - 1, -1):
        if value in last:
            for operand in made[value - rows][1:]:
                last.setdefault(operand, value)
    slot, free, scratch = {value: value for value in range(rows)}, list[int](), 0
    steps = []
    for value in range(rows, rows + len(made)):
        if value not in last:
            continue
        operation, a, b = made[value - rows]
        free += [slot[operand] for operand in (a, b) if operand >= rows and last[operand] == value]
        if not free:
            free, scratch = [rows + scratch], scratch + 1
        slot[value] = free.pop()
        steps.append((operation, slot[a], slot[b], slot[value]))
    return Program(tuple(steps), tuple(slot[value] for value in wanted), scratch)


def _pairwise(lines: list[int]) -> list[tuple[int, int]]:
    """Return the comparators (low, high) of the pairwise sorting network.

    It has as many as Batcher's network, but fewer remain where only some order statistics are wanted.
    Parberry, "The pairwise sorting network", Parallel Processing Letters 2, 1992.
    """
    if len(lines) < 2:
        return []
    small, large = lines[::2], lines[1::2]
    pairs = [*zip(small, large, strict=False), *_pairwise(small), *_pairwise(large)]
    step = 1 << (len(lines) - 1).bit_length() >> 2
    while step:
        pairs += zip(large, small[step:], strict=False)
        step >>= 1
    return pairs


def _peel_extremes(lines: list[int]) -> list[tuple[int, int]]:
    """Return comparators (low, high) that find the smallest and the largest line, then those of the rest, and so on.

    For few order statistics at either end, fewer of them remain than of a network that divides the lines.
    """
    pairs: list[tuple[int, int]] = []
    while len(lines) > 1:
        half = len(lines) // 2
        pairs += zip(lines[:half], lines[::-1], strict=False)
        small, large = lines[: len(lines) - half], lines[half:][::-1]
        while len(small) > 1:
            pairs += zip(small[::2], small[1::2], strict=False)
            pairs += zip(large[1::2], large[::2], strict=False)
            small, large = small[::2], large[::2]
        lines = lines[1:-1]
    return pairs
