"""Parquet files, and tables in folders: ``visits/part-0.parquet``, ``visits/clinic=north/part-0.parquet``."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import NUMBERS
from dmtl._inputs.files import COLUMNS, check_unpacked
from dmtl._inputs.text import name_order, tidy
from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.data.tables.frames import frame_table
from dmtl.data.tables.streams import check_file
from dmtl.data.tables.table import Reading, Table, Text, joined, name_key, shown, unreadable

__all__ = ["are_parts", "concatenate_tables", "count_mixed_bytes", "is_partitioned", "read_parquet", "read_partitioned"]

_BATCH_ROWS = 2**16
"""rows that are read at a time"""
_BUFFER_BYTES = 2**20
"""bytes of a column that are read at a time; without a buffer, Arrow loads a whole row group"""
_SHIFT_ROWS = 2**19
"""rows by which the end of a share may move to that of a row group; Arrow's groups have twice as many"""
_NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"
"""the name that writers give to a missing value of a partition column"""
_DASK_INDEX = "__null_dask_index__"
"""the name under which Dask stores the numbers of the rows"""
_PART = re.compile(r"(part[-._]|data_)\d.*\.parquet")
"""the names that Spark, Dask, Arrow and DuckDB give to the files of one table"""


def read_parquet(path: Path, how: Reading) -> list[Table]:
    """Read a Parquet file."""
    table = _read_file(path, how)
    if table is None and not how.share:
        raise ConfigError(f"{str(path)!r} has no rows.")
    return [table] if table else []


def is_partitioned(folder: Path) -> bool:
    """Return whether a folder has Parquet files in subfolders that are named COLUMN=VALUE."""
    return next(_list_partitions(folder, {}), None) is not None


def are_parts(files: Sequence[Path], how: Reading) -> bool:
    """Return whether the files of a folder are one table: they are named as parts, and a column names the tasks.

    Parts that each hold another single task remain files of tasks, whose names stored runs have.
    """
    if how.former or how.task in how.drop or not all(_PART.fullmatch(file.name) for file in files):
        return False
    seen = set[str]()
    for file in files:
        check_file(file)
        table = _read_file(file, how._replace(keep=None, only=(how.task,)))
        if table is None:  # Spark writes empty parts.
            continue
        if how.task not in table.columns:
            return False
        tasks = table.text(how.task).values
        if len(tasks) > 1 or tasks[0] in seen:
            return True
        seen.add(tasks[0])
    return 0 < len(seen) < len(files)


def count_mixed_bytes(folder: Path, how: Reading) -> int:
    """Return the size of the parts of a table; 0 if they are partitioned by task."""
    parts = _list_parts(folder)
    is_by_task = any(name_key(name) == name_key(how.task) for _, partition in parts for name in partition)
    return 0 if is_by_task else sum(path.stat().st_size for path, _ in parts)


def read_partitioned(folder: Path, how: Reading) -> list[Table]:
    """Read the parts of a table, with their partitions as columns; no partition of an unwanted task is opened."""
    tables = []
    parts = _list_parts(folder)
    shares = _divide_share([path for path, _ in parts], how.share) if how.share else [None] * len(parts)
    for number, ((path, partition), share) in enumerate(zip(parts, shares, strict=True), 1):
        if share and share[0] == share[1]:
            continue
        task = next((value for name, value in partition.items() if name_key(name) == name_key(how.task)), None)
        if how.keep and task is not None and not how.keep(task):
            continue
        check_file(path)
        table = _read_file(path, how._replace(share=share))
        if table is None:  # Spark writes empty parts.
            continue
        if how.keep and partition and task is None and how.task not in table.columns:
            name = next(iter(partition))
            raise ConfigError(
                f"{str(folder)!r} has no column {how.task!r}, and is partitioned by {shown(name)}. "
                + advise("data.task", "NAME", "Name the column of tasks with {}.")
            )
        assert table.lines is not None
        columns = {name: Text.repeated(value, len(table.lines)) for name, value in partition.items()}
        tables.append(table._replace(columns={**columns, **table.columns}, number=number))
    return tables


def concatenate_tables(tables: list[Table]) -> Table:
    """Return the rows of tables one below the other, under the name of the first; they must have the same columns."""
    first = tables[0]
    for table in tables:
        if table.columns.keys() != first.columns.keys():
            raise ConfigError(f"{table.place} has other columns than {first.place}. Make them alike.")
    columns = {name: joined([table.columns[name] for table in tables]) for name in first.columns}
    return first._replace(columns=columns, lines=joined([table.lines for table in tables]))


