"""Whether the targets of all ranks are classes or quantities, and their values."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import kind_of, plain
from dmtl._inputs.text import visible
from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.types import Mask, Vec
from dmtl.data._disclosure import SharedError, TableError
from dmtl.data.tables._categories import are_quantities, may_be_text
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import Seen, as_names, as_numbers, check_distinct, likeness
from dmtl.data.tables.survey import Agreed
from dmtl.data.tables.table import Reading, Table, Text, shown

__all__ = ["Asked", "Targets", "describe_classes", "targets"]

MANY = 10
"""More different whole numbers than this are quantities, not classes."""
MOST_CLASSES = 100
"""More different texts than this are names, not classes."""


class Asked(NamedTuple):
    """The settings of ``data.File`` about targets."""

    place: str
    kind: str
    classes: int
    by_type: bool
    stored: tuple[str, ...] = ()
    """The classes of the run that this one continues."""
    only_two_classes: bool = False
    """Whether more than two different numbers are quantities."""

    @property
    def numbers(self) -> bool:
        """Whether the targets must be quantities."""
        return self.classes == 0 or self.kind == "numbers"

    @property
    def named(self) -> bool:
        """Whether the targets must be classes."""
        return not self.numbers and (self.classes > 0 or self.kind == "classes")


class Targets(NamedTuple):
    """The targets of the tables of this process."""

    y: list[list[Vec]]
    """For each table and target, (m,) quantities or numbers of classes; NaN where a row has none."""
    classes: tuple[str, ...]
    notes: list[str]
    """The last one says why they are classes or not."""
    are_shares: bool = False
    """Whether ``y`` holds the share of the second of two classes."""


class _Values(msgspec.Struct, frozen=True):
    """What a table tells of its targets: their different values only if these can be classes."""

    numbers: list[float] = []
    texts: list[str] = []
    many: bool = False
    fractions: bool = False
    decimals: bool = False
    """Whether their type has decimals."""
    gaps: int = 0
    withheld: bool = False
    """Whether some values are too rare to be told."""
    spellings: list[tuple[float, str]] = []
    """How its cells spell the ``numbers``, if they are texts such as 01."""


class _Unnamed(msgspec.Struct, frozen=True):
    """What a table tells of its rare values that no site has named."""

    place: str
    values: int
    rows: int
    all_rows: int
    codes: bool
    """Whether they are 0 or 1, or numbers of the classes that were asked for."""


def targets(sources: Sources, agreement: Agreed, how: Reading, asked: Asked) -> Targets:
    """Return the targets; raise ConfigError where they are not what was asked for. All ranks call it."""
    if asked.stored:
        codes = agreement.schema.get_codebook(how.targets[0]).levels or asked.stored
        y = [[_read_stored_classes(table, name, how, codes) for name in how.targets] for table in agreement.tables]
        return Targets(y, asked.stored, [describe_classes(how, asked.stored, len(asked.stored))])
    reader = _TargetReader(sources, agreement, how, asked)
    answers = reader.ask_values()
    result = reader.read_texts(answers) if reader.is_text else reader.read_numbers(answers)
    if gaps := sum(answer.gaps for answer in answers):
        result.notes.insert(0, f"rows without a target, which are left out: {gaps}")
    return result


class _TargetReader:
    """The target columns of this process, as texts or as numbers, and the questions that decide on their classes."""

    def __init__(self, sources: Sources, agreement: Agreed, how: Reading, asked: Asked) -> None:
        self._sources = sources
        self._tables = agreement.tables
        self._how = how
        is_open = not (asked.numbers or asked.only_two_classes or how.loss in ("least-squares", *COUNT_LOSSES))
        if is_open and all(name in agreement.labelled and not agreement.counts[name].fractions for name in how.targets):
            asked = asked._replace(kind="classes")
        self._asked = asked
        self._counts = [agreement.counts[name] for name in how.targets]
        self._is_padded = how.by_codes and any(count.padded for count in self._counts)
        measures = {agreement.schema.get_codebook(name).measure for name in how.targets}
        self._is_scale = measures == {"scale"} and not how.loss
        self._is_nominal = measures == {"nominal"} or self._is_padded
        self.is_text = _are_texts(self._counts, how, asked)
        self._limit = _most_classes(self.is_text, asked)
        self._columns = {
            id(table): [_read_column(table, name, how, self.is_text) for name in how.targets] for table in self._tables
        }

    def ask_values(self) -> list[_Values]:
        """Return what each table of the run tells of its targets."""
        return self._sources.ask("targets", self._tables, self._tell_values, _Values)

    def read_texts(self, answers: Sequence[_Values]) -> Targets:
        """Return texts as classes."""
        how = self._how
        names = sorted({name for answer in answers for name in answer.texts})
        self._check_texts(names)
        if unnamed := self._ask_unnamed(answers, names):
            raise self._rare_class_error(
                unnamed[0], advise("data.classes", "N", "Code the classes as 0, 1 .. and give {}")
            )
        classes = _name_classes(names, self._asked, self._limit)
        without_rows = how.rules.texts_without_class
        index = {name: float(number) for number, name in enumerate(names) if name not in without_rows}
        y = [self._number_texts(table, index) for table in self._tables]
        gap_words = [word for word in ("NA", "None") if word in names][:1]
        notes = [
            f"{word} is a class" + advise("data.gaps", (*how.gaps, word), "; {} makes it a missing value")
            for word in gap_words
        ]
        return Targets(y, classes, [*notes, describe_classes(how, classes, len(names))])

    def read_numbers(self, answers: Sequence[_Values]) -> Targets:
        """Return numbers as quantities, or as classes if they are few and whole."""
        if self._asked.numbers:
            return self._as_quantities("is read as numbers")
        if any(answer.fractions for answer in answers):
            self._refuse_fractions_as_classes()
            return self._as_quantities("has fractions: quantities, not classes")
        values = self._agree_on_values(answers)
        if self._asked.named:
            return self._as_classes(values, answers)
        if values is None:
            return self._as_quantities(f"has more than {self._limit} different whole numbers: quantities, not classes")
        if self._asked.by_type and any(answer.decimals for answer in answers):
            return self._as_quantities("has a type with decimals: quantities, not classes")
        if len(values) < 2 and not self._asked.by_type:
            return self._as_quantities("has one value: quantities, not classes")
        looks_like_scale = self._asked.kind == "scales" and not self._is_nominal and _are_on_a_scale(values)
        if looks_like_scale or (self._is_scale and len(values) > 2):
            as_classes = advise("loss", "softmax", " ({} takes them as classes)")
            return self._as_quantities("has a few whole numbers that are taken as quantities" + as_classes)
        return self._as_classes(values, answers)

    def _count_values(self, table: Table) -> tuple[list[Any], list[int]]:
        """Return the different targets of a table, in order, and the number of rows of each."""
        columns = self._columns[id(table)]
        if self.is_text:
            column = Text.joined(columns)
            counts = dict(zip(column.values, np.bincount(column.codes).tolist(), strict=True))
            texts = sorted(counts.keys() - {""})
            return texts, [counts[text] for text in texts]
        numbers = np.concatenate(columns)
        values, rows = np.unique(numbers[~np.isnan(numbers)], return_counts=True)
        return values.tolist(), rows.tolist()

    def _tell_values(self, table: Table) -> _Values:
        columns = self._columns[id(table)]
        gaps = sum(int(np.count_nonzero(_find_gaps(column))) for column in columns)
        if not self.is_text and any((column % 1 > 0).any() for column in columns):
            return _Values(fractions=True, gaps=gaps)
        values, counts = self._count_values(table)
        if not self.is_text and len(values) > self._limit:
            return _Values(many=True, gaps=gaps)
        frequent = self._sources.gate.select_frequent(values, counts)
        withheld = len(frequent) < len(values)
        if self.is_text:
            return _Values(texts=frequent[: self._limit + 1], gaps=gaps, withheld=withheld)
        types = [getattr(table.columns[name], "dtype", np.dtype(float)) for name in self._how.targets]
        decimals = any(dtype.kind == "f" for dtype in types)
        return _Values(
            frequent, decimals=decimals, gaps=gaps, withheld=withheld, spellings=self._spell(table, frequent)
        )

    def _spell(self, table: Table, values: Collection[float]) -> list[tuple[float, str]]:
        """Return the cells that spell some values, where they are strings of a frame or have leading zeros."""
        if not (self._is_padded or (table.has_text_target and self._how.by_codes)):
            return []
        spellings = []
        for name, numbers in zip(self._how.targets, self._columns[id(table)], strict=True):
            column = table.text(name)
            rows = np.unique(column.codes, return_index=True)[1].tolist()
            spellings += [(float(numbers[row]), column.cell(row)) for row in rows if numbers[row] in values]
        return spellings

    def _ask_unnamed(self, answers: Sequence[_Values], named: Collection[Any]) -> list[_Unnamed]:
        """Return the answers of all tables, that with most values first; none if all values are ``named``."""
        if not any(answer.withheld for answer in answers):
            return []
        codes = range(max(self._asked.classes, 2))

        def answer(table: Table) -> _Unnamed:
            values, counts = self._count_values(table)
            unnamed = {value: count for value, count in zip(values, counts, strict=True) if value not in named}
            are_codes = all(value in codes for value in unnamed)
            return _Unnamed(self._sources.who(table), len(unnamed), sum(unnamed.values()), sum(counts), are_codes)

        unnamed = self._sources.ask("rare targets", self._tables, answer, _Unnamed)
        return sorted(unnamed, key=lambda table: -table.values) if any(table.values for table in unnamed) else []

    def _agree_on_values(self, answers: Sequence[_Values]) -> list[float] | None:
        """Return the different whole numbers of all tables, in order; None if they are too many for classes."""
        values = {number for answer in answers for number in answer.numbers}
        if len(values) > self._limit or any(answer.many for answer in answers):
            return None
        unnamed = self._ask_unnamed(answers, values)
        return self._with_unnamed(values, unnamed) if unnamed else sorted(values)

    def _with_unnamed(self, values: set[float], unnamed: Sequence[_Unnamed]) -> list[float] | None:
        """Return the same where tables have rare values too; raise ConfigError if these may be further classes."""
        codes = {*map(float, range(max(self._asked.classes, 2)))}
        if values <= codes and all(table.codes for table in unnamed):
            return sorted(codes)
        mostly_unnamed = 2 * sum(table.rows for table in unnamed) > sum(table.all_rows for table in unnamed)
        if not self._asked.named and (mostly_unnamed or len(values) + unnamed[0].values > self._limit):
            return None
        as_classes = advise("data.classes", "N", ", or {} for the classes 0 .. N - 1")
        raise self._rare_class_error(unnamed[0], advise("data.target_kind", "numbers", "Give {}") + as_classes)

    def _rare_class_error(self, table: _Unnamed, advice: str) -> SharedError:
        return SharedError(
            f"{visible(table.place)} has a value of the target {'+'.join(self._how.targets)!r} that no site has in "
            f"{self._sources.gate.min_count} rows, so none may name it as a class. "
            + advice
            + advise("data.min_count", None, ", or lower {}.")
        )

    def _check_texts(self, names: Sequence[str]) -> None:
        """Raise ConfigError if texts are amounts, or if numbers were asked for."""
        target = self._how.targets[0]
        if (
            names
            and not (self._how.is_exact(target) or self._asked.named)
            and are_quantities({*names}, self._counts[0])
        ):
            for table in self._tables:
                as_numbers(table, target, self._how)  # raises, and names the cell
        if self._asked.numbers:
            example = f", such as {shown(names[0])}," if names else ","
            raise SharedError(f"{self._asked.place} holds text{example} and numbers were asked for. Convert it.")

    def _number_texts(self, table: Table, index: Mapping[str, float]) -> list[Vec]:
        y = []
        for name, column in zip(self._how.targets, self._columns[id(table)], strict=True):
            check_distinct(table, name, column, index, self._how)
            y.append(np.array([index.get(value, np.nan) for value in column.values])[column.codes])
        return y

    def _refuse_fractions_as_classes(self) -> None:
        if not self._asked.named:
            return
        numbers = np.concatenate([column for columns in self._columns.values() for column in columns])
        example = "".join(f" such as {number}" for number in numbers[numbers % 1 > 0][:1])
        raise TableError(
            f"{self._asked.place} has fractions{example}, which are no classes.",
            f"{self._asked.place} has fractions, which are no classes.",
        )

    def _as_quantities(self, reason: str) -> Targets:
        return Targets([*self._columns.values()], (), [f"{'+'.join(self._how.targets)!r} " + reason])

    def _as_classes(self, values: Sequence[float] | None, answers: Sequence[_Values]) -> Targets:
        """Return whole numbers as classes; ``values`` are the different ones, or None for too many."""
        if values is None:
            raise _class_count_error(self._asked, f"above {self._limit}", too_many=True)
        y = [*self._columns.values()]
        count = self._asked.classes
        written = _merge_spellings(answers)
        are_truths = not any(cells.numbers for cells in self._counts)
        if values and not are_truths and 0 <= values[0] <= values[-1] < count:
            reason = f"{'+'.join(self._how.targets)!r} has {count} classes, as asked"
            return Targets(y, tuple(written.get(value, str(value)) for value in range(count)), [reason])
        names = [written.get(value, str(bool(value) if are_truths else int(value))) for value in values]
        classes = _name_classes(names, self._asked, self._limit)
        y = [[np.where(np.isnan(part), np.nan, np.searchsorted(values, part)) for part in parts] for parts in y]
        notes = [describe_classes(self._how, classes, len(values))]
        if len(values) > 2 and values[0] == 0 and not self._asked.named:
            advice = advise("loss", "poisson", "; if they are counts, give {}")
            notes.insert(
                0, f"the values of {'+'.join(self._how.targets)!r} are taken as classes without an order" + advice
            )
        return Targets(y, classes, notes)


def _merge_spellings(answers: Sequence[_Values]) -> dict[float, str]:
    """Return the longest spelling of each class, since a spreadsheet may have turned 01 into 1 at some sites."""
    pairs = sorted((pair for answer in answers for pair in answer.spellings), key=lambda pair: (len(pair[1]), pair[1]))
    return {value: visible(text) for value, text in pairs if float(plain(text, kind_of(text), ".")) == value}


def _are_texts(counts: Sequence[Seen], how: Reading, asked: Asked) -> bool:
    """Return whether the targets are read as texts; raise ConfigError if only some of them are texts."""
    textual = [may_be_text(count, how) or (asked.named and count.texts > 0) for count in counts]
    has_mistakes = any(count.texts and count.numbers for count in counts)
    if any(textual) != all(textual) and not has_mistakes:
        raise SharedError(f"{asked.place}: some targets are text and others numbers. Give targets of one kind.")
    return all(textual) and not (asked.numbers and any(count.numbers for count in counts))


def _are_on_a_scale(values: Sequence[float]) -> bool:
    """Return whether more than two ascending whole numbers are such as 60, 70, 80 or ratings 1 to 5, and no codes."""
    is_rating = values[0] == 1 and len(values) >= 5
    return len(values) > 2 and (is_rating or values[0] not in (0, 1) or values[-1] - values[0] >= len(values))


def _most_classes(is_text: bool, asked: Asked) -> int:
    if asked.only_two_classes and not is_text:
        return 2
    if is_text or asked.named or asked.by_type:
        return max(MOST_CLASSES, asked.classes)
    return 0 if asked.numbers else MANY


def _read_column(table: Table, name: str, how: Reading, as_text: bool) -> Any:
    """Return a target as text or as numbers; raise ConfigError where it is infinite, or missing and needed."""
    column: Any = as_names(table, name, how) if as_text else as_numbers(table, name, how)
    if not as_text and np.isinf(column).any():
        raise TableError(f"{table.at(name, int(np.isinf(column).argmax()))} is infinite. Give a finite number.")
    if len(how.targets) == 1 and not how.fill and (gaps := _find_gaps(column)).any():
        row = int(gaps.argmax())
        cell = Text.of(table.columns[name][row : row + 1]).cell(0)
        fault = f"{table.at(name, row)} has no value"
        advice = "Fill it in, or leave such rows out" + advise("data.missing", "mean", ": {}") + "."
        raise TableError((f"{fault} but {shown(cell)}. " if cell else f"{fault}. ") + advice, f"{fault}. " + advice)
    return column


def _read_stored_classes(table: Table, name: str, how: Reading, classes: Sequence[str]) -> Vec:
    """Return the number of each row's class among those of an earlier run; raise ConfigError for another class."""
    column = _read_column(table, name, how, as_text=True)
    by_likeness = {likeness(text): float(number) for number, text in enumerate(classes)}
    index = {value: by_likeness[likeness(value)] for value in column.values if likeness(value) in by_likeness}
    index |= {text: float(number) for number, text in enumerate(classes)} | {"": np.nan}
    if not (known := column.where(index.__contains__)).all():
        row = int(known.argmin())
        advice = f"a class that the earlier run had not. Allowed: {visible(', '.join(classes[:10]))}."
        raise TableError(
            f"{table.at(name, row)} is {shown(column.cell(row))}, {advice}", f"{table.at(name, row)} is {advice}"
        )
    numbers: Vec = np.array([index[value] for value in column.values])[column.codes]
    return numbers


def _find_gaps(column: Any) -> Mask:
    return ~column.where(bool) if isinstance(column, Text) else np.isnan(column)


def _name_classes(names: Sequence[str], asked: Asked, limit: int) -> tuple[str, ...]:
    """Return the names of the classes; raise ConfigError if there are too few or too many."""
    most = asked.classes if asked.classes > 0 else MOST_CLASSES
    if not 2 <= len(names) <= most:
        count = f"above {limit}" if len(names) > limit else str(len(names))
        raise _class_count_error(asked, count, too_many=len(names) > most)
    return (*names, *(f"class {number}" for number in range(len(names), asked.classes)))


def _class_count_error(asked: Asked, count: str, too_many: bool) -> SharedError:
    most = asked.classes if asked.classes > 0 else MOST_CLASSES
    advice = advise("data.classes", "N", " Give {} for more.") if too_many else ""
    return SharedError(
        f"{asked.place}: the number of different values is {count}; allowed are 2 to {most} classes." + advice
    )


def describe_classes(how: Reading, classes: Sequence[str], count: int) -> str:
    """Return the note that lists the classes."""
    return visible(f"{'+'.join(how.targets)!r} has {count} classes: {', '.join(classes[:10])}")
