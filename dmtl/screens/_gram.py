"""Pairwise squared distances that keep their digits, ties, and means of chosen rows: shared by the screens that choose.

All sums are in float64, whatever the type of the rows: sums of products in float32 keep six digits at best, and the
lost ones would decide between neighbours with nearly equal scores. Converting a tile costs less than multiplying it,
and memory is read in float32 all the same.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.core._donation import output_buffer, take_row
from dmtl.core.mailbox import weighted_sum
from dmtl.core.message_status import Status
from dmtl.core.types import Mat, Mixed, Vec
from dmtl.screens import compiled
from dmtl.screens._distances import TILE
from dmtl.screens._status import codes

__all__ = ["SLACK", "combined", "gram", "mean_of", "smallest", "squares"]

SLACK = 1e-9
"""relative difference up to which two squared distances, or sums of such, count as equal: rounding leaves far less"""
_FAINT = 1e-5
"""share of the norms below which a difference of two of them has lost too many digits"""
_PROBE = 1024
"""columns that show whether rows have to be centred, which costs half as much as the product"""
_SMALL = 10**6
"""multiplications up to which BLAS does not copy its factors, which costs more than a few rows gain"""
_BLOCK = 4
"""rows multiplied at a time with all rows up to them, so that most of the upper triangle is never computed"""


def gram(rows: Mat, which: NDArray[np.intp] | None = None, plain: bool = False) -> NDArray[np.float64]:
    """Return the inner products (n, n) of the differences from the first row, for all rows or those in ``which``.

    ``plain``: of the rows themselves. An entry depends only on its own two rows and the first one, so a huge vector
    among the others costs it no digit.
    """
    if which is None and not plain and compiled.adds(rows, pairs=True):
        return compiled.products(rows)
    n = len(rows) if which is None else len(which)
    run = min(max(_SMALL // (_BLOCK * n), 1), 2 * TILE)
    width = run * max(TILE // run, 1)
    total, scratch = np.zeros((n, n), like=rows), np.empty((n, min(rows.shape[1], width)), like=rows)
    for start in range(0, rows.shape[1], width):
        tile = rows[:, start : start + width]
        part = _widen(tile if which is None else tile[which], scratch, plain)
        total[0, 0] += part[0] @ part[0]
        for low in range(1, n, _BLOCK):
            high = min(low + _BLOCK, n)
            for at in range(0, part.shape[1], run):
                total[low:high, :high] += part[low:high, at : at + run] @ part[:high, at : at + run].T
    symmetric: NDArray[np.float64] = np.tril(total) + np.tril(total, -1).T
    return symmetric


def _widen(tile: Mat, scratch: NDArray[np.float64], plain: bool) -> NDArray[np.float64]:
    """Return a tile in float64, minus its first row unless ``plain``."""
    if tile.dtype == np.float64 and plain:
        return tile.astype(np.float64, copy=False)
    part = scratch[:, : tile.shape[1]]
    if tile.dtype == np.float64:
        np.subtract(tile, tile[0], out=part)
        return part
    part[...] = tile  # converting first is faster than a subtraction that converts
    if not plain:
        part -= part[0].copy()
    return part


def squares(rows: Mat) -> NDArray[np.float64]:
    """Return the squared distances (m, m) between all rows, each correct to nine digits, wherever the other rows are.

    |x_i - x_j|^2 = |z_i|^2 + |z_j|^2 - 2 z_i z_j takes one product for all pairs: of z_i = x_i where the first columns
    show that no pair loses digits, else of z_i = x_i - x_0. Rows much nearer to each other than to x_0 still lose
    digits, for example equal malicious messages, or neighbours that agree far from the local vector. Their products are
    taken once more, of differences from one of them. Differences below 1e-150 count as 0.
    """
    probe = rows[:, :_PROBE]
    costly = probe.shape != rows.shape and not compiled.adds(rows, pairs=True)  # a compiled loop centres for nothing
    plain = costly and not _squares_of(gram(probe, plain=True))[1].any()
    squared, faint = _squares_of(gram(rows, plain=plain))
    while faint.any():
        centre = int(np.argmax(np.count_nonzero(faint, axis=1)))
        which = np.concatenate(([centre], np.flatnonzero(faint[centre])))
        block = np.ix_(which, which)
        again, still = _squares_of(gram(rows, which))
        squared[block] = np.where(faint[block], again, squared[block])
        still[0] = still[:, 0] = False  # a distance from the centre itself loses nothing
        faint[block] &= still
    return squared


def _squares_of(product: NDArray[np.float64]) -> tuple[NDArray[np.float64], NDArray[np.bool_]]:
    """Return the squared distances (n, n) for inner products, and which of them have lost too many digits."""
    norms = np.diagonal(product)
    longest = norms[:, None] + norms
    squared = np.maximum(longest - 2 * product, 0.0)
    np.fill_diagonal(squared, 0.0)
    faint = squared < _FAINT * longest
    np.fill_diagonal(faint, False)
    return squared, faint


def smallest(scores: NDArray[np.float64], count: int) -> NDArray[np.float64]:
    """Return 1 for the ``count`` smallest along the last axis and 0 for the rest; ties share the last places evenly."""
    limit = np.sort(scores, axis=-1)[..., count - 1 : count]
    inside = scores < limit * (1 - SLACK)
    at = ~inside & (scores <= limit * (1 + SLACK))
    remaining = count - inside.sum(axis=-1, keepdims=True)
    shares: NDArray[np.float64] = inside + at * (remaining / at.sum(axis=-1, keepdims=True))
    return shares


def mean_of(rows: Mat, shares: NDArray[np.float64], status: Status = Status.UNCHOSEN) -> Mixed:
    """Return the mean of ``rows`` (1 + k, d) by their shares (1 + k,), with ``status`` for a share below 1."""
    return Mixed(combined(rows, shares / shares.sum()), shares[1:], (), codes(shares[1:], status))


def combined(rows: Mat, factors: NDArray[np.float64]) -> Vec:
    """Return ``factors`` (m,), which sum to one, times ``rows`` (m, d); a single row is copied bit for bit."""
    used = np.flatnonzero(factors)
    if len(used) == 1:
        return take_row(rows, used[0])
    return weighted_sum(factors.astype(rows.dtype), rows, output_buffer(rows))[0]
