"""From the tables of a process to its pool: each row with its features, target, task and group."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.cells import NUMBERS, Kind, kind_of
from dmtl._inputs.text import folded, name_order
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.pool import Pool
from dmtl.data.sparse import stacked
from dmtl.data.tables.columns import check_distinct
from dmtl.data.tables.features import feature_array, feature_names, features
from dmtl.data.tables.former import with_guessed_types
from dmtl.data.tables.layout import TOTALS
from dmtl.data.tables.survey import Sources, agreed
from dmtl.data.tables.table import NONE, Reading, Table, Text, shown, task_key
from dmtl.data.tables.targets import Asked, targets

__all__ = ["names_in", "pooled", "undivided"]


def pooled(sources: Sources, how: Reading, asked: Asked, least: int = 1, tasks: Sequence[str] = ()) -> Pool:
    """Return the pool of this process, with its tasks in natural order. All ranks call it.

    ``tasks`` are the names in the task column of all ranks, where this process has only some.
    """
    given = how.targets

    def read(how: Reading) -> list[Table]:
        tables = [_checked(table, how._replace(targets=given)) for table in sources.read(how._replace(targets=given))]
        return with_guessed_types(tables, how) if how.former else tables

    tables = read(how)
    how = how._replace(targets=tuple(part for name in given for part in _target_names(tables[0], name)))
    found = agreed(sources, tables, how, read)
    schema, tables, notes = found.schema, found.tables, found.notes
    parts = [features(table, schema, how, notes) for table in tables]
    y = targets(sources, found, how, asked)
    for table, part, own in zip(tables, parts, y.y, strict=True):
        if not (how.former or y.classes or schema.categories or table.unit == "array" or how.task in table.columns):
            _check_sums(table, part, own[0])
    x = parts.pop() if len(parts) == 1 else stacked(parts)
    del parts, part

    named = Text.joined([_tasks(table, how) for table in tables])
    for table in tables:
        if how.task in table.columns and len({*map(task_key, all_ := tasks or named.values)}) < len(all_):
            check_distinct(table, how.task, table.text(how.task), all_, how, task_key)
    if totals := [name for name in tasks or named.values if folded(name.rpartition(" ")[2]) in TOTALS]:
        notes.append(f"{shown(totals[0])} is read as a task; remove its rows if they sum up others")
    if gaps := [name for name in tasks or named.values if kind_of(name) == Kind.GAP]:
        notes.append(f"{shown(gaps[0])} is read as a task; remove its rows if they have none")
    values = np.concatenate([parts[place] for place in range(len(how.targets)) for parts in y.y])
    rows, task = np.tile(np.arange(len(named)), len(how.targets)), named
    if len(how.targets) > 1:
        task = Text.joined([named.with_suffix(target) for target in how.targets])
    kept = ~np.isnan(values)
    if not kept.any():
        raise ConfigError(f"{tables[0].place} has no rows with a target.")
    if least > 1:
        counts = np.bincount(task.codes[kept], minlength=len(task.values))
        if counts.max() < least:
            raise ConfigError(f"{tables[0].place}: no task has {least} rows. Lower least.")
        if small := counts[(counts > 0) & (counts < least)].tolist():
            many = f"{len(small)} of {np.count_nonzero(counts)} tasks have fewer than {least} rows"
            notes.append(f"{many} and are left out, with {sum(small)} rows")
        kept &= (counts >= least)[task.codes]
    rows = rows[kept]
    labels, numbers = _numbered(task[kept], _order(tables, how.task, named, asked.by_type))
    return Pool(
        x if len(how.targets) == 1 and kept.all() else x[rows],
        values[kept],
        numbers,
        _groups(tables, schema.group, named, asked.by_type)[rows],
        len(y.classes),
        labels=() if labels == ("",) else labels,
        test=np.concatenate([_test(table, schema.test) for table in tables])[rows] if schema.test else None,
        features=feature_names(tables[0], schema, how),
        kinds=y.classes,
        notes=(*notes, *y.notes),
        undivided=undivided(tables[0], how) if labels == ("",) else "",
        schema=None if how.former else schema,
    )


def _checked(table: Table, how: Reading) -> Table:
    """Return a table with each target as a column; raise ConfigError if a named one is missing or has other rows."""
    named = [("task", how.task)] * (how.task not in ("task", NONE) and not table.name)
    named += [(role, name) for role, name in (("group", how.group), ("test", how.test)) if name not in ("", NONE)]
    array = feature_array(table, how) if table.unit == "array" else ""
    for name in how.targets:
        if name not in table.columns:
            table.get(name, "target", _likely(table))
    for role, name in named:
        table.get(name, role)
    used = {how.task, how.group or "group", how.test or "test", *how.targets}
    count = table.columns[array or how.targets[0]].shape[0]
    for name, column in table.columns.items():
        if (name in used or not array) and column.shape[:1] != (count,):
            rows = column.shape[0] if column.ndim else "no"
            raise ConfigError(f"{table.at(name)} has {rows} rows and the features have {count}.")
    if not count and table.lines is None:
        raise ConfigError(f"{table.place} has no rows.")
    columns = dict(table.columns)
    for name in how.targets:
        if array and (target := columns[name]).ndim == 2 and isinstance(target, np.ndarray) and target.shape[1]:
            del columns[name]
            parts = [f"{name}[:, {place}]" for place in range(target.shape[1])] if target.shape[1] > 1 else [name]
            columns |= {
                part: Text.of(one) if one.dtype.kind in "SU" else one for part, one in zip(parts, target.T, strict=True)
            }
    return table._replace(columns=columns)


def _check_sums(table: Table, x: Mat, y: Vec) -> None:
    """Raise ConfigError if the last row has no label and yet holds the total of every column."""
    if len(y) > 4 and y[-1] and np.isclose(y[-1], np.nansum(y[:-1])) and np.allclose(x[-1], np.nansum(x[:-1], axis=0)):
        raise ConfigError(
            f"{table.row(len(y) - 1)} is the sum of the rows above. Remove it; if it is data, move it up."
        )


def _target_names(table: Table, name: str) -> list[str]:
    return [name] if name in table.columns else [part for part in table.columns if part.startswith(f"{name}[:, ")]


def names_in(table: Table, name: str) -> Text:
    """Return a column of names; raise ConfigError where a row has none."""
    column = table.text(name)
    if "" in column.values:
        raise ConfigError(f"{table.at(name, int(column.where(bool).argmin()))} is empty. Fill it in or remove the row.")
    return column


def _tasks(table: Table, how: Reading) -> Text:
    if how.task in table.columns:
        column = names_in(table, how.task)
        if not how.former and how.task not in how.text and (failed := column.of_kind(Kind.ERROR)):
            row = int(column.where(failed[0].__eq__).argmax())
            raise ConfigError(f"{table.at(how.task, row)} is {shown(failed[0])}, which names no task. Correct it.")
        return column
    return Text.repeated(table.name, len(table.columns[how.targets[0]]))


def _order(tables: Sequence[Table], name: str, column: Text, by_type: bool) -> Callable[[str], Any]:
    """Return the key that sorts the names in a column."""
    if not by_type:
        return name_order
    given = tables[0].columns.get(name)
    if given is None or (tables[0].unit == "array" and isinstance(given, Text)):
        return str
    whole = np.isin(column.kinds(), (Kind.WHOLE, Kind.PADDED, Kind.NUMBER)).all()
    return float if whole or not isinstance(given, Text) else str


def _numbered(column: Text, key: Callable[[str], Any]) -> tuple[tuple[str, ...], NDArray[np.int64]]:
    """Return the different names in the order of ``key``, and the number of each row's among them."""
    names = sorted(sorted(column.values), key=key)
    number = {name: place for place, name in enumerate(names)}
    return tuple(names), np.array([number[value] for value in column.values], np.int64)[column.codes]


