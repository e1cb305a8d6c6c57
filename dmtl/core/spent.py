"""Rows that nobody reads after the screen, which may therefore compute in their memory.

Theory of operation
-------------------
Screens are pure and return new vectors. For a model of many gigabytes each of these counts, so a caller that has no
further use for its rows, nor for the screen's last state, declares them ``spent``. The functions here then hand out the
memory of the rows in place of new memory; everywhere else they allocate.
``answer`` overwrites the local row, and so is for a screen's last step only.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mask, Mat, Vec

__all__ = ["answer", "changeable", "mapped", "only", "overwritable", "row_of", "spent"]

_TILE = 2**16
_rows: ContextVar[Mat | None] = ContextVar("spent", default=None)


@contextmanager
def spent(rows: Mat) -> Iterator[None]:
    """Let screens overwrite ``rows`` (1 + k, d), which are writable, once."""
    token = _rows.set(rows)
    try:
        yield
    finally:
        _rows.reset(token)


def overwritable(rows: Mat) -> Mat | None:
    """Return ``rows`` (m, d) as a writable array if they are the first of spent ones; else None."""
    known = _rows.get()
    if known is None or rows.ctypes.data != known.ctypes.data or rows.shape[1:] != known.shape[1:]:
        return None
    return known[: len(rows)]


def answer(rows: Mat) -> Vec | None:
    """Return memory (d,) for an answer whose every column follows from that column of the rows; None: there is none."""
    own = overwritable(rows)
    return None if own is None else own[0]


def row_of(rows: Mat, row: int = 0) -> Vec:
    """Return one of the rows (d,) as an answer."""
    own = overwritable(rows)
    found: Vec = rows[row].copy() if own is None else own[row]
    return found


def changeable(rows: Mat) -> Mat:
    """Return the rows as an array that may be changed."""
    own = overwritable(rows)
    return rows.copy() if own is None else own


def only(rows: Mat, kept: Mask) -> Mat:
    """Return the rows that are ``kept``."""
    own = overwritable(rows)
    if own is None:
        return rows[kept]
    for place, row in enumerate(np.flatnonzero(kept)):
        own[place] = own[row]
    return own[: np.count_nonzero(kept)]


def mapped(matrix: Mat, rows: Mat, which: NDArray[np.intp] | slice = slice(None)) -> Mat:
    """Return the rows ``which`` of ``matrix @ rows``; they are no more than those given."""
    own = overwritable(rows)
    if own is None:
        found: Mat = np.matmul(matrix, rows)[which]
        return found
    for first in range(0, rows.shape[1], _TILE):
        part = np.matmul(matrix, rows[:, first : first + _TILE])[which]
        own[: len(part), first : first + _TILE] = part
    return own[: len(part)]