def _list_parts(folder: Path) -> list[tuple[Path, Mapping[str, str]]]:
    """Return the files of a table in order, each with its partition."""
    paths = sorted(folder.iterdir(), key=lambda path: name_order(path.name))
    return [*_list_partitions(folder, {})] or [(path, {}) for path in paths if _PART.fullmatch(path.name)]


def _divide_share(paths: Sequence[Path], share: tuple[float, float]) -> Sequence[tuple[float, float] | None]:
    """Return the share of each file that a share of all their bytes covers."""
    sizes = np.array([max(path.stat().st_size, 1) for path in paths])
    starts = sizes.cumsum() - sizes
    firsts, lasts = (np.clip((fraction * sizes.sum() - starts) / sizes, 0, 1).tolist() for fraction in share)
    return [*zip(firsts, lasts, strict=True)]


def _find_boundary(fraction: float, starts: NDArray[np.int64]) -> int:
    """Return the row at a fraction of a file, or the nearby start of a row group, which is then read only once."""
    row = round(fraction * int(starts[-1]))
    nearest = int(starts[np.abs(starts - row).argmin()])
    return nearest if abs(nearest - row) <= _SHIFT_ROWS else row


def _list_partitions(folder: Path, partition: Mapping[str, str]) -> Iterator[tuple[Path, Mapping[str, str]]]:
    """Yield each Parquet file below ``folder``, in order, and the values of the columns that its path names."""
    for path in sorted(folder.iterdir(), key=lambda path: name_order(path.name)):
        name, equals, value = path.name.partition("=")
        if path.name.startswith((".", "_")) and not equals:
            continue
        column = tidy(unquote(name))
        if equals and column and column not in partition and path.is_dir():
            cell = "" if value == _NULL_PARTITION else tidy(unquote(value))
            yield from _list_partitions(path, {**partition, column: cell})
        elif partition and path.suffix.lower() == ".parquet" and path.is_file():
            yield path, partition


def _read_file(path: Path, how: Reading) -> Table | None:
    """Return the rows of the wanted tasks, read in batches; None if the file, or the share, has no rows at all."""
    optional_module("file", "pandas", "pandas")
    parquet = optional_module("file", "pyarrow", "pyarrow.parquet")
    batches = []
    try:
        with parquet.ParquetFile(path, pre_buffer=False, buffer_size=_BUFFER_BYTES) as file:
            _check_size(path, file.metadata)
            sizes = [file.metadata.row_group(number).num_rows for number in range(file.num_row_groups)]
            starts = np.cumsum([0, *sizes])
            first, end = (_find_boundary(fraction, starts) for fraction in how.share or (0, 1))
            if first == end:
                return None
            names = file.schema_arrow.names
            dropped = tuple(name for name in names if name in how.drop)
            wanted = [name for name in names if name not in dropped]
            task = _find_task_column(wanted, how)
            categorical = _list_categorical(file.schema_arrow) if how.rules.reads_frame_metadata else []
            # The first batch gives the order of the categories, so it must be complete.
            reach = max(end, _BATCH_ROWS) if not first and _has_categories(file, wanted, how) else end
            groups = np.flatnonzero((starts[1:] > first) & (starts[:-1] < reach))
            if task and how.only == (how.task,):
                wanted = task
            elif task and how.keep and len(sizes) > 1:
                groups = _choose_row_groups(path, file, wanted, sizes, how)
            for batch, lines in _read_batches(file, groups, starts, wanted, range(first, end)):
                # Parquet stores categories that are numbers as plain numbers.
                frame = batch.to_pandas()
                frame = frame.assign(**{name: _as_categories(frame[name]) for name in categorical if name in frame})
                table = frame_table(str(path), frame, how)
                batches.append(table._replace(lines=lines).only((lines >= first) & (lines < end)).kept(how))
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Write it again.") from error
    table = concatenate_tables(batches)._replace(dropped=dropped)
    if not how.rules.reads_frame_metadata:
        return table
    table = table._replace(categorical=_find_codes(table, frame, how))
    return table._replace(notes=(*table.notes, *_describe_columns(table, frame, names, how)))


