"""A PyTorch tensor behind the interface of a numpy array.

The last axis of an ``OnDevice`` is long: it runs over the parameters of a model, or over a part of them. Every result
that keeps this axis stays on the device, with numpy's rules for types. Every result without it is a numpy array, and
costs one wait. A function of numpy that has no translation here gets copies on the host, and is counted in ``TRAFFIC``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from math import prod
from typing import Any, NamedTuple

import numpy as np
from numpy.lib.mixins import NDArrayOperatorsMixin
from numpy.typing import DTypeLike

from dmtl.core.device.transfers import TRAFFIC, Tensor, download, load_torch, upload, upload_indices

LONG = 1024
"""The length from which a vector belongs on the device. A shorter one is copied faster than a GPU starts a kernel."""
RUN_COLUMNS = 2048
"""The width of a tile is a multiple of this."""

_TILE_NUMBERS = 2**25
"""The numbers in a tile on a GPU. A temporary array in double precision then has 256 MB, whatever the model."""
_CPU_TILE_NUMBERS = 2**18

UFUNC_NAMES: dict[Any, str] = {
    np.absolute: "abs",
    np.add: "add",
    np.bitwise_and: "bitwise_and",
    np.bitwise_or: "bitwise_or",
    np.copysign: "copysign",
    np.divide: "div",
    np.equal: "eq",
    np.greater: "gt",
    np.greater_equal: "ge",
    np.invert: "bitwise_not",
    np.isfinite: "isfinite",
    np.less: "lt",
    np.less_equal: "le",
    np.logical_and: "logical_and",
    np.maximum: "maximum",
    np.minimum: "minimum",
    np.multiply: "mul",
    np.negative: "neg",
    np.not_equal: "ne",
    np.power: "pow",
    np.sign: "sign",
    np.sqrt: "sqrt",
    np.square: "square",
    np.subtract: "sub",
}
"""PyTorch's name for each function of numpy that works number by number."""
_NEED_TENSORS = frozenset({np.logical_and, np.maximum, np.minimum})
"""The functions whose second operand PyTorch does not take as a Python number."""


@cache
def _to_torch_dtype(dtype: np.dtype[Any]) -> Any:
    return getattr(load_torch(), dtype.name)


@cache
def _to_numpy_dtype(dtype: Any) -> np.dtype[Any]:
    return np.dtype(str(dtype).removeprefix("torch."))


@cache
def _resolve_ufunc(ufunc: np.ufunc, operand_types: tuple[Any, ...]) -> tuple[Callable[..., Tensor], np.dtype[Any]]:
    """Return PyTorch's function, and the type in which numpy would compute it for operands of these types."""
    return getattr(load_torch(), UFUNC_NAMES[ufunc]), ufunc.resolve_dtypes((*operand_types, None))[0]


def _get_operand_type(operand: Any) -> Any:
    """Return the dtype of an operand, or the class of a Python number, which adapts to the other operands."""
    if type(operand) in (float, int):
        return type(operand)
    return operand.dtype if hasattr(operand, "dtype") else np.asarray(operand).dtype


class _Transpose(NamedTuple):
    """The transpose of the last two axes of some ``rows``, which can only be the right factor of a product."""

    rows: OnDevice

    def copy(self) -> _Transpose:
        return self


_Operators: Any = NDArrayOperatorsMixin  # With this base, a type checker takes an ``OnDevice`` for a numpy array.


