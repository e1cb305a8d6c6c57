"""Whether the targets of all ranks are classes or quantities, and their values."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl._inputs.text import visible
from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.data.tables.columns import as_names, as_numbers, check_distinct, setting
from dmtl.data.tables.former import NO_NUMBER
from dmtl.data.tables.survey import Agreed, Sources, are_quantities, may_be_text
from dmtl.data.tables.table import Reading, Table, Text, shown

__all__ = ["Asked", "Targets", "targets"]

MANY = 10
"""more distinct whole numbers than this are quantities and not classes"""
MOST_CLASSES = 100
"""more distinct texts than this are names and not classes"""


class Asked(NamedTuple):
    """The settings of ``data.File`` about targets."""

    place: str
    kind: str
    classes: int
    by_type: bool

    @property
    def numbers(self) -> bool:
        """Whether they must be quantities."""
        return self.classes == 0 or self.kind == "numbers"

    @property
    def named(self) -> bool:
        """Whether they must be classes."""
        return not self.numbers and (self.classes > 0 or self.kind == "classes")


class Targets(NamedTuple):
    """The targets of the tables of this process."""

    y: list[list[Vec]]
    """for each table and target (m,) numbers or the numbers of classes; NaN where a row has none"""
    classes: tuple[str, ...]
    notes: list[str]
    """the last one says why they are classes or not"""


class _Values(msgspec.Struct, frozen=True):
    """What a table tells of its targets: their different values only if they can be classes."""

    numbers: list[float] = []
    texts: list[str] = []
    many: bool = False
    fractions: bool = False
    decimals: bool = False
    """whether their type has decimals"""
    gaps: int = 0


def targets(sources: Sources, found: Agreed, how: Reading, asked: Asked) -> Targets:
    """Return the targets; raise ConfigError where they are not what was asked for. All ranks call it."""
    counts = [found.counts[name] for name in how.targets]
    texts = {may_be_text(count, how) or (asked.named and count.texts > 0) for count in counts}
    if len(texts) > 1 and not any(count.texts and count.numbers for count in counts):
        raise ConfigError(f"{asked.place}: some targets are text and others numbers. Give targets of one kind.")
    text = texts == {True} and not (asked.numbers and any(count.numbers for count in counts))
    limit = max(MOST_CLASSES, asked.classes) if text or asked.named or asked.by_type else 0 if asked.numbers else MANY
    columns = {id(table): [_column(table, name, how, text) for name in how.targets] for table in found.tables}

    def own(table: Table) -> _Values:
        return _values(table, columns[id(table)], how, limit)

    answers = sources.ask("targets", found.tables, own, _Values)
    gaps = sum(answer.gaps for answer in answers)
    notes = [f"rows without a target, which are left out: {gaps}"] * bool(gaps)
    if text:
        names = sorted({name for answer in answers for name in answer.texts})
        exact = how.former or asked.named or how.targets[0] in how.text
        if not exact and names and are_quantities({*names}, counts[0]):
            for table in found.tables:
                as_numbers(table, how.targets[0], how)  # names the cell
        if asked.numbers:
            some = shown(min(names, default=""))
            raise ConfigError(f"{asked.place} holds text, such as {some}, and numbers were asked for. Convert it.")
        classes = _named(names, asked, limit)
        gone = NO_NUMBER if how.former else ()  # these were classes without rows
        number = {name: float(place) for place, name in enumerate(names) if name not in gone}
        y = [
            [
                _numbered(table, name, column, number, how)
                for name, column in zip(how.targets, columns[id(table)], strict=True)
            ]
            for table in found.tables
        ]
        if word := next((word for word in ("NA", "None") if word in names), ""):
            notes.append(f"{word} is a class; {setting('gaps', how.gaps, word)} makes it a missing value")
        return Targets(y, classes, [*notes, _why(how, classes, len(names))])

    y = [columns[id(table)] for table in found.tables]
    values = np.unique([number for answer in answers for number in answer.numbers])
    fractions, many = any(one.fractions for one in answers), len(values) > limit or any(one.many for one in answers)
    typed = asked.by_type and not any(answer.decimals for answer in answers)
    few = not (many or fractions) and (typed if asked.by_type else len(values) >= 2)
    if asked.numbers or not (asked.named or few):
        held = "fractions" if fractions else f"more than {limit} different whole numbers" if many else "one value"
        why = "is read as numbers, as asked" if asked.numbers else f"has {held}: quantities, not classes"
        return Targets(y, (), [*notes, f"{'+'.join(how.targets)!r} {why}"])
    if fractions:
        some = next((f" such as {part[part % 1 > 0][0]}" for parts in y for part in parts if (part % 1 > 0).any()), "")
        raise ConfigError(f"{asked.place} has fractions{some}, which are no classes.")
    truths = not any(count.numbers for count in counts)
    if asked.classes > 0 and not (many or truths) and len(values) and values[0] >= 0 and values[-1] < asked.classes:
        why = f"{'+'.join(how.targets)!r} has {asked.classes} classes, as asked"
        return Targets(y, tuple(map(str, range(asked.classes))), [*notes, why])
    classes = _named([str(bool(value) if truths else int(value)) for value in values], asked, limit, many)
    y = [[np.where(np.isnan(part), np.nan, np.searchsorted(values, part)) for part in parts] for parts in y]
    return Targets(y, classes, [*notes, _why(how, classes, len(values))])


def _column(table: Table, name: str, how: Reading, text: bool) -> Any:
    """Return a target as text or as numbers; raise ConfigError where it is infinite, or missing and needed."""
    column: Any = as_names(table, name, how) if text else as_numbers(table, name, how)
    if not text and np.isinf(column).any():
        raise ConfigError(f"{table.at(name, int(np.isinf(column).argmax()))} is infinite. Give a finite number.")
    if len(how.targets) == 1 and not how.fill and (gaps := _gaps(column)).any():
        row = int(gaps.argmax())
        cell = Text.of(table.columns[name][row : row + 1]).cell(0)
        raise ConfigError(
            f"{table.at(name, row)} has no value{f' but {shown(cell)}' * bool(cell)}. Fill it in, or leave such rows "
            f"out: missing=mean."
        )
    return column


def _gaps(column: Any) -> Any:
    return ~column.where(bool) if isinstance(column, Text) else np.isnan(column)


def _values(table: Table, columns: Sequence[Any], how: Reading, limit: int) -> _Values:
    gaps = sum(int(np.count_nonzero(_gaps(column))) for column in columns)
    if isinstance(columns[0], Text):
        return _Values(
            texts=sorted({text for column in columns for text in column.values} - {""})[: limit + 1], gaps=gaps
        )
    values = np.unique(np.concatenate([column[~np.isnan(column)] for column in columns]))
    fractions, many = bool((values % 1).any()), len(values) > limit
    decimals = any(getattr(table.columns[name], "dtype", np.dtype(float)).kind == "f" for name in how.targets)
    return _Values([] if fractions or many else values.tolist(), [], many, fractions, decimals, gaps)


def _named(names: Sequence[str], asked: Asked, limit: int, many: bool = False) -> tuple[str, ...]:
    """Return the names of the classes; raise ConfigError if there are too few or too many."""
    most = asked.classes if asked.classes > 0 else MOST_CLASSES
    if many or not 2 <= len(names) <= most:
        count = f"above {limit}" if many or len(names) > limit else len(names)
        way = " Give classes=N for more." * (many or len(names) > most)
        raise ConfigError(
            f"{asked.place}: the number of different values is {count}; allowed are 2 to {most} classes.{way}"
        )
    return (*names, *(f"class {number}" for number in range(len(names), asked.classes)))


def _numbered(table: Table, name: str, column: Text, number: dict[str, float], how: Reading) -> Vec:
    check_distinct(table, name, column, number, how)
    found: Vec = np.array([number.get(value, np.nan) for value in column.values])[column.codes]
    return found


def _why(how: Reading, classes: Sequence[str], count: int) -> str:
    return visible(f"{'+'.join(how.targets)!r} has {count} classes: {', '.join(classes[:10])}")
