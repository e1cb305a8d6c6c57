"""Data frames, whose columns have types of their own."""

from __future__ import annotations

from typing import Any

import numpy as np

from dmtl._inputs.files import CELL
from dmtl.core.errors import ConfigError
from dmtl.data.tables.table import Reading, Table, Text, shown

__all__ = ["frame_table"]


def frame_table(source: str, frame: Any, how: Reading) -> Table:
    """Return the columns of a frame of pandas; its index is one only if a setting or the run names it."""
    levels = [name for name in frame.index.names if name in how.known and name not in frame.columns]
    frame = frame.reset_index(levels) if levels and how.rules.reads_frame_metadata else frame
    clean = how.rules.clean
    names = [clean(str(name).strip()) for name in frame.columns]
    spellings = how.match_names(names, how.known)
    columns: dict[str, Any] = {}
    orders: dict[str, tuple[str, ...]] = {}
    notes: list[str] = []
    for name, (_, series) in zip(names, frame.items(), strict=True):
        if name == "Unnamed: 0":
            notes.append("the first column has no name and numbers the rows: it is left out")
        elif (name := spellings.get(name, name)) in columns:
            raise ConfigError(f"{source!r} has two columns with the name {shown(name)}. Rename one.")
        elif series.dtype.kind in "biuf" and not _has_truths_with_gaps(series, name, how):
            values = series.to_numpy()
            columns[name] = series.to_numpy(np.float64, na_value=np.nan) if values.dtype.kind == "O" else values
        elif series.dtype.kind == "M":
            columns[name] = series.dt.tz_localize(None).to_numpy("datetime64[s]")
        else:
            is_text = series.dtype.name in ("str", "string")
            codes, values = (series if is_text else series.map(str, na_action="ignore")).factorize()
            CELL.check(source, max(map(len, values), default=0))
            columns[name] = Text(["", *map(clean, values)], codes + 1)
            if series.dtype.name == "category":
                orders[name] = tuple(clean(str(level)) for level in series.cat.categories)
    # As in R, a formula takes the type of a column at its word: "1" and "2" are categories.
    texts = [name for name, column in columns.items() if how.formula and isinstance(column, Text)]
    codes = tuple(name for name in texts if all(value.isdecimal() for value in columns[name].values if value))
    return Table(source, "column", columns, notes=tuple(notes), categorical=codes, orders=orders)


def _has_truths_with_gaps(series: Any, name: str, how: Reading) -> bool:
    """Return whether a formula has a logical column that numpy could only hold as numbers."""
    return bool(how.formula and name not in how.targets and series.dtype.kind == "b" and series.hasnans)
