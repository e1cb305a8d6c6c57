"""Files of Feather, Stata and SPSS, which their libraries read as a whole."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from dmtl._inputs.advice import advise
from dmtl._inputs.files import COLUMNS
from dmtl.core._observations import COUNT_LOSSES
from dmtl.data.optional import optional_module
from dmtl.data.tables.frames import frame_table
from dmtl.data.tables.streams import open_bytes
from dmtl.data.tables.table import Reading, Table, Text, unreadable

__all__ = ["read_feather", "read_spss", "read_stata"]


def read_feather(path: Path, how: Reading) -> list[Table]:
    """Read a file in the format of Arrow."""
    ipc = optional_module("file", "pyarrow", "pyarrow.ipc")
    try:
        names = how.spell_names(ipc.open_file(str(path)).schema.names)
        COLUMNS.check(path, len(names))
        unused = how.list_unused(names)
        options = ipc.IpcReadOptions(included_fields=[index for index, name in enumerate(names) if name not in unused])
        rows = ipc.open_file(str(path), options=options).read_all()
        return [frame_table(str(path), rows, how)._replace(dropped=unused)] if len(rows) else []
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Write it again as Feather of version 2.") from error


def read_stata(path: Path, how: Reading) -> list[Table]:
    """Read a file of Stata, in which . and .a to .z are gaps."""
    pandas = optional_module("file", "pandas", "pandas")
    try:
        with open_bytes(path) as file, pandas.read_stata(file, convert_categoricals=False, iterator=True) as reader:
            frame = reader.read()
            label_sets = reader.value_labels()
            # Columns may share a set of labels, and no public member says which one a column has.
            labels = {name: label_sets.get(key, {}) for name, key in zip(frame, reader._lbllist, strict=True)}
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Save it again in Stata.") from error
    return [_apply_labels(path, frame, labels, how)]


def read_spss(path: Path, how: Reading) -> list[Table]:
    """Read a file of SPSS, in which the values that a column declares as missing are gaps."""
    pyreadstat = optional_module("file", "pyreadstat", "pyreadstat", "formats")
    try:
        frame, metadata = pyreadstat.read_sav(str(path))
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Save it again in SPSS.") from error
    return [_apply_labels(path, frame, metadata.variable_value_labels, how)]


def _apply_labels(path: Path, frame: Any, labels: Mapping[str, Mapping[Any, str]], how: Reading) -> Table:
    """Return a table in which a column holds categories if all its values have labels, or if a setting says so."""
    numeric = {*how.row_values, *how.features, *(how.stored.columns if how.stored else ()), how.test or "test"}
    if how.stored or how.loss in ("least-squares", *COUNT_LOSSES):
        numeric.update(how.targets)
    names = how.spell_names(frame.columns)
    skipped = {*how.list_unused(names), *(numeric - how.as_text)}
    has_target = frame.loc[:, [name in how.targets for name in names]].notna().any(axis=1)
    notes = []
    for column, name in zip(frame.columns, names, strict=True):
        if name in skipped or not (label_of := labels.get(column)):
            continue
        series = frame[column].astype("category").cat.as_ordered()
        codes = series.cat.categories
        texts = dict(zip(codes, Text.of(codes.to_numpy()).values, strict=True))
        texts = {code: text for code, text in texts.items() if not {text, label_of.get(code)} & {"", *how.gaps}}
        if name in how.as_text or texts.keys() & {*series[has_target].unique()} <= label_of.keys():
            uses = Counter(label_of.values())
            for code in texts.keys() & label_of.keys():
                texts[code] = label_of[code] if uses[label_of[code]] == 1 else f"{label_of[code]} ({texts[code]})"
            frame[column] = series.cat.set_categories([*texts]).cat.rename_categories(texts)
            continue
        frame[column] = frame[column].where(series.isin([*texts]))
        if texts.keys() & label_of.keys():
            advice = advise("data.gaps", None, "; name those that mean no value in {}")
            notes.append(f"only some values of the column {name} have labels, so it keeps its codes" + advice)
    return frame_table(str(path), frame, how)._replace(notes=tuple(notes))
