"""Distances from the local vector, and averages of near vectors: shared by screens that clip or drop the farthest."""

from __future__ import annotations

from collections.abc import Iterator
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import choose, number, on_any_node
from dmtl.core._donation import output_buffer, take_row, writable
from dmtl.core.mailbox import weighted_sum
from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens import compiled
from dmtl.screens._status import codes

__all__ = [
    "budget_weight",
    "clip_shares",
    "clipped_average",
    "clipped_rows",
    "clipping_reach",
    "combined",
    "distances",
    "kept_mean",
    "least_weight",
    "lengths",
    "neighbour_weight",
    "radius",
    "tiles",
    "without_farthest",
]

TILE = 16384
"""columns worked on at a time, so that they stay in the cache"""
_FAINT = 1e-290
"""a squared length below this has lost digits to underflow"""
_LIFT = 2.0**900
"""factor that makes the squares of the shortest float64 vectors exact"""
_EQUAL = 1e-9
"""relative difference up to which distances and weights count as equal: rounding must not separate them"""


def tiles(d: int) -> Iterator[slice]:
    """Cut ``d`` columns into runs that fit in the cache."""
    return (slice(start, min(start + TILE, d)) for start in range(0, d, TILE))


def distances(rows: Mat) -> NDArray[np.float64]:
    """Return the Euclidean distances (k,) of ``rows[1:]`` from ``rows[0]``, correct from subnormal numbers to 1e150."""
    return lengths(rows[1:], rows[0])


def lengths(rows: Mat, centre: Vec) -> NDArray[np.float64]:
    """Return the Euclidean distances (m,) of ``rows`` (m, d) from ``centre`` (d,), as correct as ``distances``.

    Differences of float32 are taken in float32, where they are correct to the last digit: this halves the time.
    """
    squares = _squares(rows, centre, rows.dtype, 1.0)
    length = np.sqrt(squares)
    faint, huge = squares < _FAINT, ~(squares < np.inf)
    # These are measured once more in float64, scaled where the squares had underflowed.
    for is_wrong, lift in ((faint, _LIFT), (huge, 1.0)) if on_any_node(faint | huge).any() else ():
        for row in np.flatnonzero(on_any_node(is_wrong)):
            with np.errstate(over="ignore"):
                again = np.sqrt(_squares(rows[row : row + 1], centre, np.dtype(np.float64), lift)[0]) / lift
            length[row] = choose(is_wrong[row], again, length[row])
    return length


def _squares(rows: Mat, centre: Vec, dtype: np.dtype[Any], lift: float) -> NDArray[np.float64]:
    """Return the squared lengths of ``lift`` times the differences, taken in ``dtype`` and summed in float64."""
    if lift == 1.0 and dtype == rows.dtype == centre.dtype and compiled.adds(rows):
        return compiled.squared_lengths(rows, centre)
    total = np.zeros(len(rows), like=rows)
    for start in range(0, rows.shape[1], TILE):
        tile = slice(start, start + TILE)
        with np.errstate(over="ignore"):
            part = np.subtract(rows[:, tile], centre[tile], dtype=dtype).astype(np.float64, copy=False)
        if lift != 1.0:
            part *= lift
        total += np.vecdot(part, part)
    return total


def clip_shares(distance: NDArray[np.float64], tau: float) -> NDArray[np.float64]:
    """Return min(1, tau / d_j), (k,): the share of each difference that clipping at ``tau`` keeps."""
    far = distance > tau
    return np.where(far, tau / np.where(far, distance, 1.0), 1.0)


def neighbour_weight(weights: Vec) -> float:
    """Return the total weight of the neighbours, given ``weights`` (1 + k,)."""
    return number(weights[1:].sum())


def budget_weight(weights: Vec, b: int) -> float:
    """Return B, b times the largest of the neighbours' ``weights`` (k,): no b neighbours weigh more."""
    return b * number(weights.max(initial=0.0))


