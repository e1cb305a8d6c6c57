"""Named tensors of any library as one flat vector that is read and written in pieces, in their own memory."""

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
from dmtl.peer._tensors.names import Choice, matching, of_module, sharded, statistics

__all__ = ["Model", "Signature", "is_module", "model_of"]

ALLOWED = "a torch.nn.Module, an array or tensor, or a list or dictionary of these"
_FLOAT32, _FLOAT64 = np.dtype(np.float32), np.dtype(np.float64)
_TILE = 2**16

Signature = tuple[tuple[str, tuple[int, ...]], ...]
"""name and shape of each tensor, in the order of the vector"""


class Model:
    """Tensors by their names, in the order of these. It knows the tensors of one moment, and is made for each use."""

    __slots__ = ("_ends", "_given", "_staged", "dtype", "narrow", "signature", "size", "tensors")

    def __init__(self, named: Mapping[str, Any], given: Any = None, ordered: bool = False) -> None:
        """``given`` is what holds the tensors. ``ordered``: they keep the order that they have."""
        names = list(named) if ordered else sorted(named)
        self.tensors = [named[name] for name in names]
        self.signature: Signature = tuple([(name, tuple(named[name].shape)) for name in names])
        self._ends = list(accumulate([prod(shape) for _, shape in self.signature]))
        self.size = self._ends[-1] if names else 0
        """length d of the vector"""
        kinds = {_kind(_whole(tensor).dtype) for tensor in self.tensors}
        self.dtype: np.dtype[Any] = _FLOAT64 if "float64" in kinds else _FLOAT32
        self.narrow = kinds.pop() if kinds in ({"bfloat16"}, {"float16"}) else ""
        """the format of 16 bits that all tensors have; empty: none"""
        self._given = given
        self._staged: dict[int, Any] = {}
        """place -> flat copy of a tensor that has gaps or cannot be changed"""

    def vector(self) -> Vec:
        """Return a copy (d,) of all tensors."""
        return self.read(np.empty(self.size, self.dtype))

    def norm(self) -> float:
        """Return the Euclidean norm of the vector."""
        room = np.empty(min(self.size, _TILE))
        pieces = (self.read(room[: self.size - first], first) for first in range(0, self.size, _TILE))
        return float(np.sqrt(sum(piece.dot(piece) for piece in pieces)))

    def read(self, piece: Vec, first: int = 0) -> Vec:
        """Fill ``piece`` with the numbers from ``first`` on, and return it."""
        for place, inside, part in self._spans(piece, first):
            flat = self._flat(place, writes=False)[inside]
            if isinstance(flat, np.ndarray):
                part[...] = flat
            else:
                sys.modules["torch"].from_numpy(part).copy_(flat)
        return piece

    def write(self, piece: Vec, first: int = 0) -> None:
        """Give the numbers from ``first`` on the values of ``piece``; a tensor is written from its beginning on."""
        for place, inside, part in self._spans(piece, first):
            flat, tensor = self._flat(place, writes=True), _whole(self.tensors[place])
            if isinstance(flat, np.ndarray):
                flat[inside] = part
            else:
                flat[inside].copy_(sys.modules["torch"].from_numpy(np.require(part, requirements="W")))
            if place in self._staged and inside.stop == len(flat) and _changeable(tensor):
                whole = tensor if isinstance(tensor, np.ndarray) else tensor.detach()
                whole[...] = self._staged.pop(place).reshape(tensor.shape)

    def room(self, first: int, length: int) -> Vec | None:
        """Return the memory of these numbers, if they are in one array that has the type of the vector."""
        place = bisect_right(self._ends, first)
        if first + length > self._ends[place]:
            return None
        flat = self._flat(place, writes=True)
        if place in self._staged or not isinstance(flat, np.ndarray) or flat.dtype != self.dtype:
            return None
        start = first - self._ends[place] + len(flat)
        return flat[start : start + length]

    def result(self) -> Any:
        """Return what was given; anew, with new arrays, where it has arrays that cannot be changed."""
        if not self._staged:
            return self._given
        staged = ((self.tensors[place], flat) for place, flat in self._staged.items())
        new = {id(old): flat.reshape(old.shape) for old, flat in staged if not _changeable(old)}
        return _rebuilt(self._given, new) if new else self._given

    def parts(self, vector: Vec) -> list[Any]:
        """Return a vector (d,) as tensors of PyTorch beside those of the model; views where these are in its memory."""
        import torch

        parts = torch.split(torch.from_numpy(vector), [tensor.numel() for tensor in self.tensors])
        return [part.view(one.shape).to(one.device) for part, one in zip(parts, self.tensors, strict=True)]

    def _spans(self, piece: Vec, first: int) -> Iterator[tuple[int, slice, Vec]]:
        """Yield the place of each tensor that a piece meets, where it does so, and that part of the piece."""
        at, last = first, first + len(piece)
        while at < last:
            place = bisect_right(self._ends, at)
            start, end = self._ends[place - 1] if place else 0, min(self._ends[place], last)
            yield place, slice(at - start, end - start), piece[at - first : end - first]
            at = end

    def _flat(self, place: int, writes: bool) -> Any:
        """Return a tensor with one axis: its own memory, as an array of numpy where it can be one, or a copy."""
        tensor = _whole(self.tensors[place])
        if place in self._staged:
            return self._staged[place]
        if hasattr(tensor, "is_contiguous"):
            if tensor.is_contiguous():
                plain = tensor.is_cpu and tensor.itemsize >= 4
                return tensor.detach().numpy().reshape(-1) if plain else tensor.detach().view(-1)
            return self._staged.setdefault(place, tensor.detach().flatten().clone())
        array = tensor if isinstance(tensor, np.ndarray) else np.from_dlpack(tensor)
        if array.flags.c_contiguous and (_changeable(tensor) or not writes):
            return array.reshape(-1)
        return self._staged.setdefault(place, array.flatten())


