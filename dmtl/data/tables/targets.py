"""Deciding whether the targets of all ranks are classes or quantities, and reading their values.

Each table reports its distinct targets to all ranks. A site, which is the owner of a table, withholds a value that
fewer than ``min_count`` of its rows have. Such a value is called rare.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.arrays import LARGEST_VALUE, find_huge_values
from dmtl.core.types import Mask, Vec
from dmtl.data.tables._categories import check_spellings, has_quantities, is_likely_text
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import Seen, as_names, as_numbers, normalise_category
from dmtl.data.tables.survey import Agreed
from dmtl.data.tables.table import ReadOptions, Table, Text
from dmtl.disclosure.exposure import Groups, count_units_by_code, name_units
from dmtl.disclosure.gate import SharedError, TableError
from dmtl.inputs.advice import advise
from dmtl.inputs.cells import classify_cell, to_float_text
from dmtl.inputs.text import escape_controls, quote_cell

MAX_INFERRED_CLASSES = 10
"""A target with more distinct integers than this holds quantities and not classes."""
MAX_CLASSES = 100
"""A target with more distinct texts than this holds names and not classes."""


class Asked(NamedTuple):
    """The settings of ``data.File`` that concern the targets. ``place`` describes the target for error messages."""

    place: str
    kind: str
    classes: int
    by_type: bool
    stored: tuple[str, ...] = ()
    """The classes of the run that this one continues."""
    only_two_classes: bool = False
    """Whether more than two different numbers are quantities."""

    @property
    def requires_quantities(self) -> bool:
        """Whether the targets must be quantities."""
        return self.classes == 0 or self.kind == "numbers"

    @property
    def requires_classes(self) -> bool:
        """Whether the targets must be classes."""
        return not self.requires_quantities and (self.classes > 0 or self.kind == "classes")


class Targets(NamedTuple):
    """The targets of the tables of this process."""

    y: list[list[Vec]]
    """For each table and target, the quantities or class indices (m,), with NaN for missing targets."""
    classes: tuple[str, ...]
    notes: list[str]
    """Notes for the user, of which the last says why the targets are classes or quantities."""
    are_shares: bool = False
    """Whether ``y`` holds the proportion of the second of two classes."""


class _Values(msgspec.Struct, frozen=True):
    """The report of one table on its targets, which lists their distinct values only if these can be classes.

    ``many`` says that there are too many distinct values for classes, and ``gaps`` counts the missing targets.
    """

    numbers: list[float] = []
    texts: list[str] = []
    many: bool = False
    fractions: bool = False
    decimals: bool = False
    """Whether the targets have a floating-point type."""
    gaps: int = 0
    withheld: bool = False
    """Whether some values are too rare to be disclosed."""
    spellings: list[tuple[float, str]] = []
    """The spellings of the ``numbers`` in the cells, if they are texts such as 01."""


class _Unnamed(msgspec.Struct, frozen=True):
    """The report of one table on its rare target values, which no site has disclosed.

    ``values`` and ``rows`` count these values and their rows, and ``all_rows`` counts all rows with a target.
    """

    place: str
    values: int
    rows: int
    all_rows: int
    codes: bool
    """Whether all rare values are 0 or 1, or indices of the requested classes."""


def read_target_values(sources: Sources, agreement: Agreed, options: ReadOptions, target_options: Asked) -> Targets:
    """Return the targets as classes or quantities; raise ConfigError if they are not of the requested kind.

    All ranks must call this function.
    """
    if target_options.stored:
        codes = agreement.schema.get_codebook(options.targets[0]).levels or target_options.stored
        y = [
            [_read_stored_classes(table, name, options, codes) for name in options.targets]
            for table in agreement.tables
        ]
        return Targets(
            y, target_options.stored, [describe_classes(options, target_options.stored, len(target_options.stored))]
        )
    reader = _TargetReader(sources, agreement, options, target_options)
    answers = reader.gather_values()
    result = reader.read_texts(answers) if reader.is_text else reader.read_numbers(answers)
    if missing_count := sum(answer.gaps for answer in answers):
        result.notes.insert(0, f"rows without a target, which are left out: {missing_count}")
    return result


class _TargetReader:
    """A reader of the local target columns that agrees with the other ranks on whether they hold classes."""

    def __init__(self, sources: Sources, agreement: Agreed, options: ReadOptions, target_options: Asked) -> None:
        self._sources = sources
        self._tables = agreement.tables
        self._how = options
        is_open = not (
            target_options.requires_quantities
            or target_options.only_two_classes
            or options.loss in ("least-squares", *COUNT_LOSSES)
        )
        if is_open and all(
            name in agreement.labelled and not agreement.counts[name].fractions for name in options.targets
        ):
            target_options = target_options._replace(kind="classes")
        self._asked = target_options
        self._counts = [agreement.counts[name] for name in options.targets]
        self._is_padded = options.by_codes and any(count.padded for count in self._counts)
        measures = {agreement.schema.get_codebook(name).measure for name in options.targets}
        self._is_scale = measures == {"scale"} and not options.loss
        self._is_nominal = measures == {"nominal"} or self._is_padded
        self.is_text = _has_text_targets(self._counts, options, target_options)
        self._limit = _get_class_limit(self.is_text, target_options)
        self._columns = {
            id(table): [_read_column(table, name, options, self.is_text) for name in options.targets]
            for table in self._tables
        }

    def gather_values(self) -> list[_Values]:
        """Return the report of each table of the run on its targets."""
        return self._sources.ask("targets", self._tables, self._report_values, _Values)

    def read_texts(self, answers: Sequence[_Values]) -> Targets:
        """Return text targets as classes."""
        options = self._how
        names = sorted({name for answer in answers for name in answer.texts})
        self._check_texts(names)
        if rare_reports := self._gather_rare_values(answers, names):
            raise self._make_rare_class_error(
                rare_reports[0], advise("data.classes", "N", "Code the classes as 0, 1 .. and give {}")
            )
        classes = _name_classes(names, self._asked, self._limit)
        excluded_texts = options.rules.texts_without_class
        index_by_class = {name: float(number) for number, name in enumerate(names) if name not in excluded_texts}
        check_spellings(self._sources, self._tables, options.targets, [*index_by_class], options)
        y = [self._encode_classes(table, index_by_class) for table in self._tables]
        gap_words = [word for word in ("NA", "None") if word in names][:1]
        notes = [
            f"{word} is a class" + advise("data.gaps", (*options.gaps, word), "; {} makes it a missing value")
            for word in gap_words
        ]
        return Targets(y, classes, [*notes, describe_classes(options, classes, len(names))])

    def read_numbers(self, answers: Sequence[_Values]) -> Targets:
        """Return numeric targets as quantities, or as classes if they are a few distinct integers."""
        if self._asked.requires_quantities:
            return self._as_quantities("is read as numbers")
        if any(answer.fractions for answer in answers):
            self._refuse_fractions_as_classes()
            return self._as_quantities("has fractions: quantities, not classes")
        values = self._agree_on_values(answers)
        if self._asked.requires_classes:
            return self._as_classes(values, answers)
        if values is None:
            return self._as_quantities(f"has more than {self._limit} different whole numbers: quantities, not classes")
        if self._asked.by_type and any(answer.decimals for answer in answers):
            return self._as_quantities("has a type with decimals: quantities, not classes")
        if len(values) < 2 and not self._asked.by_type:
            return self._as_quantities("has one value: quantities, not classes")
        looks_like_scale = self._asked.kind == "scales" and not self._is_nominal and _is_rating_scale(values)
        if looks_like_scale or (self._is_scale and len(values) > 2):
            advice = advise("loss", "softmax", " ({} takes them as classes)")
            return self._as_quantities("has a few whole numbers that are taken as quantities" + advice)
        return self._as_classes(values, answers)

    def _count_values(self, table: Table, groups: Groups = None) -> tuple[list[Any], list[int]]:
        """Return the sorted distinct targets of a table, and the number of rows, or of ``groups``, that have each."""
        columns = self._columns[id(table)]
        groups = None if groups is None else np.tile(groups, len(columns))
        if self.is_text:
            column = Text.from_parts(columns)
            counts = dict(zip(column.values, count_units_by_code(column.codes, groups).tolist(), strict=True))
            texts = sorted(counts.keys() - {""})
            return texts, [counts[text] for text in texts]
        values, codes = np.unique(np.concatenate(columns), return_inverse=True)
        is_present = ~np.isnan(values)
        return values[is_present].tolist(), count_units_by_code(codes, groups)[is_present].tolist()

    def _report_values(self, table: Table) -> _Values:
        """Return a table's report: its distinct targets except rare ones, or the reason why they are no classes."""
        columns = self._columns[id(table)]
        missing_count = sum(int(np.count_nonzero(_find_gaps(column))) for column in columns)
        if not self.is_text and any((column % 1 > 0).any() for column in columns):
            return _Values(fractions=True, gaps=missing_count)
        values, counts = self._count_values(table, table.get_row_groups(self._how))
        if not self.is_text and len(values) > self._limit:
            return _Values(many=True, gaps=missing_count)
        frequent_values = self._sources.gate.select_frequent(values, counts)
        has_rare_values = len(frequent_values) < len(values)
        if self.is_text:
            return _Values(texts=frequent_values[: self._limit + 1], gaps=missing_count, withheld=has_rare_values)
        types = [getattr(table.columns[name], "dtype", np.dtype(float)) for name in self._how.targets]
        has_float_type = any(dtype.kind == "f" for dtype in types)
        return _Values(
            frequent_values,
            decimals=has_float_type,
            gaps=missing_count,
            withheld=has_rare_values,
            spellings=self._list_spellings(table, frequent_values),
        )

    def _list_spellings(self, table: Table, values: Collection[float]) -> list[tuple[float, str]]:
        """Return each of the numeric ``values`` with the text of its cells, such as (1.0, "01").

        The list is empty unless the cells are strings of a data frame or have leading zeros.
        """
        if not (self._is_padded or (table.has_text_target and self._how.by_codes)):
            return []
        spellings = []
        for name, numbers in zip(self._how.targets, self._columns[id(table)], strict=True):
            column = table.get_text_column(name)
            rows = np.unique(column.codes, return_index=True)[1].tolist()
            spellings += [(float(numbers[row]), column.get_cell(row)) for row in rows if numbers[row] in values]
        return spellings

    def _gather_rare_values(self, answers: Sequence[_Values], disclosed_values: Collection[Any]) -> list[_Unnamed]:
        """Return the reports of all tables on their undisclosed values, the table with the most such values first.

        The list is empty if all values are among the ``disclosed_values``.
        """
        if not any(answer.withheld for answer in answers):
            return []
        codes = range(max(self._asked.classes, 2))

        def report_rare_values(table: Table) -> _Unnamed:
            values, counts = self._count_values(table)
            rare_counts = {
                value: count for value, count in zip(values, counts, strict=True) if value not in disclosed_values
            }
            has_only_codes = all(value in codes for value in rare_counts)
            return _Unnamed(
                self._sources.describe_table(table),
                len(rare_counts),
                sum(rare_counts.values()),
                sum(counts),
                has_only_codes,
            )

        unnamed = self._sources.ask("rare targets", self._tables, report_rare_values, _Unnamed)
        return sorted(unnamed, key=lambda table: -table.values) if any(table.values for table in unnamed) else []

    def _agree_on_values(self, answers: Sequence[_Values]) -> list[float] | None:
        """Return the sorted distinct integers of all tables, or None if too many or too rare to be classes."""
        values = {number for answer in answers for number in answer.numbers}
        if len(values) > self._limit or any(answer.many for answer in answers):
            return None
        rare_reports = self._gather_rare_values(answers, values)
        return self._resolve_rare_values(values, rare_reports) if rare_reports else sorted(values)

    def _resolve_rare_values(self, values: set[float], rare_reports: Sequence[_Unnamed]) -> list[float] | None:
        """Return the class values if all values, including rare ones, are class indices, or None for quantities.

        Raise ConfigError if the rare values may be further classes.
        """
        codes = {*map(float, range(max(self._asked.classes, 2)))}
        if values <= codes and all(table.codes for table in rare_reports):
            return sorted(codes)
        is_mostly_rare = 2 * sum(table.rows for table in rare_reports) > sum(table.all_rows for table in rare_reports)
        if not self._asked.requires_classes and (is_mostly_rare or len(values) + rare_reports[0].values > self._limit):
            return None
        classes_advice = advise("data.classes", "N", ", or {} for the classes 0 .. N - 1")
        raise self._make_rare_class_error(
            rare_reports[0], advise("data.target_kind", "numbers", "Give {}") + classes_advice
        )

    def _make_rare_class_error(self, table: _Unnamed, advice: str) -> SharedError:
        units = name_units(self._tables[0].get_row_groups(self._how) is not None)
        return SharedError(
            f"{escape_controls(table.place)} has a value of the target {'+'.join(self._how.targets)!r} that no site "
            f"has in {self._sources.gate.min_count} {units}, so none may name it as a class. "
            + advice
            + advise("data.min_count", None, ", or lower {}.")
        )

    def _check_texts(self, names: Sequence[str]) -> None:
        """Raise ConfigError if the target texts look like quantities, or if numbers were asked for."""
        target = self._how.targets[0]
        if (
            names
            and not (self._how.is_exact(target) or self._asked.requires_classes)
            and has_quantities({*names}, self._counts[0])
        ):
            for table in self._tables:
                as_numbers(table, target, self._how)  # This raises an error that names the cell.
        if self._asked.requires_quantities:
            example = f", such as {quote_cell(names[0])}," if names else ","
            raise SharedError(f"{self._asked.place} holds text{example} and numbers were asked for. Convert it.")

    def _encode_classes(self, table: Table, index_by_class: Mapping[str, float]) -> list[Vec]:
        """Return each target's class indices (m,), with NaN for a text of no class."""
        return [
            np.array([index_by_class.get(value, np.nan) for value in column.values])[column.codes]
            for column in self._columns[id(table)]
        ]

    def _refuse_fractions_as_classes(self) -> None:
        """Raise TableError if classes were asked for. The caller has found that some targets have fractions."""
        if not self._asked.requires_classes:
            return
        numbers = np.concatenate([column for columns in self._columns.values() for column in columns])
        example = "".join(f" such as {number}" for number in numbers[numbers % 1 > 0][:1])
        raise TableError(
            f"{self._asked.place} has fractions{example}, which are no classes.",
            f"{self._asked.place} has fractions, which are no classes.",
        )

    def _as_quantities(self, reason: str) -> Targets:
        """Return the targets as quantities, with a note that consists of their name and the ``reason``."""
        return Targets([*self._columns.values()], (), [f"{'+'.join(self._how.targets)!r} " + reason])

    def _as_classes(self, values: Sequence[float] | None, answers: Sequence[_Values]) -> Targets:
        """Return integer targets as classes. ``values`` holds the distinct integers, or None if there are too many."""
        if values is None:
            raise _make_class_count_error(self._asked, f"above {self._limit}", too_many=True)
        y = [*self._columns.values()]
        class_count = self._asked.classes
        spellings = _merge_spellings(answers)
        is_boolean = not any(cells.numbers for cells in self._counts)
        if values and not is_boolean and 0 <= values[0] <= values[-1] < class_count:
            reason = f"{'+'.join(self._how.targets)!r} has {class_count} classes, as asked"
            return Targets(y, tuple(spellings.get(value, str(value)) for value in range(class_count)), [reason])
        names = [spellings.get(value, str(bool(value) if is_boolean else int(value))) for value in values]
        classes = _name_classes(names, self._asked, self._limit)
        y = [[np.where(np.isnan(part), np.nan, np.searchsorted(values, part)) for part in parts] for parts in y]
        notes = [describe_classes(self._how, classes, len(values))]
        if len(values) > 2 and values[0] == 0 and not self._asked.requires_classes:
            advice = advise("loss", "poisson", "; if they are counts, give {}")
            notes.insert(
                0, f"the values of {'+'.join(self._how.targets)!r} are taken as classes without an order" + advice
            )
        return Targets(y, classes, notes)


