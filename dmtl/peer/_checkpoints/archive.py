"""Nested values with arrays and tensors in one file, which is read without running anything.

The file is a zip archive without compression. ``contents.json`` has the structure, and each array is a member of its
own, so only one array at a time is copied, and a checksum covers every byte. A value is either a plain one of JSON, or
a list that begins with its kind. Classes are looked up among the modules that are loaded, and their instances are made
without a call of their code.
"""

from __future__ import annotations

import argparse
import dataclasses
import datetime
import enum
import json
import sys
import zipfile
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from decimal import Decimal
from fractions import Fraction
from io import BytesIO
from pathlib import Path, PosixPath, PurePosixPath
from types import SimpleNamespace
from typing import IO, Any

import numpy as np

from dmtl._inputs.files import open_regular
from dmtl.core.errors import ConfigError, DmtlError, ResultsError
from dmtl.formats.durable import make_folder
from dmtl.formats.numbers import checked
from dmtl.formats.table import FORMAT
from dmtl.results.folder import replacing, writing

__all__ = ["DamagedError", "from_bytes", "read", "read_head", "to_bytes", "write"]

ALLOWED = "numbers, texts, arrays, tensors, generators, what has a state_dict, and containers or dataclasses of these"

_SEQUENCES: dict[str, Any] = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
_MAPPINGS: dict[str, Any] = {kind.__name__: kind for kind in (dict, OrderedDict, Counter)}
_FACTORIES: dict[str, Any] = {"": None, "int": int, "float": float} | _SEQUENCES | _MAPPINGS
"""of a defaultdict"""
_TEXTS: dict[type, Callable[[str], Any]] = {
    **{kind: kind for kind in (complex, Decimal, Fraction, PosixPath, PurePosixPath)},
    **{kind: kind.fromisoformat for kind in (datetime.datetime, datetime.date, datetime.time)},
}
"""types whose text says all -> the function that parses it"""


class DamagedError(ResultsError):
    """A file cannot be read as a checkpoint."""


def write(path: Path, values: Mapping[str, Any], head: Mapping[str, Any] | None = None) -> None:
    """Write the values, and plain ones that ``read_head`` finds quickly; the file is on the disk afterwards.

    Raises ConfigError for a value that ``read`` could not return; an earlier file of that name then stays.
    """
    with writing(path.parent):
        make_folder(path.parent)
        with replacing(path) as file:
            _pack(file, values, head or {})


def to_bytes(values: Mapping[str, Any]) -> bytes:
    """Return the content of a file with these values."""
    _pack(file := BytesIO(), values, {})
    return file.getvalue()


def _pack(file: IO[bytes], values: Mapping[str, Any], head: Mapping[str, Any]) -> None:
    with zipfile.ZipFile(file, "w") as archive:
        writer = _Writer(archive)
        contents = {name: writer.encode(value, name) for name, value in values.items()}
        archive.writestr("contents.json", json.dumps(contents))
        archive.writestr("head.json", json.dumps({**head, "format": FORMAT}))


def read(path: Path) -> dict[str, Any]:
    """Return the values of a file; raise DamagedError if any byte of them has changed."""
    return from_bytes(None, path)


def from_bytes(content: bytes | None, path: Path) -> dict[str, Any]:
    """Return the values in the result of ``to_bytes``; if ``content`` is None, those in the file ``path``."""
    with _open(path, content) as (archive, _):
        return {name: _decode(value, archive) for name, value in json.loads(archive.read("contents.json")).items()}


def read_head(path: Path) -> dict[str, Any]:
    """Return the head of a file."""
    with _open(path) as (_, head):
        return head


@contextmanager
def _open(path: Path, content: bytes | None = None) -> Iterator[tuple[zipfile.ZipFile, dict[str, Any]]]:
    try:
        with (
            open_regular(path, sys.maxsize) if content is None else BytesIO(content) as file,
            zipfile.ZipFile(file) as archive,
        ):
            if any(member.compress_type for member in archive.infolist()):  # it could unpack to any size
                raise ValueError("it is compressed")
            head = json.loads(archive.read("head.json"))
            checked(head.pop("format"), path)
            yield archive, head
    except (DmtlError, MemoryError, ImportError):
        raise
    except Exception as error:
        raise DamagedError(f"{path} is no checkpoint, or damaged: {' '.join(str(error).split())[:200]}") from error