def _changeable(tensor: Any) -> bool:
    return bool(tensor.flags.writeable) if isinstance(tensor, np.ndarray) else hasattr(tensor, "is_contiguous")


def _whole(tensor: Any) -> Any:
    """Return the plain tensor that has all numbers of this one; raise ConfigError if other processes have some."""
    if type(tensor).__name__ not in ("DTensor", "ShardedTensor", "FlatParameter"):
        return tensor
    if not hasattr(tensor, "device_mesh") or tensor.device_mesh.size() > 1:
        raise sharded()
    return tensor.detach().to_local()


@cache
def _kind(dtype: Any) -> str:
    """Return the name of a type of numbers; raise ConfigError for tensors that cannot be averaged."""
    name = str(dtype).removeprefix("torch.")
    if not name.startswith(("float", "bfloat")):
        raise ConfigError(f"a model holds {dtype}. Average floating-point numbers.")
    return "float64" if name == "float128" else name


def is_module(given: Any) -> bool:
    """Return whether something is a module of PyTorch."""
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(given, torch.nn.Module)


def model_of(given: Any, choice: Choice = Choice(), buffers: bool = True) -> Model:  # noqa: B008  # immutable
    """Return the shared tensors of a model; without ``buffers`` no running statistics.

    Raises ConfigError for something else than a model, and for one that shares nothing.
    """
    if is_module(given):
        named = of_module(given, choice) | (statistics(given, choice) if buffers else {})
    else:
        named = _without_copies(dict(_leaves(given, "")), choice)
    model = Model(named, given)
    if not model.size:
        raise ConfigError("there is nothing to average: the model has no shared parameters.")
    return model


def _without_copies(named: dict[str, Any], choice: Choice) -> dict[str, Any]:
    """Return each array once, without private ones and without frozen parameters beside trainable ones."""
    try:
        private = matching(tuple(named), choice.private)
    except ConfigError:
        if choice.strict:
            raise
        private = frozenset()
    if len(named) == 1 and not private:
        return named
    trains = any(getattr(leaf, "requires_grad", False) for leaf in named.values())
    places = {name: _place(leaf) for name, leaf in named.items()}
    kept = {places[name] for name in private}
    first = {places[name]: name for name in sorted(named, reverse=True) if places[name] not in kept}
    leaves = ((name, named[name]) for name in first.values())
    return {name: leaf for name, leaf in leaves if not (trains and _frozen(leaf))}


def _frozen(leaf: Any) -> bool:
    return type(leaf).__name__ == "Parameter" and not leaf.requires_grad


def _place(leaf: Any) -> Any:
    """Return what tied tensors have in common."""
    plain = type(leaf).__name__ in ("Tensor", "Parameter")
    return (leaf.data_ptr(), leaf.shape, leaf.stride()) if plain else id(leaf)


def _leaves(given: Any, name: str) -> Iterator[tuple[str, Any]]:
    """Yield the arrays in lists and dictionaries, with their keys and places as names."""
    if hasattr(given, "__dlpack__") and hasattr(given, "dtype"):
        yield name, given
    elif isinstance(given, Mapping | list | tuple):
        for key, value in given.items() if isinstance(given, Mapping) else enumerate(given):
            yield from _leaves(value, f"{name}.{key}" if name else str(key))
    else:
        raise ConfigError(f"a model holds {type(given).__name__}. Average {ALLOWED}.")


def _rebuilt(given: Any, new: Mapping[int, Any]) -> Any:
    """Return lists and dictionaries with new arrays of the same library in place of the old ones, by their ids."""
    if isinstance(given, Mapping):
        return {key: _rebuilt(value, new) for key, value in given.items()}
    if isinstance(given, list | tuple):
        parts = [_rebuilt(value, new) for value in given]
        return type(given)(*parts) if hasattr(given, "_fields") else type(given)(parts)
    if id(given) not in new:
        return given
    return new[id(given)] if isinstance(given, np.ndarray) else given.__array_namespace__().asarray(new[id(given)])
