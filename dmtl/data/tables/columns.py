"""One column as numbers or as names. A cell that is neither, or could be either of two, is refused with its place."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec
import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import GAPS, MARKED, NUMBERS, Kind, is_date, is_quantity, kind_of, plain
from dmtl._inputs.text import folded
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, Vec
from dmtl.data._disclosure import TableError
from dmtl.data.optional import optional_module
from dmtl.data.tables.table import Reading, Rules, Table, Text, shown

__all__ = [
    "MARKS",
    "Seen",
    "as_names",
    "as_numbers",
    "blank_cells",
    "check_distinct",
    "likeness",
    "seen",
    "without_gaps",
]

MARKS = {".": "point", ",": "comma"}


class Seen(msgspec.Struct, frozen=True, array_like=True):
    """How many cells of a column are of each kind. It holds no cell, and that of a whole is the sum of its parts'."""

    numbers: int = 0
    texts: int = 0
    truths: int = 0
    gaps: int = 0
    fractions: bool = False
    """whether a number is more than digits"""
    padded: bool = False
    marks: str = ""
    """the decimal marks that its numbers prove"""
    commas: bool = False
    """whether a number has a comma"""
    declared: bool = False
    """whether a file declares the column to be categories"""

    @property
    def is_empty(self) -> bool:
        """Whether no cell has a value."""
        return not (self.numbers or self.texts or self.truths)

    def __add__(self, other: Seen) -> Seen:
        return Seen(
            *(self.numbers + other.numbers, self.texts + other.texts, self.truths + other.truths),
            self.gaps + other.gaps,
            self.fractions or other.fractions,
            self.padded or other.padded,
            "".join(mark for mark in MARKS if mark in self.marks or mark in other.marks),
            self.commas or other.commas,
            self.declared or other.declared,
        )


def seen(table: Table, name: str, how: Reading) -> Seen:
    """Count the cells of a column."""
    column = table.columns[name]
    if not isinstance(column, Text):
        known = (numbers := _convert_typed(table, name, how))[~np.isnan(numbers)]
        if column.dtype.kind == "b":
            return Seen(truths=len(known))
        fractions = bool((known != np.rint(known)).any())
        return Seen(len(known), gaps=len(numbers) - len(known), fractions=fractions, marks="." if fractions else "")
    declared = how.onehot and name in table.categorical
    if how.is_exact(name) or declared:
        gaps = int(np.count_nonzero(column.where(("", *how.gaps).__contains__)))
        return Seen(texts=len(column) - gaps, gaps=gaps, declared=declared)
    count = np.bincount(column.kinds(how.gaps)[column.codes], minlength=len(Kind)).tolist()
    return Seen(
        numbers=sum(count[kind] for kind in NUMBERS),
        texts=count[Kind.TEXT] + count[Kind.ERROR],
        truths=count[Kind.TRUTH],
        gaps=sum(count[kind] for kind in GAPS),
        fractions=any(count[kind] for kind in MARKED),
        padded=bool(count[Kind.PADDED]),
        marks="".join(mark for mark, kind in ((".", Kind.POINT), (",", Kind.COMMA)) if count[kind]),
        commas=any(count[kind] for kind in MARKED) and any("," in value for value in column.values),
    )


def as_numbers(table: Table, name: str, how: Reading) -> Vec:
    """Return a column as numbers (m,), NaN where it has no value; raise ConfigError at a cell that is no number."""
    column = table.columns[name]
    if not isinstance(column, Text):
        return _convert_typed(table, name, how)
    kinds = column.kinds(how.gaps)
    if (kinds >= Kind.TEXT).any():
        raise _no_number(table, name, how, int((kinds >= Kind.TEXT)[column.codes].argmax()))
    mark = _mark(table, name, how, kinds)
    texts = [plain(value, kind, mark) for value, kind in zip(column.values, kinds.tolist(), strict=True)]
    if table.unit == "array":
        numbers = np.array(texts, np.float64)
    else:  # the parser of read_csv, whose last bit may differ from numpy's; a fraction keeps it from integers
        pandas = optional_module("file", "pandas", "pandas")
        numbers = np.array(pandas.to_numeric(np.array([*texts, "0.5"], object), errors="coerce")[:-1], np.float64)
        numbers[np.isnan(numbers) & np.isin(kinds, NUMBERS)] = np.inf  # beyond the range
    return without_gaps(numbers, how)[column.codes]


