"""Decides the schema for the tables of all ranks, without moving a row.

Theory of operation
-------------------
There are two questions. To the first, each table answers with counts: how many cells of each column are numbers, texts
and gaps. The sums say which columns may be categories. To the second, it answers with the different texts of those
columns alone, as far as the gate allows. Sums and unions do not depend on how rows are divided among tables and ranks,
and one process asks its own tables the same questions, so all ways to run reach the same schema. A run that continues
another takes columns and categories from the stored schema, and does not ask the second question.

Nothing here refuses a cell. A column of doubtful type is declared to hold numbers, and the rank that has the first text
in it names that cell when it makes its features.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from dmtl._inputs.advice import advise
from dmtl._inputs.text import visible
from dmtl.data._disclosure import SharedError
from dmtl.data.sparse import is_sparse
from dmtl.data.tables._categories import (
    agree_on_categories,
    are_quantities,
    count_pooled_rows,
    group_is_feature,
    may_be_text,
)
from dmtl.data.tables._labels.agreement import Declarations, declare, find_labelled_columns, merge_codebooks
from dmtl.data.tables._marks import assign_marks, marks_by_separator, proven_marks, with_marks
from dmtl.data.tables._notes import describe_schema, list_names
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import Seen, likeness, seen
from dmtl.data.tables.features import feature_array
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import NONE, Reading, Table, Text, shown

__all__ = ["Agreed", "Sources", "agreed", "are_quantities", "may_be_text", "with_marks"]


class _Survey(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer of a table to the first question."""

    place: str
    number: int
    separator: str
    columns: dict[str, Seen]
    dropped: tuple[str, ...]
    width: int
    """The width of its array of features; -1 if it has columns."""
    sparse: bool
    numbered: int
    notes: tuple[str, ...]
    is_sheet: bool
    bare_gaps: bool = False
    declarations: Declarations | None = None


class Agreed(NamedTuple):
    """The schema, and the tables of this process with its names and decimal marks."""

    schema: Schema
    tables: list[Table]
    counts: Mapping[str, Seen]
    """The cells of each column in all tables."""
    notes: list[str]
    column_notes: Sequence[str] = ()
    """Those of the ``notes`` that only say how the columns are read."""
    orders: Mapping[str, Sequence[str]] = MappingProxyType({})
    """The levels of each column in the order that a frame declares."""
    deciding_tasks: tuple[int, ...] = ()
    """As in ``Pool``, for what a formula learns."""
    odd_tasks: int = 0
    """The number of tasks without which the target would have two values."""
    labelled: Collection[str] = ()
    """The columns of codes that hold categories because every value has a label."""


def agreed(sources: Sources, tables: list[Table], how: Reading, again: Callable[[Reading], list[Table]]) -> Agreed:
    """Return the schema of the run; raise ConfigError where tables have different columns. All ranks call it.

    ``again`` reads the tables once more, if a column that this process has as numbers is text elsewhere.
    """
    with_roles = how._replace(group=NONE) if group_is_feature(sources, tables, how) else how
    surveys = _ask_surveys(sources, tables, with_roles)
    counts = _sum_counts(surveys)
    schema, empty = _choose_columns(surveys, counts, with_roles)
    _check_alike(surveys, empty, how)
    _check_named(surveys, tables, how)
    notes = _gather_notes(surveys)
    labelled: list[str] = []
    if how.stored:
        categories = how.stored.categories
        notes += _describe_new_columns(surveys[0], schema, how.stored)
        schema = msgspec.structs.replace(schema, columns=how.stored.columns, width=how.stored.width)
        codebooks = how.stored.codebooks
    else:
        declarations = [survey.declarations or Declarations(number=survey.number) for survey in surveys]
        codebooks = merge_codebooks(declarations, how, notes)
        schema = msgspec.structs.replace(schema, codebooks=codebooks)
        labelled = find_labelled_columns(declarations, [survey.columns for survey in surveys], codebooks)
        labelled = [name for name in labelled if not counts[name].texts]
        counts |= _count_as_categories(schema, counts, labelled) if how.onehot else {}
        coded = [name for name in schema.columns if (how.onehot or name in how.text) and may_be_text(counts[name], how)]
        textual = [*coded, *(name for name in how.targets if counts[name].texts)]
        tables = _align_tables(tables, surveys[0].columns, textual, how, again)
        categories = agree_on_categories(sources, tables, coded, counts, how)
        for name in categories.keys() & labelled:
            categories[name] = tuple(sorted(categories[name], key=_order_code))
        for name, rows in count_pooled_rows(sources, tables, categories, counts, how).items():
            notes.append(f"rows whose {name!r} is too rare to leave its site, so that all its features are 0: {rows}")
    schema = msgspec.structs.replace(schema, categories=categories, codebooks=codebooks)
    schema, tables = _agree_on_marks(schema, tables, surveys, counts, how)
    column_notes = [*describe_schema(schema, counts, empty, how)]
    return Agreed(schema, tables, counts, [*notes, *column_notes], column_notes, labelled=labelled)


