"""Excel workbooks. Each sheet is written as text and read as a text file is, with its titles and totals."""

from __future__ import annotations

import csv
import datetime
import re
import warnings
from functools import partial
from io import StringIO
from pathlib import Path
from typing import Any, NamedTuple

from dmtl._inputs.cells import Kind, kind_of
from dmtl._inputs.files import check_unpacked
from dmtl._inputs.text import tidy
from dmtl.core.errors import ConfigError, unknown
from dmtl.data.optional import optional_module
from dmtl.data.tables.delimited import parsed
from dmtl.data.tables.streams import check_archive
from dmtl.data.tables.table import Reading, Table, name_key, unreadable

__all__ = ["read_workbook"]

ROWS = 2**20
"""of a sheet of Excel"""
TOP = 40
"""rows among which the header is"""
_MERGED = re.compile(rb'mergeCell ref="([A-Z]{1,3})(\d{1,7}):\1(\d{1,7})"')


class _Sheet(NamedTuple):
    text: str
    top: list[set[str]]
    """the cells of its first rows, as names"""
    numbers: int
    """among them"""


def read_workbook(path: Path, how: Reading) -> list[Table]:
    """Return the sheets that have the wanted columns; if there are several, each is named as its task."""
    sheets, hidden = _sheets(path, how.sheet)
    if not sheets:
        raise ConfigError(f"{str(path)!r} has no rows.")
    wanted = {*map(name_key, how.wanted)}
    rows = [(sheet.numbers, row) for sheet in sheets.values() for row in sheet.top if row & wanted]
    # The header is the row with most of the wanted names, in the sheet with most numbers.
    header = max(
        rows, key=lambda pair: (pair[0] > 0, len(pair[1] & wanted), pair[0], len(pair[1])), default=(0, set())
    )[1]

    def is_header(row: set[str]) -> bool:
        # A sheet that lacks only the wanted column is a fault, and one that explains a column in each row is none.
        return 2 * len(row & header) > len(header) or (len(row & header) > 1 and bool(row & wanted))

    chosen = [name for name, sheet in sheets.items() if not header or any(map(is_header, sheet.top))]
    others = [*hidden, *(name for name in sheets if name not in chosen)]
    notes = [f"sheet {name!r} is hidden or has other columns, and is left out" for name in others]
    if len(chosen) > 1 and name_key(how.task) in header:
        notes.append(f"the rows of {len(chosen)} sheets are read as one table; sheet=NAME chooses one")
    tables = list[Table]()
    for name in chosen:
        empty = Table(str(path), "column", {}, tidy(name) * (len(chosen) > 1), f"sheet {name!r}")
        table = parsed(empty, partial(StringIO, sheets[name].text), how, ",")
        tables.append(table._replace(notes=(*table.notes, *notes), separator=""))
    return tables


def _sheets(path: Path, asked: str) -> tuple[dict[str, _Sheet], list[str]]:
    """Return the visible sheets that are not empty, and the names of the hidden ones."""
    openpyxl = optional_module("file", "openpyxl", "openpyxl", "formats")
    try:
        check_archive(path)
        with warnings.catch_warnings(), path.open("rb") as file:
            warnings.simplefilter("ignore")  # about styles and extensions, which hold no data
            book = openpyxl.load_workbook(file, read_only=True, data_only=True, keep_links=False)
            sheets = {sheet.title: sheet for sheet in book.worksheets}
            if asked and asked not in sheets:
                raise unknown(f"sheet of {str(path)!r}:", asked, sheets)
            hidden = [] if asked else [name for name, sheet in sheets.items() if sheet.sheet_state != "visible"]
            found = {name: _read(path, sheets[name]) for name in ([asked] if asked else sheets) if name not in hidden}
            return {name: sheet for name, sheet in found.items() if sheet.top}, hidden
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Save it again as .xlsx.") from error


def _read(path: Path, sheet: Any) -> _Sheet:
    file, top, size, cells, numbers = StringIO(), list[set[str]](), path.stat().st_size, 0, 0
    writer, merged, spanning = csv.writer(file, lineterminator="\n"), _merged(sheet), dict[int, tuple[int, str]]()
    sheet.reset_dimensions()  # some programs declare wrong ones
    for number, row in enumerate(sheet.iter_rows(values_only=True), 1):
        cells += len(row)
        if number > ROWS:
            raise ValueError(f"a sheet has more than {ROWS:,} rows")
        if row:
            check_unpacked(path, size, 8 * cells + file.tell())
        texts = [_cell(value) for value in row] if row.count(None) < len(row) else []
        if texts and len(top) < TOP:
            top.append({name_key(text) for text in texts if text})
            numbers += sum(isinstance(value, int | float) for value in row)
        spanning |= {column: (last, texts[column]) for column, last in merged.get(number, ()) if column < len(texts)}
        spanning = {column: span for column, span in spanning.items() if number <= span[0]}
        for column, (_, text) in spanning.items() if texts else ():
            texts += [""] * (column + 1 - len(texts))
            texts[column] = text
        if top:
            writer.writerow(texts)
    return _Sheet(file.getvalue(), top, numbers)


def _merged(sheet: Any) -> dict[int, list[tuple[int, int]]]:
    """Return, for the first row of cells that are merged downwards, their column and last row."""
    found, rest = dict[int, list[tuple[int, int]]](), b""
    with sheet._get_source() as source:  # openpyxl tells them only if it holds all cells of a sheet as objects
        while block := source.read(2**22):
            for column, first, last in _MERGED.findall(rest + block):
                number = sum((letter - 64) * 26**place for place, letter in enumerate(column[::-1]))  # A is 1, AA 27
                found.setdefault(int(first), []).append((number - 1, int(last)))
            rest = block[-64:]
    return found


def _cell(value: Any) -> str:
    if isinstance(value, datetime.datetime) and value.time() == datetime.time():
        value = value.date()
    text = "" if value is None else str(value)
    # The number 1.234 must not look like the text 1.234, which may be above a thousand.
    return f"{text}0" if isinstance(value, float) and kind_of(text) == Kind.EITHER else text
