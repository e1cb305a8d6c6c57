"""Deciding the schema for the tables of all ranks, without sending any row.

The schema says which columns are features, and lists the categories of the categorical ones.

Theory of operation
-------------------
The tables answer two questions. To the first, each table answers with counts: how many cells of each column are
numbers, texts and missing values. This answer is called the table's survey. The sums say which columns may be
categories. To the second, each table answers with the distinct texts of those columns alone, as far as the disclosure
rules allow. Sums and unions do not depend on how rows are divided among tables and ranks, and a single process asks its
own tables the same questions, so all back ends reach the same schema. A run that continues another takes columns and
categories from the stored schema, and does not ask the second question.

A column of uncertain type is declared to hold numbers, and the rank that has the first text in it reports that cell
when it computes its features.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from dmtl.core.arrays import group_by
from dmtl.data.sparse import is_sparse
from dmtl.data.tables._categories import (
    agree_on_categories,
    check_spellings,
    count_rare_category_rows,
    is_group_a_feature,
    is_likely_text,
)
from dmtl.data.tables._labels.agreement import Declarations, find_labelled_columns, make_declarations, merge_codebooks
from dmtl.data.tables._marks import assign_marks, collect_proven_marks, merge_marks_by_separator
from dmtl.data.tables._notes import describe_lists, describe_schema
from dmtl.data.tables._sources import Sources
from dmtl.data.tables._vectors import spread_lists
from dmtl.data.tables.columns import Seen, count_cells, normalise_category
from dmtl.data.tables.features import find_feature_array
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import NONE, ReadOptions, Table, Text
from dmtl.disclosure.gate import SharedError
from dmtl.inputs.advice import advise
from dmtl.inputs.text import escape_controls, quote_cell, quote_names


class _Survey(msgspec.Struct, frozen=True, omit_defaults=True):
    """The report of one table on its columns and their cell counts. ``place`` is its location for messages."""

    place: str
    number: int
    separator: str
    columns: dict[str, Seen]
    dropped: tuple[str, ...]
    width: int
    """The width of the table's feature array, or -1 if the table has named columns."""
    sparse: bool
    numbered: int
    notes: tuple[str, ...]
    is_sheet: bool
    bare_gaps: bool = False
    declarations: Declarations | None = None


class Agreed(NamedTuple):
    """The schema on which all ranks agree, and the local tables with the agreed column names and decimal marks."""

    schema: Schema
    tables: list[Table]
    counts: Mapping[str, Seen]
    """The cell counts of each column, summed over all tables."""
    notes: list[str]
    column_notes: Sequence[str] = ()
    """The subset of ``notes`` that only say how the columns are read."""
    orders: Mapping[str, Sequence[str]] = MappingProxyType({})
    """The levels of each column in the order that a frame declares."""
    deciding_tasks: tuple[int, ...] = ()
    """For the intercept and each feature, the fewest tasks that can notably shift what the formula has learnt."""
    odd_tasks: int = 0
    """The number of tasks without which the target would have two values."""
    labelled: Collection[str] = ()
    """The columns of codes that hold categories because every value has a label."""


