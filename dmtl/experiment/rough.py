"""Hashes that ignore the last bits of computed numbers, which differ between kinds of processors.

Rounding every number would not work: among millions, some lie so close to a boundary that they are rounded both ways.
So a few weighted sums are rounded instead. The terms of each sum have the same sign, so the sum is as precise as they
are, and their weights depend on their positions.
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
"""The significant digits that are hashed. Rounding errors of 1e-15 change them in one case of a million."""
_WEIGHTS = 1 + np.arange(2**15) * 0.6180339887498949 % 1
"""The weight of each position in a block of numbers. All are different, and between 1 and 2."""


def rough_text(text: str) -> str:
    """Round the long decimal fractions in a text."""
    return re.sub(r"\d+\.\d{10,}", lambda number: f"{float(number[0]):.{DIGITS}g}", text) if "." in text else text


def rough_rows(pool: Pool, rows: Sequence[NDArray[np.int64]]) -> str:
    """Return the hexadecimal hash of a pool and of the ``rows`` of each rank."""
    digest = hashlib.sha256(repr((pool.x.shape, [*map(len, rows)])).encode())
    for array in (*arrays(pool.x), pool.y, pool.task, pool.group, pool.test, np.concatenate(rows)):
        if array is not None:
            digest.update(
                " ".join(_sums(array)).encode() if array.dtype.kind == "f" else np.ascontiguousarray(array).data
            )
    return digest.hexdigest()


def _sums(array: NDArray[Any]) -> Iterator[str]:
    """Yield the rounded weighted sums of the positive numbers, the negative numbers and the missing values."""
    flat = array.reshape(-1)
    totals = np.zeros(3)
    for index, start in enumerate(range(0, len(flat), len(_WEIGHTS))):
        block = flat[start : start + len(_WEIGHTS)].astype(np.float64, copy=False)
        parts = np.fmax(block, 0.0), np.fmin(block, 0.0), np.isnan(block)
        with np.errstate(over="ignore"):
            totals += _WEIGHTS[index % len(_WEIGHTS)] * np.array([part @ _WEIGHTS[: len(block)] for part in parts])
    return (f"{total:.{DIGITS}g}" for total in totals)