class OnDevice(_Operators):  # type: ignore[misc]
    """A ``tensor`` whose last axis is long, with those members of a numpy array that components use."""

    __slots__ = ("_identity", "dtype", "shape", "tensor")

    def __init__(self, tensor: Tensor) -> None:
        self.tensor = tensor
        self.shape: tuple[int, ...] = tuple(tensor.shape)
        self.dtype = _to_numpy_dtype(tensor.dtype)
        self._identity = object()

    ndim = property(lambda self: len(self.shape))
    size = property(lambda self: prod(self.shape))
    itemsize = property(lambda self: self.dtype.itemsize)
    nbytes = property(lambda self: self.size * self.itemsize)

    @property
    def T(self) -> _Transpose:
        """The transpose of a matrix, as the right factor of a product."""
        return _Transpose(self)

    mT = T

    def __len__(self) -> int:
        return self.shape[0]

    def __iter__(self) -> Iterator[Any]:
        return map(OnDevice, self.tensor.unbind()) if self.ndim > 1 else iter(np.asarray(self))

    def __bool__(self) -> bool:
        raise ValueError("The truth value of an array is ambiguous. Use any() or all().")

    def __reduce__(self) -> tuple[Any, ...]:
        return np.asarray, (download(self.tensor),)  # A stored result must open without a GPU.

    def get_version(self) -> tuple[object, int]:
        """Return a key for caches, which differs for other numbers. A digest would need them on the host."""
        return self._identity, self.tensor._version

    def place(self, value: Any, dtype: DTypeLike | None = None) -> Tensor:
        """Return a number or an array as a tensor on this device, by default of this type."""
        dtype = self.dtype if dtype is None else np.dtype(dtype)
        if type(value) is OnDevice:
            return value.tensor if value.dtype == dtype else value.tensor.to(_to_torch_dtype(dtype))
        value = np.asarray(value, dtype)
        if value.ndim or value != value:  # An upload keeps the bits of the NaN that marks silence.
            return upload(value, self.tensor.device)
        return self.tensor.new_full((), value.item(), dtype=_to_torch_dtype(dtype))

    def make_empty(self, shape: int | tuple[int, ...], dtype: np.dtype[Any]) -> OnDevice:
        """Return uninitialised long rows on this device."""
        return OnDevice(self.tensor.new_empty(shape, dtype=_to_torch_dtype(dtype)))

    def make_zeros(self, shape: int | tuple[int, ...], dtype: np.dtype[Any]) -> OnDevice:
        """Return long rows of zeros on this device."""
        return OnDevice(self.tensor.new_zeros(shape, dtype=_to_torch_dtype(dtype)))

    def list_tiles(self, start: int = 0, stop: int | None = None, rows: int = 0) -> list[slice]:
        """Return ranges of columns in which temporary arrays of as many rows as this, or of ``rows``, stay small."""
        numbers = _CPU_TILE_NUMBERS if self.tensor.is_cpu else _TILE_NUMBERS
        width = max(numbers // (rows or prod(self.shape[:-1]) or 1) // RUN_COLUMNS, 1) * RUN_COLUMNS
        stop = self.shape[-1] if stop is None else stop
        return [slice(low, min(low + width, stop)) for low in range(start, stop, width)]

    def _convert_index(self, index: Any) -> tuple[tuple[Any, ...], bool]:
        """Return the index for PyTorch, and whether it keeps the long axis. A mask would make a GPU wait."""
        parts = []
        axes = 0
        for part in index if type(index) is tuple else (index,):
            axes += part is not None
            if type(part) is list or (type(part) is np.ndarray and part.ndim):
                is_mask = np.asarray(part).dtype == np.bool_
                parts.append(upload_indices(np.flatnonzero(part) if is_mask else part, self.tensor.device))
            else:
                parts.append(part if part is None or part is ... or type(part) is slice else int(part))
        reaches_last_axis = axes >= self.ndim or any(part is ... for part in parts)
        return tuple(parts), not (reaches_last_axis and type(parts[-1]) is int)

    def __getitem__(self, index: Any) -> Any:
        if type(index) is slice or (type(index) is int and self.ndim > 1):
            return OnDevice(self.tensor[index])
        index, is_long = self._convert_index(index)
        return _wrap(self.tensor[index], is_long)

    def __setitem__(self, index: Any, value: Any) -> None:
        self.tensor[self._convert_index(index)[0]] = self.place(value)

    def _apply(self, function: Callable[[Tensor], Tensor]) -> OnDevice:
        """Apply a function number by number. Rows that share their memory, as in an outbox, still do afterwards."""
        if self.ndim > 1 and not self.tensor.stride(0):
            return OnDevice(function(self.tensor[:1]).expand(self.shape))
        return OnDevice(function(self.tensor))

    def copy(self) -> OnDevice:
        """Return a contiguous copy."""
        return OnDevice(self.tensor.clone(memory_format=load_torch().contiguous_format))

    def astype(self, dtype: DTypeLike, copy: bool = True) -> OnDevice:
        """Return the numbers in another type."""
        if not copy and self.dtype == dtype:
            return self
        return self._apply(lambda tensor: tensor.to(_to_torch_dtype(np.dtype(dtype)), copy=True))

    def reshape(self, *shape: Any) -> OnDevice:
        """Return the numbers in another shape, whose last axis must be long too."""
        return OnDevice(self.tensor.reshape(*shape))

    def swapaxes(self, first: int, second: int) -> OnDevice:
        """Return a view with two axes swapped. Neither may be the last."""
        return OnDevice(self.tensor.swapaxes(first, second))

    def ravel(self) -> OnDevice:
        """Return the numbers as one vector."""
        return self.reshape(-1)

    def _reduce(self, function: Callable[..., Tensor], axis: int | None, **options: Any) -> Any:
        result = function(self.tensor, dim=tuple(range(self.ndim)) if axis is None else axis, **options)
        return _wrap(result, axis is not None and axis % self.ndim < self.ndim - 1)

    def sum(self, axis: int | None = None, dtype: DTypeLike | None = None) -> Any:
        """Return the sum along an axis, or of all numbers."""
        return self._reduce(load_torch().sum, axis, dtype=None if dtype is None else _to_torch_dtype(np.dtype(dtype)))

    def mean(self, axis: int | None = None) -> Any:
        """Return the mean along an axis, or of all numbers."""
        return self._reduce(load_torch().mean, axis)

    def std(self, axis: int | None = None) -> Any:
        """Return the standard deviation along an axis, or of all numbers."""
        return self._reduce(load_torch().std, axis, correction=0)

    def max(self, axis: int | None = None) -> Any:
        """Return the maximum along an axis, or of all numbers."""
        return self._reduce(load_torch().amax, axis)

    def min(self, axis: int | None = None) -> Any:
        """Return the minimum along an axis, or of all numbers."""
        return self._reduce(load_torch().amin, axis)

    def any(self, axis: int | None = None, keepdims: bool = False) -> Any:
        """Return whether any number along an axis, or at all, is not 0."""
        return self._reduce(load_torch().any, axis, keepdim=keepdims)

    def all(self, axis: int | None = None) -> Any:
        """Return whether no number along an axis, or at all, is 0."""
        return self._reduce(load_torch().all, axis)

    def clip(self, low: Any, high: Any, out: OnDevice | None = None) -> Any:
        """Return the numbers limited to a range."""
        if not (np.isscalar(low) and np.isscalar(high)):
            return np.minimum(np.maximum(self, low), high, out=out)
        largest = float(np.finfo(self.dtype).max)  # PyTorch refuses limits that overflow.
        limits = (min(max(float(limit), -largest), largest) for limit in (low, high))  # type: ignore[arg-type]
        result = load_torch().clamp(self.tensor, *limits, out=None if out is None else out.tensor)
        return OnDevice(result) if out is None else out

    def dot(self, other: Any) -> Any:
        """Return the matrix product."""
        return self @ other

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> Any:
        TRAFFIC["untranslated asarray"] += 1
        array = download(self.tensor)
        array.flags.writeable = bool(copy)  # A change of what is taken for a view would be lost.
        return np.asarray(array, dtype)

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *operands: Any, **options: Any) -> Any:
        (out,) = options.get("out", (None,))
        if method == "__call__" and options.keys() == {"out", "where"} and type(out) is OnDevice:
            out[...] = np.where(options["where"], ufunc(*operands), out)
            return out
        is_plain_call = method == "__call__" and options.keys() <= {"out"}
        if is_plain_call and ufunc in UFUNC_NAMES and (out is None or type(out) is OnDevice):
            return self._call_elementwise(ufunc, operands, out)
        if is_plain_call and ufunc is np.matmul and type(operands[1]) is _Transpose:
            left, right = _place_all(self, (operands[0], operands[1].rows))
            return download(_multiply(left, right.mT))
        if is_plain_call and ufunc in (np.matmul, np.vecdot) and out is None:
            left, right = _place_all(self, operands)
            if ufunc is np.vecdot:
                return download(_multiply_rowwise(left, right))
            return _wrap(_multiply(left, right), type(operands[1]) is OnDevice and right.ndim > 1)
        return _call_on_host(ufunc if method == "__call__" else getattr(ufunc, method), operands, options)

    def _call_elementwise(self, ufunc: np.ufunc, operands: tuple[Any, ...], out: OnDevice | None) -> OnDevice:
        function, dtype = _resolve_ufunc(ufunc, tuple([_get_operand_type(operand) for operand in operands]))
        if ufunc in (np.add, np.multiply) and isinstance(operands[0], float | int | np.generic):
            operands = operands[::-1]
        if isinstance(operands[-1], float | int | np.generic) and ufunc not in _NEED_TENSORS:
            number = dtype.type(operands[1]).item()
            if out is None:
                return self.astype(dtype, copy=False)._apply(lambda tensor: function(tensor, number))
            tensors = [self.place(operands[0], dtype), number]
        else:
            tensors = [self.place(operand, dtype) for operand in operands]
        if out is None:
            return OnDevice(function(*tensors))
        function(*tensors, out=out.tensor)
        return out

    def __array_function__(self, function: Any, types: Any, arguments: Any, options: Any) -> Any:
        if function in (np.zeros, np.empty, np.ones, np.full, np.array):
            return function(*arguments, **options)  # The keyword ``like`` also makes short arrays; see ``make_empty``.
        if function in _METHOD_NAMES and type(arguments[0]) is OnDevice:
            return getattr(arguments[0], _METHOD_NAMES[function])(*arguments[1:], **options)
        if function in _TRANSLATIONS:
            return _TRANSLATIONS[function](self, *arguments, **options)
        return _call_on_host(function, arguments, options)


