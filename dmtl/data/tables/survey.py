"""Decides the schema for the tables of all ranks, without moving a row.

Theory of operation
-------------------
There are two questions. To the first, each table answers with counts: how many cells of each column are numbers, texts
and gaps. The sums say which columns may be categories. To the second, it answers with the different texts of those
columns alone. Sums and unions do not depend on how rows are divided among tables and ranks, and one process asks its
own tables the same questions, so all ways to run reach the same schema.

Nothing here refuses a cell. A column of doubtful type is declared to hold numbers, and the rank that has the first text
in it names that cell when it makes its features.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec

from dmtl._inputs.cells import NUMBERS, Kind, is_quantity, kind_of
from dmtl._inputs.text import natural, visible
from dmtl.core.errors import ConfigError
from dmtl.data.sparse import is_sparse
from dmtl.data.tables.columns import MARKS, Seen, as_names, seen, setting
from dmtl.data.tables.features import feature_array
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import IDENTIFIER, NONE, Reading, Table, Text, matched, shown

__all__ = ["Agreed", "Sources", "agreed", "are_quantities", "may_be_text", "with_marks"]

T = TypeVar("T")

MOST_CATEGORIES = 20_000
"""more different texts than this are no categories"""
CODES = 20
"""more different numbers than this among texts are quantities and no codes"""
FEW = 0.05
"""share of texts among numbers below which they are taken for mistakes"""


class Sources:
    """The tables of this process, and the way to ask those of all ranks; as it stands, there are no others."""

    def __init__(self, read: Callable[[Reading], list[Table]], labels: Sequence[str] = ()) -> None:
        """``labels`` are the tasks of the ranks."""
        self.read, self._labels = read, labels

    def ask(self, topic: str, tables: Sequence[Table], fact: Callable[[Table], T], kind: Any) -> list[T]:
        """Return the answer of each table of the run, in order."""
        return [fact(table) for table in tables]

    def who(self, table: Table) -> str:
        """Return a table for a message that all ranks print."""
        return table.place if table.rank < 0 else f"rank {table.rank} ({self._labels[table.rank]!r}) in {table.place}"


class _Survey(msgspec.Struct, frozen=True):
    """The answer of a table to the first question."""

    place: str
    number: int
    separator: str
    columns: dict[str, Seen]
    dropped: tuple[str, ...]
    width: int
    """of its array of features; -1: it has columns"""
    sparse: bool
    numbered: int
    notes: tuple[str, ...]


class Agreed(NamedTuple):
    """The schema, and the tables of this process with its names and decimal marks."""

    schema: Schema
    tables: list[Table]
    counts: Mapping[str, Seen]
    """of all tables"""
    notes: list[str]


def agreed(sources: Sources, tables: list[Table], how: Reading, again: Callable[[Reading], list[Table]]) -> Agreed:
    """Return the schema of the run; raise ConfigError where tables have different columns. All ranks call it.

    ``again`` reads the tables once more, if a column that this process has as numbers is text elsewhere.
    """
    surveys = sources.ask("columns", tables, lambda table: _survey(table, sources.who(table), how), _Survey)
    first, surveys = surveys[0], [_renamed(survey, surveys[0], how) for survey in surveys]
    counts = _summed(surveys)
    group, test = (_role(role, given, counts) for role, given in (("group", how.group), ("test", how.test)))
    roles = {*how.targets, group, test}
    empty = {name for name, count in counts.items() if not (count.numbers or count.texts or count.truths)} - roles
    empty = set() if how.former else empty
    _check_alike(surveys, empty, how)
    _check_named(surveys, tables, how)
    columns = tuple(name for name in first.columns if name not in roles and name not in empty)
    if not columns and first.width <= 0:
        raise ConfigError(f"{first.place} has no features.")

    coded = [name for name in columns if (how.onehot or name in how.text) and may_be_text(counts[name], how)]
    texts = [*coded, *(name for name in how.targets if counts[name].texts)]
    tables = [table.renamed(first.columns) if not how.former else table for table in tables]
    if not how.former and any(not isinstance(table.columns[name], Text) for table in tables for name in texts):
        tables = [table.renamed(first.columns) for table in again(how._replace(names=tuple(texts)))]
    categories = _categories(sources, tables, coded, counts, how)

    numeric = {*columns, *how.targets} - {*categories, *(name for name in how.targets if counts[name].texts)}
    parts = dict[int, list[_Survey]]()
    for survey in surveys:
        parts.setdefault(survey.number, []).append(survey)
    proven = {number: _proven(_summed(part), numeric) for number, part in parts.items()}
    marks = dict[str, str]()
    for number, part in parts.items():
        if mark := how.decimal if how.decimal and len(parts) == 1 else proven[number][""] or how.decimal:
            marks[part[0].separator] = mark if marks.get(part[0].separator, mark) == mark in MARKS else ""
    for place, table in enumerate(tables):
        # Where sites differ in their marks, the setting is for those files alone that prove none.
        own, told = proven[table.number], how.decimal or (marks.get(";", "") if table.separator == ";" else "")
        usual = own[""] if own[""] in MARKS and not (how.decimal and len(parts) == 1) else told
        tables[place] = table._replace(marks=own, usual=usual if how.decimal or len(own[""]) < 2 else "")

    width, sparse = max(survey.width for survey in surveys), any(survey.sparse for survey in surveys)
    commas = any(counts[name].commas for name in numeric)
    schema = Schema(columns, categories, max(width, 0), sparse, how.targets, group, test, marks, commas, first.numbered)
    schema = msgspec.structs.replace(schema, drop=how.drop, text=how.text, gaps=how.gaps, encoding=how.encoding)
    notes = [*_notes_of(surveys), *_notes_on(schema, counts, [name for name in counts if name in empty], how)]
    return Agreed(schema, tables, counts, notes)


def with_marks(table: Table, schema: Schema, how: Reading) -> Table:
    """Return new rows with their decimal marks.

    Other rows may prove a mark that the schema leaves open, but never change a number that could be read alone.
    """
    numeric = [name for name in schema.columns if name not in schema.categories]
    marks = _proven({name: seen(table, name, how) for name in numeric}, {*numeric})
    known = schema.marks.get(table.separator, "")
    texts = [column for name in numeric if isinstance(column := table.columns[name], Text)]
    if "." in (cells := "".join(cell for text in texts for cell in text.of_kind(Kind.EITHER))):
        expected = schema.marks.get(table.separator, "." * (table.separator != ";"))
    else:
        expected = known * schema.commas
    alone = known if schema.commas or "," not in cells else ""
    return table._replace(
        marks=marks, usual=how.decimal or (marks[""] if marks[""] in MARKS else alone), expected=expected
    )


def may_be_text(count: Seen, how: Reading) -> bool:
    """Return whether a column is more likely one of names or codes than one of numbers with mistakes."""
    if how.former or count.texts >= 4 * count.numbers:
        return count.texts > 0
    many = count.texts >= max(2, FEW * (count.texts + count.numbers))
    return count.texts > 0 and not count.fractions and (count.padded or many)


def _survey(table: Table, place: str, how: Reading) -> _Survey:
    marks = {how.group or "group", how.test or "test"} - {NONE}
    left = {how.task, *how.drop}
    names = [name for name in table.columns if name not in left]
    array = table.columns[feature_array(table, how)] if table.unit == "array" else None
    names = names if array is None else [name for name in names if name in marks or name in how.targets]
    columns = {name: Seen(texts=1) if name in marks else seen(table, name, how) for name in names}
    dropped = (*table.dropped, *(name for name in table.columns if name in how.drop))
    width, sparse = (-1, False) if array is None else (array.shape[1], is_sparse(array))
    return _Survey(place, table.number, table.separator, columns, dropped, width, sparse, table.numbered, table.notes)


def _renamed(survey: _Survey, first: _Survey, how: Reading) -> _Survey:
    new = {} if how.former else matched(survey.columns, first.columns)
    return msgspec.structs.replace(survey, columns={new.get(name, name): one for name, one in survey.columns.items()})


def _summed(surveys: Sequence[_Survey]) -> dict[str, Seen]:
    found = dict[str, Seen]()
    for survey in surveys:
        found |= {name: found[name] + count if name in found else count for name, count in survey.columns.items()}
    return found


def _proven(counts: Mapping[str, Seen], numeric: set[str]) -> dict[str, str]:
    """Return the decimal marks of each column of numbers, and under the empty name those of all."""
    found = {name: count.marks for name, count in counts.items() if name in numeric and count.marks}
    return found | {"": "".join(mark for mark in MARKS if any(mark in marks for marks in found.values()))}


def _role(role: str, given: str, counts: Mapping[str, Seen]) -> str:
    return "" if given == NONE else given or role * (role in counts)


def _check_alike(surveys: Sequence[_Survey], empty: set[str], how: Reading) -> None:
    """Raise ConfigError where a table has other columns than the first."""
    first = surveys[0]
    if lacking := next((survey for survey in surveys if not survey.columns.keys() >= {*how.targets}), None):
        raise ConfigError(f"{visible(lacking.place)} has other targets than this rank. Make them alike.")
    for survey in surveys:
        place = visible(survey.place)
        if extra := sorted((survey.columns.keys() ^ first.columns.keys()) - empty):
            sheet = " If one sheet has all data, give sheet=NAME." * (", sheet " in place)
            raise ConfigError(
                f"{place} has other columns than {visible(first.place)}: only one of them has "
                f"{', '.join(map(shown, extra[:5]))}. Make them alike, or leave them out: "
                f"{visible(setting('drop', how.drop, *extra[:20]))}.{sheet}"
            )
        if survey.width != first.width and not (survey.sparse and first.sparse):
            counts = ["columns of" if one.width < 0 else one.width for one in (survey, first)]
            raise ConfigError(
                f"{place} has {counts[0]} features, and {visible(first.place)} {counts[1]}. Make them alike."
            )


def _check_named(surveys: Sequence[_Survey], tables: Sequence[Table], how: Reading) -> None:
    """Raise ConfigError for a column that a setting names and no table has."""
    known = {how.task, *(name for survey in surveys for name in (*survey.columns, *survey.dropped))}
    for role, names in (("drop", how.drop), ("text", how.text)) if surveys[0].width < 0 else ():
        for name in names:
            if name not in known:
                tables[0].get(name, role)


def _categories(
    sources: Sources, tables: Sequence[Table], names: Sequence[str], counts: Mapping[str, Seen], how: Reading
) -> dict[str, tuple[str, ...]]:
    """Return the categories of those columns that have some."""

    def own(table: Table) -> dict[str, list[str]]:
        having = [name for name in names if isinstance(table.columns[name], Text) or not how.former]
        return {name: sorted(as_names(table, name, how).values)[: MOST_CATEGORIES + 2] for name in having}

    answers, found = sources.ask("categories", tables, own, dict[str, list[str]]), dict[str, tuple[str, ...]]()
    for name in names:
        texts, count = {text for answer in answers for text in answer.get(name, ())} - {""}, counts[name]
        if not (how.former or name in how.text) and are_quantities(texts, count):
            continue
        if len(texts) > MOST_CATEGORIES:
            raise ConfigError(
                f"{tables[0].at(name)} has more than {MOST_CATEGORIES:,} different texts. Leave it out: "
                f"{setting('drop', how.drop, name)}."
            )
        found[name] = tuple(sorted(texts, key=natural))
    return found


def are_quantities(texts: set[str], count: Seen) -> bool:
    """Return whether the different texts of a column are too many numbers, amounts or dates to be categories."""
    numbers = sum(kind_of(text) in NUMBERS for text in texts)
    if numbers > CODES and not count.padded and count.texts < 4 * count.numbers:
        return True
    many = len(texts) > CODES or (len(texts) > 5 and 2 * len(texts) > count.texts + count.numbers)
    return many and not count.padded and sum(map(is_quantity, texts)) >= 0.8 * len(texts)


def _notes_of(surveys: Sequence[_Survey]) -> list[str]:
    """Return the notes of the readers, each once."""
    places = dict[str, dict[int, str]]()
    for survey in surveys:
        for note in survey.notes:
            places.setdefault(note, {}).setdefault(survey.number, survey.place)
    several = len({survey.number for survey in surveys}) > 1
    found = list[str]()
    for note, having in places.items():
        where = f"{next(iter(having.values()))}{f' and {len(having) - 1} more' * (len(having) > 1)}: "
        found.append(visible(where * several + note))
    return found


def _notes_on(schema: Schema, counts: Mapping[str, Seen], empty: Sequence[str], how: Reading) -> list[str]:
    """Return what has been decided about columns and could have been otherwise."""
    found = [f"columns without a value are left out: {', '.join(map(shown, empty[:10]))}"] * bool(empty)
    for role, what in (("group", "decides which rows stay together"), ("test", "marks the test rows")):
        if not getattr(how, role) and getattr(schema, role):
            found.append(f"the column {role!r} {what} and is no feature; {role}=none makes it one")
        elif not getattr(how, role) and (near := [name for name in schema.columns if name.lower() == role]):
            found.append(f"the column {near[0]!r} is a feature; with {role}={near[0]} it {what}")
    numeric = [name for name in schema.columns if name not in schema.categories]
    for name in [name for name in numeric if IDENTIFIER.fullmatch(name) and not counts[name].fractions][:10]:
        found.append(f"the column {name!r} is a feature; {setting('drop', how.drop, name)} leaves identifiers out")
    for name in [name for name in numeric if counts[name].padded][:10]:
        way = setting("text", how.text, name)
        found.append(f"the column {name!r} has leading zeros and is read as numbers; {way} makes them categories")
    for name, texts in schema.categories.items():
        count = counts[name]
        if count.numbers and not how.former:
            text = next((text for text in texts if kind_of(text) not in NUMBERS), "")
            found.append(f"the column {name!r} has numbers and texts such as {shown(text)}: all are categories")
        if word := next((word for word in ("NA", "None") if word in texts), ""):
            found.append(
                f"{word} is a category of {name!r}; {setting('gaps', how.gaps, word)} makes it a missing value"
            )
        if len(texts) > CODES and len(texts) > 0.9 * (count.texts + count.numbers):
            found.append(f"nearly every row has its own {name!r}; {setting('drop', how.drop, name)} leaves that out")
    if how.fill and (gaps := sum(counts[name].gaps for name in numeric)):
        found.append(f"missing numbers, which are filled in: {gaps}")
    return found
