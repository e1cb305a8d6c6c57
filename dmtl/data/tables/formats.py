"""Which reader a file has, and which files a path stands for."""

from __future__ import annotations

import glob
from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType

import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.text import list_some
from dmtl.core.errors import ConfigError
from dmtl.data.tables._hdf5 import read_hdf5
from dmtl.data.tables._parquet import (
    are_parts,
    concatenate_tables,
    count_mixed_bytes,
    is_partitioned,
    read_parquet,
    read_partitioned,
)
from dmtl.data.tables.arrays import is_libsvm, leaf_files, read_leaf, read_libsvm, read_matlab, read_npz
from dmtl.data.tables.delimited import read_delimited
from dmtl.data.tables.streams import check_file, stem, suffix
from dmtl.data.tables.table import Reading, Table, Text
from dmtl.data.tables.workbook import read_workbook

__all__ = ["READERS", "count_divisible_bytes", "files_of", "names_data", "read", "read_task"]


def _read_by_content(path: Path, how: Reading) -> list[Table]:
    return (read_libsvm if is_libsvm(path) else read_delimited)(path, how)


READERS: Mapping[str, Callable[[Path, Reading], list[Table]]] = MappingProxyType(
    {
        ".npz": read_npz,
        ".csv": read_delimited,
        ".tsv": read_delimited,
        ".parquet": read_parquet,
        **dict.fromkeys((".xlsx", ".xlsm"), read_workbook),
        **dict.fromkeys((".svm", ".libsvm"), read_libsvm),
        ".mat": read_matlab,
        **dict.fromkeys((".h5", ".hdf5"), read_hdf5),
        ".json": read_leaf,
        **dict.fromkeys((".data", ".dat", ".tab", ".txt"), _read_by_content),
    }
)
_ALLOWED = f"{', '.join(READERS)}; text also with .gz, .bz2 or .xz"


def names_data(text: str) -> bool:
    """Return whether a text is the path of a file or folder, perhaps with settings, and names no component or code."""
    given = text.partition(",")[0]
    path = Path(given).expanduser()
    try:
        if given and path.exists():
            return path.suffix != ".py"
    except OSError:  # too long for a path
        return False
    return suffix(path) in READERS and path.name == path.name.strip() and ":" not in given


def read(path: Path, how: Reading) -> list[Table]:
    """Return the tables of a file, with the rows that ``how.keep`` chooses; a task that it refuses may have none."""
    if path.is_dir():
        reader: Callable[[Path, Reading], list[Table]] = read_leaf if leaf_files(path) else read_partitioned
    elif suffix(path) not in READERS and suffix(path)[1:].strip("0123456789") not in ("", "t"):  # a9a.t is libsvm
        raise ConfigError(f"{str(path)!r} has an unknown suffix. Allowed: {_ALLOWED}. Save it as one of these.")
    else:
        check_file(path)
        reader = READERS.get(suffix(path), _read_by_content)
    reader = how.rules.choose_reader(reader)
    tables = []
    for number, table in enumerate(reader(path, how)):
        columns = {name: _convert_strings(column, how) for name, column in table.columns.items()}
        table = table._replace(columns=columns, number=table.number or number)
        table = table.renamed(how.known, how.rules)
        if how.task in table.columns or not (how.keep and table.name) or how.keep(table.name):
            tables.append(table.kept(how))
    if not (tables or how.keep or how.share):
        raise ConfigError(f"{str(path)!r} has no rows.")
    return tables


def count_divisible_bytes(path: Path, how: Reading) -> int:
    """Return the size of a table whose reader follows ``Reading.share``, and 0 for any other source."""
    if how.former or how.task in how.drop or files_of(path, how)[0]:
        return 0
    if path.is_dir():
        return 0 if leaf_files(path) else count_mixed_bytes(path, how)
    reader = READERS.get(path.suffix.lower())  # The suffix of a packed file has none.
    is_divisible = reader in (read_delimited, read_parquet) or (reader is _read_by_content and not is_libsvm(path))
    return path.stat().st_size if is_divisible else 0


