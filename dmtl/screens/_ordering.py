"""Order statistics of columns, tile by tile: shared by the screens that work coordinate by coordinate."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.functions import sort_lines
from dmtl.core._batched.values import Batched
from dmtl.core._sorting_networks import program
from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens import compiled
from dmtl.screens._status import codes

__all__ = ["Tally", "middle_mean", "ordered", "ordered_tiles", "tile_width"]

_MOST = 56
"""rows beyond which a sorting network has too many comparators to be faster"""
_COLUMNS = 32
"""columns per row from which minima and maxima of whole rows beat ``np.sort``, which sorts column after column"""
_BYTES = 2 << 20
"""size of a tile of the rows; its scratch rows need as much again, and both should stay in the cache"""
_SHORT = 256
"""columns up to which all rows are counted in one call"""
_LEAST = 8192
"""fewest columns of a tile; with fewer the calls cost more than the work"""


def tile_width(rows: Mat) -> int:
    """Return the largest number of columns, at least 1, of the nearly equal tiles of ``rows`` (m, d)."""
    m, d = len(rows), rows.shape[1]
    most = max(_BYTES // (m * rows.itemsize), _LEAST)
    tiles = max(-(-d // most), 1)
    return int(max(-(-d // tiles), 1))


def ordered_tiles(
    rows: Mat, ranks: tuple[int, ...], summed: range = range(0), first: int = 0
) -> Iterator[tuple[slice, list[Vec]]]:
    """Yield order statistics of the columns of ``rows[first:]``, tile by tile.

    Each tile comes with the order statistics ``ranks``, and then, unless ``summed`` is empty, with the sum of the order
    statistics ``summed`` and of ``rows[:first]``. The vectors are read-only and valid until the next tile; two of them
    may share memory. The cut into tiles changes no bit of the result.
    """
    width = tile_width(rows)
    cuts = (slice(start, min(start + width, rows.shape[1])) for start in range(0, rows.shape[1], width))
    # the choice depends on the shape and never on the tile, because the two ways add in different orders
    if 2 <= len(rows) - first <= _MOST and rows.shape[1] >= _COLUMNS * len(rows):
        return _by_network(rows, ranks, summed, first, cuts)
    return _by_sort(rows, ranks, summed, first, cuts)


def _by_network(
    rows: Mat, ranks: tuple[int, ...], summed: range, first: int, cuts: Iterator[slice]
) -> Iterator[tuple[slice, list[Vec]]]:
    plan = program(len(rows), first, ranks, summed)
    scratch = np.empty((plan.scratch, tile_width(rows)), rows.dtype, like=rows)
    for tile in cuts:
        buffers = [*rows[:, tile], *scratch[:, : tile.stop - tile.start]]
        for operation, left, right, result in plan.steps:
            operation(buffers[left], buffers[right], out=buffers[result])
        yield tile, [buffers[slot] for slot in plan.results]


def _by_sort(
    rows: Mat, ranks: tuple[int, ...], summed: range, first: int, cuts: Iterator[slice]
) -> Iterator[tuple[slice, list[Vec]]]:
    for tile in cuts:
        lines = np.sort(rows[first:, tile], axis=0)
        statistics: list[Vec] = [lines[rank] for rank in ranks]
        if summed:
            total: Vec = np.add.reduce(lines[summed.start : summed.stop], axis=0)
            for row in rows[:first, tile]:
                total += row
            statistics.append(total)
        yield tile, statistics


def middle_mean(rows: Mat, low: int, high: int, trimmed: bool) -> Mixed:
    """Return a mean of values in the middle of each column of ``rows`` (1 + k, d), and how often each row is there.

    It is that of the order statistics ``low`` and ``high`` of all rows; if ``trimmed``, that of the local value and of
    the neighbours' order statistics from ``low`` to ``high``.
    """
    first, summed = (1, range(low, high + 1)) if trimmed else (0, range(0))
    if compiled.fits(rows) and len(rows) - first >= 2:
        compiled_result = compiled.ordered(rows, program(len(rows), first, (low, high), summed), 1 + len(summed))
        if compiled_result is not None:
            return Mixed(*compiled_result, (), codes(compiled_result[1], Status.EXTREME))
    if 1 < rows.shape[1] < min(_COLUMNS * len(rows), _SHORT):
        return _average_short_rows(rows, low, high, trimmed)
    value, tally = np.empty(rows.shape[1], rows.dtype, like=rows), Tally(rows)
    for tile, (lowest, highest, *total) in ordered_tiles(rows, (low, high), summed, first):
        if trimmed:
            np.divide(total[0], 1 + len(summed), out=value[tile])
        else:
            np.multiply(np.add(lowest, highest, out=value[tile]), 0.5, out=value[tile])
        tally.between(rows[1:, tile], lowest, lowest if low == high else highest)
    return tally.mixed(value, Status.EXTREME)


def _average_short_rows(rows: Any, low: int, high: int, trimmed: bool) -> Mixed:
    """Return ``middle_mean`` of rows that need no tiles. The columns of all nodes of a batch stand side by side."""
    is_batched = type(rows) is Batched
    lines = np.ascontiguousarray(rows.rows.swapaxes(0, 1)) if is_batched else rows
    in_order = sort_lines(lines[1:] if trimmed else lines)
    if trimmed:
        value = np.add.reduce(in_order[low : high + 1], axis=0)
        value += lines[0]
        value /= high - low + 2
    else:
        value = (in_order[low] + in_order[high]) * 0.5
    is_kept = (lines[1:] >= in_order[low]) & (lines[1:] <= in_order[high])
    trust = np.einsum("...i->...", is_kept.view(np.uint8)).T.copy() / lines.shape[-1]  # Fewer than 256 fit in a byte.
    wrap: Any = Batched if is_batched else np.asarray
    return Mixed(wrap(value), wrap(trust), (), wrap(codes(trust, Status.EXTREME)))


def ordered(rows: Mat, low: int, high: int) -> list[Vec]:
    """Return the order statistics low .. high - 1 of each column of ``rows`` (m, d), as new vectors (d,)."""
    statistics = np.empty((high - low, rows.shape[1]), rows.dtype, like=rows)
    for tile, lines in ordered_tiles(rows, tuple(range(low, high))):
        for line, values in zip(statistics, lines, strict=True):
            line[tile] = values
    return list(statistics)


class Tally:
    """Counter of the columns in which each neighbour's value was kept."""

    __slots__ = ("_columns", "_counts", "_masks", "_spare")

    def __init__(self, rows: Mat) -> None:
        """``rows`` (1 + k, d) are cut into tiles; the local vector comes first."""
        width = tile_width(rows)
        self._columns = max(rows.shape[1], 1)
        self._counts: NDArray[np.float64] = np.zeros(len(rows) - 1, like=rows)
        self._masks: NDArray[np.bool_] = np.empty((2, len(rows) - 1, width), np.bool_, like=rows)
        self._spare: Vec = np.empty(width, rows.dtype, like=rows)

    def between(self, part: Mat, low: Vec, high: Vec) -> NDArray[np.bool_]:
        """Count and return where a tile ``part`` (k, t) lies between ``low`` and ``high`` (t,), ends included."""
        kept, under = self._masks[0, :, : len(low)], self._masks[1, :, : len(low)]
        if low is high:
            return self._count_kept(np.equal(part, low, out=kept))
        np.greater_equal(part, low, out=kept)
        np.less_equal(part, high, out=under)
        np.logical_and(kept, under, out=kept)
        return self._count_kept(kept)

    def around(self, part: Mat, centre: Vec, radius: Vec) -> None:
        """Count where a tile ``part`` (k, t) is no farther than ``radius`` (t,) from ``centre`` (t,)."""
        kept, away = self._masks[0, :, : len(centre)], self._spare[: len(centre)]
        for values, mask in zip(part, kept, strict=True):
            np.abs(np.subtract(values, centre, out=away), out=away)
            np.less_equal(away, radius, out=mask)
        self._count_kept(kept)

    def _count_kept(self, kept: NDArray[np.bool_]) -> NDArray[np.bool_]:
        # Without an axis numpy counts ten times as fast, which long rows gain more from than short ones from one call.
        self._counts += [np.count_nonzero(row) for row in kept] if kept.shape[1] > _SHORT else kept.sum(axis=1)
        return kept

    def mixed(self, value: Vec, status: Status) -> Mixed:
        """Return the screen's output ``value``; the trust is the share of columns in which a value was kept."""
        trust: NDArray[np.float64] = self._counts / self._columns
        return Mixed(value, trust, (), codes(trust, status))
