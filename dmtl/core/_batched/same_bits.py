"""Test whether a product or a sum over a node batch equals, bit for bit, what each node would compute alone.

The order of additions depends on numpy, on the BLAS kernels, and on the shapes, strides and alignment of the operands,
but not on their values. So each layout is tested once. The test uses random numbers, because the zeros of a first
round would hide a different order.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

__all__ = ["alone", "same_bits"]

_NODES = 4
"""The nodes in one trial. Their rows cover all alignments that occur in a batch."""
_NUMBERS = 64
"""The least number of results to compare. Two orders of addition often give the same sum by chance."""
_ALIGNMENT = 16
"""The alignment of a new array, in bytes."""

_results: dict[Any, bool] = {}


def same_bits(
    single: Callable[..., Any],
    together: Callable[..., Any],
    name: Any,
    arrays: Sequence[Any],
    is_batched: Sequence[bool],
) -> bool:
    """Return whether, for arrays of this layout, ``together`` gives what ``single`` gives for each node.

    ``is_batched`` says which arrays have a row for each node, and ``name`` identifies this pair of functions.
    """
    layouts = [(array.shape[skip:], array.strides, array.dtype) for array, skip in zip(arrays, is_batched)]  # noqa: B905
    key = (name, is_batched, *layouts)
    equal = _results.get(key)
    if equal is None:
        equal = _results[key] = _compare_on_random_numbers(single, together, arrays, is_batched)
    return equal


def alone(arrays: Sequence[Any], is_batched: Sequence[bool], node: int) -> list[Any]:
    """Return the operands of one node, with their own strides and the alignment of a new array."""
    operands = list(arrays)
    for position in np.flatnonzero(is_batched).tolist():
        row = arrays[position][node, ...]
        operands[position] = _copy_with_layout(row, row) if row.ctypes.data % _ALIGNMENT else row
    return operands


def _compare_on_random_numbers(
    single: Callable[..., Any], together: Callable[..., Any], arrays: Sequence[Any], is_batched: Sequence[bool]
) -> bool:
    rng = np.random.default_rng(0)
    compared = 0
    while compared < _NUMBERS:
        shapes = [
            (_NODES, *array.shape[1:]) if by_node else array.shape
            for array, by_node in zip(arrays, is_batched, strict=True)
        ]
        drawn = [
            _copy_with_layout(rng.random(shape) * 3 - 1, array) for array, shape in zip(arrays, shapes, strict=True)
        ]
        actual = together(*drawn)
        expected = np.array([single(*alone(drawn, is_batched, node)) for node in range(_NODES)])
        if (actual.shape, actual.dtype) != (expected.shape, expected.dtype) or actual.tobytes() != expected.tobytes():
            return False
        compared += actual.size or _NUMBERS
    return True


def _copy_with_layout(values: Any, like: NDArray[Any]) -> NDArray[Any]:
    """Copy ``values`` into new memory with the type and the strides of ``like``."""
    shape = np.shape(values)
    extents = [stride * max(length - 1, 0) for stride, length in zip(like.strides, shape, strict=True)]
    memory = np.empty(sum(map(abs, extents)) + like.itemsize, np.uint8)
    copy: NDArray[Any] = np.ndarray(shape, like.dtype, memory, -sum(min(part, 0) for part in extents), like.strides)
    copy[...] = values
    return copy