def _convert_typed(table: Table, name: str, how: Reading) -> Vec:
    column = table.columns[name]
    if column.ndim != 1:
        raise ConfigError(f"{table.at(name)} has {column.ndim} axes; it needs one, a value for each row.")
    if column.dtype.kind == "M" and len(column):
        way = "Convert it to a number, or leave it out" + advise("data.drop", (*how.drop, name), ": {}") + "."
        location = table.at(name, 0)
        raise TableError(f"{location} is {str(column[0])[:10]}, a date. " + way, f"{location} is a date. " + way)
    if column.dtype.kind not in "biufM":
        raise ConfigError(f"{table.at(name)} holds {column.dtype}, not numbers or text. Convert it.")
    return without_gaps(column.astype(np.float64, copy=False), how)


def without_gaps(numbers: Vec, how: Reading) -> Vec:
    """Return numbers with NaN for those that the user has declared to mean no value."""
    gaps = [float(plain(gap, kind, ".")) for gap in how.gaps if (kind := kind_of(gap)) in NUMBERS]
    return np.where(np.isin(numbers, gaps), np.nan, numbers) if gaps else numbers


def blank_cells(column: Any, rows: Mask) -> Any:
    """Return a column with gaps in these rows."""
    if not rows.any():
        return column
    if isinstance(column, Text):
        return Text([*column.values, ""], np.where(rows, len(column.values), column.codes))
    return np.where(rows, np.nan, column)


def _mark(table: Table, name: str, how: Reading, kinds: Any) -> str:
    """Return the decimal mark of the cells that allow both; raise ConfigError where the table leaves it open."""
    column = table.columns[name]
    proven = table.marks.get(name, "")
    if not how.decimal and Kind.COMMA in kinds:
        _check_one_mark(table, name, kinds[column.codes])
    ambiguous = column.of_kind(Kind.EITHER, how.gaps)
    if not ambiguous:
        return ""
    mark = proven if len(proven) == 1 else table.usual
    if not (mark or proven) and table.separator != ";" and all("." in cell for cell in ambiguous):
        mark = "."
    if mark and (how.decimal or table.expected in ("", mark)):
        return mark
    raise _ambiguous_number(table, name, int((kinds == Kind.EITHER)[column.codes].argmax()), bool(mark))


def _check_one_mark(table: Table, name: str, row_kinds: Any) -> None:
    """Raise ConfigError if a column has numbers with a decimal comma, and others have a point."""
    proven = table.marks.get(name, "")
    # Between commas, "1,2" in a table with decimal points is more likely a list than a number.
    if len(proven) > 1 or (proven == "," and table.separator == "," and len(table.marks[""]) > 1):
        points = row_kinds == Kind.POINT
        commas = row_kinds == Kind.COMMA
        row = int((points if 0 < points.sum() < commas.sum() else commas).argmax())
        advice = "and other numbers have another decimal mark. Correct it."
        if marks := _advise_marks():
            advice += " If both marks are meant, give " + marks + " for numbers such as 1,234."
        location = table.at(name, row)
        raise TableError(
            f"{location} is {shown(table.columns[name].cell(row))}, " + advice, f"{location} is a number, " + advice
        )


def _ambiguous_number(table: Table, name: str, row: int, unexpected_mark: bool) -> TableError:
    cell = table.columns[name].cell(row)
    reason = ""
    if unexpected_mark:
        reason = f" The data of the run had a decimal {MARKS[table.expected]}, and this file has not."
    marks = _advise_marks()
    advice = " Give " + marks + "." if marks else " Convert the column to numbers."
    return TableError(
        f"{table.at(name, row)} is {shown(cell)}, which is {plain(cell, Kind.EITHER, '.')} with a decimal point and "
        f"{plain(cell, Kind.EITHER, ',')} with a decimal comma.{reason}" + advice,
        f"{table.at(name, row)} leaves its decimal mark open." + advice,
    )


def _advise_marks() -> str:
    return advise("data.decimal", "point") + advise("data.decimal", "comma", " or {}")


