"""Accurate pairwise squared distances, tie-breaking and means of selected rows, for screens that select vectors.

The rows are the local vector and then those of the k neighbours. A row's share says how far it is selected: 1 fully, 0
not at all, and a fraction in a tie. A tile is a block of adjacent columns that fits in the cache.

All sums are in float64, whatever the type of the rows. Sums of products in float32 keep six digits at best, and the
lost digits would decide between neighbours with nearly equal scores. Converting a tile costs less than multiplying it,
and memory is still read in float32.
"""

from __future__ import annotations

from functools import cache
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import Batched, apply_over_nodes
from dmtl.core._donation import get_output_buffer, take_row
from dmtl.core.arrays import is_on_device
from dmtl.core.mailbox import sum_weighted_rows
from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens.common import compiled
from dmtl.screens.common.distances import TILE

TIE_TOLERANCE = 1e-9
"""The relative tolerance within which squared distances or their sums tie. Rounding errors are far smaller."""
_CANCELLATION_LIMIT = 1e-5
"""A squared distance below this fraction of the two squared norms has lost too many digits to cancellation."""
_PROBE_COLUMNS = 1024
"""The number of columns sampled to decide whether to centre the rows, which costs half as much as the product."""
_MAX_SMALL_PRODUCT = 10**6
"""The number of multiplications up to which BLAS does not copy its operands. For a few rows a copy does not pay."""
_BLOCK_ROWS = 4
"""The number of rows in a block, which is multiplied only with the rows up to it to skip most of the upper triangle."""
_MAX_SMALL_WORK = 2**16
"""The largest product m * m * d for which m rows of length d count as small."""


def is_small(rows: Mat) -> bool:
    """Return whether ``rows`` (m, d) are so few and short that the number of calls matters more than their work."""
    return len(rows) * rows.size <= _MAX_SMALL_WORK and not is_on_device(rows)