def _read_batches(
    file: Any, groups: NDArray[Any], starts: NDArray[np.int64], columns: list[str], rows: range
) -> Iterator[tuple[Any, NDArray[np.int64]]]:
    """Yield those batches of the row groups that have some of the ``rows``, each with the numbers of its rows."""
    if not len(groups):
        yield file.read_row_groups([], columns), np.arange(0)
        return
    ends = np.diff(starts)[groups].cumsum()
    skipped = starts[groups + 1] - ends
    position = 0
    for batch in file.iter_batches(_BATCH_ROWS, row_groups=groups.tolist(), columns=columns):
        lines = np.arange(position, position + batch.num_rows)
        lines += skipped[np.searchsorted(ends, lines, side="right")]
        position += batch.num_rows
        if (lines >= rows.start).any():
            yield batch, lines
        if (lines >= rows.stop - 1).any():
            return


def _has_categories(file: Any, wanted: Sequence[str], how: Reading) -> bool:
    """Return whether a wanted column other than that of the tasks is stored as categories."""
    dictionaries = [field.name for field in file.schema_arrow if "dictionary" in str(field.type)]
    names = {*_list_categorical(file.schema_arrow), *dictionaries}
    return bool(names.intersection(wanted).difference(_find_task_column(wanted, how)))


def _find_task_column(names: Sequence[str], how: Reading) -> list[str]:
    """Return the stored names of the task column: none, or one unless the file is wrong."""
    cleaned = {name: how.rules.clean(name.strip()) for name in names}
    spellings = how.match_names([*cleaned.values()], how.known)
    return [name for name, clean in cleaned.items() if spellings.get(clean, clean) == how.task]


def _choose_row_groups(
    path: Path, file: Any, wanted: Sequence[str], sizes: Sequence[int], how: Reading
) -> NDArray[Any]:
    """Return the row groups with rows of the wanted tasks, and those that decide how a column is read."""
    own = _read_file(path, how._replace(only=(how.task,)))
    assert own is not None
    group_of_row = np.arange(len(sizes)).repeat(sizes)
    groups = [group_of_row[own.lines]]
    if _has_categories(file, wanted, how):
        groups.append(group_of_row[:_BATCH_ROWS])  # The first batch gives the order of the categories.
    truths = [field.name for field in file.schema_arrow if str(field.type) == "bool" and field.name in wanted]
    if truths and any(column.null_count for column in file.read(truths).columns):
        groups.append(group_of_row)  # A gap anywhere makes the whole column text.
    return np.flatnonzero(np.bincount(np.concatenate(groups)))


def _check_size(path: Path, metadata: Any) -> None:
    COLUMNS.check(path, metadata.num_columns)
    declared = sum(metadata.row_group(number).total_byte_size for number in range(metadata.num_row_groups))
    check_unpacked(path, path.stat().st_size, max(declared, metadata.num_rows * metadata.num_columns))


def _list_categorical(schema: Any) -> list[str]:
    """Return the columns that pandas has written as categories."""
    columns = (schema.pandas_metadata or {}).get("columns", ())
    return [column["name"] for column in columns if column.get("pandas_type") == "categorical"]


def _as_categories(series: Any) -> Any:
    """Return a column of whole numbers as categories, and any other as it is."""
    if series.dtype.kind not in "iuf" or (series.dropna() % 1 != 0).any():
        return series
    return series.astype("Int64").astype("string").astype("category")


def _find_codes(table: Table, frame: Any, how: Reading) -> tuple[str, ...]:
    """Return the features that are stored as categories, and whose cells would be read as numbers."""
    has_role = {*map(name_key, how.known)}
    names = [tidy(str(name)) for name, dtype in frame.dtypes.items() if dtype.name == "category"]
    features = [name for name in names if name in table.columns and name_key(name) not in has_role]
    return tuple(name for name in features if np.isin(table.text(name).kinds(), NUMBERS).any())


def _describe_columns(table: Table, frame: Any, stored_names: list[str], how: Reading) -> Iterator[str]:
    """Yield notes on a stored index that is left out, and on categories that are read as numbers."""
    present = {*map(name_key, table.columns)}
    for name in frame.index.names:
        if name in stored_names and name_key(name) not in (*present, name_key(_DASK_INDEX)):
            yield f"the stored index {name!r} is left out; write the frame with reset_index() to make it a feature"
    for name in () if how.onehot else table.categorical:
        yield f"the column {name!r} is stored as categories and read as numbers; categories=onehot keeps them"