def _merge_spellings(answers: Sequence[_Values]) -> dict[float, str]:
    """Return the longest spelling of each class, since a spreadsheet may have turned 01 into 1 at some sites."""
    pairs = sorted((pair for answer in answers for pair in answer.spellings), key=lambda pair: (len(pair[1]), pair[1]))
    return {
        value: escape_controls(text)
        for value, text in pairs
        if float(to_float_text(text, classify_cell(text), ".")) == value
    }


def _has_text_targets(counts: Sequence[Seen], options: ReadOptions, target_options: Asked) -> bool:
    """Return whether the targets are read as texts; raise ConfigError if only some of them are texts."""
    text_flags = [
        is_likely_text(count, options) or (target_options.requires_classes and count.texts > 0) for count in counts
    ]
    has_mistakes = any(count.texts and count.numbers for count in counts)
    if any(text_flags) != all(text_flags) and not has_mistakes:
        raise SharedError(
            f"{target_options.place}: some targets are text and others numbers. Give targets of one kind."
        )
    return all(text_flags) and not (target_options.requires_quantities and any(count.numbers for count in counts))


def _is_rating_scale(values: Sequence[float]) -> bool:
    """Return whether more than two ascending integers look like a scale (60, 70, 80, or 1 to 5) and not like codes."""
    is_rating = values[0] == 1 and len(values) >= 5
    return len(values) > 2 and (is_rating or values[0] not in (0, 1) or values[-1] - values[0] >= len(values))