def _ask_surveys(sources: Sources, tables: Sequence[Table], how: Reading) -> list[_Survey]:
    """Return the survey of every table, with the names of the columns spelt as in the first."""
    surveys = sources.ask("columns", tables, lambda table: _survey(table, sources, how), _Survey)
    aligned = []
    for survey in surveys:
        spelling = how.match_names(survey.columns, surveys[0].columns)
        columns = {spelling.get(name, name): count for name, count in survey.columns.items()}
        if declarations := survey.declarations:
            codebooks = {spelling.get(name, name): book for name, book in declarations.codebooks.items()}
            declarations = msgspec.structs.replace(declarations, codebooks=codebooks)
        aligned.append(msgspec.structs.replace(survey, columns=columns, declarations=declarations))
    return aligned


def _survey(table: Table, sources: Sources, how: Reading) -> _Survey:
    markers = {how.group or "group", how.test or "test"} - {NONE}
    names = [name for name in table.columns if name != how.task and name not in how.drop]
    width = -1
    sparse = False
    if table.unit == "array":
        array = table.columns[feature_array(table, how)]
        names = [name for name in names if name in markers or name in (*how.targets, *how.row_values)]
        width = array.shape[1]
        sparse = is_sparse(array)
    declarations = None
    if table.holds_codes and not how.stored:
        unmarked = [name for name in names if name not in markers]
        declarations = declare(table, unmarked, sources.who(table), sources.gate, how)
    return _Survey(
        place=sources.who(table),
        number=table.number,
        separator=table.separator,
        columns={name: Seen(texts=1) if name in markers else seen(table, name, how) for name in names},
        dropped=(*table.dropped, *(name for name in table.columns if name in how.drop)),
        width=width,
        sparse=sparse,
        numbered=table.numbered,
        notes=tuple(str(sources.gate.redact(note)) for note in table.notes),  # Advice travels as plain text.
        is_sheet=table.is_sheet,
        bare_gaps=table.bare_gaps,
        declarations=declarations,
    )


def _sum_counts(surveys: Sequence[_Survey]) -> dict[str, Seen]:
    totals: dict[str, Seen] = {}
    for survey in surveys:
        totals |= {name: totals[name] + count if name in totals else count for name, count in survey.columns.items()}
    return totals


def _count_as_categories(schema: Schema, counts: Mapping[str, Seen], labelled: Collection[str]) -> dict[str, Seen]:
    """Return the counts of the features that are ``labelled``, or whose whole numbers are nominal or ordinal."""
    declared = {name for name, book in schema.codebooks.items() if book.measure in ("nominal", "ordinal")}
    return {
        name: Seen(texts=counts[name].numbers, gaps=counts[name].gaps, declared=True)
        for name in schema.columns
        if name in labelled or (name in declared and not (counts[name].fractions or counts[name].texts))
    }


def _order_code(code: str) -> float:
    """Return a key that sorts codes by their numbers, and last what another rank has wrongly sent as a code."""
    number = likeness(code)
    return number if isinstance(number, float) else inf


def _choose_columns(surveys: Sequence[_Survey], counts: Mapping[str, Seen], how: Reading) -> tuple[Schema, list[str]]:
    """Return the schema without categories and decimal marks, and the columns that are left out for having no value."""
    group = _column_of_role("group", how.group, counts)
    test = _column_of_role("test", how.test, counts)
    no_features = {*how.targets, *how.row_values, group, test}
    empty = [name for name, count in counts.items() if count.is_empty and name not in no_features]
    if how.stored or not how.rules.drops_empty_columns:
        empty = []
    no_features.update(empty)
    if surveys[0].width == 0:
        raise SharedError(f"{surveys[0].place} has no features.")
    schema = Schema(
        columns=tuple(name for name in surveys[0].columns if name not in no_features),
        width=max(0, *(survey.width for survey in surveys)),
        sparse=any(survey.sparse for survey in surveys),
        targets=how.targets,
        group=group,
        test=test,
        numbered=surveys[0].numbered,
        drop=how.drop,
        text=how.text,
        gaps=how.gaps,
        encoding=how.encoding,
        row_weights=how.row_weights,
        exposure=how.exposure,
        trials=how.trials,
        separator=how.separator,
        bare_gaps=any(survey.bare_gaps for survey in surveys),
        by_codes=how.by_codes,
        sheet=how.sheet if how.by_codes else "",
    )
    return schema, empty


def _column_of_role(role: str, given: str, columns: Collection[str]) -> str:
    """Return the column that a setting names, or else the one that is called like the setting; empty for none."""
    if given:
        return "" if given == NONE else given
    return role if role in columns else ""