def agree_on_schema(
    sources: Sources, tables: list[Table], options: ReadOptions, read_again: Callable[[ReadOptions], list[Table]]
) -> Agreed:
    """Return the schema of the run with the local tables; raise ConfigError if tables have different columns.

    ``read_again`` rereads the tables if a column that this process holds as numbers is text elsewhere. All ranks must
    call this function.
    """
    role_options = options._replace(group=NONE) if is_group_a_feature(sources, tables, options) else options
    surveys = _gather_surveys(sources, tables, role_options, "columns")
    counts = _sum_counts(surveys)
    if list_lengths := {name: count.list_length for name, count in counts.items() if count.list_length > 0}:
        tables = [spread_lists(table, list_lengths, options) for table in tables]
        surveys = _gather_surveys(sources, tables, role_options, "columns of vectors")
        counts = _sum_counts(surveys)

    def read_spread(read_options: ReadOptions) -> list[Table]:
        return [spread_lists(table, list_lengths, options) for table in read_again(read_options)]

    schema, empty_columns = _choose_columns(surveys, counts, role_options)
    _check_same_columns(surveys, empty_columns, options)
    _check_named_columns_exist(surveys, tables, options)
    notes = _gather_notes(surveys)
    labelled_columns: list[str] = []
    if options.stored:
        categories = options.stored.categories
        notes += _describe_new_columns(surveys[0], schema, options.stored)
        schema = msgspec.structs.replace(schema, columns=options.stored.columns, width=options.stored.width)
        codebooks = options.stored.codebooks
    else:
        declarations = [survey.declarations or Declarations(number=survey.number) for survey in surveys]
        codebooks = merge_codebooks(declarations, options, notes)
        schema = msgspec.structs.replace(schema, codebooks=codebooks)
        labelled_columns = find_labelled_columns(declarations, [survey.columns for survey in surveys], codebooks)
        labelled_columns = [name for name in labelled_columns if not counts[name].texts]
        counts |= _count_as_categories(schema, counts, labelled_columns) if options.onehot else {}
        categorical_candidates = [
            name
            for name in schema.columns
            if (options.onehot or name in options.text) and is_likely_text(counts[name], options)
        ]
        text_columns = [*categorical_candidates, *(name for name in options.targets if counts[name].texts)]
        tables = _align_tables(tables, surveys[0].columns, text_columns, options, read_spread)
        categories = agree_on_categories(sources, tables, categorical_candidates, counts, role_options)
        for name in () if options.formula else categories:  # A formula checks the columns whose levels it encodes.
            check_spellings(sources, tables, [name], categories[name], role_options)
        for name in categories.keys() & labelled_columns:
            categories[name] = tuple(sorted(categories[name], key=_make_code_sort_key))
        for name, row_count in count_rare_category_rows(sources, tables, categories, counts, role_options).items():
            notes.append(
                f"rows whose {name!r} is too rare to leave its site, so that all its features are 0: {row_count}"
            )
    schema = msgspec.structs.replace(schema, categories=categories, codebooks=codebooks)
    schema, tables = _agree_on_marks(schema, tables, surveys, counts, options)
    column_notes = [*describe_lists(list_lengths, options), *describe_schema(schema, counts, empty_columns, options)]
    return Agreed(schema, tables, counts, [*notes, *column_notes], column_notes, labelled=labelled_columns)


def _gather_surveys(sources: Sources, tables: Sequence[Table], options: ReadOptions, topic: str) -> list[_Survey]:
    """Return the survey of every table, with the column names spelt as in the first table."""
    surveys = sources.ask(topic, tables, lambda table: _survey_table(table, sources, options), _Survey)
    aligned_surveys = []
    for survey in surveys:
        spelling = options.match_names(survey.columns, surveys[0].columns)
        columns = {spelling.get(name, name): count for name, count in survey.columns.items()}
        if declarations := survey.declarations:
            codebooks = {spelling.get(name, name): book for name, book in declarations.codebooks.items()}
            declarations = msgspec.structs.replace(declarations, codebooks=codebooks)
        aligned_surveys.append(msgspec.structs.replace(survey, columns=columns, declarations=declarations))
    return aligned_surveys


def _survey_table(table: Table, sources: Sources, options: ReadOptions) -> _Survey:
    """Return the report of one table on its columns, which holds no cell that the disclosure rules protect."""
    role_columns = {options.group or "group", options.test or "test"} - {NONE}
    names = [name for name in table.columns if name != options.task and name not in options.drop]
    width = -1
    has_sparse_rows = False
    if table.unit == "array":
        array = table.columns[find_feature_array(table, options)]
        names = [name for name in names if name in role_columns or name in (*options.targets, *options.row_values)]
        width = array.shape[1]
        has_sparse_rows = is_sparse(array)
    declarations = None
    if table.holds_codes and not options.stored:
        value_columns = [name for name in names if name not in role_columns]
        declarations = make_declarations(table, value_columns, sources.describe_table(table), sources.gate, options)
    return _Survey(
        place=sources.describe_table(table),
        number=table.number,
        separator=table.separator,
        columns={name: Seen(texts=1) if name in role_columns else count_cells(table, name, options) for name in names},
        dropped=(*table.dropped, *(name for name in table.columns if name in options.drop)),
        width=width,
        sparse=has_sparse_rows,
        numbered=table.numbered,
        notes=tuple(str(sources.gate.redact(note)) for note in table.notes),  # Advice is sent as plain text.
        is_sheet=table.is_sheet,
        bare_gaps=table.bare_gaps,
        declarations=declarations,
    )


