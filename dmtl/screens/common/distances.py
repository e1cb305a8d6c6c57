"""Distances from the local vector and averages of nearby vectors, for screens that clip or drop the farthest.

The array ``rows`` (1 + k, d) holds the local vector x, followed by the vectors x_j of the k neighbours. A neighbour's
share is the fraction, from 0 to 1, of its weight or of its difference x_j - x that a screen keeps.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import choose_array, is_true_on_any_node, number
from dmtl.core._donation import get_output_buffer, make_writable, take_row
from dmtl.core.arrays import is_on_device
from dmtl.core.mailbox import sum_weighted_rows
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens.common import compiled

TILE = 16384
"""The number of columns that are processed at a time, so that they stay in the cache."""
_UNDERFLOW_LIMIT = 1e-290
"""A squared length below this value has lost digits to underflow."""
_UNDERFLOW_SCALE = 2.0**900
"""The scale factor that keeps the squares of the shortest float64 vectors from underflowing."""
_TIE_TOLERANCE = 1e-9
"""The relative tolerance within which distances or weights count as equal, so that rounding cannot break a tie."""


def split_columns(rows: Mat) -> Iterable[slice]:
    """Return slices that split the columns of ``rows`` (m, d) into tiles, which on the host fit in the cache."""
    if is_on_device(rows):
        tiles: list[slice] = rows.list_tiles()
        return tiles
    d = rows.shape[1]
    return (slice(start, min(start + TILE, d)) for start in range(0, d, TILE))


def compute_distances(rows: Mat) -> NDArray[np.float64]:
    """Return the Euclidean distances (k,) of ``rows[1:]`` from ``rows[0]``.

    They are accurate from subnormal numbers up to 1e150.
    """
    return compute_distances_from(rows[1:], rows[0])


def compute_distances_from(rows: Mat, centre: Vec) -> NDArray[np.float64]:
    """Return the Euclidean distances (m,) of ``rows`` (m, d) from ``centre`` (d,).

    They are accurate from subnormal numbers up to 1e150. Float32 vectors are subtracted in float32, which is correct to
    the last digit and halves the time.
    """
    squares = _compute_squared_norms(rows, centre, rows.dtype, 1.0)
    length = np.sqrt(squares)
    has_underflow, has_overflow = squares < _UNDERFLOW_LIMIT, ~(squares < np.inf)
    # Rows whose squares underflowed or overflowed are measured again in float64, scaled up after an underflow.
    for is_inaccurate, scale in (
        ((has_underflow, _UNDERFLOW_SCALE), (has_overflow, 1.0))
        if is_true_on_any_node(has_underflow | has_overflow).any()
        else ()
    ):
        for row in np.flatnonzero(is_true_on_any_node(is_inaccurate)):
            with np.errstate(over="ignore"):
                exact_length = (
                    np.sqrt(_compute_squared_norms(rows[row : row + 1], centre, np.dtype(np.float64), scale)[0]) / scale
                )
            length[row] = choose_array(is_inaccurate[row], exact_length, length[row])
    return length


def _compute_squared_norms(rows: Mat, centre: Vec, dtype: np.dtype[Any], scale: float) -> NDArray[np.float64]:
    """Return the squared norms (m,) of ``scale * (rows - centre)``, subtracted in ``dtype`` and summed in float64."""
    if is_on_device(rows):
        from dmtl.core.device.passes import sum_squared_differences

        return sum_squared_differences(rows, centre, scale)
    if scale == 1.0 and dtype == rows.dtype == centre.dtype and compiled.can_compile_sums(rows):
        return compiled.sum_squared_differences(rows, centre)
    total = np.zeros(len(rows), like=rows)
    for start in range(0, rows.shape[1], TILE):
        tile = slice(start, start + TILE)
        with np.errstate(over="ignore"):
            differences = np.subtract(rows[:, tile], centre[tile], dtype=dtype).astype(np.float64, copy=False)
        if scale != 1.0:
            differences *= scale
        total += np.vecdot(differences, differences)
    return total


def compute_clip_shares(distance: NDArray[np.float64], tau: float) -> NDArray[np.float64]:
    """Return the share min(1, tau / d_j), of shape (k,), that clipping at ``tau`` keeps of each distance d_j."""
    is_far = distance > tau
    return np.where(is_far, tau / np.where(is_far, distance, 1.0), 1.0)


def sum_neighbour_weights(weights: Vec) -> float:
    """Return the total weight of the neighbours. The first of ``weights`` (1 + k,) is the local one."""
    return number(weights[1:].sum())


def compute_budget_weight(weights: Vec, b: int) -> float:
    """Return b times the largest of the neighbours' ``weights`` (k,), a bound B on the weight of any b of them."""
    return b * number(weights.max(initial=0.0))