def _describe_new_columns(survey: _Survey, schema: Schema, stored: Schema) -> list[str]:
    """Return a note on columns that the earlier run had not; raise ConfigError if one that it had is no feature."""
    if lacking := [name for name in stored.columns if name not in schema.columns]:
        raise SharedError(
            f"{visible(survey.place)} lacks features of the earlier run: {list_names(lacking)}. Add these columns, "
            f"and do not drop them."
        )
    new = [name for name in schema.columns if name not in stored.columns]
    return [f"columns that are no features of the earlier run are left out: {list_names(new)}"] if new else []


def _align_tables(
    tables: list[Table],
    names: Collection[str],
    textual: Sequence[str],
    how: Reading,
    read_again: Callable[[Reading], list[Table]],
) -> list[Table]:
    """Return the tables with these spellings of their names, and with the ``textual`` columns as text."""
    if not how.rules.aligns_tables:
        return tables
    tables = [table.renamed(names) for table in tables]
    if all(isinstance(table.columns[name], Text) for table in tables for name in textual):
        return tables
    tables = [table.renamed(names) for table in read_again(how._replace(names=(*how.names, *textual)))]
    return [table._replace(columns={**table.columns, **_typed_as_text(table, textual, how)}) for table in tables]


def _typed_as_text(table: Table, names: Sequence[str], how: Reading) -> dict[str, Text]:
    """Return features as text: a format with types of its own keeps its numbers when it is read again."""
    return {name: table.text(name) for name in names if name not in how.targets}


def _agree_on_marks(
    schema: Schema, tables: Sequence[Table], surveys: Sequence[_Survey], counts: Mapping[str, Seen], how: Reading
) -> tuple[Schema, list[Table]]:
    """Return the schema and the tables with their decimal marks."""
    numeric = {*schema.columns, *how.row_values} - {*schema.categories}
    numeric |= {name for name in how.targets if not counts[name].texts}
    by_file: dict[int, list[_Survey]] = {}
    for survey in surveys:
        by_file.setdefault(survey.number, []).append(survey)
    only_file = len(by_file) == 1
    proven = {number: proven_marks(_sum_counts(parts), numeric) for number, parts in by_file.items()}
    imposed = how.decimal if only_file else ""
    marks = marks_by_separator(
        (parts[0].separator, imposed or proven[number][""] or how.decimal) for number, parts in by_file.items()
    )
    schema = msgspec.structs.replace(schema, marks=marks, commas=any(counts[name].commas for name in numeric))
    return schema, [assign_marks(table, proven[table.number], marks, how.decimal, only_file) for table in tables]


def _check_alike(surveys: Sequence[_Survey], empty: Collection[str], how: Reading) -> None:
    """Raise ConfigError where a table has other columns than the first."""
    first = surveys[0]
    for survey in surveys:
        if not survey.columns.keys() >= {*how.targets}:
            raise SharedError(f"{visible(survey.place)} has other targets than this rank. Make them alike.")
    for survey in surveys:
        location = visible(survey.place)
        if extra := sorted((survey.columns.keys() ^ first.columns.keys()).difference(empty)):
            sheet = advise("data.sheet", "NAME", " If one sheet has all data, give {}.") if survey.is_sheet else ""
            raise SharedError(
                f"{location} has other columns than {visible(first.place)}: only one of them has "
                f"{', '.join(map(shown, extra[:5]))}. Make them alike, or leave them out"
                + advise("data.drop", (*how.drop, *extra[:20]), ": {}")
                + "."
                + sheet
            )
        if survey.width != first.width and not (survey.sparse and first.sparse):
            widths = ["columns of" if one.width < 0 else one.width for one in (survey, first)]
            raise SharedError(
                f"{location} has {widths[0]} features, and {visible(first.place)} {widths[1]}. Make them alike."
            )


def _check_named(surveys: Sequence[_Survey], tables: Sequence[Table], how: Reading) -> None:
    """Raise ConfigError for a column that a setting names and no table has."""
    if surveys[0].width >= 0:
        return
    known = {how.task, *(name for survey in surveys for name in (*survey.columns, *survey.dropped))}
    for role, names in (("drop", how.drop), ("text", how.text)):
        for name in names:
            if name not in known:
                tables[0].get(name, role)


def _gather_notes(surveys: Sequence[_Survey]) -> list[str]:
    """Return the notes of the readers, each once, with the files that they concern if there are several."""
    places_of: dict[str, dict[int, str]] = {}
    for survey in surveys:
        for note in survey.notes:
            places_of.setdefault(note, {}).setdefault(survey.number, survey.place)
    if len({survey.number for survey in surveys}) == 1:
        return [*map(visible, places_of)]
    notes = []
    for note, places in places_of.items():
        first, *others = places.values()
        notes.append(visible(f"{first} and {len(others)} more: {note}" if others else f"{first}: {note}"))
    return notes
