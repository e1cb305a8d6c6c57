"""Whether a product or a sum over a stack has the bits that each node would get alone.

The order of additions depends on numpy, on the kernels of BLAS, and on the shapes, strides and alignment of the
operands, but not on their values. So each layout is tried once, on random numbers, which show another order where the
zeros of a first round would not.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

__all__ = ["alone", "same_bits"]

_NODES = 4
"""nodes in one trial: their rows lie at all alignments that a stack has"""
_NUMBERS = 64
"""fewest results that are compared: two orders give the same sum of three numbers more often than not"""
_ALIGNMENT = 16
"""bytes to which a fresh array is aligned"""

_found: dict[Any, bool] = {}


def same_bits(
    single: Callable[..., Any], together: Callable[..., Any], what: Any, arrays: Sequence[Any], rows: Sequence[bool]
) -> bool:
    """Return whether ``together`` gives for arrays of this layout what ``single`` gives for each node.

    ``rows`` says which arrays have a row for each node; ``what`` tells this pair of functions from all others.
    """
    key = (what, rows, *[(array.shape[own:], array.strides, array.dtype) for array, own in zip(arrays, rows)])  # noqa: B905
    known = _found.get(key)
    if known is None:
        known = _found[key] = _tried(single, together, arrays, rows)
    return known


def alone(arrays: Sequence[Any], rows: Sequence[bool], node: int) -> list[Any]:
    """Return the operands of one node, with their strides and aligned as a fresh array."""
    found = list(arrays)
    for place in np.flatnonzero(rows).tolist():
        row = arrays[place][node, ...]
        found[place] = _laid_out(row, row) if row.ctypes.data % _ALIGNMENT else row
    return found


def _tried(
    single: Callable[..., Any], together: Callable[..., Any], arrays: Sequence[Any], rows: Sequence[bool]
) -> bool:
    rng, compared = np.random.default_rng(0), 0
    while compared < _NUMBERS:
        shapes = [(_NODES, *array.shape[1:]) if own else array.shape for array, own in zip(arrays, rows, strict=True)]
        drawn = [_laid_out(rng.random(shape) * 3 - 1, array) for array, shape in zip(arrays, shapes, strict=True)]
        found = together(*drawn)
        expected = np.array([single(*alone(drawn, rows, node)) for node in range(_NODES)])
        if (found.shape, found.dtype) != (expected.shape, expected.dtype) or found.tobytes() != expected.tobytes():
            return False
        compared += found.size or _NUMBERS
    return True


def _laid_out(values: Any, like: NDArray[Any]) -> NDArray[Any]:
    """Return the ``values`` in fresh memory, with the type and the strides of another array."""
    shape = np.shape(values)
    reach = [stride * max(length - 1, 0) for stride, length in zip(like.strides, shape, strict=True)]
    memory = np.empty(sum(map(abs, reach)) + like.itemsize, np.uint8)
    found: NDArray[Any] = np.ndarray(shape, like.dtype, memory, -sum(min(part, 0) for part in reach), like.strides)
    found[...] = values
    return found