def _sum_counts(surveys: Sequence[_Survey]) -> dict[str, Seen]:
    """Return the cell counts of each column, summed over the surveys."""
    totals: dict[str, Seen] = {}
    for survey in surveys:
        totals |= {name: totals[name] + count if name in totals else count for name, count in survey.columns.items()}
    return totals


def _count_as_categories(
    schema: Schema, counts: Mapping[str, Seen], labelled_columns: Collection[str]
) -> dict[str, Seen]:
    """Return new cell counts, with numbers counted as texts, for the features that a codebook makes categorical.

    These are the ``labelled_columns``, and the integer columns that are declared nominal or ordinal.
    """
    declared_columns = {name for name, book in schema.codebooks.items() if book.measure in ("nominal", "ordinal")}
    return {
        name: Seen(texts=counts[name].numbers, gaps=counts[name].gaps, declared=True)
        for name in schema.columns
        if name in labelled_columns or (name in declared_columns and not (counts[name].fractions or counts[name].texts))
    }


def _make_code_sort_key(code: str) -> float:
    """Return a key that sorts codes numerically, with any non-numeric code from a faulty rank last."""
    number = normalise_category(code)
    return number if isinstance(number, float) else inf


def _choose_columns(
    surveys: Sequence[_Survey], counts: Mapping[str, Seen], options: ReadOptions
) -> tuple[Schema, list[str]]:
    """Return the schema without categories and decimal marks, and the columns that are left out for having no value."""
    group = _find_role_column("group", options.group, counts)
    test = _find_role_column("test", options.test, counts)
    excluded_columns = {*options.targets, *options.row_values, group, test}
    empty_columns = [name for name, count in counts.items() if count.is_empty and name not in excluded_columns]
    if options.stored or not options.rules.drops_empty_columns:
        empty_columns = []
    excluded_columns.update(empty_columns)
    if surveys[0].width == 0:
        raise SharedError(f"{surveys[0].place} has no features.")
    schema = Schema(
        columns=tuple(name for name in surveys[0].columns if name not in excluded_columns),
        width=max(0, *(survey.width for survey in surveys)),
        sparse=any(survey.sparse for survey in surveys),
        targets=options.targets,
        group=group,
        test=test,
        numbered=surveys[0].numbered,
        drop=options.drop,
        text=options.text,
        gaps=options.gaps,
        encoding=options.encoding,
        row_weights=options.row_weights,
        exposure=options.exposure,
        trials=options.trials,
        separator=options.separator,
        bare_gaps=any(survey.bare_gaps for survey in surveys),
        by_codes=options.by_codes,
        inspects_text=options.inspects_text,
        sheet=options.sheet if options.by_codes else "",
    )
    return schema, empty_columns


def _find_role_column(role: str, stated_name: str, columns: Collection[str]) -> str:
    """Return the column that a setting names, or else the column called like the setting, or an empty string."""
    if stated_name:
        return "" if stated_name == NONE else stated_name
    return role if role in columns else ""


def _describe_new_columns(survey: _Survey, schema: Schema, stored_schema: Schema) -> list[str]:
    """Return a note on the columns that the earlier run lacked; raise ConfigError if one of its features is missing."""
    if missing_columns := [name for name in stored_schema.columns if name not in schema.columns]:
        raise SharedError(
            f"{escape_controls(survey.place)} lacks features of the earlier run: {quote_names(missing_columns)}. Add "
            f"these columns, and do not drop them."
        )
    new_columns = [name for name in schema.columns if name not in stored_schema.columns]
    return (
        [f"columns that are no features of the earlier run are left out: {quote_names(new_columns)}"]
        if new_columns
        else []
    )


def _align_tables(
    tables: list[Table],
    names: Collection[str],
    text_columns: Sequence[str],
    options: ReadOptions,
    read_again: Callable[[ReadOptions], list[Table]],
) -> list[Table]:
    """Return the tables with their columns spelt as in ``names``, and with the ``text_columns`` as text."""
    if not options.rules.aligns_tables:
        return tables
    tables = [table.rename_columns(names) for table in tables]
    if all(isinstance(table.columns[name], Text) for table in tables for name in text_columns):
        return tables
    tables = [
        table.rename_columns(names) for table in read_again(options._replace(names=(*options.names, *text_columns)))
    ]
    return [
        table._replace(columns={**table.columns, **_convert_features_to_text(table, text_columns, options)})
        for table in tables
    ]