def _get_class_limit(is_text: bool, target_options: Asked) -> int:
    """Return the largest number of distinct values with which the targets can still be read as classes."""
    if target_options.only_two_classes and not is_text:
        return 2
    if is_text or target_options.requires_classes or target_options.by_type:
        return max(MAX_CLASSES, target_options.classes)
    return 0 if target_options.requires_quantities else MAX_INFERRED_CLASSES


def _read_column(table: Table, name: str, options: ReadOptions, as_text: bool) -> Any:
    """Return a target as text or as numbers; raise ConfigError if a value is too large, or missing but required."""
    column: Any = as_names(table, name, options) if as_text else as_numbers(table, name, options)
    if not as_text and (is_huge := find_huge_values(column)).any():
        row = int(is_huge.argmax())
        fault = "infinite" if np.isinf(column[row]) else "too large"
        raise TableError(f"{table.locate(name, row)} is {fault}. Give a number of up to {LARGEST_VALUE:g} in size.")
    if len(options.targets) == 1 and not options.fill and (gaps := _find_gaps(column)).any():
        row = int(gaps.argmax())
        cell = Text.from_column(table.columns[name][row : row + 1]).get_cell(0)
        fault = f"{table.locate(name, row)} has no value"
        advice = "Fill it in, or leave such rows out" + advise("data.missing", "mean", ": {}") + "."
        raise TableError(
            (f"{fault} but {quote_cell(cell)}. " if cell else f"{fault}. ") + advice, f"{fault}. " + advice
        )
    return column


