"""Order statistics of the columns of a matrix, for screens that work coordinate by coordinate.

Wide matrices are processed in tiles, which are blocks of adjacent columns that fit in the cache.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.functions import sort_first_axis
from dmtl.core._batched.values import Batched
from dmtl.core._sorting_networks import build_program
from dmtl.core.arrays import is_on_device, make_empty
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens.common import compiled

_MAX_NETWORK_ROWS = 56
"""The number of rows beyond which a sorting network has too many comparators to be faster than ``np.sort``."""
_MIN_COLUMNS_PER_ROW = 32
"""The ratio of columns to rows from which a sorting network on whole rows beats ``np.sort`` on each column."""
_TILE_BYTES = 2 << 20
"""The size of a tile in bytes. Its scratch rows need as much again, and both should stay in the cache."""
_MAX_SHORT_COLUMNS = 256
"""The number of columns up to which the kept values of all rows are counted in one call."""
_MIN_TILE_COLUMNS = 8192
"""The minimum number of columns of a tile. With fewer, the overhead of the calls exceeds the work."""


def compute_tile_width(rows: Mat) -> int:
    """Return the width, at least 1, of the widest of the nearly equal tiles into which ``rows`` (m, d) is split."""
    if is_on_device(rows):
        return int(rows.list_tiles()[0].stop)
    m, d = len(rows), rows.shape[1]
    max_width = max(_TILE_BYTES // (m * rows.itemsize), _MIN_TILE_COLUMNS)
    tile_count = max(-(-d // max_width), 1)
    return int(max(-(-d // tile_count), 1))


def iterate_order_statistics(
    rows: Mat, positions: tuple[int, ...], summed_positions: range = range(0), first: int = 0
) -> Iterator[tuple[slice, list[Vec]]]:
    """Yield the column slice and the order statistics of each tile of ``rows[first:]``.

    The list for a tile has one vector for each of the sorted positions in ``positions``. Unless ``summed_positions`` is
    empty, a last vector holds the sum of ``rows[:first]`` and of the order statistics at the positions in
    ``summed_positions``. The vectors must not be modified, are valid only until the next tile, and may share memory.
    The result is bitwise independent of the split into tiles.
    """
    width = compute_tile_width(rows)
    column_slices = (slice(start, min(start + width, rows.shape[1])) for start in range(0, rows.shape[1], width))
    if is_on_device(rows):
        from dmtl.core.device.passes import order_columns

        return ((tile, order_columns(rows[:, tile], first, positions, summed_positions)) for tile in column_slices)
    # The choice depends on the shape and never on the tile, because the two algorithms add in different orders.
    if 2 <= len(rows) - first <= _MAX_NETWORK_ROWS and rows.shape[1] >= _MIN_COLUMNS_PER_ROW * len(rows):
        return _order_by_network(rows, positions, summed_positions, first, column_slices)
    return _order_by_sorting(rows, positions, summed_positions, first, column_slices)


def _order_by_network(
    rows: Mat, positions: tuple[int, ...], summed_positions: range, first: int, column_slices: Iterator[slice]
) -> Iterator[tuple[slice, list[Vec]]]:
    """Yield the tiles of ``iterate_order_statistics``, computed by a sorting network on whole rows."""
    plan = build_program(len(rows), first, positions, summed_positions)
    scratch = np.empty((plan.scratch, compute_tile_width(rows)), rows.dtype, like=rows)
    for tile in column_slices:
        buffers = [*rows[:, tile], *scratch[:, : tile.stop - tile.start]]
        for operation, left, right, result in plan.steps:
            operation(buffers[left], buffers[right], out=buffers[result])
        yield tile, [buffers[slot] for slot in plan.results]


def _order_by_sorting(
    rows: Mat, positions: tuple[int, ...], summed_positions: range, first: int, column_slices: Iterator[slice]
) -> Iterator[tuple[slice, list[Vec]]]:
    """Yield the tiles of ``iterate_order_statistics``, computed by ``np.sort``."""
    for tile in column_slices:
        sorted_rows = np.sort(rows[first:, tile], axis=0)
        statistics: list[Vec] = [sorted_rows[position] for position in positions]
        if summed_positions:
            total: Vec = np.add.reduce(sorted_rows[summed_positions.start : summed_positions.stop], axis=0)
            for row in rows[:first, tile]:
                total += row
            statistics.append(total)
        yield tile, statistics


def average_middle_values(rows: Mat, low: int, high: int, trimmed: bool) -> Mixed:
    """Return a screen's output with the median or the trimmed mean of each column of ``rows`` (1 + k, d).

    The value is the mean of the two order statistics ``low`` and ``high`` of all rows. If ``trimmed`` is true, it is
    the mean of the local value and of the neighbours' order statistics from ``low`` to ``high``. The trust in a
    neighbour is the share of columns in which its value lies between these two order statistics.
    """
    if is_on_device(rows):
        from dmtl.core.device.passes import average_order_statistics

        value, trust = average_order_statistics(rows, low, high, trimmed)
        return Mixed(value, trust, (), make_status_codes(trust, Status.EXTREME))
    first, summed_positions = (1, range(low, high + 1)) if trimmed else (0, range(0))
    if compiled.can_compile(rows) and len(rows) - first >= 2:
        compiled_result = compiled.average_order_statistics(
            rows, build_program(len(rows), first, (low, high), summed_positions), 1 + len(summed_positions)
        )
        if compiled_result is not None:
            return Mixed(*compiled_result, (), make_status_codes(compiled_result[1], Status.EXTREME))
    if 1 < rows.shape[1] < min(_MIN_COLUMNS_PER_ROW * len(rows), _MAX_SHORT_COLUMNS):
        return _average_short_rows(rows, low, high, trimmed)
    value, tally = np.empty(rows.shape[1], rows.dtype, like=rows), Tally(rows)
    for tile, (lowest, highest, *total) in iterate_order_statistics(rows, (low, high), summed_positions, first):
        if trimmed:
            np.divide(total[0], 1 + len(summed_positions), out=value[tile])
        else:
            np.multiply(np.add(lowest, highest, out=value[tile]), 0.5, out=value[tile])
        tally.count_between(rows[1:, tile], lowest, lowest if low == high else highest)
    return tally.build_output(value, Status.EXTREME)


def _average_short_rows(rows: Any, low: int, high: int, trimmed: bool) -> Mixed:
    """Return the result of ``average_middle_values`` for rows that are too short to need tiles.

    The columns of all nodes of a batch are processed side by side.
    """
    is_batched = type(rows) is Batched
    values = np.ascontiguousarray(rows.rows.swapaxes(0, 1)) if is_batched else rows
    sorted_values = sort_first_axis(values[1:] if trimmed else values)
    if trimmed:
        value = np.add.reduce(sorted_values[low : high + 1], axis=0)
        value += values[0]
        value /= high - low + 2
    else:
        value = sorted_values[low].copy() if low == high else (sorted_values[low] + sorted_values[high]) * 0.5
    if low == high:
        is_kept = values[1:] == sorted_values[low]
    else:
        is_kept = (values[1:] >= sorted_values[low]) & (values[1:] <= sorted_values[high])
    if not is_batched:
        trust = np.add.reduce(is_kept, -1) / values.shape[-1]
        return Mixed(value, trust, (), make_status_codes(trust, Status.EXTREME))
    trust = np.einsum("...i->...", is_kept.view(np.uint8)).T.copy() / values.shape[-1]  # Counts below 256 fit a byte.
    wrap: Any = Batched
    return Mixed(wrap(value), wrap(trust), (), wrap(make_status_codes(trust, Status.EXTREME)))


def compute_order_statistics(rows: Mat, low: int, high: int) -> list[Vec]:
    """Return the order statistics low .. high - 1 of each column of ``rows`` (m, d), as new vectors (d,)."""
    statistics = make_empty((high - low, rows.shape[1]), rows)
    for tile, tile_statistics in iterate_order_statistics(rows, tuple(range(low, high))):
        for statistic, values in zip(statistics, tile_statistics, strict=True):
            statistic[tile] = values
    return list(statistics)


class Tally:
    """A counter of the columns in which each neighbour's value was kept."""

    __slots__ = ("_columns", "_counts", "_masks", "_spare")

    def __init__(self, rows: Mat) -> None:
        """Allocate work space for the tiles of ``rows`` (1 + k, d), in which the local vector comes first."""
        width = compute_tile_width(rows)
        self._columns = max(rows.shape[1], 1)
        self._counts: NDArray[np.float64] = np.zeros(len(rows) - 1, like=rows)
        self._masks: NDArray[np.bool_] = make_empty((2, len(rows) - 1, width), rows, np.bool_)
        self._spare: Vec = make_empty(width, rows)

    def count_between(self, tile: Mat, low: Vec, high: Vec) -> NDArray[np.bool_]:
        """Count the entries of ``tile`` (k, t) in [``low``, ``high``], and return their mask.

        Both limits have shape (t,).
        """
        is_kept, is_below_high = self._masks[0, :, : len(low)], self._masks[1, :, : len(low)]
        if low is high:
            return self._count_kept(np.equal(tile, low, out=is_kept))
        np.greater_equal(tile, low, out=is_kept)
        np.less_equal(tile, high, out=is_below_high)
        np.logical_and(is_kept, is_below_high, out=is_kept)
        return self._count_kept(is_kept)

    def count_within_radius(self, tile: Mat, centre: Vec, radius: Vec) -> None:
        """Count the entries of ``tile`` (k, t) that lie within ``radius`` (t,) of ``centre`` (t,)."""
        is_kept, distance = self._masks[0, :, : len(centre)], self._spare[: len(centre)]
        for values, mask in zip(tile, is_kept, strict=True):
            np.abs(np.subtract(values, centre, out=distance), out=distance)
            np.less_equal(distance, radius, out=mask)
        self._count_kept(is_kept)

    def _count_kept(self, is_kept: NDArray[np.bool_]) -> NDArray[np.bool_]:
        """Add the true entries of each row of the mask (k, t) to that neighbour's count, and return the mask."""
        # Numpy counts ten times as fast without an axis, so long rows are counted singly and short ones in one call.
        counts_singly = is_kept.shape[1] > _MAX_SHORT_COLUMNS and not is_on_device(is_kept)
        self._counts += [np.count_nonzero(row) for row in is_kept] if counts_singly else is_kept.sum(axis=1)
        return is_kept

    def build_output(self, value: Vec, status: Status) -> Mixed:
        """Return a screen's output with ``value``. A neighbour's trust is its share of kept columns."""
        trust: NDArray[np.float64] = self._counts / self._columns
        return Mixed(value, trust, (), make_status_codes(trust, status))
