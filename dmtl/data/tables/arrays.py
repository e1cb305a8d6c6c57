"""Reading the array files of NumPy, libsvm, LEAF and MATLAB. None of these files can run code.

LEAF is a benchmark of federated learning, whose JSON files hold the arrays of each user.
"""

from __future__ import annotations

import re
import zlib
from pathlib import Path
from typing import IO, Any, Literal, cast
from zipfile import is_zipfile

import msgspec
import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.data.optional import import_optional_module
from dmtl.data.sparse import to_csr
from dmtl.data.tables._hdf5 import DatasetReader, flatten_rows, list_members
from dmtl.data.tables.streams import check_archive, check_file, open_bytes, open_text
from dmtl.data.tables.table import ReadOptions, Table, make_unreadable_error
from dmtl.inputs.files import FEATURES, check_nesting, check_unpacked, limit_unpacked_bytes
from dmtl.inputs.matlab_process import load_matlab
from dmtl.inputs.text import fold_name, normalise_name, quote_cell

_LIBSVM = re.compile(
    rb"(\xef\xbb\xbf)?(#.*\n|\s*\n)*[+-]?[\d.][\d.eE+-]*([ \t]+(qid|\d+):[\d.eE+-]+)+[ \t]*(#|\r?$)", re.M
)
_MATLAB_TYPES = frozenset(range(1, 19)) - {8, 10, 11}
_MATLAB_MATRIX = 14
_MATLAB_COMPRESSED = 15
_BYTE_ORDERS: dict[bytes, Literal["little", "big"]] = {b"IM": "little", b"MI": "big"}


def read_npz(path: Path, options: ReadOptions) -> list[Table]:
    """Read the arrays of a .npz file; pickled objects are never loaded."""
    columns: dict[str, Any] = {}
    location = repr(str(path))
    try:
        if not is_zipfile(path):
            raise ValueError("it is no .npz file")
        check_archive(path)
        # The file is opened here, because NumPy leaves it open if the archive is broken.
        with path.open("rb") as file, np.load(file, allow_pickle=False) as archive:
            needed_names = {*map(fold_name, options.only)}
            dropped_names = {*options.drop, *(options.model.drop if options.model else ())} - {options.task, "x", "X"}
            for name in (name for name in archive.files if not needed_names or fold_name(name) in needed_names):
                location = f"{str(path)!r}, array {name!r}"
                try:
                    columns[name] = archive[name]
                except ValueError:
                    if name in dropped_names:
                        continue
                    raise
                if not isinstance(columns[name], np.ndarray):
                    raise ValueError("it is no array")
    except Exception as error:
        raise make_unreadable_error(location, error, "Save plain arrays with numpy.savez.") from error
    return [Table(str(path), "array", columns)]


def is_libsvm(path: Path) -> bool:
    """Return whether a file begins with a row such as ``1 3:0.5``."""
    with open_bytes(path) as file:
        start = file.read(2**12)
    return bool(_LIBSVM.match(start if len(start) < 2**12 else start.rpartition(b" ")[0]))


def read_libsvm(path: Path, options: ReadOptions) -> list[Table]:
    """Read sparse rows ``target qid:task feature:value ..``, in which a feature's number is its column index.

    Other readers count from 1 if no row has a feature 0, so their column indices depend on the file.
    """
    datasets = import_optional_module("file", "scikit-learn", "sklearn.datasets")
    try:
        with open_bytes(path) as file:
            file.seek(3 if file.read(3) == b"\xef\xbb\xbf" else 0)
            x, y, task = datasets.load_svmlight_file(file, query_id=True, zero_based=True)
    except Exception as error:
        raise make_unreadable_error(repr(str(path)), error, "Write rows such as '1 qid:3 5:0.5 17:2'.") from error
    if not len(y):
        raise ConfigError(f"{str(path)!r} has no rows.")
    FEATURES.check(path, x.shape[1])
    return [Table(str(path), "array", {"x": to_csr(x), "y": y} | ({"task": task} if task.any() else {}))]


class _Leaf(msgspec.Struct):
    user_data: dict[str, dict[str, msgspec.Raw]]


def list_leaf_files(folder: Path) -> list[Path]:
    """Return the .json files of a LEAF data set, from its folders ``train`` and ``test`` or else from its top level."""
    train, test = (sorted((folder / split).glob("*.json")) for split in ("train", "test"))
    return [*train, *test] if train and test else sorted(folder.glob("[!.]*.json"))


