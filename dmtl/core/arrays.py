"""Type aliases and small functions for arrays, on the host or on a device.

Shapes use ``d`` for parameters, ``k`` for neighbours and ``f`` for vectors in a message.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha1
from typing import Any, TypeGuard, TypeVar

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core.lazy import is_instance_of

Vec = NDArray[np.floating[Any]]
"""One flat parameter vector, of shape (d,)."""
Mat = NDArray[np.floating[Any]]
"""One vector in each row, of shape (k, d) or (1 + k, d)."""
Block = NDArray[np.floating[Any]]
"""One message for each neighbour, of shape (k, f, d)."""
Mask = NDArray[np.bool_]

Numbers = TypeVar("Numbers", bound=np.generic)
Item = TypeVar("Item")
Key = TypeVar("Key")

LARGEST_VALUE = 1e100
"""The largest size of a number in the user's data. Sums of squares of larger ones may overflow after scaling."""
HUGE_VALUE_ADVICE = f"Correct it or remove the row: numbers may be up to {LARGEST_VALUE:g} in size."
_MAX_UNSPLIT_ENTRIES = 2**18
"""Every table that a batch of nodes can hold is smaller, so a batch and a single node add in the same order."""
_BLOCK_ENTRIES = 2**14


def split_rows(x: Mat) -> list[slice]:
    """Return blocks of the rows of a dense table, whose temporary arrays stay in the processor's cache.

    A small or wide table is a single block.
    """
    rows, columns = x.shape
    if rows * columns <= _MAX_UNSPLIT_ENTRIES:
        return [slice(None)]
    size = max(_BLOCK_ENTRIES // columns, 4 * columns)
    return [slice(start, start + size) for start in range(0, rows, size)]


def find_unique(values: NDArray[Numbers]) -> NDArray[Numbers]:
    """Return the unique values in ascending order.

    Asking for counts keeps ``np.unique`` from importing numpy's masked arrays, which is a tenth of a rank's start-up
    time.
    """
    return np.unique(values, return_counts=True)[0]


def group_by(items: Iterable[Item], get_key: Callable[[Item], Key]) -> dict[Key, list[Item]]:
    """Return the items that have each key. Keys and items keep the order in which they come."""
    groups: dict[Key, list[Item]] = {}
    for item in items:
        groups.setdefault(get_key(item), []).append(item)
    return groups


def find_huge_values(values: NDArray[Any]) -> Mask:
    """Return which ``values`` are infinite or exceed ``LARGEST_VALUE`` in size. NaN is not among them."""
    limit = np.float64(LARGEST_VALUE)  # A Python number would be cast to the type of the values.
    return (values > limit) | (values < -limit)


def is_on_device(value: object) -> TypeGuard[Any]:
    """Return whether a value is an ``OnDevice``, without loading ``core.device``, which only PyTorch's runs need."""
    return type(value) is not np.ndarray and is_instance_of(value, "dmtl.core.device.array:OnDevice")


def make_empty(shape: int | tuple[int, ...], like: Any, dtype: DTypeLike | None = None) -> Any:
    """Return uninitialised long rows beside the array ``like``, which may also be numpy's, by default of its type."""
    dtype = like.dtype if dtype is None else np.dtype(dtype)
    if is_on_device(like):
        return like.make_empty(shape, dtype)
    return np.empty(shape, dtype, like=like)


def make_zeros(shape: int | tuple[int, ...], like: Any, dtype: DTypeLike | None = None) -> Any:
    """Return long rows of zeros, where ``make_empty`` would."""
    dtype = like.dtype if dtype is None else np.dtype(dtype)
    if is_on_device(like):
        return like.make_zeros(shape, dtype)
    return np.zeros(shape, dtype, like=like)


def get_version(vector: Any) -> object:
    """Return a key for caches that differs for vectors with other numbers, without reading those on a device."""
    if is_on_device(vector):
        return vector.get_version()
    return sha1(np.ascontiguousarray(vector).data, usedforsecurity=False).digest()


def stack_rows(vectors: Sequence[Any]) -> NDArray[Any]:
    """Return ``np.array(vectors)``, on their device if they have one."""
    return np.stack(vectors) if vectors and is_on_device(vectors[0]) else np.array(vectors)
