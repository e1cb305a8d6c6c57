"""New rows as the features of a trained model: they are read by the schema of its run, and decide nothing."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import tidy
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat
from dmtl.data.tables.features import features
from dmtl.data.tables.former import with_guessed_types
from dmtl.data.tables.frames import frame_table
from dmtl.data.tables.pooling import names_in
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.survey import with_marks
from dmtl.data.tables.table import Reading, Table, Text
from dmtl.experiment.saved_models import Facts

__all__ = ["frame_rows", "reading_for", "rows_by_task", "rows_of"]


def reading_for(facts: Facts, given: Reading) -> Reading:
    """Return how new rows are read: as the run read its own, with the ``given`` settings of their file."""
    schema = facts.schema or Schema()
    former = facts.schema is None and bool(facts.target)  # a run on files that has stored no schema
    columns = schema.columns or tuple(dict.fromkeys(name.partition("=")[0] for name in facts.features))
    return given._replace(
        task=given.task if given.task != Reading().task else facts.by if former else tidy(facts.by),
        targets=schema.targets,
        group="",
        test="",
        drop=(),
        text=schema.text,
        gaps=(*schema.gaps, *given.gaps),
        header="none" if schema.numbered and given.header == "auto" else given.header,
        onehot=True,
        fill=True,
        former=former,
        features=("x",) if schema.width or not columns else columns,
        names=(*schema.categories, *given.names),
    )


def rows_of(facts: Facts, table: Table, how: Reading, notes: list[str]) -> Mat:
    """Return the features (m, p) of a table; raise ConfigError where it does not fit, and add to ``notes``."""
    schema = facts.schema or _by_names(facts, table)
    if table.unit == "array":
        return features(table, Schema(width=facts.columns), how, notes)
    if not schema.columns:
        raise ConfigError(f"{table.place} needs an array x (m, {facts.columns}) of numbers, the features of the run.")
    for name in schema.columns:
        table.get(name, "")
    if schema.numbered and table.numbered:
        _check_numbered(table, schema)
    if how.former:
        return features(with_guessed_types([table], how._replace(names=(*schema.categories,)))[0], schema, how, notes)
    return features(with_marks(table, schema, how), schema, how, notes)


def _check_numbered(table: Table, schema: Schema) -> None:
    """Raise ConfigError if columns without names may have moved: only those behind the features may be missing."""
    count = len(table.columns)
    if count != schema.numbered and any(name.isdecimal() and int(name) <= count for name in schema.targets):
        raise ConfigError(
            f"{table.place} has {count} columns and no header, and the data of the run had {schema.numbered}. "
            f"Give the same columns; that of the target may be empty."
        )


def _by_names(facts: Facts, table: Table) -> Schema:
    """Return the schema that the names of the features imply: ward=inner is a category of the column ward."""
    found = dict[str, list[str]]()
    for name in facts.features if table.unit == "column" else ():
        starts = (name[:place] for place, letter in enumerate(name) if letter == "=")
        column = name if name in table.columns else next((one for one in starts if one in table.columns), name)
        found.setdefault(column, []).extend([name[len(column) + 1 :]] * (column != name))
    return Schema(tuple(found), {column: tuple(kinds) for column, kinds in found.items() if kinds})


def frame_rows(facts: Facts, frame: Any) -> tuple[Any, Text | None, list[str]]:
    """Return the features of a data frame, the task of each row if a column names it, and notes."""
    frame = frame.to_pandas() if hasattr(frame, "to_pandas") else frame
    how, notes = reading_for(facts, Reading()), list[str]()
    whole = bool(facts.features) and {*facts.features} <= {*frame.columns}
    if not facts.features or (not whole and facts.schema and facts.schema.width):
        return frame, None, notes  # the features have no names, so their order counts
    table = frame_table("the frame", frame, how)
    if whole and (not facts.schema or facts.schema.categories or facts.schema.width):
        rows = frame[list(facts.features)]
    else:
        rows = rows_of(facts, table, how, notes)
    having = how.task in table.columns and "" not in table.text(how.task).values
    return rows, names_in(table, how.task) if having else None, notes


def rows_by_task(tasks: Text) -> dict[str, NDArray[np.int64]]:
    """Return the rows of each task, in one pass."""
    ends = np.cumsum(np.bincount(tasks.codes, minlength=len(tasks.values)))
    return dict(zip(tasks.values, np.split(np.argsort(tasks.codes, kind="stable"), ends)[:-1], strict=True))
