"""The mean of the values nearest to a centre in each column, which mean-around-median and Phocas share.

The columns are processed in tiles, which are blocks of adjacent columns that fit in the cache.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import make_empty
from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens.common.ordering import Tally, compute_tile_width, iterate_order_statistics


class _Tile(NamedTuple):
    """The work space for one tile of t columns. Each array has shape (t,) and is reused for the next tile.

    ``below`` and ``above`` are scratch space for the distances of two candidates from the centre, and ``step`` for the
    amount that is added to ``total``. ``clear`` marks the columns in which the candidates do not tie.
    """

    centre: Vec
    """The median or the trimmed mean."""
    faint: Vec
    """A bound on the rounding error of the centre."""
    radius: Vec
    """The distance from the centre of the farthest selected value."""
    total: Vec
    """The sum of all selected values."""
    below: Vec
    above: Vec
    step: Vec
    clear: NDArray[np.bool_]


def average_nearest_values(rows: Mat, f: int, around_median: bool) -> Mixed:
    """Return a screen's output with the mean of the m - f values nearest to the centre of each column, for m > 2f.

    ``rows`` has shape (m, d). The centre is the median if ``around_median``, or else the mean without the ``f`` largest
    and the ``f`` smallest values. If two values are equally far from it, up to rounding, and only one can be kept, each
    counts by half.
    """
    m, width = len(rows), compute_tile_width(rows)
    kept_count, tolerance = m - f, (m + 4) * float(np.finfo(rows.dtype).eps)
    value, tally = np.empty_like(rows[0]), Tally(rows)
    scratch, is_untied = make_empty((7, width), rows), make_empty(width, rows, np.bool_)
    median_positions = ((m - 1) // 2, m // 2) if around_median else ()
    positions = (f, kept_count - 1, *range(f), *range(kept_count, m), *median_positions)
    for columns, (low, high, *statistics, total) in iterate_order_statistics(rows, positions, range(f, kept_count)):
        tile = _Tile._make([*scratch[:, : len(total)], is_untied[: len(total)]])
        if around_median:
            np.multiply(np.add(statistics[-2], statistics[-1], out=tile.centre), 0.5, out=tile.centre)
        else:
            np.divide(total, kept_count - f, out=tile.centre)
        _select_middle_values(tile, low, high, total, f, tolerance)
        for lower, upper in zip(statistics[:f], statistics[f : 2 * f], strict=True):
            _select_nearer_value(tile, lower, upper, tolerance)
        np.divide(tile.total, kept_count, out=value[columns])
        np.add(tile.radius, np.multiply(tile.radius, tolerance, out=tile.step), out=tile.radius)
        tally.count_within_radius(rows[1:, columns], tile.centre, np.add(tile.radius, tile.faint, out=tile.radius))
    return tally.build_output(value, Status.FAR)


def _select_middle_values(tile: _Tile, low: Vec, high: Vec, total: Vec, f: int, tolerance: float) -> None:
    """Initialise ``tile`` with the middle values, which are always among the nearest.

    They range from ``low`` to ``high`` and have the sum ``total``. The centre is added as a placeholder for each of the
    f values still to be selected, whose differences from the centre are added later.
    """
    np.multiply(np.abs(tile.centre, out=tile.faint), tolerance, out=tile.faint)
    np.subtract(tile.centre, low, out=tile.below)
    np.maximum(tile.below, np.subtract(high, tile.centre, out=tile.above), out=tile.radius)
    np.add(total, np.multiply(tile.centre, f, out=tile.step), out=tile.total)


def _select_nearer_value(tile: _Tile, lower: Vec, upper: Vec, tolerance: float) -> None:
    """Add to ``tile`` whichever of ``lower`` and ``upper`` is nearer to the centre.

    The two are m - f positions apart in sorted order. The m - f nearest values are adjacent in that order, so exactly
    one of the two is among them. The tile's total already contains the centre as a placeholder, so only the value's
    difference from the centre is added, or 0 in a tie.
    """
    _, _, radius, total, lower_gap, upper_gap, step, is_untied = tile
    np.subtract(tile.centre, lower, out=lower_gap)
    np.subtract(upper, tile.centre, out=upper_gap)
    np.minimum(lower_gap, upper_gap, out=step)
    np.maximum(radius, step, out=radius)
    np.subtract(lower_gap, upper_gap, out=lower_gap)
    # The buffer is reused for the largest difference that rounding can cause between two equal distances.
    np.add(np.multiply(step, tolerance, out=upper_gap), tile.faint, out=upper_gap)
    np.copysign(step, lower_gap, out=step)
    np.greater(np.abs(lower_gap, out=lower_gap), upper_gap, out=is_untied)
    np.add(total, np.multiply(step, is_untied, out=step), out=total)
