"""Digests that do not depend on the last bits of computed numbers, which differ between kinds of processors.

Rounding every number would not do: among millions, one lies so near to a boundary that it is rounded both ways. So a
few sums are rounded. Their terms are positive, so a sum is as exact as they are, and weighted by their places.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.data.pool import Pool
from dmtl.data.sparse import arrays

__all__ = ["rough_rows", "rough_text"]

DIGITS = 9
"""of a number or sum that count; rounding errors of 1e-15 change them in one case of a million"""
_WEIGHTS = 1 + np.arange(2**15) * 0.6180339887498949 % 1
"""of the places in a block of numbers: between 1 and 2, and no two alike"""


def rough_text(text: str) -> str:
    """Return a text with its long decimal fractions rounded."""
    return re.sub(r"\d+\.\d{10,}", lambda number: f"{float(number[0]):.{DIGITS}g}", text) if "." in text else text


def rough_rows(pool: Pool, rows: Sequence[NDArray[np.int64]]) -> str:
    """Return a hash of a pool and of the ``rows`` of each rank, as hexadecimal digits."""
    found = hashlib.sha256(repr((pool.x.shape, [*map(len, rows)])).encode())
    for array in (*arrays(pool.x), pool.y, pool.task, pool.group, pool.test, np.concatenate(rows)):
        if array is not None:
            found.update(
                " ".join(_sums(array)).encode() if array.dtype.kind == "f" else np.ascontiguousarray(array).data
            )
    return found.hexdigest()


def _sums(array: NDArray[Any]) -> Iterator[str]:
    """Yield the weighted sums of the positive and of the negative numbers, and that of the gaps."""
    flat, totals = array.reshape(-1), np.zeros(3)
    for number, first in enumerate(range(0, len(flat), len(_WEIGHTS))):
        block = flat[first : first + len(_WEIGHTS)].astype(np.float64, copy=False)
        parts = np.fmax(block, 0.0), np.fmin(block, 0.0), np.isnan(block)
        with np.errstate(over="ignore"):
            totals += _WEIGHTS[number % len(_WEIGHTS)] * np.array([part @ _WEIGHTS[: len(block)] for part in parts])
    return (f"{total:.{DIGITS}g}" for total in totals)