def _convert_features_to_text(table: Table, names: Sequence[str], options: ReadOptions) -> dict[str, Text]:
    """Return the named feature columns as text, since a typed format keeps its numbers even when it is reread."""
    return {name: table.get_text_column(name) for name in names if name not in options.targets}


def _agree_on_marks(
    schema: Schema,
    tables: Sequence[Table],
    surveys: Sequence[_Survey],
    counts: Mapping[str, Seen],
    options: ReadOptions,
) -> tuple[Schema, list[Table]]:
    """Return the schema and the tables with their decimal marks."""
    numeric_columns = {*schema.columns, *options.row_values} - {*schema.categories}
    numeric_columns |= {name for name in options.targets if not counts[name].texts}
    surveys_by_file = group_by(surveys, lambda survey: survey.number)
    is_only_file = len(surveys_by_file) == 1
    marks_by_file = {
        number: collect_proven_marks(_sum_counts(parts), numeric_columns) for number, parts in surveys_by_file.items()
    }
    forced_mark = options.decimal if is_only_file else ""
    marks = merge_marks_by_separator(
        (parts[0].separator, forced_mark or marks_by_file[number][""] or options.decimal)
        for number, parts in surveys_by_file.items()
    )
    schema = msgspec.structs.replace(schema, marks=marks, commas=any(counts[name].commas for name in numeric_columns))
    return schema, [
        assign_marks(table, marks_by_file[table.number], marks, options.decimal, is_only_file) for table in tables
    ]


def _check_same_columns(surveys: Sequence[_Survey], empty_columns: Collection[str], options: ReadOptions) -> None:
    """Raise ConfigError if a table lacks a target, or differs from the first with the usual columns."""
    header_counts = Counter(frozenset(survey.columns) for survey in surveys)
    first_survey = max(surveys, key=lambda survey: header_counts[frozenset(survey.columns)])
    for survey in surveys:
        if not survey.columns.keys() >= {*options.targets}:
            raise SharedError(f"{escape_controls(survey.place)} has other targets than this rank. Make them alike.")
    for survey in surveys:
        location = escape_controls(survey.place)
        if unmatched_columns := sorted((survey.columns.keys() ^ first_survey.columns.keys()).difference(empty_columns)):
            sheet_advice = (
                advise("data.sheet", "NAME", " If one sheet has all data, give {}.") if survey.is_sheet else ""
            )
            raise SharedError(
                f"{location} has other columns than {escape_controls(first_survey.place)}: only one of them has "
                f"{', '.join(map(quote_cell, unmatched_columns[:5]))}. Make them alike, or leave them out"
                + advise("data.drop", (*options.drop, *unmatched_columns[:20]), ": {}")
                + "."
                + sheet_advice
            )
        if survey.width != first_survey.width and not (survey.sparse and first_survey.sparse):
            widths = [
                "columns of" if table_survey.width < 0 else table_survey.width
                for table_survey in (survey, first_survey)
            ]
            raise SharedError(
                f"{location} has {widths[0]} features, and {escape_controls(first_survey.place)} {widths[1]}. Make "
                f"them alike."
            )


def _check_named_columns_exist(surveys: Sequence[_Survey], tables: Sequence[Table], options: ReadOptions) -> None:
    """Raise ConfigError for a column that a setting names and no table has."""
    if surveys[0].width >= 0:
        return
    existing_columns = {options.task, *(name for survey in surveys for name in (*survey.columns, *survey.dropped))}
    for role, names in (("drop", options.drop), ("text", options.text)):
        for name in names:
            if name not in existing_columns:
                tables[0].get(name, role)


def _gather_notes(surveys: Sequence[_Survey]) -> list[str]:
    """Return the notes of the readers, each once, with the files that they concern if there are several."""
    locations_by_note: dict[str, dict[int, str]] = {}
    for survey in surveys:
        for note in survey.notes:
            locations_by_note.setdefault(note, {}).setdefault(survey.number, survey.place)
    if len({survey.number for survey in surveys}) == 1:
        return [*map(escape_controls, locations_by_note)]
    notes = []
    for note, locations in locations_by_note.items():
        first_location, *other_locations = locations.values()
        notes.append(
            escape_controls(
                f"{first_location} and {len(other_locations)} more: {note}"
                if other_locations
                else f"{first_location}: {note}"
            )
        )
    return notes