def _wrap(tensor: Tensor, is_long: bool) -> Any:
    return OnDevice(tensor) if is_long else download(tensor)


def _call_on_host(function: Any, arguments: Any, options: dict[str, Any]) -> Any:
    """Call a function on read-only copies of its arrays."""
    TRAFFIC[f"untranslated {getattr(function, '__name__', function)}"] += 1
    arguments, values = _map_leaves(
        lambda leaf: np.asarray(leaf) if type(leaf) is OnDevice else leaf, (arguments, [*options.values()])
    )
    return function(*arguments, **dict(zip(options, values, strict=True)))


def _multiply_rowwise(left: Tensor, right: Tensor) -> Tensor:
    """Return the inner products of the rows of two tensors, in tiles, because PyTorch stores all single products."""
    torch = load_torch()
    if left.ndim == right.ndim == 1:
        return torch.dot(left, right)
    left, right = torch.broadcast_tensors(left, right)
    tiles = OnDevice(left).list_tiles() or [slice(0)]
    return sum(torch.linalg.vecdot(left[..., tile], right[..., tile]) for tile in tiles)


def _multiply(left: Tensor, right: Tensor) -> Tensor:
    """Return a matrix product in full precision, even if the user's code allows products with ten bits (TF32)."""
    torch = load_torch()
    if left.ndim == 1 and right.ndim == 2:
        return torch.mv(right.T, left)
    if left.ndim == right.ndim == 2 and right.dtype == torch.float32 and _may_round_products(right):
        product = right.new_empty((len(left), right.shape[1]))
        for tile in OnDevice(right).list_tiles():
            product[:, tile] = left.double() @ right[:, tile].double()
        return product
    return left @ right


