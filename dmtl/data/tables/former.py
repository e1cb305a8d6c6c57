"""Tables as runs of formats 1 and 2 read them, so that these resume and predict: pandas guesses each file's types."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.data.tables.delimited import read_delimited
from dmtl.data.tables.frames import frame_table
from dmtl.data.tables.streams import open_text
from dmtl.data.tables.table import Reading, Rules, Table, Text, unreadable

__all__ = ["NO_NUMBER", "SUFFIXES", "FormerRules", "guessed_text", "read_guessed", "with_guessed_types"]

SUFFIXES = (".npz", ".csv", ".tsv", ".parquet", ".svm", ".libsvm")
NO_VALUE = (
    *("", " ", "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN", "<NA>", "N/A"),
    *("NA", "NULL", "NaN", "None", "n/a", "nan", "null"),
)
NO_NUMBER = ("", "?", ".", "-")
_COMMA = re.compile(r"[+-]?\d*,\d+([eE][+-]?\d+)?|\d+")
_THOUSANDS = re.compile(r"[+-]?\d{1,3}(,\d{3})+(\.\d+)?|[^,]*")


class FormerRules(Rules):
    """The rules of formats 1 and 2: names and cells are taken as they are spelt, and nothing doubtful is refused."""

    has_schema = False
    doubts_cells = False
    aligns_tables = False
    drops_empty_columns = False
    reads_frame_metadata = False
    reads_unchosen_tasks = False
    texts_per_number = 0
    texts_without_class = NO_NUMBER
    ignored_stems = ()
    suffix_tiers = (SUFFIXES,)

    def clean(self, text: str) -> str:
        return str(text)

    def match_names(self, names: Collection[str], wanted: Iterable[str]) -> dict[str, str]:
        return {}

    def choose_reader(self, usual: Callable[[Path, Reading], list[Table]]) -> Callable[[Path, Reading], list[Table]]:
        return read_guessed if usual is read_delimited else usual

    def convert_types(self, tables: list[Table], how: Reading) -> list[Table]:
        return with_guessed_types(tables, how)

    def prepare_categories(self, table: Table, name: str) -> Table:
        return table._replace(columns={name: guessed_text(table.columns[name])})


def read_guessed(path: Path, how: Reading) -> list[Table]:
    """Read a text file whose first line is its header and decides on the separator."""
    pandas = optional_module("file", "pandas", "pandas")
    text = {how.task, how.group} - {""}

    def frame(decimal: str) -> Any:
        with open_text(path, how.encoding) as file:
            return pandas.read_csv(
                file,
                sep=separator,
                decimal=decimal,
                converters=dict.fromkeys(text, str.strip),
                keep_default_na=False,
                na_values={name.strip(): NO_VALUE for name in names if name.strip() not in text},
                skipinitialspace=True,
                low_memory=False,
            )

    def has_commas(series: Any) -> bool:
        known = [] if series.dtype.kind in "biuf" else [*map(str, series.dropna())]
        return bool(known) and all(map(_COMMA.fullmatch, known))

    try:
        with open_text(path, how.encoding) as file:
            first = file.readline(2**24)
            second = file.readline(2**24)
        separator = max(",;\t|", key="".join(first.split('"')[::2]).count)
        if separator not in first and 1 < len(first.split()) == len(second.split()):
            separator = r"\s+"
        names = next(csv.reader([first], delimiter=separator), []) if len(separator) == 1 else first.split()
        rows = frame(".")
        if separator != "," and any(has_commas(rows[name]) for name in rows if name not in text):
            rows = frame(",")
        if not len(rows) or not isinstance(rows.index, pandas.RangeIndex):
            raise ValueError("it has no rows, or they are longer than its header")
    except (ValueError, csv.Error) as error:
        raise unreadable(repr(str(path)), error, "Write it again with a header and rows of equal length.") from error
    return [frame_table(str(path), rows, how)]


def with_guessed_types(tables: Sequence[Table], how: Reading) -> list[Table]:
    """Return tables in which a column of text is numbers if it can be in all of them, and else text in all of them."""
    columns = [dict(table.columns) for table in tables]
    names = {name for one in columns for name, column in one.items() if isinstance(column, Text)}
    for name in names - {how.task, how.group or "group", *how.names}:
        _guess_type(name, [one for one in columns if name in one])
    return [table._replace(columns=one) for table, one in zip(tables, columns, strict=True)]


def guessed_text(column: Any) -> Text:
    """Return a column of categories as text, in which 1.0 is not 1."""
    if isinstance(column, Text):
        return column
    return Text.of(column.astype(str)).mapped(lambda text: "" if text == "nan" else text)


def _guess_type(name: str, tables: Sequence[dict[str, Any]]) -> None:
    """Replace a column by numbers in all tables, or else by text in all."""
    texts = [one[name] if isinstance(one[name], Text) else Text.of(one[name].astype(str)) for one in tables]
    try:
        converted: list[Any] = [*map(_numbers, texts)]
    except ValueError:
        converted = texts
    for columns, column in zip(tables, converted, strict=True):
        columns[name] = column


def _numbers(text: Text) -> Any:
    if not all(map(_THOUSANDS.fullmatch, text.values)):
        raise ConfigError("a comma divides no thousands")
    return np.array([np.nan if value in NO_NUMBER else float(value.replace(",", "")) for value in text.values])[
        text.codes
    ]