def _convert_strings(column: object, how: Reading) -> object:
    """Return an array of strings as text, and anything else as it is."""
    if not (isinstance(column, np.ndarray) and column.ndim == 1 and column.dtype.kind in "SU"):
        return column
    return Text.of(column).mapped(how.rules.clean)


def read_task(name: str, number: int, path: Path, how: Reading) -> Table:
    """Return the one table of a file that is one task; raise ConfigError if it names several."""
    table, *others = read(path, how._replace(keep=None))
    if others and path.is_dir() and not table.name:  # the parts of a partitioned folder
        table = concatenate_tables([table, *others])._replace(file=str(path), lines=None)
    elif others:
        alternative = advise("data.sheet", "NAME", ", or choose {}") if table.part.startswith("sheet") else ""
        raise ConfigError(
            f"{str(path)!r} has several tasks, and in a folder each file is one task. Give the file alone"
            + alternative
            + "."
        )
    if how.task in table.columns and how.task not in how.drop and len(table.text(how.task).values) > 1:
        raise ConfigError(
            f"{table.at(how.task)}: in a folder each file is one task. Give the file alone"
            + advise("data.drop", (*how.drop, how.task), ", or {}")
            + "."
        )
    columns = {key: column for key, column in table.columns.items() if key != how.task}
    dropped = (*table.dropped, how.task) if how.task in table.columns else table.dropped
    return table._replace(columns=columns, name=name, number=number, dropped=dropped)


def files_of(path: Path, how: Reading) -> tuple[dict[str, Path], list[str]]:
    """Return the file of each task in a folder or pattern, none for a single source, and notes on other files."""
    ignored: list[Path] = []
    if "{task}" in str(path):
        named = _match_pattern(str(path))
    elif path.is_dir():
        named, ignored = _list_folder(path, how)
        if not named and (leaf_files(path) or is_partitioned(path)):
            return {}, []
        if named and are_parts([file for _, file in named], how):
            return {}, []
    elif path.exists():
        return {}, []
    else:
        raise ConfigError(f"{str(path)!r} cannot be read: there is no file of that name. Give one of {_ALLOWED}.")
    if not named:
        raise ConfigError(f"{str(path)!r} has no files of {_ALLOWED}.")
    files = {how.rules.clean(name): file for name, file in named}
    if len(files) < len(named):
        raise ConfigError(f"folder {str(path)!r} has two files that differ only in the suffix. Remove one.")
    listed = list_some([repr(file.name) for file in ignored], 5)
    return files, [f"other files of {str(path)!r} are not read: {listed}"] if ignored else []


def _match_pattern(pattern: str) -> list[tuple[str, Path]]:
    """Return the files that match a path with {task} in it, each with the text that stands for the task."""
    prefix, _, ending = pattern.partition("{task}")
    matches = glob.glob(f"{glob.escape(prefix)}*{glob.escape(ending)}")
    return [(file[len(prefix) : len(file) - len(ending)], Path(file)) for file in matches if _is_visible(Path(file))]


def _list_folder(folder: Path, how: Reading) -> tuple[list[tuple[str, Path]], list[Path]]:
    """Return the data files of a folder with the names of their tasks, and its other files."""
    visible = [file for file in sorted(folder.iterdir()) if _is_visible(file)]
    visible = [file for file in visible if stem(file).upper() not in how.rules.ignored_stems]
    tiers = how.rules.suffix_tiers
    files = next(filter(None, ([file for file in visible if suffix(file) in tier] for tier in tiers)), [])
    # A workbook gives way to a file of the same name that was exported from it.
    workbooks = {file for file in files if READERS[suffix(file)] is read_workbook}
    exported = {stem(file) for file in files if file not in workbooks}
    chosen = [file for file in files if file not in workbooks or stem(file) not in exported]
    return [(stem(file), file) for file in chosen], sorted({*visible} - {*chosen})


def _is_visible(file: Path) -> bool:
    """Return whether a file is none that systems and spreadsheets make for themselves."""
    return file.is_file() and not file.name.startswith((".", "~$"))
