"""Where the table is in a text file or a sheet: its separator, its header, and the lines around it that hold no data.

All of it follows from the first lines, or from the last rows, so every rank that reads the file finds the same.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from dmtl._inputs.cells import GAPS, NUMBERS, Kind, kind_of
from dmtl._inputs.files import CELL, COLUMNS
from dmtl._inputs.text import folded, tidy
from dmtl.data.tables.table import Reading, matched, name_key

__all__ = ["BLANKS", "SEPARATORS", "TOTALS", "Layout", "is_footer", "layout_of", "records_in"]

BLANKS = " "
"""the separator of columns between any number of blanks"""
SEPARATORS = ("\t", ";", ",", "|", BLANKS)
"""the first is taken where nothing else decides"""
_QUOTED = re.compile(r"""(?<![^\s;,|])"(?:[^"]++|"")*+"(?![^\s;,|])""")
"""a cell in quotation marks, between any of the separators"""
TOTALS = frozenset(
    ("total", "totals", "subtotal", "grandtotal", "sum", "summe", "gesamt", "average", "mean", "合计", "总计")
)


class Layout(NamedTuple):
    """The form of a table."""

    separator: str
    names: list[str]
    """of all columns; empty for one without a name"""
    header: list[str]
    """its cells as they are written"""
    start: int
    """lines before the first row"""
    first: int
    """rows between the header and that one"""
    kinds: list[set[Kind]]
    """of the cells of each column in the first rows"""
    notes: list[str]
    numbered: int
    """number of columns, if there is no header"""
    bare_gaps: bool = False
    """whether all texts have quotation marks, so that NA without them is a gap"""


class _Record(NamedTuple):
    start: int
    end: int
    """its lines"""
    cells: list[str]


def layout_of(path: str, lines: Sequence[str], how: Reading, separator: str = "") -> Layout:
    """Return the form of the table that begins with these lines; raise ValueError if they hold nothing."""
    lines, declared = _declared_separator(lines)
    separator, records = _split(path, lines, separator or declared)
    _repair_header(records, lines, separator)
    width = max(len(record.cells) for record in records)
    top, has_header = _top([record.cells for record in records], how)
    for record in records:
        record.cells.extend([""] * (width - len(record.cells)))
    notes = [f"lines above the table are left out: {top}"] if top else []
    if not has_header:
        names = _number_columns(records[top:])
        count = sum(map(bool, names))
        notes.append(f"there is no header: the columns are called 1 to {count}")
        start = records[top].start
        bare_gaps = how.bare_gaps and _quotes_all_texts([], lines[start:], separator)
        return Layout(
            separator, _spell(names, how), [], start, 0, _kinds(records[top:], width), notes, count, bare_gaps
        )
    header, *body = records[top:]
    names = _name_columns(header.cells, lines[header.start], how)
    start = header.end
    if _are_units([record.cells for record in body]):
        start = body.pop(0).end
        notes.append("the row of units below the header is left out")
    bare_gaps = how.bare_gaps and _quotes_all_texts(lines[header.start : header.end], lines[start:], separator)
    kinds = _kinds(body, width)
    return Layout(separator, _spell(names, how), [*header.cells], start, start - header.end, kinds, notes, 0, bare_gaps)


def _quotes_all_texts(header: Sequence[str], body: Sequence[str], separator: str) -> bool:
    """Return whether texts have quotation marks also where they need none, as R writes them; dates have none."""
    quoted = (match[0][1:-1] for match in _QUOTED.finditer("".join([*header, *body])))
    if not any(cell and not {*cell} & {separator, '"', "\n"} for cell in quoted):
        return False
    bare = {cell.strip() for cell in _QUOTED.sub("", "".join(body)).replace("\n", separator).split(separator)}
    return not any(cell[:1].isalpha() and kind_of(cell) == Kind.TEXT for cell in bare)


def _declared_separator(lines: Sequence[str]) -> tuple[Sequence[str], str]:
    """Return the lines without a first one such as ``sep=;``, and the separator that it names; empty for none."""
    declared = re.fullmatch(r'"?sep=(.)"?[,;\t]*\n?', lines[0], re.IGNORECASE) if lines else None
    return (["\n", *lines[1:]], declared[1]) if declared else (lines, "")


def _split(path: str, lines: Sequence[str], given: str) -> tuple[str, list[_Record]]:
    """Return the separator, which is the ``given`` one or else fits best, and the rows that are not empty."""
    separator = given or _guess_separator(path, "".join(lines))
    split = _records(path, lines, separator)
    COLUMNS.check(path, max((len(record.cells) for record in split), default=0))
    tidied = [record._replace(cells=[*map(tidy, record.cells)]) for record in split]
    records = [record for record in tidied if any(record.cells)]
    if not records:
        raise ValueError("it is empty")
    return separator, records