def _groups(tables: Sequence[Table], name: str, tasks: Text, by_type: bool) -> NDArray[np.int64]:
    """Return the group of each row; tables that are tasks have none in common."""
    if not name:
        return np.arange(len(tasks))
    column = Text.joined([names_in(table, name) for table in tables])
    own = _numbered(column, _order(tables, name, column, by_type))[1]
    if not tables[0].name:
        return own
    return _numbered(tasks, str if by_type else name_order)[1] * (int(own.max()) + 1) + own


def _test(table: Table, name: str) -> Mask:
    """Return which rows are for testing."""
    column = table.text(name)
    truths = {"0": False, "0.0": False, "0,0": False, "false": False, "1": True, "1.0": True, "1,0": True, "true": True}
    if (wrong := column.where(lambda cell: cell.lower() not in truths)).any():
        cell = column.cell(row := int(wrong.argmax()))
        raise ConfigError(
            f"{table.at(name, row)} is {cell if kind_of(cell) in NUMBERS else shown(cell)}. Allowed: 0, 1, true, "
            f"false. If it is a feature, give test=none."
        )
    return column.where(lambda cell: truths[cell.lower()])


def undivided(table: Table, how: Reading) -> str:
    """Return what to do with rows that have no task."""
    return (
        f"{table.place} has no {table.unit} 'task'. It has: {table.held}. Name that with the task of each row, such as "
        f"task={_likely_task(table, {*how.targets}) or 'NAME'}, or divide the rows at random with --partition iid."
    )


def _likely(table: Table) -> str:
    """Return a guess of the target and the task, for a file without a column ``y``."""
    names = [name for name, column in table.columns.items() if column.ndim == 1]
    known = [name for name in names if name.lower() in ("target", "label", "class", "outcome", "response")]
    if not known and (table.unit == "array" or not names):
        return ""
    target = (known or names)[0 if known else -1]
    task = "" if table.name or "task" in table.columns else _likely_task(table, {target})
    numbered = " It has no header, so its columns are numbered." * (names[:2] == ["1", "2"])
    return f"{numbered} Perhaps target={target}{f',task={task}' * bool(task)}."


def _likely_task(table: Table, others: set[str]) -> str:
    """Return the column that names tasks most likely: the fewest different values with several rows each."""
    found = list[tuple[bool, int, str]]()
    for name, column in list(table.columns.items())[:200]:
        if name not in others and (isinstance(column, Text) or (column.ndim == 1 and column.dtype.kind in "iu")):
            counts = np.bincount(Text.of(column).codes)
            if len(counts) >= 2 and counts.min() >= 3:
                found.append((not isinstance(column, Text), len(counts), name))
    return min(found)[2] if found else ""
