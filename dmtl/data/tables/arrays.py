"""Files of arrays: those of numpy, libsvm, LEAF, MATLAB and HDF5. None of them can run code."""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterator, Mapping
from math import prod
from pathlib import Path
from typing import IO, Any
from zipfile import is_zipfile

import msgspec
import numpy as np

from dmtl._inputs.files import FEATURES, NESTING, check_nesting, check_unpacked
from dmtl._inputs.text import folded, name_order, tidy
from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.data.sparse import compressed
from dmtl.data.tables.streams import check_archive, check_file, open_bytes, open_text
from dmtl.data.tables.table import Reading, Table, Text, shown, unreadable

__all__ = ["is_libsvm", "leaf_files", "read_hdf5", "read_leaf", "read_libsvm", "read_matlab", "read_npz"]

_LIBSVM = re.compile(
    rb"(\xef\xbb\xbf)?(#.*\n|\s*\n)*[+-]?[\d.][\d.eE+-]*([ \t]+(qid|\d+):[\d.eE+-]+)+[ \t]*(#|\r?$)", re.M
)
_MATLAB_TYPES = frozenset(range(1, 19)) - {8, 10, 11}


def read_npz(path: Path, how: Reading) -> list[Table]:
    """Read the arrays of a .npz file; pickled objects are never loaded."""
    columns, place = dict[str, Any](), repr(str(path))
    try:
        if not is_zipfile(path):
            raise ValueError("it is no .npz file")
        check_archive(path)
        # opened here, because numpy leaves the file open where the archive is broken
        with path.open("rb") as file, np.load(file, allow_pickle=False) as archive:
            needed = {*map(folded, how.only)}
            for name in (name for name in archive.files if not needed or folded(name) in needed):
                place = f"{str(path)!r}, array {name!r}"
                columns[name] = archive[name]
                if not isinstance(columns[name], np.ndarray):
                    raise ValueError("it is no array")
    except Exception as error:
        raise unreadable(place, error, "Save plain arrays with numpy.savez.") from error
    return [Table(str(path), "array", columns)]


def is_libsvm(path: Path) -> bool:
    """Return whether a file begins with a row such as ``1 3:0.5``."""
    with open_bytes(path) as file:
        start = file.read(2**12)
    return bool(_LIBSVM.match(start if len(start) < 2**12 else start.rpartition(b" ")[0]))


def read_libsvm(path: Path, how: Reading) -> list[Table]:
    """Read sparse rows ``target qid:task feature:value ..``; a feature's number is its column.

    Other readers start at column 1 if no row has a feature 0, which depends on the file.
    """
    datasets = optional_module("file", "scikit-learn", "sklearn.datasets")
    try:
        with open_bytes(path) as file:
            file.seek(3 if file.read(3) == b"\xef\xbb\xbf" else 0)
            x, y, task = datasets.load_svmlight_file(file, query_id=True, zero_based=True)
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Write rows such as '1 qid:3 5:0.5 17:2'.") from error
    if not len(y):
        raise ConfigError(f"{str(path)!r} has no rows.")
    FEATURES.check(path, x.shape[1])
    return [Table(str(path), "array", {"x": compressed(x), "y": y} | ({"task": task} if task.any() else {}))]


class _Leaf(msgspec.Struct):
    user_data: dict[str, dict[str, msgspec.Raw]]


def leaf_files(folder: Path) -> list[Path]:
    """Return the files of a folder that LEAF has made: .json files alone, or those in its folders train and test."""
    divided = [sorted((folder / part).glob("*.json")) for part in ("train", "test")]
    return [*divided[0], *divided[1]] if all(divided) else sorted(folder.glob("[!.]*.json"))


