"""Named tensors of any library as one flat vector, which is read and written in chunks, in their own memory."""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import accumulate
from math import prod
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.peer._tensors.names import (
    SharingRules,
    make_sharding_error,
    match_names,
    select_buffers,
    select_module_parameters,
)

__all__ = ["FlatTensors", "Signature", "flatten_model", "is_module"]

ALLOWED = "a torch.nn.Module, an array or tensor, or a list or dictionary of these"
_FLOAT32 = np.dtype(np.float32)
_FLOAT64 = np.dtype(np.float64)
_TILE = 2**16

Signature = tuple[tuple[str, tuple[int, ...]], ...]
"""name and shape of each tensor, in the order of the vector"""


class FlatTensors:
    """A flat view of named tensors. It is a snapshot of which tensors there are, so each use creates a new one."""

    __slots__ = ("_ends", "_source", "_staged", "dtype", "half_precision", "signature", "size", "tensors")

    def __init__(self, named: Mapping[str, Any], source: Any = None, ordered: bool = False) -> None:
        """``source`` is the user's object that holds the tensors. They are sorted by name, unless ``ordered``."""
        names = list(named) if ordered else sorted(named)
        self.tensors = [named[name] for name in names]
        self.signature: Signature = tuple([(name, tuple(named[name].shape)) for name in names])
        self._ends = list(accumulate([prod(shape) for _, shape in self.signature]))
        self.size = self._ends[-1] if names else 0
        """length d of the vector"""
        dtype_names = {_dtype_name(_to_local(tensor).dtype) for tensor in self.tensors}
        self.dtype: np.dtype[Any] = _FLOAT64 if "float64" in dtype_names else _FLOAT32
        self.half_precision = dtype_names.pop() if dtype_names in ({"bfloat16"}, {"float16"}) else ""
        """the 16-bit format that all tensors have; empty if there is none"""
        self._source = source
        self._staged: dict[int, Any] = {}
        """index -> flat copy of a tensor that is not contiguous or is immutable"""

    def to_vector(self) -> Vec:
        """Return a copy (d,) of all tensors."""
        return self.read(np.empty(self.size, self.dtype))

    def norm(self) -> float:
        """Return the Euclidean norm of the vector."""
        buffer = np.empty(min(self.size, _TILE))
        chunks = (self.read(buffer[: self.size - offset], offset) for offset in range(0, self.size, _TILE))
        return float(np.sqrt(sum(chunk.dot(chunk) for chunk in chunks)))

    def read(self, chunk: Vec, offset: int = 0) -> Vec:
        """Fill ``chunk`` with the numbers from ``offset`` on, and return it."""
        for index, inside, part in self._iterate_spans(chunk, offset):
            flat = self._get_flat(index, for_writing=False)[inside]
            if isinstance(flat, np.ndarray):
                part[...] = flat
            else:
                sys.modules["torch"].from_numpy(part).copy_(flat)
        return chunk

    def write(self, chunk: Vec, offset: int = 0) -> None:
        """Set the numbers from ``offset`` on to ``chunk``. The chunks of one tensor must be written in order."""
        for index, inside, part in self._iterate_spans(chunk, offset):
            flat = self._get_flat(index, for_writing=True)
            tensor = _to_local(self.tensors[index])
            if isinstance(flat, np.ndarray):
                flat[inside] = part
            else:
                flat[inside].copy_(sys.modules["torch"].from_numpy(np.require(part, requirements="W")))
            if index in self._staged and inside.stop == len(flat) and _is_writable(tensor):
                destination = tensor if isinstance(tensor, np.ndarray) else tensor.detach()
                destination[...] = self._staged.pop(index).reshape(tensor.shape)

    def get_buffer(self, offset: int, length: int) -> Vec | None:
        """Return the memory of these numbers, if they are in one array that has the type of the vector."""
        index = bisect_right(self._ends, offset)
        if offset + length > self._ends[index]:
            return None
        flat = self._get_flat(index, for_writing=True)
        if index in self._staged or not isinstance(flat, np.ndarray) or flat.dtype != self.dtype:
            return None
        start = offset - self._ends[index] + len(flat)
        return flat[start : start + length]

    def result(self) -> Any:
        """Return the user's object; if it has immutable arrays, a new one with the written values."""
        if not self._staged:
            return self._source
        staged = ((self.tensors[index], copy) for index, copy in self._staged.items())
        new = {id(old): copy.reshape(old.shape) for old, copy in staged if not _is_writable(old)}
        return _replace_leaves(self._source, new) if new else self._source

    def unflatten(self, vector: Vec) -> list[Any]:
        """Split a vector (d,) into PyTorch tensors with these shapes and devices; on the CPU they are views of it."""
        import torch

        parts = torch.split(torch.from_numpy(vector), [tensor.numel() for tensor in self.tensors])
        return [part.view(tensor.shape).to(tensor.device) for part, tensor in zip(parts, self.tensors, strict=True)]

    def _iterate_spans(self, chunk: Vec, offset: int) -> Iterator[tuple[int, slice, Vec]]:
        """Yield the index of each tensor that a chunk overlaps, the slice of that tensor, and the part of the chunk."""
        position = offset
        stop = offset + len(chunk)
        while position < stop:
            index = bisect_right(self._ends, position)
            start = self._ends[index - 1] if index else 0
            end = min(self._ends[index], stop)
            yield index, slice(position - start, end - start), chunk[position - offset : end - offset]
            position = end

    def _get_flat(self, index: int, for_writing: bool) -> Any:
        """Return a tensor with one axis: its own memory, as an array of numpy where it can be one, or a copy."""
        tensor = _to_local(self.tensors[index])
        if index in self._staged:
            return self._staged[index]
        if hasattr(tensor, "is_contiguous"):
            if tensor.is_contiguous():
                has_numpy_view = tensor.is_cpu and tensor.itemsize >= 4
                return tensor.detach().numpy().reshape(-1) if has_numpy_view else tensor.detach().view(-1)
            return self._staged.setdefault(index, tensor.detach().flatten().clone())
        array = tensor if isinstance(tensor, np.ndarray) else np.from_dlpack(tensor)
        if array.flags.c_contiguous and (_is_writable(tensor) or not for_writing):
            return array.reshape(-1)
        return self._staged.setdefault(index, array.flatten())


