"""Converting one column to numbers or to category names. An invalid or ambiguous cell is reported with its location.

A gap is a missing value. A number is ambiguous if its value depends on the decimal mark, as that of 1,234 does. A
``TableError`` has a second message that quotes no cell, which other ranks may see.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

import msgspec
import numpy as np

from dmtl.core.arrays import group_by
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, Vec
from dmtl.data.optional import import_optional_module
from dmtl.data.tables._vectors import measure_lists
from dmtl.data.tables.table import ReadOptions, Rules, Table, Text
from dmtl.disclosure.gate import TableError
from dmtl.inputs.advice import advise
from dmtl.inputs.cells import GAPS, MARKED, NUMBERS, Kind, classify_cell, is_date, is_quantity, to_float_text
from dmtl.inputs.text import fold_name, quote_cell

MARKS = {".": "point", ",": "comma"}


class Seen(msgspec.Struct, frozen=True, array_like=True):
    """The number of cells of each kind in a column, in which ``truths`` are Booleans and ``gaps`` are missing values.

    It holds no cell values, and the counts of a whole column are the sum of the counts of its parts. ``padded`` says
    whether a number has leading zeros.
    """

    numbers: int = 0
    texts: int = 0
    truths: int = 0
    gaps: int = 0
    fractions: bool = False
    """Whether some number is not written as a plain integer."""
    padded: bool = False
    marks: str = ""
    """The decimal marks that the column's unambiguous numbers use."""
    commas: bool = False
    """Whether some number contains a comma."""
    declared: bool = False
    """Whether a file declares the column to be categorical."""
    list_length: int = 0
    """The length of the lists of numbers that all cells with a value hold as text, or else 0."""

    @property
    def is_empty(self) -> bool:
        """Whether no cell has a value."""
        return not (self.numbers or self.texts or self.truths)

    def __add__(self, other: Seen) -> Seen:
        lengths = {part.list_length for part in (self, other) if not part.is_empty}
        return Seen(
            *(self.numbers + other.numbers, self.texts + other.texts, self.truths + other.truths),
            self.gaps + other.gaps,
            self.fractions or other.fractions,
            self.padded or other.padded,
            "".join(mark for mark in MARKS if mark in self.marks or mark in other.marks),
            self.commas or other.commas,
            self.declared or other.declared,
            lengths.pop() if len(lengths) == 1 else 0,
        )


def count_cells(table: Table, name: str, options: ReadOptions) -> Seen:
    """Return the number of numeric, text, Boolean and missing cells in a column."""
    column = table.columns[name]
    if not isinstance(column, Text):
        valid_numbers = (numbers := _convert_typed_column(table, name, options))[~np.isnan(numbers)]
        if column.dtype.kind == "b":
            return Seen(truths=len(valid_numbers))
        has_fractions = bool((valid_numbers != np.rint(valid_numbers)).any())
        return Seen(
            len(valid_numbers),
            gaps=len(numbers) - len(valid_numbers),
            fractions=has_fractions,
            marks="." if has_fractions else "",
        )
    is_declared = options.onehot and name in table.categorical
    if options.is_exact(name) or is_declared:
        gap_count = int(np.count_nonzero(column.match_rows(("", *options.gaps).__contains__)))
        return Seen(texts=len(column) - gap_count, gaps=gap_count, declared=is_declared)
    kind_counts = np.bincount(column.classify_values(options.gaps)[column.codes], minlength=len(Kind)).tolist()
    return Seen(
        numbers=sum(kind_counts[kind] for kind in NUMBERS),
        texts=kind_counts[Kind.TEXT] + kind_counts[Kind.ERROR],
        truths=kind_counts[Kind.TRUTH],
        gaps=sum(kind_counts[kind] for kind in GAPS),
        fractions=any(kind_counts[kind] for kind in MARKED),
        padded=bool(kind_counts[Kind.PADDED]),
        marks="".join(mark for mark, kind in ((".", Kind.POINT), (",", Kind.COMMA)) if kind_counts[kind]),
        commas=any(kind_counts[kind] for kind in MARKED) and any("," in value for value in column.values),
        list_length=measure_lists(table, name, options) if kind_counts[Kind.TEXT] else 0,
    )


def as_numbers(table: Table, name: str, options: ReadOptions) -> Vec:
    """Return a column as numbers (m,), with NaN for missing values; raise ConfigError at a non-numeric cell."""
    column = table.columns[name]
    if not isinstance(column, Text):
        return _convert_typed_column(table, name, options)
    kinds = column.classify_values(options.gaps)
    if (kinds >= Kind.TEXT).any():
        raise _make_non_numeric_error(table, name, options, int((kinds >= Kind.TEXT)[column.codes].argmax()))
    mark = _choose_decimal_mark(table, name, options, kinds)
    texts = [to_float_text(value, kind, mark) for value, kind in zip(column.values, kinds.tolist(), strict=True)]
    if table.unit == "array":
        numbers = np.array(texts, np.float64)
    else:  # This is the parser of read_csv, whose last bit may differ from NumPy's. The 0.5 forces floats.
        pandas = import_optional_module("file", "pandas", "pandas")
        numbers = np.array(pandas.to_numeric(np.array([*texts, "0.5"], object), errors="coerce")[:-1], np.float64)
        numbers[np.isnan(numbers) & np.isin(kinds, NUMBERS)] = np.inf  # These numbers overflow.
    return blank_gap_codes(numbers, options)[column.codes]