def read_leaf(path: Path, how: Reading) -> list[Table]:
    """Read a file or a folder of LEAF: each user is a task, and the rows in the folder ``test`` are test rows."""
    tables, number = list[Table](), 0
    for file in leaf_files(path) if path.is_dir() else [path]:
        check_file(file)
        place = repr(str(file))
        try:
            with open_text(file, how.encoding) as opened:
                text = opened.read()
            check_nesting(file, text[: 2**20])
            for user, arrays in msgspec.json.decode(text, type=_Leaf).user_data.items():
                number, place = number + 1, f"{str(file)!r}, user {user!r}"
                if how.keep and not how.keep(tidy(user)):
                    continue
                columns = {name: _flat(np.array(msgspec.json.decode(raw))) for name, raw in arrays.items()}
                if not (rows := max((len(one) for one in columns.values() if one.ndim), default=0)):
                    continue
                if path.is_dir() and file.parent != path:
                    columns["test"] = np.full(rows, file.parent.name == "test")
                tables.append(Table(str(file), "array", columns, tidy(user), f"user {user!r}", number))
        except (ValueError, RecursionError, OverflowError, msgspec.DecodeError) as error:
            way = 'JSON is read in the form of LEAF: {"user_data": {"NAME": {"x": rows, "y": targets}}}.'
            raise unreadable(place, error, way) from error
    return tables


def _flat(array: Any) -> Any:
    """Return an array with the numbers of each row, such as the pixels of an image, side by side."""
    return array.reshape(len(array), prod(array.shape[1:])) if array.ndim > 2 else array


def read_matlab(path: Path, how: Reading) -> list[Table]:
    """Read cell arrays X and Y with a cell for each task, or plain arrays."""
    try:
        with path.open("rb") as file:
            large = file.read(10) == b"MATLAB 7.3"
            variables = _matlab_73(path) if large else _matlab_5(path, file)
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Save cell arrays X and Y with a cell for each task.") from error
    cells = {name: value for name, value in variables.items() if isinstance(value, list)}
    count = len(cells.get("X", cells.get("x", ())))
    if not count and cells and not {"x", "X"} & variables.keys():
        raise ConfigError(f"{str(path)!r} has the cell arrays {shown(', '.join(cells))}. Save those to use as X and Y.")
    if not count:
        plain = {name: _matlab_array(name, value) for name, value in variables.items() if name not in cells}
        return [Table(str(path), "array", plain)]
    tables = list[Table]()
    for cell in range(count):
        columns = {name: _matlab_array(name, one[cell]) for name, one in cells.items() if len(one) == count}
        tables.append(Table(str(path), "array", columns, str(cell + 1), f"cell {cell + 1}"))
    return tables


def _matlab_array(name: str, value: Any) -> Any:
    """Return features as they are, and a matrix of one row or column as a vector."""
    if not isinstance(value, np.ndarray):
        if name.lower() == "x" or 1 not in value.shape:
            return compressed(value)
        value = value.toarray()
    return value.ravel() if name.lower() != "x" and value.ndim == 2 and 1 in value.shape else value


def _matlab_5(path: Path, file: IO[bytes]) -> dict[str, Any]:
    from scipy.io import loadmat, whosmat

    size, unpacked = path.stat().st_size, 0
    file.seek(126)
    order = {b"IM": "little", b"MI": "big"}.get(file.read(2))
    while order and len(tag := file.read(8)) == 8:  # scipy unpacks a variable without a bound
        kind, length = (int.from_bytes(part, "little" if order == "little" else "big") for part in (tag[:4], tag[4:]))
        if kind & 0xFFFF not in _MATLAB_TYPES:  # scipy would crash
            raise ValueError(f"it is damaged at byte {file.tell() - 8}")
        if kind == 14 or kind >> 16:  # the parts of a matrix follow, and a small part is within its tag
            continue
        end, packed = file.tell() + length + (-length % 8) * (kind != 15), zlib.decompressobj()
        while kind == 15 and (block := file.read(min(2**14, end - file.tell()))):
            unpacked += len(packed.decompress(block))
            check_unpacked(path, size, unpacked)
        file.seek(end)
    file.seek(0)
    check_unpacked(path, size, sum(prod(shape) * 8 for _, shape, kind in whosmat(file) if kind in ("cell", "struct")))
    found = {name: value for name, value in loadmat(file).items() if not name.startswith("__")}
    return {name: list(value.ravel("F")) if value.dtype.kind == "O" else value for name, value in found.items()}