def _guess_separator(path: str, text: str) -> str:
    """Return the separator that fits best; what is inside quotation marks has no say."""
    text = _QUOTED.sub(lambda cell: "0" if kind_of(cell[0][1:-1].strip()) in NUMBERS else "x", text)
    candidates = [mark for mark in SEPARATORS if mark in ";," or mark in text]
    lines = text.split("\n")
    return max(candidates, key=lambda mark: _fit(_records(path, lines, mark), mark))


def _repair_header(records: Sequence[_Record], lines: Sequence[str], separator: str) -> None:
    """Give the headers of numpy and R as many cells as the rows below have."""
    for record in records if separator == BLANKS else ():
        if record.cells[0] == "#" and len(record.cells) == len(records[-1].cells) + 1:
            record.cells[:2] = [f"# {record.cells[1]}"]  # numpy begins a header with "# "
    header, *body = records
    numbered = (len(row.cells) == len(header.cells) + 1 and re.match(r'"\d+"[^"]', lines[row.start]) for row in body)
    if body and all(numbered) and lines[header.start].startswith('"'):
        header.cells.insert(0, "")  # R writes no name above the numbers of its rows


def _name_columns(header: Sequence[str], line: str, how: Reading) -> list[str]:
    """Return the names in a header, without those that pandas invents and without the mark of a comment."""
    names = [re.sub(r"^Unnamed: \d+$", "", name) for name in header]
    bare = names[0].lstrip("# ")
    is_comment = names[0].startswith("#") and line.startswith("# ")
    if is_comment and bare and " " not in bare and names[0] not in how.known:
        names[0] = bare
    return names


def _number_columns(body: Sequence[_Record]) -> list[str]:
    """Return the names 1, 2 .. up to the last column that has a cell, and empty names after it."""
    last = max(column for record in body for column, cell in enumerate(record.cells) if cell)
    return [str(column + 1) if column <= last else "" for column in range(len(body[0].cells))]


def _spell(names: Sequence[str], how: Reading) -> list[str]:
    """Return the names as the settings spell them."""
    spelling = matched(names, how.known)
    return [spelling.get(name, name) for name in names]


def _kinds(body: Sequence[_Record], width: int) -> list[set[Kind]]:
    return [{kind_of(record.cells[column]) for record in body} for column in range(width)]


def _records(path: str, lines: Sequence[str], separator: str) -> list[_Record]:
    if separator == BLANKS:
        lines = [line.replace("\t", BLANKS).strip() for line in lines]
    elif (most := max((line.count(separator) for line in lines), default=0)) > CELL.most:
        COLUMNS.check(path, most)  # before so many cells are made
    return [*records_in(lines, separator)]