def without_farthest(distance: NDArray[np.float64], weights: Vec, drop: float) -> NDArray[np.float64]:
    """Return the share (k,) of each neighbour that is kept when the farthest of total weight ``drop`` are left out.

    The neighbour at the border is kept in part; neighbours at the same distance as it have equal shares.
    """
    if drop == 0 or not len(weights):
        return np.ones(len(weights))
    order = distance.argsort(kind="stable")
    nearest, within = distance[order], weights[order].cumsum(dtype=np.float64)
    left = number(within[-1]) - drop
    if left <= _EQUAL * drop:
        return np.zeros(len(weights))
    border = nearest[np.count_nonzero(within < left * (1 - _EQUAL))]
    nearer, reached = distance < border * (1 - _EQUAL), distance <= border * (1 + _EQUAL)
    before = np.concatenate(([0.0], within))
    inside = before[np.count_nonzero(nearer)]
    with np.errstate(divide="ignore", invalid="ignore"):  # A local vector of NaN, which the node then reports.
        rest = (left - inside) / (before[np.count_nonzero(reached)] - inside)
    return np.where(nearer, 1.0, reached * np.where(rest > 1 - _EQUAL, 1.0, rest))


def radius(distance: NDArray[np.float64], weights: NDArray[np.float64], delta: float) -> float:
    """Return sqrt((1 / delta) sum_j w_j d_j^2), He, Karimireddy and Jaggi's clipping radius; infinity for delta = 0."""
    if delta == 0:
        return np.inf
    weighed = weights > 0
    longest = distance[weighed].max(initial=0.0)
    if longest == 0:
        return 0.0
    # relative to the longest distance, so that no square overflows or underflows
    return number(longest * np.sqrt(np.sum(weights[weighed] * (distance[weighed] / longest) ** 2) / delta))


def least_weight(weights: Vec, count: int) -> float:
    """Return the least total weight of so many neighbours, given ``weights`` (1 + k,)."""
    return float(np.sort(weights[1:])[:count].sum())


def clipping_reach(weights: Vec, byzantine: int, delta: float) -> float:
    """Return the factor of ``Screen.bound`` for clipping at tau^2 <= (1 / delta) sum of w_j d_j^2 over the honest.

    ``weights`` (1 + k,); any ``byzantine`` of the neighbours may be malicious.
    """
    total = neighbour_weight(weights)
    if not byzantine:
        return total  # clipping only shortens
    return total * sqrt((total - least_weight(weights, byzantine)) / delta)


def clipped_average(rows: Mat, weights: Vec, share: NDArray[np.float64]) -> Mixed:
    """Return x + sum_j w_j s_j (x_j - x) for the shares s (k,).

    One product with all rows: s = 1 gives the plain average bit for bit, and s = 0 gives x.
    """
    used = weights[1:] * share
    local = weights[0] + np.sum(weights[1:] - used)
    return combined(rows, np.concatenate(([local], used)), share)


def clipped_rows(rows: Mat, distance: NDArray[np.float64], tau: float) -> Mat:
    """Return the vectors (1 + k, d) pulled into the ball of radius ``tau`` around the local one."""
    share, pulled = clip_shares(distance, tau), writable(rows)
    for row in np.flatnonzero(share < 1):
        for tile in tiles(rows.shape[1]):
            own = rows[0, tile]
            pulled[1 + row, tile] = own + share[row].astype(rows.dtype) * (rows[1 + row, tile] - own)
    return pulled


def kept_mean(rows: Mat, weights: Vec, share: NDArray[np.float64]) -> Mixed:
    """Return (w_0 x + sum_j w_j s_j x_j) / (w_0 + sum_j w_j s_j); for s = 1 and s = 0 that is ``clipped_average``."""
    if np.all(share == 1) or not share.any():
        return clipped_average(rows, weights, share)
    factors = np.concatenate((weights[:1], weights[1:] * share))
    return combined(rows, factors / factors.sum(), share)


def combined(rows: Mat, factors: Vec, share: NDArray[np.float64]) -> Mixed:
    """Return ``factors`` (1 + k,) times ``rows``, or a copy of the local vector where all shares (k,) are 0.

    A neighbour with a share below 1 has the status FAR.
    """
    uses_any = share.any()
    if on_any_node(uses_any):
        value = choose(uses_any, weighted_sum(factors.astype(rows.dtype), rows, output_buffer(rows))[0], rows[0])
    else:
        value = take_row(rows)
    return Mixed(value, share, (), codes(share, Status.FAR))