def _matlab_73(path: Path) -> dict[str, Any]:
    """Read the variables of a file that is HDF5 inside, where axes are in reverse and cells are references."""
    h5py = optional_module("file", "h5py", "h5py", "formats")
    found, read = dict[str, Any](), _Datasets(path)
    with h5py.File(path, "r") as file:
        for name, member in _members(h5py, file).items():
            if isinstance(member, h5py.Dataset):
                value = read(member)
                cells = value.dtype.kind == "O"
                found[name] = [read(file[cell]).T for cell in value.ravel()] if cells else value.T
    return found


class _Datasets:
    """Reads the data sets of one HDF5 file, which may declare any size."""

    def __init__(self, path: Path) -> None:
        self._path, self._size, self._unpacked = path, path.stat().st_size, 0

    def __call__(self, dataset: Any) -> Any:
        if dataset.external or dataset.is_virtual:
            raise ValueError(f"the data of {dataset.name} are in another file")
        self._unpacked += prod(dataset.shape) * dataset.dtype.itemsize
        check_unpacked(self._path, self._size, self._unpacked)
        return np.asarray(dataset[()])


def _members(h5py: Any, group: Any) -> dict[str, Any]:
    """Return the members of a group without its links to other places."""
    return {name: group[name] for name in group if isinstance(group.get(name, getlink=True), h5py.HardLink)}


def read_hdf5(path: Path, how: Reading) -> list[Table]:
    """Read a group of arrays for each task, at any depth, or the arrays at the top."""
    h5py = optional_module("file", "h5py", "h5py", "formats")
    tables, read = list[Table](), _Datasets(path)
    try:
        with h5py.File(path, "r") as file:
            groups = dict(_groups(h5py, path, file, (), set()))
            having = {at: sets for at, sets in groups.items() if {*sets} & {*how.wanted, "x", "X"}}
            groups = having or {at: sets for at, sets in groups.items() if at or len(groups) == 1}
            divided = {"train", "test"} <= {part for at in groups for part in at}
            for number, at in enumerate(sorted(groups, key=lambda at: [*map(name_order, at)])):
                parts = [part for part in at if not (divided and part in ("train", "test"))]
                name = tidy(parts[-1]) if parts else ""
                if how.keep and name and not how.keep(name):
                    continue
                columns = {key: _flat(read(dataset)) for key, dataset in groups[at].items() if dataset.shape}
                columns = {key: Text.of(one) if one.dtype.kind == "O" else one for key, one in columns.items()}
                if divided and columns:
                    columns["test"] = np.full(len(next(iter(columns.values()))), "test" in at)
                unit = "array" if any(one.ndim > 1 for one in columns.values()) else "column"
                tables.append(Table(str(path), unit, columns, name, f"group {'/'.join(at)!r}" * bool(at), number + 1))
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Write a group with arrays x and y for each task.") from error
    return tables


def _groups(
    h5py: Any, path: Path, group: Any, at: tuple[str, ...], seen: set[Any]
) -> Iterator[tuple[tuple[str, ...], Mapping[str, Any]]]:
    """Yield the place and the data sets of each group that has any."""
    NESTING.check(path, len(at))
    seen.add(group.id)
    members = _members(h5py, group)
    if datasets := {name: one for name, one in members.items() if isinstance(one, h5py.Dataset)}:
        yield at, datasets
    for name, member in members.items():
        if isinstance(member, h5py.Group) and member.id not in seen:
            yield from _groups(h5py, path, member, (*at, name), seen)
