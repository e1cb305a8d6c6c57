"""One column as numbers or as names. A cell that is neither, or could be either of two, is refused with its place."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec
import numpy as np

from dmtl._inputs.cells import GAPS, MARKED, NUMBERS, Kind, is_quantity, kind_of, plain
from dmtl._inputs.text import folded
from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.data.optional import optional_module
from dmtl.data.tables.table import Reading, Table, Text, shown

__all__ = ["MARKS", "Seen", "as_names", "as_numbers", "check_distinct", "likeness", "seen", "setting", "without_gaps"]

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

    def __add__(self, other: Seen) -> Seen:
        return Seen(
            *(self.numbers + other.numbers, self.texts + other.texts, self.truths + other.truths),
            self.gaps + other.gaps,
            self.fractions or other.fractions,
            self.padded or other.padded,
            "".join(mark for mark in MARKS if mark in self.marks or mark in other.marks),
            self.commas or other.commas,
        )


def seen(table: Table, name: str, how: Reading) -> Seen:
    """Count the cells of a column."""
    column = table.columns[name]
    if not isinstance(column, Text):
        known = (numbers := _typed(table, name, how))[~np.isnan(numbers)]
        if column.dtype.kind == "b":
            return Seen(truths=len(known))
        fractions = bool((known != np.rint(known)).any())
        return Seen(len(known), gaps=len(numbers) - len(known), fractions=fractions, marks="." * fractions)
    if how.former or name in how.text:
        gaps = int(np.count_nonzero(column.where(("", *how.gaps).__contains__)))
        return Seen(texts=len(column) - gaps, gaps=gaps)
    count = np.bincount(column.kinds(how.gaps)[column.codes], minlength=len(Kind)).tolist()
    return Seen(
        numbers=sum(count[kind] for kind in NUMBERS),
        texts=count[Kind.TEXT] + count[Kind.ERROR],
        truths=count[Kind.TRUTH],
        gaps=sum(count[kind] for kind in GAPS),
        fractions=any(count[kind] for kind in MARKED),
        padded=bool(count[Kind.PADDED]),
        marks="." * bool(count[Kind.POINT]) + "," * bool(count[Kind.COMMA]),
        commas=any(count[kind] for kind in MARKED) and any("," in value for value in column.values),
    )


def as_numbers(table: Table, name: str, how: Reading) -> Vec:
    """Return a column as numbers (m,), NaN where it has no value; raise ConfigError at a cell that is no number."""
    column = table.columns[name]
    if not isinstance(column, Text):
        return _typed(table, name, how)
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


def _typed(table: Table, name: str, how: Reading) -> Vec:
    column = table.columns[name]
    if column.ndim != 1:
        raise ConfigError(f"{table.at(name)} has {column.ndim} axes; it needs one, a value for each row.")
    if column.dtype.kind == "M" and len(column):
        way = f"Convert it to a number, or leave it out: {setting('drop', how.drop, name)}."
        raise ConfigError(f"{table.at(name, 0)} is {str(column[0])[:10]}, a date. {way}")
    if column.dtype.kind not in "biufM":
        raise ConfigError(f"{table.at(name)} holds {column.dtype}, not numbers or text. Convert it.")
    return without_gaps(column.astype(np.float64, copy=False), how)


def without_gaps(numbers: Vec, how: Reading) -> Vec:
    """Return numbers with NaN for those that the user has declared to mean no value."""
    gaps = [float(plain(gap, kind, ".")) for gap in how.gaps if (kind := kind_of(gap)) in NUMBERS]
    return np.where(np.isin(numbers, gaps), np.nan, numbers) if gaps else numbers


def _mark(table: Table, name: str, how: Reading, kinds: Any) -> str:
    """Return the decimal mark of the cells that allow both; raise ConfigError where the table leaves it open."""
    column, own = table.columns[name], table.marks.get(name, "")
    # Between commas, "1,2" beside numbers with a point is more likely a list than a number.
    mixed = len(own) > 1 or (own == "," and table.separator == "," and len(table.marks[""]) > 1)
    if mixed and not how.decimal and Kind.COMMA in kinds:
        points, commas = (kinds[column.codes] == kind for kind in (Kind.POINT, Kind.COMMA))
        row = int((points if 0 < points.sum() < commas.sum() else commas).argmax())
        raise ConfigError(
            f"{table.at(name, row)} is {shown(column.cell(row))}, and other numbers have another decimal mark. "
            f"Correct it; if both marks are meant, give decimal=point or decimal=comma for numbers such as 1,234."
        )
    if not (either := column.of_kind(Kind.EITHER, how.gaps)):
        return ""
    point = not own and table.separator != ";" and all("." in cell for cell in either)  # usual where nothing tells
    mark = own if len(own) == 1 else table.usual or "." * point
    expected = "" if how.decimal else table.expected
    if mark and expected in ("", mark):
        return mark
    row = int((kinds == Kind.EITHER)[column.codes].argmax())
    cell = column.cell(row)
    why = f" The data of the run had a decimal {MARKS[expected]}, and this file has not." if mark else ""
    raise ConfigError(
        f"{table.at(name, row)} is {shown(cell)}, which is {plain(cell, Kind.EITHER, '.')} with decimal=point and "
        f"{plain(cell, Kind.EITHER, ',')} with decimal=comma.{why} Give one of the two."
    )


def setting(key: str, given: Sequence[str], *added: str) -> str:
    """Return a setting with more values, as it is typed."""
    value = "+".join(f"[{name}]" if "+" in name else name for name in (*given, *added))
    return f'{key}="{value}"' if "," in value or " " in value else f"{key}={value}"


def _no_number(table: Table, name: str, how: Reading, row: int) -> ConfigError:
    column = table.columns[name]
    cell, count = column.cell(row), seen(table, name, how._replace(former=False, text=()))
    start, text = f"{table.at(name, row)} is {shown(cell)}", setting("text", how.text, name)
    drop = f"leave it out: {setting('drop', how.drop, name)}"
    sayable = len(cell) <= 60 and '"' not in cell
    gap = f" If it means no value, give {setting('gaps', how.gaps, cell)}{',missing=mean' * (not how.fill)}." * sayable
    if how.features:
        return ConfigError(f"{start}, and the run had numbers there. Correct it.{gap.replace(',missing=mean', '')}")
    if name in how.targets:
        return ConfigError(f"{start}, which is no number. Correct it.{gap} If the targets are classes, give {text}.")
    if count.numbers or kind_of(cell) == Kind.ERROR:
        return ConfigError(f"{start}, among numbers. Correct it.{gap} If all are categories, give {text}. Or {drop}.")
    if is_quantity(cell) or how.onehot:
        return ConfigError(f"{start}, no plain number. Convert the column, read it as categories: {text}, or {drop}.")
    task = f" If it names the tasks, give task={name}." * (how.task not in table.columns and not table.name)
    return ConfigError(f"{start}: it holds text. Give categories=onehot, or {drop}.{task}")


def as_names(table: Table, name: str, how: Reading) -> Text:
    """Return a column of categories or classes, empty where it has no value."""
    column, exact = table.text(name), how.former or name in how.text
    gaps = {*how.gaps} if exact else {*how.gaps, *column.of_kind(Kind.GAP), *("?", ".") * (name in how.targets)}
    for error in () if exact else column.of_kind(Kind.ERROR, gaps):
        raise ConfigError(
            f"{table.at(name, int(column.where(error.__eq__).argmax()))} is {shown(error)}, an error of a spreadsheet. "
            f"Correct it, or give {setting('gaps', how.gaps, error)}{',missing=mean' * (not how.fill)}."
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
    if how.former or name in how.text:
        return
    spellings = dict[Any, list[str]]()
    for one in names:
        spellings.setdefault(key(one), []).append(one)
    doubled = {one: alike for alike in spellings.values() if len(alike) > 1 for one in alike}
    if own := [code for code, value in enumerate(column.values) if value in doubled]:
        rarest = min(own, key=np.bincount(column.codes).__getitem__)
        cell = column.values[rarest]
        other = next(one for one in doubled[cell] if one != cell)
        raise ConfigError(
            f"{table.at(name, int((column.codes == rarest).argmax()))} is {shown(cell)}, and other rows have "
            f"{shown(other)}. Spell them alike, or give {setting('text', how.text, name)} if they differ."
        )
