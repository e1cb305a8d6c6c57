"""The rows that count. All others are left out before their cells can decide anything."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import numpy as np

from dmtl._inputs.cells import GAPS
from dmtl.core.types import Mask
from dmtl.data.tables._formula.expressions import list_columns
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import as_names, as_numbers, likeness, seen
from dmtl.data.tables.table import Reading, Table, Text

__all__ = ["drop_uncounted_rows", "find_gaps"]


class _Counts(msgspec.Struct, frozen=True):
    """What a table tells of its rows. Processes that divide a table each hold all its rows without a task."""

    number: int
    named: int
    unnamed: int
    reasons: dict[str, int]
    has_texts: bool
    """Whether the target has texts, among which NA is a class and no gap."""
    without_target: tuple[int, int]
    """The rows that have no target if it holds numbers, and if it holds texts."""


def drop_uncounted_rows(sources: Sources, tables: Sequence[Table], how: Reading) -> tuple[list[Table], list[str]]:
    """Return the tables without the rows that the settings leave out, and notes on these. All ranks call it."""
    if not (how.fill or how.counted_rows or how.row_weights):
        return [*tables], []
    findings = {id(table): _find_rows(table, how) for table in tables}
    answers = sources.ask("rows that count", tables, lambda table: findings[id(table)][0], _Counts)
    has_texts = any(answer.has_texts for answer in answers)
    unnamed = sum({answer.number: answer.unnamed for answer in answers}.values())
    # If most rows name no task, as below merged cells, they stay and are refused.
    drops_unnamed = how.missing == "shrunk" and unnamed < sum(answer.named for answer in answers)
    totals = {"without a task": unnamed if drops_unnamed else 0}
    for reason in findings[id(tables[0])][0].reasons:
        totals[reason] = sum(answer.reasons.get(reason, 0) for answer in answers)
    totals["without a target" if len(how.targets) == 1 else "without any target"] = sum(
        answer.without_target[has_texts] for answer in answers
    )
    kept = []
    for table in tables:
        _, named, counted = findings[id(table)]
        kept.append(table.only(counted[has_texts] & (named | (not drops_unnamed))))
    notes = [f"rows {reason}, which are left out: {total}" for reason, total in totals.items() if total]
    if notes and how.revised:
        sources.check_tasks_remain(kept, how)
    return kept, notes


def _find_rows(table: Table, how: Reading) -> tuple[_Counts, Mask, list[Mask]]:
    """Return the counts, which rows have a task, and which count if the target holds numbers and if it holds texts."""
    rows = len(table.columns[how.targets[0]])
    named = table.text(how.task).where(bool) if how.task in table.columns else np.ones(rows, np.bool_)
    reasons = _find_reasons(table, how)
    usable = ~np.any([np.zeros(rows, np.bool_), *reasons.values()], axis=0)
    counted = [usable, usable]
    has_texts = False
    if how.fill and how.revised:
        targets = table._replace(columns={name: table.columns[name] for name in how.targets}).only(usable)
        texts = [name for name, column in targets.columns.items() if isinstance(column, Text)]
        has_texts = any(
            (how.stored and name in how.names) or seen(targets.only(named[usable]), name, how).texts for name in texts
        )
        counted = [usable.copy(), usable.copy()]
        for is_text, mask in zip((False, True), counted, strict=True):
            gaps = [find_gaps(targets, name, how, is_text and name in texts) for name in how.targets]
            mask[usable] = ~np.all(gaps, axis=0)
    of_numbers, of_texts = (int((named & usable & ~mask).sum()) for mask in counted)
    by_reason = {reason: int((mask & named).sum()) for reason, mask in reasons.items()}
    unnamed = int((~named).sum())
    counts = _Counts(table.number, rows - unnamed, unnamed, by_reason, has_texts, (of_numbers, of_texts))
    return counts, named, counted


def _find_reasons(table: Table, how: Reading) -> dict[str, Mask]:
    """Return the rows of weight 0, and those that lack a weight, an exposure, an offset, a total or their level."""
    reasons = {}
    if how.counted_rows:
        for name in (*how.row_values, *list_columns(how.formula.offset if how.formula else "")):
            reasons[f"without a value of {name!r}"] = find_gaps(table, name, how, is_text=False)
        if how.formula and how.formula.level:
            reasons[f"without a value of {how.formula.level!r}"] = find_gaps(table, how.group, how, is_text=True)
    for name in filter(None, (how.row_weights, how.trials) if how.counted_rows or how.revised else ()):
        reasons[f"whose {name!r} is 0"] = _find_zeros(table, name, how)
    return reasons


def find_gaps(table: Table, name: str, how: Reading, is_text: bool) -> Mask:
    """Return which rows have no value in a column of texts or of numbers, whatever its decimal mark is."""
    column = table.columns[name]
    if is_text:
        return ~as_names(table, name, how).where(bool)
    if isinstance(column, Text):
        return np.isin(column.kinds(how.gaps), GAPS)[column.codes]
    return np.isnan(as_numbers(table, name, how))


def _find_zeros(table: Table, name: str, how: Reading) -> Mask:
    column = table.columns[name]
    if isinstance(column, Text):
        return column.where(lambda cell: likeness(cell) == 0 or cell.lower() == "false")
    zeros: Mask = as_numbers(table, name, how) == 0
    return zeros