def _may_round_products(tensor: Tensor) -> bool:
    torch = load_torch()
    if not hasattr(torch.backends, "fp32_precision"):  # PyTorch before 2.9
        return bool(torch.get_float32_matmul_precision() != "highest")
    backend = torch.backends.cuda if tensor.is_cuda else torch.backends.mkldnn
    return backend.matmul.fp32_precision not in ("none", "ieee")


def _place_all(self: OnDevice, parts: Sequence[Any]) -> list[Tensor]:
    """Return arrays and numbers as tensors of their common type."""
    dtype = np.result_type(*[getattr(part, "dtype", part) for part in parts])
    return [self.place(part, dtype) for part in parts]


def _where(self: OnDevice, condition: Any, first: Any, second: Any) -> OnDevice:
    torch = load_torch()
    choices = _place_all(self, (first, second))
    if isinstance(condition, bool | np.bool_):
        return OnDevice(torch.broadcast_tensors(*choices)[0 if condition else 1])
    return OnDevice(torch.where(self.place(condition, np.bool_), *choices))


def _compute_norm(self: OnDevice, array: Any, axis: int | None = None, keepdims: bool = False) -> Any:
    if axis is None:
        return np.sqrt(array.ravel() @ array.ravel())
    norms = np.sqrt((array * array).sum(axis))
    return np.expand_dims(norms, axis) if keepdims else norms


