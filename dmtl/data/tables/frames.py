"""Tables whose columns have types of their own: Parquet files and data frames."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from dmtl._inputs.files import CELL, COLUMNS, check_unpacked
from dmtl._inputs.text import tidy
from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.data.tables.table import Reading, Table, Text, joined, shown, unreadable

__all__ = ["frame_table", "read_parquet"]

CHUNK = 2**16
"""rows that are read at a time"""


def read_parquet(path: Path, how: Reading) -> list[Table]:
    """Read a Parquet file, some rows at a time."""
    optional_module("file", "pandas", "pandas")
    parquet = optional_module("file", "pyarrow", "pyarrow.parquet")
    parts, start = list[Table](), 0
    try:
        with parquet.ParquetFile(path) as file:
            facts, names = file.metadata, file.schema_arrow.names
            COLUMNS.check(path, facts.num_columns)
            groups = sum(facts.row_group(number).total_byte_size for number in range(facts.num_row_groups))
            check_unpacked(path, path.stat().st_size, max(groups, facts.num_rows * facts.num_columns))
            dropped = tuple(name for name in names if name in how.drop)
            for batch in file.iter_batches(CHUNK, columns=[name for name in names if name not in dropped]):
                part = frame_table(str(path), batch.to_pandas(), how)
                parts.append(part._replace(lines=np.arange(start, start := start + batch.num_rows)).kept(how))
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Write it again.") from error
    if not start:
        raise ConfigError(f"{str(path)!r} has no rows.")
    columns = {name: joined([part.columns[name] for part in parts]) for name in parts[0].columns}
    return [parts[0]._replace(columns=columns, lines=joined([part.lines for part in parts]), dropped=dropped)]


def frame_table(place: str, frame: Any, how: Reading) -> Table:
    """Return the columns of a frame of pandas; its index is one only if a setting or the run names it."""
    levels = [name for name in frame.index.names if name in how.known and name not in frame.columns]
    frame = frame.reset_index(levels) if levels and not how.former else frame
    clean = str if how.former else tidy
    names = [clean(str(name).strip()) for name in frame.columns]
    new, columns, notes = how.match_names(names, how.known), dict[str, Any](), list[str]()
    for name, (_, series) in zip(names, frame.items(), strict=True):
        if name == "Unnamed: 0":
            notes.append("the first column has no name and numbers the rows: it is left out")
        elif (name := new.get(name, name)) in columns:
            raise ConfigError(f"{place!r} has two columns with the name {shown(name)}. Rename one.")
        elif series.dtype.kind in "biuf":
            values = series.to_numpy()
            columns[name] = series.to_numpy(np.float64, na_value=np.nan) if values.dtype.kind == "O" else values
        elif series.dtype.kind == "M":
            columns[name] = series.dt.tz_localize(None).to_numpy("datetime64[s]")
        else:
            codes, values = series.map(str, na_action="ignore").factorize()
            CELL.check(place, max(map(len, values), default=0))
            columns[name] = Text(["", *map(clean, values)], codes + 1)
    return Table(place, "column", columns, notes=tuple(notes))