def drop_farthest(distance: NDArray[np.float64], weights: Vec, dropped_weight: float) -> NDArray[np.float64]:
    """Return the share (k,) of each neighbour that is kept after the farthest neighbours are dropped.

    The dropped neighbours have the total weight ``dropped_weight``. The neighbour at the cut-off is kept in part, and
    all neighbours at the same distance as that one get equal shares.
    """
    if dropped_weight == 0 or not len(weights):
        return np.ones(len(weights))
    order = distance.argsort(kind="stable")
    sorted_distances, cumulative_weights = distance[order], weights[order].cumsum(dtype=np.float64)
    remaining_weight = number(cumulative_weights[-1]) - dropped_weight
    if remaining_weight <= _TIE_TOLERANCE * dropped_weight:
        return np.zeros(len(weights))
    cutoff = sorted_distances[np.count_nonzero(cumulative_weights < remaining_weight * (1 - _TIE_TOLERANCE))]
    is_nearer, is_within_cutoff = distance < cutoff * (1 - _TIE_TOLERANCE), distance <= cutoff * (1 + _TIE_TOLERANCE)
    prefix_weights = np.concatenate(([0.0], cumulative_weights))
    inner_weight = prefix_weights[np.count_nonzero(is_nearer)]
    with np.errstate(divide="ignore", invalid="ignore"):  # The local vector may be NaN, which the node then reports.
        cutoff_share = (remaining_weight - inner_weight) / (
            prefix_weights[np.count_nonzero(is_within_cutoff)] - inner_weight
        )
    return np.where(is_nearer, 1.0, is_within_cutoff * np.where(cutoff_share > 1 - _TIE_TOLERANCE, 1.0, cutoff_share))


def compute_clipping_radius(distance: NDArray[np.float64], weights: NDArray[np.float64], delta: float) -> float:
    """Return He, Karimireddy and Jaggi's radius sqrt((1 / delta) sum_j w_j d_j^2), or infinity for delta = 0."""
    if delta == 0:
        return np.inf
    has_weight = weights > 0
    max_distance = distance[has_weight].max(initial=0.0)
    if max_distance == 0:
        return 0.0
    # Distances are divided by the longest one, so that no square overflows or underflows.
    return number(
        max_distance * np.sqrt(np.sum(weights[has_weight] * (distance[has_weight] / max_distance) ** 2) / delta)
    )


def sum_smallest_weights(weights: Vec, count: int) -> float:
    """Return the sum of the ``count`` smallest neighbours' weights. ``weights`` (1 + k,) has the local one first."""
    return float(np.sort(weights[1:])[:count].sum())


def compute_clipping_bound(weights: Vec, byzantine: int, delta: float) -> float:
    """Return the factor of ``Screen.bound`` for clipping at an adaptive radius tau.

    The radius must satisfy tau^2 <= (1 / delta) sum_j w_j d_j^2, where j ranges over the honest neighbours only. The
    local weight comes first in ``weights`` (1 + k,). Any ``byzantine`` of the k neighbours may be malicious.
    """
    total = sum_neighbour_weights(weights)
    if not byzantine:
        return total  # Clipping can only shorten a difference.
    return total * sqrt((total - sum_smallest_weights(weights, byzantine)) / delta)


def average_clipped_rows(rows: Mat, weights: Vec, share: NDArray[np.float64]) -> Mixed:
    """Return x + sum_j w_j s_j (x_j - x), where ``share`` (k,) holds the share s_j kept of each difference.

    It is computed as one product with all rows, so s = 1 gives exactly the plain average, and s = 0 gives exactly x.
    """
    effective_weights = weights[1:] * share
    local_weight = weights[0] + np.sum(weights[1:] - effective_weights)
    return combine_rows(rows, np.concatenate(([local_weight], effective_weights)), share)


def clip_rows(rows: Mat, distance: NDArray[np.float64], tau: float) -> Mat:
    """Return the rows (1 + k, d) projected onto the ball of radius ``tau`` around the local vector."""
    share, projections = compute_clip_shares(distance, tau), make_writable(rows)
    for row in np.flatnonzero(is_true_on_any_node(share < 1)):
        for tile in split_columns(rows):
            local_tile = rows[0, tile]
            projection = local_tile + share[row].astype(rows.dtype) * (rows[1 + row, tile] - local_tile)
            projections[1 + row, tile] = choose_array(share[row] < 1, projection, rows[1 + row, tile])
    return projections


def average_kept_rows(rows: Mat, weights: Vec, share: NDArray[np.float64]) -> Mixed:
    """Return the weighted mean (w_0 x + sum_j w_j s_j x_j) / (w_0 + sum_j w_j s_j) for the shares s (k,).

    If all shares are 1 or all are 0, it equals the result of ``average_clipped_rows``.
    """
    if np.all(share == 1) or not share.any():
        return average_clipped_rows(rows, weights, share)
    factors = np.concatenate((weights[:1], weights[1:] * share))
    return combine_rows(rows, factors / factors.sum(), share)


def combine_rows(rows: Mat, factors: Vec, share: NDArray[np.float64]) -> Mixed:
    """Return a screen's output with the value ``factors @ rows``, or the local vector if all shares are 0.

    ``factors`` has shape (1 + k,). ``share`` (k,) becomes the trust, and a neighbour with a share below 1 gets the
    status FAR.
    """
    has_any_share = share.any()
    if is_true_on_any_node(has_any_share):
        value = choose_array(
            has_any_share, sum_weighted_rows(factors.astype(rows.dtype), rows, get_output_buffer(rows)), rows[0]
        )
    else:
        value = take_row(rows)
    return Mixed(value, share, (), make_status_codes(share, Status.FAR))