def _contract_first_axis(self: OnDevice, factors: Any, array: OnDevice, axes: int) -> Any:
    if (factors.ndim, axes) != (1, 1):
        return _call_on_host(np.tensordot, (factors, array, axes), {})
    return (factors @ array.reshape(len(array), prod(array.shape[1:]))).reshape(array.shape[1:])


def _are_equal(self: OnDevice, first: Any, second: Any) -> bool:
    return first.shape == second.shape and bool((first == second).all())


def _fill_like(self: OnDevice, array: OnDevice, value: Any, dtype: DTypeLike | None = None) -> OnDevice:
    return OnDevice(self.place(value, dtype).expand(array.shape)).copy()


_METHOD_NAMES: dict[Any, str] = {
    getattr(np, name): name for name in ("all", "any", "clip", "copy", "max", "mean", "min", "ravel", "std", "sum")
}
_TRANSLATIONS: dict[Any, Callable[..., Any]] = {
    np.append: lambda self, vector, values: np.concatenate((vector, np.ravel(values))),
    np.argmax: lambda self, array: download(array.tensor.to(load_torch().float64).argmax()),
    np.array_equal: _are_equal,
    np.broadcast_to: lambda self, array, shape: OnDevice(array.tensor.expand(shape)),
    np.concatenate: lambda self, parts, axis=0: OnDevice(load_torch().cat(_place_all(self, parts), axis)),
    np.count_nonzero: lambda self, array, axis=None: (array != 0).sum(axis),
    np.dot: lambda self, left, right: left @ right,
    np.empty_like: lambda self, array: array.make_empty(array.shape, array.dtype),
    np.full_like: _fill_like,
    np.linalg.norm: _compute_norm,
    np.ndim: lambda self, array: array.ndim,
    np.ones_like: lambda self, array, dtype=None: _fill_like(self, array, 1, dtype),
    np.pad: lambda self, vector, widths: OnDevice(load_torch().nn.functional.pad(vector.tensor, widths)),
    np.shape: lambda self, array: array.shape,
    np.sort: lambda self, array, axis: OnDevice(array.tensor.sort(dim=axis).values),
    np.stack: lambda self, parts, axis=0: OnDevice(load_torch().stack(_place_all(self, parts), axis)),
    np.tensordot: _contract_first_axis,
    np.tile: lambda self, array, counts: OnDevice(array.tensor.tile(counts)),
    np.vstack: lambda self, parts: OnDevice(load_torch().vstack(_place_all(self, parts))),
    np.where: _where,
    np.zeros_like: lambda self, array, dtype=None: _fill_like(self, array, 0, dtype),
}


def _map_leaves(function: Callable[[Any], Any], value: Any) -> Any:
    if type(value) in (tuple, list):
        return type(value)([_map_leaves(function, part) for part in value])
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return type(value)(*[_map_leaves(function, part) for part in value])
    return function(value)


def to_host(state: Any) -> Any:
    """Return an array, or nested tuples and lists of arrays, with a numpy array for each ``OnDevice``."""

    def move(leaf: Any) -> Any:
        if type(leaf) is not OnDevice:
            return leaf
        if leaf.ndim > 1 and not leaf.tensor.stride(0):  # Most attacks send one message to all.
            return np.broadcast_to(download(leaf.tensor[:1]), leaf.shape)
        return download(leaf.tensor)

    return _map_leaves(move, state)


def to_device(state: Any, device: Any) -> Any:
    """Return an array, or nested tuples and lists of arrays, with an ``OnDevice`` for each long array of numbers.

    A view of a larger tensor is copied. The last bits of a sum may depend on where its numbers lie, and a state must
    give the same bits as its copy from a checkpoint.
    """

    def move(leaf: Any) -> Any:
        if type(leaf) is OnDevice:
            return leaf.copy() if leaf.tensor.storage_offset() or not leaf.tensor.is_contiguous() else leaf
        is_long = type(leaf) is np.ndarray and leaf.ndim and leaf.shape[-1] >= LONG and leaf.dtype.kind == "f"
        return OnDevice(upload(leaf, device).contiguous()) if is_long else leaf

    return _map_leaves(move, state)