def _no_number(table: Table, name: str, how: Reading, row: int) -> ConfigError:
    cell = table.columns[name].cell(row)
    gap_advice = ""
    if len(cell) <= 60 and '"' not in cell and (as_gap := _advise_gap(cell, how, " If it means no value, give {}")):
        gap_advice = as_gap + "."
    location = table.at(name, row)
    return TableError(
        f"{location} is {shown(cell)}" + _advise_on_text(table, name, how, cell, gap_advice),
        f"{location} is a text" + _advise_on_text(table, name, how, cell, ""),
    )


def _advise_gap(cell: str, how: Reading, phrase: str) -> str:
    gaps = advise("data.gaps", (*how.gaps, cell), phrase)
    return gaps if how.fill or how.features else gaps + advise("data.missing", "mean", ",{}")


def _advise_on_text(table: Table, name: str, how: Reading, cell: str, gap_advice: str) -> str:
    """Return the end of the message on a text in a column of numbers."""
    as_text = (*how.text, name)
    drop = "leave it out" + advise("data.drop", (*how.drop, name), ": {}") + "."
    if name in how.row_values:
        return ", which is no number. Correct it or remove the row."
    if how.features or how.stored:
        return ", and the run had numbers there. Correct it." + gap_advice
    if name in how.targets:
        as_classes = advise("data.text", as_text, " If the targets are classes, give {}.")
        return ", which is no number. Correct it." + gap_advice + as_classes
    if is_date(cell):  # As categories, dates would let each task learn its test days from the other tasks.
        return ", a date. Convert it to a number, or " + drop
    if seen(table, name, how._replace(rules=Rules(), text=())).numbers or kind_of(cell) == Kind.ERROR:
        as_categories = advise("data.text", as_text, " If all are categories, give {}.")
        return ", among numbers. Correct it." + gap_advice + as_categories + " Or " + drop
    if is_quantity(cell) or how.onehot:
        as_categories = advise("data.text", as_text, ", read it as categories: {}")
        return ", no plain number. Convert the column" + as_categories + ", or " + drop
    has_task = how.task in table.columns or table.name
    as_task = "" if has_task else advise("data.task", name, " If it names the tasks, give {}.")
    encode = advise("data.categories", "onehot", "Give {}") or "Encode it as numbers"
    return ": it holds text. " + encode + ", or " + drop + as_task


def as_names(table: Table, name: str, how: Reading) -> Text:
    """Return a column of categories or classes, empty where it has no value."""
    column = table.text(name)
    gaps = {*how.gaps}
    if not how.is_exact(name):
        gaps.update(column.of_kind(Kind.GAP), ("?", ".") if name in how.targets else ())
        if errors := column.of_kind(Kind.ERROR, gaps):
            raise TableError(
                f"{table.at(name, int(column.where(errors[0].__eq__).argmax()))} is {shown(errors[0])}, an error of a "
                "spreadsheet. Correct it" + _advise_gap(errors[0], how, ", or give {}") + "."
            )
    return column.mapped(lambda value: "" if value in gaps else value) if gaps & {*column.values} else column


def likeness(category: str) -> str | float:
    """Return what the spellings of a category have in common: spreadsheets turn 01 into 1, and frames 1 into 1.0."""
    kind = kind_of(category)
    return float(plain(category, kind, ".")) if kind in NUMBERS and len(category) < 16 else folded(category)


def check_distinct(
    table: Table, name: str, column: Text, names: Iterable[str], how: Reading, key: Callable[[str], Any] = likeness
) -> None:
    """Raise ConfigError where a column has one of several spellings among the ``names`` of all tables."""
    if how.is_exact(name):
        return
    spellings = dict[Any, list[str]]()
    for one in names:
        spellings.setdefault(key(one), []).append(one)
    doubled = {one: alike for alike in spellings.values() if len(alike) > 1 for one in alike}
    if own := [code for code, value in enumerate(column.values) if value in doubled]:
        rarest = min(own, key=np.bincount(column.codes).__getitem__)
        cell = column.values[rarest]
        other = next(one for one in doubled[cell] if one != cell)
        location = table.at(name, int((column.codes == rarest).argmax()))
        advice = "Spell them alike" + advise("data.text", (*how.text, name), ", or give {} if they differ") + "."
        raise TableError(
            f"{location} is {shown(cell)}, and other rows have {shown(other)}. " + advice,
            f"{location} differs from other rows only in its spelling. " + advice,
        )