def compute_gram(rows: Mat, indices: NDArray[np.intp] | None = None, is_uncentred: bool = False) -> NDArray[np.float64]:
    """Return the Gram matrix (n, n) of the rows' differences from the first row.

    If ``indices`` is given, only the rows with these indices are used. With ``is_uncentred`` the first row is not
    subtracted. An entry depends only on its own two rows and on the first row, so a huge vector among the other rows
    costs it no accuracy.
    """
    if is_on_device(rows):
        from dmtl.core.device.passes import multiply_differences

        selected_rows = rows if indices is None else rows[indices]
        centre = np.zeros_like(rows[0]) if is_uncentred else selected_rows[0]
        return multiply_differences([selected_rows], centre).squeeze(axis=0)
    if indices is None and not is_uncentred and compiled.can_compile_sums(rows, pairs=True):
        return compiled.compute_inner_products(rows)
    n = len(rows) if indices is None else len(indices)
    chunk_width = min(max(_MAX_SMALL_PRODUCT // (_BLOCK_ROWS * n), 1), 2 * TILE)
    width = chunk_width * max(TILE // chunk_width, 1)
    total, scratch = np.zeros((n, n), like=rows), np.empty((n, min(rows.shape[1], width)), like=rows)
    for start in range(0, rows.shape[1], width):
        tile = rows[:, start : start + width]
        float64_tile = _convert_tile(tile if indices is None else tile[indices], scratch, is_uncentred)
        total[0, 0] += float64_tile[0] @ float64_tile[0]
        for low in range(1, n, _BLOCK_ROWS):
            high = min(low + _BLOCK_ROWS, n)
            for offset in range(0, float64_tile.shape[1], chunk_width):
                total[low:high, :high] += (
                    float64_tile[low:high, offset : offset + chunk_width]
                    @ float64_tile[:high, offset : offset + chunk_width].T
                )
    gram_matrix: NDArray[np.float64] = np.tril(total) + np.tril(total, -1).T
    return gram_matrix


def _convert_tile(tile: Mat, scratch: NDArray[np.float64], is_uncentred: bool) -> NDArray[np.float64]:
    """Return a tile in float64, with its first row subtracted unless ``is_uncentred``, using ``scratch``."""
    if tile.dtype == np.float64 and is_uncentred:
        return tile.astype(np.float64, copy=False)
    float64_tile = scratch[:, : tile.shape[1]]
    if tile.dtype == np.float64:
        np.subtract(tile, tile[0], out=float64_tile)
        return float64_tile
    float64_tile[...] = tile  # Converting first is faster than a subtraction that converts.
    if not is_uncentred:
        float64_tile -= float64_tile[0].copy()
    return float64_tile


def compute_squared_distances(rows: Mat) -> NDArray[np.float64]:
    """Return the squared distances (m, m) between all rows, each accurate to nine digits whatever the other rows are.

    The identity |x_i - x_j|^2 = |z_i|^2 + |z_j|^2 - 2 z_i z_j needs one matrix product for all pairs. It is applied to
    z_i = x_i if the first columns show that no pair suffers cancellation, and otherwise to z_i = x_i - x_0. Rows that
    are much nearer to each other than to x_0 still lose digits, for example equal malicious messages, or neighbours
    that agree far from the local vector. Their products are computed again, centred on one of these rows. Differences
    below 1e-150 count as 0. Small rows are simply subtracted pair by pair.
    """
    if is_small(rows):
        return apply_over_nodes(_sum_squared_differences, rows.astype(np.float64, copy=False))
    probe = rows[:, :_PROBE_COLUMNS]
    is_centring_free = is_on_device(rows) or compiled.can_compile_sums(rows, pairs=True)
    is_centring_costly = probe.shape != rows.shape and not is_centring_free
    is_uncentred = is_centring_costly and not _convert_gram_to_squares(compute_gram(probe, is_uncentred=True))[1].any()
    squared_distances, is_inaccurate = _convert_gram_to_squares(compute_gram(rows, is_uncentred=is_uncentred))
    while is_inaccurate.any():
        centre = int(np.argmax(np.count_nonzero(is_inaccurate, axis=1)))
        indices = np.concatenate(([centre], np.flatnonzero(is_inaccurate[centre])))
        block = np.ix_(indices, indices)
        block_squares, is_still_inaccurate = _convert_gram_to_squares(compute_gram(rows, indices))
        squared_distances[block] = np.where(is_inaccurate[block], block_squares, squared_distances[block])
        # A distance from the centre itself suffers no cancellation.
        is_still_inaccurate[0] = is_still_inaccurate[:, 0] = False
        is_inaccurate[block] &= is_still_inaccurate
    return squared_distances


def _sum_squared_differences(rows: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the squared distances (..., m, m) between ``rows`` (..., m, d), from the difference of each pair."""
    first, second, pair_indices = _list_pairs(rows.shape[-2])
    if rows.ndim > 2 and len(rows) > 1 and rows.shape[-2] * rows.size > _MAX_SMALL_WORK:
        nodes = _MAX_SMALL_WORK // (rows.shape[-2] * rows[0].size)  # Their differences fit in the cache.
        return np.concatenate([_sum_squared_differences(rows[low : low + nodes]) for low in range(0, len(rows), nodes)])
    differences = rows.take(first, -2)
    differences -= rows.take(second, -2)
    squares: NDArray[np.float64] = np.vecdot(differences, differences)
    return squares.take(pair_indices, -1)


@cache
def _list_pairs(m: int) -> tuple[NDArray[np.intp], ...]:
    """Return both rows of each pair among m, and the pairs' indices (m, m). The pair (0, 0) serves the diagonal."""
    first, second = np.pad(np.tril_indices(m, -1), ((0, 0), (1, 0)))
    pair_indices = np.zeros((m, m), np.intp)
    pair_indices[first, second] = pair_indices[second, first] = np.arange(len(first))
    return first, second, pair_indices


def _convert_gram_to_squares(gram_matrix: NDArray[np.float64]) -> tuple[NDArray[np.float64], NDArray[np.bool_]]:
    """Return the squared distances (n, n) for a Gram matrix, and a mask of the entries that lost too many digits."""
    squared_norms = np.diagonal(gram_matrix)
    norm_sums = squared_norms[:, None] + squared_norms
    squared_distances = np.maximum(norm_sums - 2 * gram_matrix, 0.0)
    np.fill_diagonal(squared_distances, 0.0)
    is_inaccurate = squared_distances < _CANCELLATION_LIMIT * norm_sums
    np.fill_diagonal(is_inaccurate, False)
    return squared_distances, is_inaccurate


def select_smallest(scores: Any, count: int) -> NDArray[np.float64]:
    """Return shares that are 1 for the ``count`` smallest scores along the last axis, and 0 for the others.

    Scores that tie at the cut-off get equal fractions, so that the shares sum to ``count``.
    """
    if type(scores) is Batched:
        return cast("NDArray[np.float64]", Batched(select_smallest(scores.rows, count)))
    cutoff = np.sort(scores)[..., count - 1 : count]
    is_selected: NDArray[np.bool_] = scores <= cutoff * (1 + TIE_TOLERANCE)
    if np.count_nonzero(is_selected) == count * cutoff.size:
        return is_selected.astype(np.float64)
    is_below_cutoff = scores < cutoff * (1 - TIE_TOLERANCE)
    is_at_cutoff = is_selected & ~is_below_cutoff
    open_slots = count - is_below_cutoff.sum(axis=-1, keepdims=True)
    shares: NDArray[np.float64] = is_below_cutoff + is_at_cutoff * (
        open_slots / is_at_cutoff.sum(axis=-1, keepdims=True)
    )
    return shares


def average_by_shares(rows: Mat, shares: NDArray[np.float64], status: Status = Status.UNCHOSEN) -> Mixed:
    """Return a screen's output with the weighted mean ``shares @ rows / shares.sum()`` of ``rows`` (1 + k, d).

    The neighbours' shares become the trust, and a neighbour with a share below 1 gets ``status``.
    """
    return Mixed(
        compute_weighted_mean(rows, shares / shares.sum()), shares[1:], (), make_status_codes(shares[1:], status)
    )


def compute_weighted_mean(rows: Mat, factors: NDArray[np.float64]) -> Vec:
    """Return the mean (d,) of ``rows`` (m, d) under the weights ``factors`` (m,), which sum to one.

    If only one factor is nonzero, the result is a bitwise copy of its row.
    """
    if np.count_nonzero(factors) == 1:
        return take_row(rows, np.flatnonzero(factors)[0])
    return sum_weighted_rows(factors.astype(rows.dtype), rows, get_output_buffer(rows))