def _convert_typed_column(table: Table, name: str, options: ReadOptions) -> Vec:
    """Return a column that is not text as floats; raise ConfigError for dates and other non-numeric types."""
    column = table.columns[name]
    if column.ndim != 1:
        raise ConfigError(f"{table.locate(name)} has {column.ndim} axes; it needs one, a value for each row.")
    if column.dtype.kind == "M" and len(column):
        advice = "Convert it to a number, or leave it out" + advise("data.drop", (*options.drop, name), ": {}") + "."
        location = table.locate(name, 0)
        raise TableError(f"{location} is {str(column[0])[:10]}, a date. " + advice, f"{location} is a date. " + advice)
    if column.dtype.kind not in "biufM":
        raise ConfigError(f"{table.locate(name)} holds {column.dtype}, not numbers or text. Convert it.")
    return blank_gap_codes(column.astype(np.float64, copy=False), options)


def blank_gap_codes(numbers: Vec, options: ReadOptions) -> Vec:
    """Return the numbers with NaN in place of the values that the user has declared as missing."""
    gaps = [float(to_float_text(gap, kind, ".")) for gap in options.gaps if (kind := classify_cell(gap)) in NUMBERS]
    return np.where(np.isin(numbers, gaps), np.nan, numbers) if gaps else numbers


def blank_cells(column: Any, rows: Mask) -> Any:
    """Return a column with missing values in the rows of a mask."""
    if not rows.any():
        return column
    if isinstance(column, Text):
        return Text([*column.values, ""], np.where(rows, len(column.values), column.codes))
    return np.where(rows, np.nan, column)


def _choose_decimal_mark(table: Table, name: str, options: ReadOptions, kinds: Any) -> str:
    """Return the decimal mark for a column's ambiguous numbers, or an empty string if it has none.

    Raise ConfigError if the table does not settle the mark, mixes both marks, or has another one than the model
    expects. The setting ``decimal`` lifts the last two checks.
    """
    column = table.columns[name]
    column_marks = table.marks.get(name, "")
    if not options.decimal and Kind.COMMA in kinds:
        _check_one_mark(table, name, kinds[column.codes])
    ambiguous_cells = column.list_values_of_kind(Kind.EITHER, options.gaps)
    if not ambiguous_cells:
        return ""
    mark = column_marks if len(column_marks) == 1 else table.usual
    if not (mark or column_marks) and table.separator != ";" and all("." in cell for cell in ambiguous_cells):
        mark = "."
    if mark and (options.decimal or table.expected in ("", mark)):
        return mark
    raise _make_ambiguous_number_error(table, name, int((kinds == Kind.EITHER)[column.codes].argmax()), bool(mark))


def _check_one_mark(table: Table, name: str, row_kinds: Any) -> None:
    """Raise ConfigError if a column has numbers with a decimal comma while other numbers have a decimal point."""
    column_marks = table.marks.get(name, "")
    # In a comma-separated table with decimal points, "1,2" is more likely a list than a number.
    if len(column_marks) > 1 or (column_marks == "," and table.separator == "," and len(table.marks[""]) > 1):
        has_point = row_kinds == Kind.POINT
        has_comma = row_kinds == Kind.COMMA
        row = int((has_point if 0 < has_point.sum() < has_comma.sum() else has_comma).argmax())
        advice = "and other numbers have another decimal mark. Correct it."
        if marks_advice := _advise_marks():
            advice += " If both marks are meant, give " + marks_advice + " for numbers such as 1,234."
        location = table.locate(name, row)
        raise TableError(
            f"{location} is {quote_cell(table.columns[name].get_cell(row))}, " + advice,
            f"{location} is a number, " + advice,
        )


def _make_ambiguous_number_error(table: Table, name: str, row: int, is_mark_unexpected: bool) -> TableError:
    cell = table.columns[name].get_cell(row)
    reason = ""
    if is_mark_unexpected:
        reason = f" The data of the run had a decimal {MARKS[table.expected]}, and this file has not."
    marks_advice = _advise_marks()
    advice = " Give " + marks_advice + "." if marks_advice else " Convert the column to numbers."
    return TableError(
        f"{table.locate(name, row)} is {quote_cell(cell)}, which is {to_float_text(cell, Kind.EITHER, '.')} with a "
        f"decimal point and "
        f"{to_float_text(cell, Kind.EITHER, ',')} with a decimal comma.{reason}" + advice,
        f"{table.locate(name, row)} leaves its decimal mark open." + advice,
    )


def _advise_marks() -> str:
    return advise("data.decimal", "point") + advise("data.decimal", "comma", " or {}")