def _read_stored_classes(table: Table, name: str, options: ReadOptions, classes: Sequence[str]) -> Vec:
    """Return the index of each row's class among the classes of an earlier run; raise ConfigError for a new class."""
    column = _read_column(table, name, options, as_text=True)
    index_by_key = {normalise_category(text): float(number) for number, text in enumerate(classes)}
    index_by_text = {
        value: index_by_key[normalise_category(value)]
        for value in column.values
        if normalise_category(value) in index_by_key
    }
    index_by_text |= {text: float(number) for number, text in enumerate(classes)} | {"": np.nan}
    if not (is_known := column.match_rows(index_by_text.__contains__)).all():
        row = int(is_known.argmin())
        advice = f"a class that the earlier run had not. Allowed: {escape_controls(', '.join(classes[:10]))}."
        raise TableError(
            f"{table.locate(name, row)} is {quote_cell(column.get_cell(row))}, {advice}",
            f"{table.locate(name, row)} is {advice}",
        )
    class_indices: Vec = np.array([index_by_text[value] for value in column.values])[column.codes]
    return class_indices


def _find_gaps(column: Any) -> Mask:
    """Return the mask (m,) that is true where a target is missing, which means an empty text or NaN."""
    return ~column.match_rows(bool) if isinstance(column, Text) else np.isnan(column)


def _name_classes(names: Sequence[str], target_options: Asked, limit: int) -> tuple[str, ...]:
    """Return the names, padded to the requested number of classes; raise ConfigError for too few or too many."""
    max_classes = target_options.classes if target_options.classes > 0 else MAX_CLASSES
    if not 2 <= len(names) <= max_classes:
        count = f"above {limit}" if len(names) > limit else str(len(names))
        raise _make_class_count_error(target_options, count, too_many=len(names) > max_classes)
    return (*names, *(f"class {number}" for number in range(len(names), target_options.classes)))


def _make_class_count_error(target_options: Asked, count: str, too_many: bool) -> SharedError:
    max_classes = target_options.classes if target_options.classes > 0 else MAX_CLASSES
    advice = advise("data.classes", "N", " Give {} for more.") if too_many else ""
    return SharedError(
        f"{target_options.place}: the number of different values is {count}; allowed are 2 to {max_classes} classes."
        + advice
    )


def describe_classes(options: ReadOptions, classes: Sequence[str], count: int) -> str:
    """Return the note that gives the number of classes, ``count``, and the names of the first ten."""
    return escape_controls(f"{'+'.join(options.targets)!r} has {count} classes: {', '.join(classes[:10])}")
