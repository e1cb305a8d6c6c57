"""The decimal marks of tables: what their numbers prove, and what holds for numbers such as 1,234."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from dmtl._inputs.cells import Kind
from dmtl.data.tables.columns import MARKS, Seen, seen
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import Reading, Table, Text

__all__ = ["assign_marks", "marks_by_separator", "proven_marks", "with_marks"]


def proven_marks(counts: Mapping[str, Seen], numeric: Collection[str]) -> dict[str, str]:
    """Return the decimal marks of each column of numbers, and under the empty name those of all."""
    by_column = {name: count.marks for name, count in counts.items() if name in numeric and count.marks}
    used = "".join(by_column.values())
    return by_column | {"": "".join(mark for mark in MARKS if mark in used)}


def marks_by_separator(files: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the one decimal mark of the files with each separator, or none; ``files`` are (separator, marks)."""
    marks: dict[str, str] = {}
    for separator, mark in files:
        if mark:
            consistent = mark in MARKS and marks.get(separator, mark) == mark
            marks[separator] = mark if consistent else ""
    return marks


def assign_marks(table: Table, proven: dict[str, str], marks: Mapping[str, str], given: str, only_file: bool) -> Table:
    """Return a table of a run with the marks that it proves, and the mark of its columns that prove none.

    ``marks`` are those of ``marks_by_separator``, and ``given`` is the setting. Where there are several files, the
    setting is only for those that prove no mark.
    """
    if proven[""] in MARKS and not (given and only_file):
        usual = proven[""]
    elif given:
        usual = given
    elif table.separator == ";" and not proven[""]:
        usual = marks.get(";", "")
    else:
        usual = ""
    return table._replace(marks=proven, usual=usual)


def with_marks(table: Table, schema: Schema, how: Reading) -> Table:
    """Return new rows with their decimal marks.

    Other rows may prove a mark that the schema leaves open, but never change a number that could be read alone.
    """
    numeric = [name for name in schema.columns if name not in schema.categories]
    numeric += [name for name in (schema.row_weights, schema.exposure) if name in table.columns]
    proven = proven_marks({name: seen(table, name, how) for name in numeric}, numeric)
    columns = [table.columns[name] for name in numeric]
    ambiguous = "".join(cell for column in columns if isinstance(column, Text) for cell in column.of_kind(Kind.EITHER))
    stored = schema.marks.get(table.separator, "")
    fallback = stored if schema.commas or "," not in ambiguous else ""
    usual = how.decimal or (proven[""] if proven[""] in MARKS else fallback)
    return table._replace(marks=proven, usual=usual, expected=_expected_mark(table.separator, schema, ambiguous))


def _expected_mark(separator: str, schema: Schema, ambiguous: str) -> str:
    if "." in ambiguous:
        return schema.marks.get(separator, "" if separator == ";" else ".")
    return schema.marks.get(separator, "") if schema.commas else ""