class _Writer:
    """Writes arrays into an archive, and returns the structure around them."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self._archive = archive
        self._within: set[int] = set()

    def encode(self, value: Any, where: str) -> Any:
        """Return what JSON stores of a value; ``where`` names it in an error."""
        kind = type(value)
        if value is None or kind in (bool, int, float, str):
            return value
        if id(value) in self._within:
            raise ConfigError(f"{where} contains itself, and cannot be saved. Save {ALLOWED}.")
        self._within.add(id(value))
        encoded = (
            self._encode_container(value, where)
            or self._encode_array(value, where)
            or self._encode_instance(value, where)
        )
        self._within.remove(id(value))
        if not encoded:
            raise ConfigError(f"{where} is a {kind.__name__}, which restore could not return. Save {ALLOWED}.")
        return encoded

    def _encode_items(self, values: Any, where: str) -> list[Any]:
        return [self.encode(value, f"{where}[{index}]") for index, value in enumerate(values)]

    def _encode_pairs(self, values: Mapping[Any, Any], where: str) -> list[Any]:
        return [[self.encode(key, where), self.encode(value, f"{where}[{key!r}]")] for key, value in values.items()]

    def _encode_container(self, value: Any, where: str) -> list[Any] | None:
        kind = type(value)
        if kind in _SEQUENCES.values():
            return [kind.__name__, self._encode_items(value, where)]
        if kind in _MAPPINGS.values():  # the state of a module has the versions of its layers as an attribute
            return [
                kind.__name__,
                self._encode_pairs(value, where),
                self.encode(getattr(value, "_metadata", None), where),
            ]
        if kind is defaultdict:
            factory = next((name for name, known in _FACTORIES.items() if known is value.default_factory), None)
            return None if factory is None else ["defaultdict", self._encode_pairs(value, where), factory]
        if kind is deque:
            return ["deque", self._encode_items(value, where), value.maxlen]
        if kind is range:
            return ["range", value.start, value.stop, value.step]
        if kind in (bytes, bytearray):
            return [kind.__name__, self._add_member(value)]
        return ["text", kind.__name__, str(value)] if kind in _TEXTS else None

    def _encode_array(self, value: Any, where: str) -> list[Any] | None:
        torch = sys.modules.get("torch")
        library = type(value).__module__.partition(".")[0]
        if type(value) is np.ndarray or isinstance(value, np.generic):
            if value.dtype.hasobject:
                return (
                    ["objects", self._encode_items(value.ravel(), where), value.shape]
                    if value.dtype == object
                    else None
                )
            # Types that another package adds to numpy, such as bfloat16, are known by their names only.
            dtype = value.dtype.name if value.dtype.isbuiltin == 2 else np.lib.format.dtype_to_descr(value.dtype)
            content = np.ascontiguousarray(value).reshape(-1).view(np.uint8).data if value.nbytes else b""
            kind = "array" if isinstance(value, np.ndarray) else "scalar"
            return [kind, self._add_member(content), self.encode(dtype, where), value.shape]
        if library in ("jax", "jaxlib") and hasattr(value, "__array__"):
            return ["jax", self.encode(np.asarray(value), where)]
        if torch and type(value) in (torch.Tensor, torch.nn.Parameter) and _is_dense(value):
            flat = torch.empty(value.shape, dtype=value.dtype).copy_(value.detach()).view(-1)
            content = flat.view(torch.uint8).numpy().data if value.numel() else b""
            return ["tensor", self._add_member(content), str(value.dtype).removeprefix("torch."), list(value.shape)]
        return None

    def _encode_instance(self, value: Any, where: str) -> list[Any] | None:
        kind = type(value)
        name = [kind.__module__, kind.__qualname__]
        if _find_class(*name) is kind:
            if isinstance(value, enum.Enum) and value.name in kind.__members__:
                return ["enum", *name, value.name]
            if isinstance(value, tuple) and hasattr(kind, "_fields"):
                return ["record", *name, self._encode_items(value, where)]
            if _has_fields(kind) and not isinstance(value, Mapping):
                fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
                known = {field.name: getattr(value, field.name) for field in fields} | getattr(value, "__dict__", {})
                return ["fields", *name, self._encode_pairs(known, where)]
        if torch := sys.modules.get("torch"):  # sparse tensors, devices ...: whatever its own safe reader returns
            with suppress(Exception):
                torch.save(value, file := BytesIO())
                _load_with_torch(file.getvalue())
                return ["torch", self._add_member(file.getvalue())]
        return None

    def _add_member(self, content: Any) -> str:
        name = str(len(self._archive.infolist()))
        with self._archive.open(name, "w", force_zip64=True) as member:
            member.write(content)
        return name


def _is_dense(tensor: Any) -> bool:
    return str(tensor.layout) == "torch.strided" and not (tensor.is_quantized or tensor.is_nested or tensor.is_meta)


def _has_fields(kind: Any) -> bool:
    return dataclasses.is_dataclass(kind) or kind in (argparse.Namespace, SimpleNamespace)


def _find_class(module: str, name: str) -> Any:
    """Return a class of a module that is loaded, or None; nothing is imported."""
    member: Any = sys.modules.get(module)
    for part in name.split("."):
        member = getattr(member, "__dict__", {}).get(part)
    return member if isinstance(member, type) else None


def _load_with_torch(content: bytes) -> Any:
    import torch

    return torch.load(BytesIO(content), map_location="cpu", weights_only=True)


def _decode(stored: Any, archive: zipfile.ZipFile) -> Any:
    """Return the value of which ``_Writer.encode`` has made ``stored``."""

    def items(values: list[Any]) -> list[Any]:
        return [_decode(value, archive) for value in values]

    def pairs(values: list[Any]) -> dict[Any, Any]:
        return {_decode(key, archive): _decode(value, archive) for key, value in values}

    match stored:
        case None | bool() | int() | float() | str():
            return stored
        case [str(kind), values] if kind in _SEQUENCES:
            return _SEQUENCES[kind](items(values))
        case [str(kind), values, metadata] if kind in _MAPPINGS:
            mapping = _MAPPINGS[kind](pairs(values))
            if metadata is not None:
                mapping._metadata = _decode(metadata, archive)
            return mapping
        case ["defaultdict", values, factory]:
            return defaultdict(_FACTORIES[factory], pairs(values))
        case ["deque", values, length]:
            return deque(items(values), length)
        case ["range", *numbers]:
            return range(*numbers)
        case ["bytes", member]:
            return archive.read(member)
        case ["bytearray", member]:
            return bytearray(archive.read(member))
        case ["text", name, text]:
            return next(parse for known, parse in _TEXTS.items() if known.__name__ == name)(text)
        case ["objects", values, shape]:
            return np.fromiter(items(values), object, len(values)).reshape(shape)
        case ["array" | "scalar" as kind, member, described, shape]:
            dtype = np.lib.format.descr_to_dtype(_decode(described, archive))
            content = bytearray(archive.read(member))
            array = np.frombuffer(content, dtype).reshape(shape) if content else np.zeros(shape, dtype)
            return array if kind == "array" else array[()]
        case ["jax", inner]:
            array = _decode(inner, archive)
            return sys.modules["jax.numpy"].asarray(array) if "jax.numpy" in sys.modules else array
        case ["tensor", member, name, shape]:
            import torch

            dtype = vars(torch)[name]
            content = bytearray(archive.read(member))
            flat = torch.frombuffer(content, dtype=dtype).clone() if content else torch.empty(0, dtype=dtype)
            return flat.view(shape)
        case ["torch", member]:
            return _load_with_torch(archive.read(member))
        case ["enum" | "record" | "fields" as kind, str(module), str(name), content]:
            known = _find_class(module, name)
            if known is None:
                raise ConfigError(f"the checkpoint holds a {module}.{name}. Define or import it before restore.")
            if kind == "enum":
                return known.__members__[content]
            if kind == "record" and len(known._fields) == len(content):
                return tuple.__new__(known, items(content))
            if kind == "fields" and _has_fields(known):
                instance = SimpleNamespace() if known is SimpleNamespace else object.__new__(known)
                for field, value in pairs(content).items():
                    object.__setattr__(instance, field, value)
                return instance
    raise ValueError(f"it holds {str(stored)[:40]}")
