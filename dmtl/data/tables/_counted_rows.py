"""The rows that count. All others are left out before their cells can decide anything."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from dmtl._inputs.cells import GAPS, kind_of
from dmtl.core.types import Mask
from dmtl.data.tables._formula.expressions import list_columns
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import as_names, as_numbers, likeness
from dmtl.data.tables.table import Reading, Table, Text

__all__ = ["drop_uncounted_rows", "drop_unnamed_rows", "find_gaps"]


def drop_unnamed_rows(sources: Sources, tables: Sequence[Table], task: str) -> list[Table]:
    """Return the tables without rows that name no task, unless most name none, as below merged cells.

    Processes that divide a table each hold all its unnamed rows and some of the named ones, so they add up the latter.
    """

    def count_named(table: Table) -> tuple[int, int]:
        return table.number, int(table.text(task).where(bool).sum()) if task in table.columns else 0

    def drop_from(table: Table) -> Table:
        if task not in table.columns:
            return table
        named = table.text(task).where(bool)
        unnamed = int(np.count_nonzero(~named))
        if not 0 < unnamed < sum(count for number, count in counts if number == table.number):
            return table
        return table.only(named)._replace(notes=(*table.notes, f"rows without a task, which are left out: {unnamed}"))

    counts = sources.ask("rows with a task", tables, count_named, tuple[int, int])
    return [*map(drop_from, tables)]


def drop_uncounted_rows(sources: Sources, tables: Sequence[Table], how: Reading) -> tuple[list[Table], list[str]]:
    """Return the tables without rows of weight 0, and without those whose gap cannot be filled; and notes.

    Such a gap is in a weight, an exposure, an offset, a total, or the level within the task. All ranks call it.
    """
    formula = how.formula
    level = formula.level if formula else ""
    names = [*dict.fromkeys((*how.row_values, *list_columns(formula.offset if formula else "")))]

    def find_reasons(table: Table) -> dict[str, Mask]:
        reasons = {f"without a value of {name!r}": find_gaps(table, name, how, is_text=False) for name in names}
        if level:
            reasons[f"without a value of {level!r}"] = find_gaps(table, how.group, how, is_text=True)
        for name in filter(None, (how.row_weights, how.trials)):
            reasons[f"whose {name!r} is 0"] = _find_zeros(table, name, how)
        return reasons

    if not (names or level):
        return [*tables], []
    reasons = {id(table): find_reasons(table) for table in tables}

    def count(table: Table) -> dict[str, int]:
        return {reason: int(rows.sum()) for reason, rows in reasons[id(table)].items()}

    answers = sources.ask("rows that do not count", tables, count, dict[str, int])
    totals = {reason: sum(answer.get(reason, 0) for answer in answers) for reason in reasons[id(tables[0])]}
    notes = [f"rows {reason}, which are left out: {total}" for reason, total in totals.items() if total]
    return [table.only(~np.any([*reasons[id(table)].values()], axis=0)) for table in tables], notes


def find_gaps(table: Table, name: str, how: Reading, is_text: bool) -> Mask:
    """Return which rows have no value in a column of texts or of numbers, whatever its decimal mark is."""
    column = table.columns[name]
    if is_text:
        return ~as_names(table, name, how).where(bool)
    if isinstance(column, Text):
        return column.where(lambda cell: cell in how.gaps or kind_of(cell) in GAPS)
    return np.isnan(as_numbers(table, name, how))


def _find_zeros(table: Table, name: str, how: Reading) -> Mask:
    column = table.columns[name]
    if isinstance(column, Text):
        return column.where(lambda cell: likeness(cell) == 0 or cell.lower() == "false")
    zeros: Mask = as_numbers(table, name, how) == 0
    return zeros