def _make_non_numeric_error(table: Table, name: str, options: ReadOptions, row: int) -> ConfigError:
    cell = table.columns[name].get_cell(row)
    gap_advice = ""
    if (
        len(cell) <= 60
        and '"' not in cell
        and (gap_hint := _advise_gap(cell, options, " If it means no value, give {}"))
    ):
        gap_advice = gap_hint + "."
    location = table.locate(name, row)
    return TableError(
        f"{location} is {quote_cell(cell)}" + _advise_on_text(table, name, options, cell, gap_advice),
        f"{location} is a text" + _advise_on_text(table, name, options, cell, ""),
    )


def _advise_gap(cell: str, options: ReadOptions, phrase: str) -> str:
    """Return advice on declaring a cell as a missing value, inserted into the template ``phrase``."""
    advice = advise("data.gaps", (*options.gaps, cell), phrase)
    return advice if options.fill or options.features else advice + advise("data.missing", "mean", ",{}")


def _advise_on_text(table: Table, name: str, options: ReadOptions, cell: str, gap_advice: str) -> str:
    """Return the end of the error message about a text in a numeric column."""
    text_columns = (*options.text, name)
    drop_advice = "leave it out" + advise("data.drop", (*options.drop, name), ": {}") + "."
    if name in options.row_values:
        return ", which is no number. Correct it or remove the row."
    if options.features or options.stored:
        return ", and the run had numbers there. Correct it." + gap_advice
    if name in options.targets:
        classes_advice = advise("data.text", text_columns, " If the targets are classes, give {}.")
        return ", which is no number. Correct it." + gap_advice + classes_advice
    if is_date(cell):  # As categories, dates would let each task learn its test days from the other tasks.
        return ", a date. Convert it to a number, or " + drop_advice
    if count_cells(table, name, options._replace(rules=Rules(), text=())).numbers or classify_cell(cell) == Kind.ERROR:
        categories_advice = advise("data.text", text_columns, " If all are categories, give {}.")
        return ", among numbers. Correct it." + gap_advice + categories_advice + " Or " + drop_advice
    if is_quantity(cell) or options.onehot:
        categories_advice = advise("data.text", text_columns, ", read it as categories: {}")
        return ", no plain number. Convert the column" + categories_advice + ", or " + drop_advice
    has_task = options.task in table.columns or table.name
    task_advice = "" if has_task else advise("data.task", name, " If it names the tasks, give {}.")
    encoding_advice = advise("data.categories", "onehot", "Give {}") or "Encode it as numbers"
    return ": it holds text. " + encoding_advice + ", or " + drop_advice + task_advice


def as_names(table: Table, name: str, options: ReadOptions) -> Text:
    """Return a column of categories or classes as text, with empty strings for missing values.

    Unless the column is taken literally, a spreadsheet error that is not declared as missing raises ConfigError.
    """
    column = table.get_text_column(name)
    gaps = {*options.gaps}
    if not options.is_exact(name):
        gaps.update(column.list_values_of_kind(Kind.GAP), ("?", ".") if name in options.targets else ())
        if errors := column.list_values_of_kind(Kind.ERROR, gaps):
            raise TableError(
                f"{table.locate(name, int(column.match_rows(errors[0].__eq__).argmax()))} is {quote_cell(errors[0])}, "
                f"an error of a "
                "spreadsheet. Correct it" + _advise_gap(errors[0], options, ", or give {}") + "."
            )
    return column.map_values(lambda value: "" if value in gaps else value) if gaps & {*column.values} else column


def normalise_category(category: str) -> str | float:
    """Return a key that is equal for all spellings of a category, such as 01, 1 and 1.0.

    Spreadsheets turn 01 into 1, and data frames turn 1 into 1.0.
    """
    kind = classify_cell(category)
    return float(to_float_text(category, kind, ".")) if kind in NUMBERS and len(category) < 16 else fold_name(category)


def check_consistent_spelling(
    table: Table,
    name: str,
    column: Text,
    names: Iterable[str],
    options: ReadOptions,
    key: Callable[[str], Any] = normalise_category,
    accepted: Collection[str] = (),
) -> None:
    """Raise ConfigError if a value of a column has several spellings among the ``names`` of all tables.

    Two names are spellings of one value if they have the same ``key``. The ``accepted`` spellings are not refused, and
    a column that is taken literally is not checked.
    """
    if options.is_exact(name):
        return
    spellings = group_by(names, key)
    variants_by_spelling = {
        spelling: variants for variants in spellings.values() if len(variants) > 1 for spelling in variants
    }
    refused_spellings = variants_by_spelling.keys() - accepted
    if conflicting_codes := [code for code, value in enumerate(column.values) if value in refused_spellings]:
        rarest_code = min(conflicting_codes, key=np.bincount(column.codes).__getitem__)
        cell = column.values[rarest_code]
        other_spelling = next(spelling for spelling in variants_by_spelling[cell] if spelling != cell)
        location = table.locate(name, int((column.codes == rarest_code).argmax()))
        advice = "Spell them alike" + advise("data.text", (*options.text, name), ", or give {} if they differ") + "."
        raise TableError(
            f"{location} is {quote_cell(cell)}, and other rows have {quote_cell(other_spelling)}. " + advice,
            f"{location} differs from other rows only in its spelling. " + advice,
        )