def read_leaf(path: Path, options: ReadOptions) -> list[Table]:
    """Read a file or a folder of LEAF: each user is a task, and the rows in the folder ``test`` are test rows."""
    tables = []
    number = 0
    for file in list_leaf_files(path) if path.is_dir() else [path]:
        check_file(file)
        location = repr(str(file))
        try:
            with open_text(file, options.encoding, options.inspects_text) as stream:
                text = stream.read()
            check_nesting(file, text[: 2**20])
            for user, arrays in msgspec.json.decode(text, type=_Leaf).user_data.items():
                number += 1
                location = f"{str(file)!r}, user {user!r}"
                if options.keep and not options.keep(normalise_name(user)):
                    continue
                columns = {
                    name: flatten_rows(np.array(msgspec.json.decode(raw_json))) for name, raw_json in arrays.items()
                }
                row_count = max((len(column) for column in columns.values() if column.ndim), default=0)
                if not row_count:
                    continue
                if path.is_dir() and file.parent != path:
                    columns["test"] = np.full(row_count, file.parent.name == "test")
                tables.append(Table(str(file), "array", columns, normalise_name(user), f"user {user!r}", number))
        except (ValueError, RecursionError, OverflowError, msgspec.DecodeError) as error:
            advice = 'JSON is read in the form of LEAF: {"user_data": {"NAME": {"x": rows, "y": targets}}}.'
            raise make_unreadable_error(location, error, advice) from error
    return tables


def read_matlab(path: Path, options: ReadOptions) -> list[Table]:
    """Read cell arrays X and Y with a cell for each task, or plain arrays."""
    try:
        with path.open("rb") as file:
            is_hdf5 = file.read(10) == b"MATLAB 7.3"
            variables = _read_matlab_73(path) if is_hdf5 else _read_matlab_5(path, file)
    except Exception as error:
        raise make_unreadable_error(
            repr(str(path)), error, "Save cell arrays X and Y with a cell for each task."
        ) from error
    cell_arrays = {name: value for name, value in variables.items() if isinstance(value, list)}
    task_count = len(cell_arrays.get("X", cell_arrays.get("x", ())))
    if not task_count and cell_arrays and not {"x", "X"} & variables.keys():
        raise ConfigError(
            f"{str(path)!r} has the cell arrays {quote_cell(', '.join(cell_arrays))}. Save those to use as X and Y."
        )
    if not task_count:
        arrays = {
            name: _convert_matlab_array(name, value) for name, value in variables.items() if name not in cell_arrays
        }
        return [Table(str(path), "array", arrays)]
    tables = list[Table]()
    for cell in range(task_count):
        columns = {
            name: _convert_matlab_array(name, row[cell]) for name, row in cell_arrays.items() if len(row) == task_count
        }
        tables.append(Table(str(path), "array", columns, str(cell + 1), f"cell {cell + 1}"))
    return tables


def _convert_matlab_array(name: str, value: Any) -> Any:
    """Return the features ``x`` as a matrix, and any other matrix of one row or one column as a vector."""
    if not isinstance(value, np.ndarray):
        if name.lower() == "x" or 1 not in value.shape:
            return to_csr(value)
        value = value.toarray()
    return value.ravel() if name.lower() != "x" and value.ndim == 2 and 1 in value.shape else value


def _read_matlab_5(path: Path, file: IO[bytes]) -> dict[str, Any]:
    """Read the variables of a file up to version 7.2; a cell array becomes a list."""
    _check_matlab_elements(path, file)
    size = path.stat().st_size
    result = load_matlab(path, limit_unpacked_bytes(size))
    if isinstance(result, int):
        check_unpacked(path, size, result)
    return cast("dict[str, Any]", result)


def _check_matlab_elements(path: Path, file: IO[bytes]) -> None:
    """Raise an error for contents that unpack too large, or that lie behind an element of an unknown type.

    SciPy would unpack such contents without a bound.
    """
    size = path.stat().st_size
    unpacked_bytes = 0
    file.seek(126)
    byte_order = _BYTE_ORDERS.get(file.read(2))
    while byte_order and len(tag := file.read(8)) == 8:
        kind = int.from_bytes(tag[:4], byte_order)
        length = int.from_bytes(tag[4:], byte_order)
        if kind & 0xFFFF not in _MATLAB_TYPES:
            raise ValueError(f"it is damaged at byte {file.tell() - 8}")
        if kind == _MATLAB_MATRIX or kind >> 16:  # The parts of a matrix follow, and a small part is within its tag.
            continue
        padding = 0 if kind == _MATLAB_COMPRESSED else -length % 8
        end = file.tell() + length + padding
        decompressor = zlib.decompressobj()
        while kind == _MATLAB_COMPRESSED and (block := file.read(min(2**14, end - file.tell()))):
            unpacked_bytes += len(decompressor.decompress(block))
            check_unpacked(path, size, unpacked_bytes)
        file.seek(end)


def _read_matlab_73(path: Path) -> dict[str, Any]:
    """Read the variables of a version 7.3 file, which is HDF5 with reversed axes and with references as cells."""
    h5py = import_optional_module("file", "h5py", "h5py", "formats")
    variables: dict[str, Any] = {}
    read_dataset = DatasetReader(path)
    with h5py.File(path, "r") as file:
        for name, member in list_members(h5py, file).items():
            if isinstance(member, h5py.Dataset):
                value = read_dataset(member)
                has_cells = value.dtype.kind == "O"
                variables[name] = [read_dataset(file[cell]).T for cell in value.ravel()] if has_cells else value.T
    return variables
