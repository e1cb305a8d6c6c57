"""Which columns hold categories, and the categories on which all tables agree."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec
import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import NUMBERS, is_quantity, kind_of
from dmtl._inputs.text import natural
from dmtl.data._disclosure import Gate, SharedError
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import Seen, as_names
from dmtl.data.tables.table import Reading, Table, Text

__all__ = ["CODES", "agree_on_categories", "are_quantities", "count_pooled_rows", "group_is_feature", "may_be_text"]

MOST_CATEGORIES = 20_000
"""More different texts than this are not categories."""
CODES = 20
"""More different numbers than this among texts are quantities, not codes."""
FEW = 0.05
"""The share of texts among numbers below which they are taken for mistakes."""


class _Levels(msgspec.Struct, frozen=True):
    """What a table tells of one column that may hold categories."""

    texts: list[str]
    quantities: bool = False
    """Whether it withholds texts, and with these the column holds amounts or dates."""


def may_be_text(count: Seen, how: Reading) -> bool:
    """Return whether a column is more likely one of names or codes than one of numbers with mistakes."""
    if count.texts >= how.rules.texts_per_number * count.numbers:
        return count.texts > 0
    many = count.texts >= max(2, FEW * (count.texts + count.numbers))
    return count.texts > 0 and not count.fractions and (count.padded or many)


def are_quantities(texts: set[str], count: Seen) -> bool:
    """Return whether the different texts of a column are too many numbers, amounts or dates to be categories."""
    if count.padded or count.declared:
        return False
    numbers = sum(kind_of(text) in NUMBERS for text in texts)
    if numbers > CODES and count.texts < 4 * count.numbers:
        return True
    many = len(texts) > CODES or (len(texts) > 5 and 2 * len(texts) > count.texts + count.numbers)
    return many and sum(map(is_quantity, texts)) >= 0.8 * len(texts)


def agree_on_categories(
    sources: Sources, tables: Sequence[Table], names: Sequence[str], counts: Mapping[str, Seen], how: Reading
) -> dict[str, tuple[str, ...]]:
    """Return the categories of those of the named columns that have some. All ranks call it."""

    def answer(table: Table) -> dict[str, _Levels]:
        textual = [name for name in names if isinstance(table.columns[name], Text)]
        return {name: _list_levels(as_names(table, name, how), counts[name], sources.gate) for name in textual}

    answers = sources.ask("categories", tables, answer, dict[str, _Levels]) if names else []
    categories = {}
    for name in names:
        levels = [columns[name] for columns in answers if name in columns]
        texts = {text for level in levels for text in level.texts} - {""}
        quantities = any(level.quantities for level in levels) or are_quantities(texts, counts[name])
        if quantities and not how.is_exact(name):
            continue
        if len(texts) > MOST_CATEGORIES:
            raise SharedError(
                f"{tables[0].at(name)} has more than {MOST_CATEGORIES:,} different texts. Leave it out"
                + advise("data.drop", (*how.drop, name), ": {}")
                + "."
            )
        categories[name] = tuple(sorted(texts, key=natural))
    return categories


def _list_levels(column: Text, count: Seen, gate: Gate) -> _Levels:
    frequent = gate.select_frequent(column.values, np.bincount(column.codes).tolist())
    quantities = len(frequent) < len(column.values) and are_quantities({*column.values} - {""}, count)
    return _Levels(sorted(frequent)[: MOST_CATEGORIES + 2], quantities)


def count_pooled_rows(
    sources: Sources,
    tables: Sequence[Table],
    categories: Mapping[str, Sequence[str]],
    counts: Mapping[str, Seen],
    how: Reading,
) -> dict[str, int]:
    """Return, for each column, the rows whose text no site may name; raise ConfigError if these are most rows."""
    if not (sources.gate.active and categories):
        return {}
    named = {name: {"", *texts} for name, texts in categories.items()}

    def answer(table: Table) -> dict[str, int]:
        return {name: int((~as_names(table, name, how).where(named[name].__contains__)).sum()) for name in named}

    answers = sources.ask("rare texts", tables, answer, dict[str, int])
    pooled = {name: sum(rows.get(name, 0) for rows in answers) for name in named}
    for name, rows in pooled.items():
        if 2 * rows > counts[name].texts + counts[name].numbers or not categories[name]:
            raise SharedError(
                f"most texts of the column {name!r} are in fewer than {sources.gate.min_count} rows of their site, so "
                "they may not leave it. Leave the column out"
                + advise("data.drop", (*how.drop, name), ": {}")
                + advise("data.min_count", None, ", or lower {}")
                + "."
            )
    return {name: rows for name, rows in pooled.items() if rows}


def group_is_feature(sources: Sources, tables: Sequence[Table], how: Reading) -> bool:
    """Return whether a column that no setting names is called group, and has too few values to split rows by.

    Such a column usually holds the arms of a trial. All ranks call it.
    """
    if how.group or not how.min_groups:
        return False

    def answer(table: Table) -> list[str]:
        if table.unit == "array" or "group" not in table.columns:
            return []
        values = sorted({*table.text("group").values} - {""})[: how.min_groups]
        # Groups may be patients, so a site tells only how many it has.
        return [*map(str, range(len(values)))] if sources.gate.active else values

    values = {value for values in sources.ask("groups", tables, answer, list[str]) for value in values}
    return 0 < len(values) < how.min_groups