def _is_writable(tensor: Any) -> bool:
    return bool(tensor.flags.writeable) if isinstance(tensor, np.ndarray) else hasattr(tensor, "is_contiguous")


def _to_local(tensor: Any) -> Any:
    """Return the plain tensor that has all numbers of this one; raise ConfigError if other processes have some."""
    if type(tensor).__name__ not in ("DTensor", "ShardedTensor", "FlatParameter"):
        return tensor
    if not hasattr(tensor, "device_mesh") or tensor.device_mesh.size() > 1:
        raise make_sharding_error()
    return tensor.detach().to_local()


@cache
def _dtype_name(dtype: Any) -> str:
    """Return the name of a type of numbers; raise ConfigError for tensors that cannot be averaged."""
    name = str(dtype).removeprefix("torch.")
    if not name.startswith(("float", "bfloat")):
        raise ConfigError(f"a model holds {dtype}. Average floating-point numbers.")
    return "float64" if name == "float128" else name


def is_module(source: Any) -> bool:
    """Return whether something is a module of PyTorch."""
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(source, torch.nn.Module)


def flatten_model(source: Any, rules: SharingRules = SharingRules(), buffers: bool = True) -> FlatTensors:  # noqa: B008  # immutable
    """Return the shared tensors of a model; without ``buffers`` no running statistics.

    Raises ConfigError for something else than a model, and for one that shares nothing.
    """
    if is_module(source):
        named = select_module_parameters(source, rules) | (select_buffers(source, rules) if buffers else {})
    else:
        named = _select_arrays(dict(_iterate_leaves(source, "")), rules)
    model = FlatTensors(named, source)
    if not model.size:
        raise ConfigError("there is nothing to average: the model has no shared parameters.")
    return model


def _select_arrays(named: dict[str, Any], rules: SharingRules) -> dict[str, Any]:
    """Return each array once, without private ones, and without frozen parameters if others are trainable."""
    try:
        private = match_names(tuple(named), rules.private)
    except ConfigError:
        if rules.strict:
            raise
        private = frozenset()
    if len(named) == 1 and not private:
        return named
    has_trainable = any(getattr(leaf, "requires_grad", False) for leaf in named.values())
    identities = {name: _identify(leaf) for name, leaf in named.items()}
    private_identities = {identities[name] for name in private}
    unique_names = {
        identities[name]: name for name in sorted(named, reverse=True) if identities[name] not in private_identities
    }
    leaves = ((name, named[name]) for name in unique_names.values())
    return {name: leaf for name, leaf in leaves if not (has_trainable and _is_frozen(leaf))}


def _is_frozen(leaf: Any) -> bool:
    return type(leaf).__name__ == "Parameter" and not leaf.requires_grad


def _identify(leaf: Any) -> Any:
    """Return a value that is equal for tied tensors."""
    plain = type(leaf).__name__ in ("Tensor", "Parameter")
    return (leaf.data_ptr(), leaf.shape, leaf.stride()) if plain else id(leaf)


def _iterate_leaves(source: Any, name: str) -> Iterator[tuple[str, Any]]:
    """Yield the arrays in lists and dictionaries, with their keys and indices as names."""
    if hasattr(source, "__dlpack__") and hasattr(source, "dtype"):
        yield name, source
    elif isinstance(source, Mapping | list | tuple):
        for key, value in source.items() if isinstance(source, Mapping) else enumerate(source):
            yield from _iterate_leaves(value, f"{name}.{key}" if name else str(key))
    else:
        raise ConfigError(f"a model holds {type(source).__name__}. Average {ALLOWED}.")


def _replace_leaves(source: Any, new: Mapping[int, Any]) -> Any:
    """Return lists and dictionaries with new arrays of the same library in place of the old ones, by their ids."""
    if isinstance(source, Mapping):
        return {key: _replace_leaves(value, new) for key, value in source.items()}
    if isinstance(source, list | tuple):
        parts = [_replace_leaves(value, new) for value in source]
        return type(source)(*parts) if hasattr(source, "_fields") else type(source)(parts)
    if id(source) not in new:
        return source
    return new[id(source)] if isinstance(source, np.ndarray) else source.__array_namespace__().asarray(new[id(source)])