def records_in(lines: Iterable[str], separator: str) -> Iterator[_Record]:
    """Yield the rows that are not empty."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True)
    start = 0
    before = csv.field_size_limit(2**31 - 1)
    try:
        for cells in reader:
            if any(cells):
                yield _Record(start, reader.line_num, cells)
            start = reader.line_num
    finally:
        csv.field_size_limit(before)


def _fit(records: Sequence[_Record], separator: str) -> tuple[int, float, bool]:
    """Return how well a separator divides lines: into rows of one length, and into numbers."""
    rows = [record.cells for record in records if not record.cells[0].startswith("#")]
    widths = Counter(map(len, rows))
    width = max(widths, key=lambda width: (widths[width], width), default=0)
    if width < 2:
        return 0, 0.0, separator == ","
    cells = [cell for row in rows[-5:] for cell in row[:50]]
    numbers = sum(kind_of(cell.strip()) in NUMBERS for cell in cells) / len(cells)
    if len(rows[0]) == 1 and width == 2 and all(kind_of(separator.join(row)) in NUMBERS for row in rows[1:]):
        return -1, 0.0, False  # one column of numbers with a decimal comma
    # Names and dates have blanks, so these must divide the header too.
    return widths[width] - (separator == BLANKS and len(rows[0]) != width), numbers, False


def _top(rows: Sequence[list[str]], how: Reading) -> tuple[int, bool]:
    """Return the first row of the table, and whether it is a header."""
    later = rows[len(rows) // 2 :]
    used = _used_columns(later)
    needed = used[1:] or used  # the first column may be an index

    def is_full(index: int) -> bool:
        return all(_at(rows[index], column) for column in needed)

    naming = _rows_with_wanted_names(rows, how)
    if how.header != "none" and (first := next(naming, None)) is not None:
        return next(filter(is_full, chain([first], naming)), first), True
    candidates = [index for index, row in enumerate(rows) if not re.match(r"# |```", row[0])] or [0]
    numeric = _numeric_columns(later, used)
    # A first row with gaps is not full, but it has numbers where the later ones do.
    top = next((index for index in candidates if is_full(index) or _has_numbers(rows[index], numeric)), candidates[0])
    return top, not _is_data(rows[top], rows[top + 1 :]) if how.header == "auto" else how.header == "first"


def _used_columns(rows: Sequence[Sequence[str]]) -> list[int]:
    """Return the columns that have a cell in at least half of the rows."""
    filled = Counter(column for row in rows for column, cell in enumerate(row) if cell)
    return sorted(column for column, count in filled.items() if 2 * count >= len(rows))


def _numeric_columns(rows: Sequence[Sequence[str]], columns: Sequence[int]) -> list[int]:
    return [column for column in columns if any(kind_of(_at(row, column)) in NUMBERS for row in rows)]


def _rows_with_wanted_names(rows: Sequence[Sequence[str]], how: Reading) -> Iterator[int]:
    """Return those of the first rows that name a wanted column; the number of a column is no such name."""
    names = {name for name in map(name_key, how.wanted[:50]) if not name.isdecimal() or int(name[:9]) > len(rows[-1])}
    return (index for index in range(min(40, len(rows))) if names and _names(rows, index, names))


def _at(row: Sequence[str], column: int) -> str:
    return row[column] if column < len(row) else ""


def _has_numbers(row: Sequence[str], columns: Sequence[int]) -> bool:
    kinds = [kind_of(_at(row, column)) for column in columns]
    return Kind.TEXT not in kinds and any(kind in NUMBERS for kind in kinds)


def _names(rows: Sequence[Sequence[str]], index: int, wanted: set[str]) -> bool:
    """Return whether a row has a wanted name that is no value of its column, as y is among the answers y and n."""
    row = rows[index]
    columns = [column for column, cell in enumerate(row) if {name_key(cell), name_key(cell.lstrip("# "))} & wanted]
    below = [other for other in rows[index + 1 :] if other != row] if columns else []
    if not columns or not _is_data(row, below):
        return bool(columns)
    if any(sum(map(bool, other)) >= sum(map(bool, row)) for other in rows[:index]):
        return False
    return any(all(_at(other, column) != row[column] for other in below) for column in columns)


def _is_data(row: Sequence[str], below: Sequence[Sequence[str]]) -> bool:
    """Return whether a row is like those below it."""
    cells = [cell for cell in row if cell]
    if _are_default_names(cells):
        return False
    alike = 0
    recurring = 0
    for column, cell in enumerate(row[:200]):
        others = [_at(other, column) for other in below[:20]]
        is_numeric = _are_mostly_numbers(others)
        if is_numeric and kind_of(cell) == Kind.TEXT:
            return False
        alike += kind_of(cell) in NUMBERS and (is_numeric or not below)
        recurring += bool(cell) and cell in others
    return bool(alike) or 2 * recurring > len(cells[:200])


def _are_default_names(cells: list[str]) -> bool:
    """Return whether cells count up from 0 or 1, as the columns of a frame without names do."""
    return len(cells) > 2 and any(cells == [*map(str, range(first, first + len(cells)))] for first in (0, 1))


def _are_mostly_numbers(cells: Sequence[str]) -> bool:
    kinds = [kind for kind in map(kind_of, cells) if kind not in GAPS]
    return 2 * sum(kind in NUMBERS for kind in kinds) > len(kinds)


def _are_units(rows: Sequence[Sequence[str]]) -> bool:
    """Return whether the first of some rows has units above the numbers of the others, and nothing else."""
    if len(rows) < 2 or len(rows[0]) < 2:
        return False
    units = list[str]()
    for column, cell in enumerate(rows[0]):
        if kind_of(cell) in (*NUMBERS, Kind.ERROR):
            return False
        if any(kind_of(row[column]) in NUMBERS for row in rows[1:6]):
            units.append(cell)
        elif cell not in ("", "-") and cell[0] not in "([" and not cell.lower().startswith("unit"):
            return False
    return any(unit == "-" or kind_of(unit) == Kind.TEXT for unit in units)


def is_footer(cells: Sequence[str]) -> bool:
    """Return whether a last row, whose first text no other row has, holds totals or a remark."""
    label, *others = [cell for cell in cells if cell]
    if folded(label).rstrip(":") in TOTALS:
        return all(kind_of(cell) != Kind.TEXT for cell in others)
    remark = kind_of(label) == Kind.TEXT and re.search(r"^[`#*]|[ :]" if len(cells) > 1 else "^```", label)
    return not others and label == cells[0] and bool(remark)
