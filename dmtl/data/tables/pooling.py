"""From the tables of a process to its pool: each row with its features, target, task and group."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import NUMBERS, Kind, kind_of
from dmtl._inputs.text import folded, name_order
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data._disclosure import Gate, TableError
from dmtl.data.pool import Pool
from dmtl.data.sparse import stacked
from dmtl.data.tables._advice import advise_target, undivided
from dmtl.data.tables._counted_rows import drop_uncounted_rows
from dmtl.data.tables._formula.agreement import apply_formula, apply_offset, select_columns
from dmtl.data.tables._labels.agreement import describe_labels, name_categories, name_classes
from dmtl.data.tables._labels.cells import make_task_order
from dmtl.data.tables._levels import order_classes, order_levels
from dmtl.data.tables._row_values import read_exposure, read_weights
from dmtl.data.tables._single_sites import FEWEST_SITES, count_sites_later, keep_two_classes
from dmtl.data.tables._sources import Sources
from dmtl.data.tables._totals import has_totals, read_shares, split_outcomes
from dmtl.data.tables.columns import as_numbers, check_distinct
from dmtl.data.tables.features import feature_array, feature_names, features
from dmtl.data.tables.layout import TOTALS
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.survey import Agreed, agreed
from dmtl.data.tables.table import NONE, Reading, Table, Text, are_beyond_floats, shown, task_key
from dmtl.data.tables.targets import Asked, Targets, describe_classes, targets

__all__ = ["names_in", "pooled", "undivided"]


def pooled(sources: Sources, how: Reading, asked: Asked, least: int = 1, tasks: Sequence[str] = ()) -> Pool:
    """Return the pool of this process, with its tasks in natural order. All ranks call it.

    ``tasks`` are the names in the task column of all ranks, where this process has only some.
    """
    asked = _follow_formula(asked, how)
    agreement, how = _read_tables(sources, how, asked)
    schema, tables, _, notes, *_ = agreement
    quoting_notes: list[str] = []
    x, y = _read_rows(sources, agreement, how, asked, quoting_notes)
    if y.classes and any(table.has_text_target for table in tables):
        schema = msgspec.structs.replace(schema, has_text_classes=True)
    if not how.stored:
        notes += describe_labels(schema, agreement.labelled, bool(y.classes), how)
        schema, classes = name_classes(schema, how.targets, y.classes)
        if classes != y.classes:
            y = y._replace(classes=classes, notes=[*y.notes[:-1], describe_classes(how, classes, len(classes))])
    task_column = Text.joined([_tasks(table, how) for table in tables])
    notes += _check_task_names(tables, tasks or task_column.values, how)

    values, row_tasks = _stack_targets(y, task_column, how.targets)
    kept = _choose_rows(values, row_tasks, least, tables[0].place, notes)
    rows = np.tile(np.arange(len(task_column)), len(how.targets))[kept]
    with_tasks = [table for table in tables if how.task in table.columns]
    order = _order(tables, how.task, task_column, True) if asked.by_type else make_task_order(with_tasks, how.task)
    labels, task_numbers = _number_names(row_tasks[kept], order)
    public_notes, private_notes = _divide_notes(sources.gate, tables, quoting_notes)
    pool = Pool(
        x if len(how.targets) == 1 and kept.all() else x[rows],
        values[kept],
        task_numbers,
        _groups(tables, schema.group, task_column, asked.by_type)[rows],
        len(y.classes),
        labels=labels,
        features=feature_names(tables[0], schema, how),
        kinds=y.classes,
        notes=(*notes, *public_notes, *y.notes),
        schema=schema if how.rules.has_schema else None,
        missing=how.missing,
        min_count=sources.gate.min_count,
        private_notes=tuple(private_notes),
        column_notes=(*agreement.column_notes, *y.notes[-1:]),
        deciding_tasks=_count_deciding_tasks(agreement, y, x.shape[1]),
        **{name: column[rows] for name, column in _read_marked_columns(tables, schema, how, y).items()},
    )
    if y.are_shares:
        trials = np.concatenate([as_numbers(table, how.trials, how) for table in tables])[rows] if how.trials else 1.0
        pool = split_outcomes(pool, trials)
    return replace(pool, labels=(), undivided=undivided(tables[0], how)) if labels == ("",) else pool


def _follow_formula(asked: Asked, how: Reading) -> Asked:
    """Return what is asked of the targets, where the settings leave their kind open and a formula does not."""
    if not how.formula or asked.numbers or asked.named:
        return asked
    if how.formula.response.is_factor:
        return asked._replace(kind="classes")
    return asked._replace(kind="numbers") if how.implies_counts else asked


def _count_deciding_tasks(agreement: Agreed, y: Targets, features: int) -> tuple[int, ...]:
    """Return ``Pool.deciding_tasks``. A further class leaves the meaning of the others' effects as it is."""
    if y.classes or not agreement.odd_tasks:
        return agreement.deciding_tasks
    counts = agreement.deciding_tasks or (0,) * (1 + features)
    return tuple(min(count or agreement.odd_tasks, agreement.odd_tasks) for count in counts)


def _stack_targets(y: Targets, tasks: Text, names: Sequence[str]) -> tuple[Vec, Text]:
    """Return target and task of each row of the pool, which has the rows of the tables once for each target."""
    values = np.concatenate([columns[index] for index in range(len(names)) for columns in y.y])
    return values, tasks if len(names) == 1 else Text.joined([tasks.with_suffix(name) for name in names])


def _divide_notes(gate: Gate, tables: Sequence[Table], quoting: list[str]) -> tuple[list[str], list[str]]:
    """Return those of the notes that quote cells which all may read, and those which stay at their site."""
    if not gate.active:
        return quoting, []
    of_readers = [f"{table.place}: {note}" for table in tables for note in table.notes if note != gate.redact(note)]
    return [], [*of_readers, *quoting]


def _read_tables(sources: Sources, how: Reading, asked: Asked) -> tuple[Agreed, Reading]:
    """Return the tables with their schema, and the settings with a target for each column of an array of targets."""
    given_targets = how.targets
    row_notes: list[str] = []

    def read(settings: Reading) -> list[Table]:
        as_given = settings._replace(targets=given_targets)
        tables = [_check_table(select_columns(table, as_given), as_given) for table in sources.read(as_given)]
        columns = tuple(part for name in given_targets for part in _target_names(tables[0], name))
        tables, row_notes[:] = drop_uncounted_rows(sources, tables, settings._replace(targets=columns))
        return settings.rules.convert_types(tables, settings)

    tables = read(how)
    how = how._replace(targets=tuple(part for name in given_targets for part in _target_names(tables[0], name)))
    if how.stored and (tables[0].unit == "array") != bool(how.stored.width):
        how = how._replace(stored=None)  # the features of an array have no names to match
    agreement = agreed(sources, tables, how, read)
    agreement = agreement._replace(notes=[*row_notes, *agreement.notes])
    if not how.stored:
        count_sites = count_sites_later(sources, agreement.tables, how) if how.outvote else lambda: 0
        if how.outvote and not (asked.numbers or asked.named):
            agreement = keep_two_classes(sources, agreement, how, count_sites)
        agreement = order_levels(sources, agreement, how, count_sites() >= FEWEST_SITES, lost_rows=bool(row_notes))
        agreement = agreement._replace(schema=name_categories(agreement.schema))
    return apply_formula(sources, agreement, how) if how.formula else (agreement, how)


def _read_rows(
    sources: Sources, agreement: Agreed, how: Reading, asked: Asked, notes: list[str]
) -> tuple[Mat, Targets]:
    """Return the features of all tables, one below the other, and their targets."""
    blocks = [features(table, agreement.schema, how, notes) for table in agreement.tables]
    read_targets = read_shares if has_totals(sources, agreement, how, asked) else targets
    y = read_targets(sources, agreement, how, asked)
    y = order_classes(sources, agreement, how, apply_offset(agreement, how, y) if how.formula else y)
    if how.rules.doubts_cells and agreement.schema.columns and not (y.classes or agreement.schema.categories):
        for table, block, columns in zip(agreement.tables, blocks, y.y, strict=True):
            if how.task not in table.columns:
                _check_sums(table, block, columns[0])
    return blocks[0] if len(blocks) == 1 else stacked(blocks), y


def _read_marked_columns(tables: Sequence[Table], schema: Schema, how: Reading, y: Targets) -> dict[str, Any]:
    """Return the fields ``test``, ``weights`` and ``exposure`` of a pool, as far as the tables have them."""
    columns: dict[str, Any] = {}
    if schema.test:
        columns["test"] = np.concatenate([_test(table, schema.test) for table in tables])
    for field, name, read in (("weights", how.row_weights, read_weights), ("exposure", how.exposure, read_exposure)):
        if name:
            has_target = [np.logical_or.reduce(~np.isnan(parts)) for parts in y.y]
            pairs = zip(tables, has_target, strict=True)
            columns[field] = np.concatenate([read(table, name, how, needed) for table, needed in pairs])
    return columns


def _check_task_names(tables: Sequence[Table], names: Sequence[str], how: Reading) -> list[str]:
    """Return notes on names that may be no tasks; raise ConfigError if two names differ only in their spelling."""
    if len({*map(task_key, names)}) < len(names):
        for table in tables:
            if how.task in table.columns:
                check_distinct(table, how.task, table.text(how.task), names, how, task_key)
    notes = []
    if totals := [name for name in names if folded(name.rpartition(" ")[2]) in TOTALS]:
        notes.append(f"{shown(totals[0])} is read as a task; remove its rows if they sum up others")
    if gaps := [name for name in names if kind_of(name) == Kind.GAP]:
        notes.append(f"{shown(gaps[0])} is read as a task; remove its rows if they have none")
    return notes


def _choose_rows(y: Vec, tasks: Text, least: int, source: str, notes: list[str]) -> Mask:
    """Return which rows have a target and a task with ``least`` such rows; add to ``notes`` what is left out."""
    kept: Mask = ~np.isnan(y)
    if not kept.any():
        raise TableError(f"{source} has no rows with a target.")
    if least <= 1:
        return kept
    counts = np.bincount(tasks.codes[kept], minlength=len(tasks.values))
    if counts.max() < least:
        raise TableError(f"{source}: no task has {least} rows. Lower least.")
    if small := counts[(counts > 0) & (counts < least)].tolist():
        notes.append(
            f"{len(small)} of {np.count_nonzero(counts)} tasks have fewer than {least} rows and are left out, with "
            f"{sum(small)} rows"
        )
    kept &= (counts >= least)[tasks.codes]
    return kept


def _check_table(table: Table, how: Reading) -> Table:
    """Return a table with each target as a column; raise ConfigError if a named one is missing or has other rows."""
    array = feature_array(table, how) if table.unit == "array" else ""
    _check_named_columns(table, how)
    used = {how.task, how.group or "group", how.test or "test", *how.targets, *how.row_values}
    count = table.columns[array or how.targets[0]].shape[0]
    for name, column in table.columns.items():
        if (name in used or not array) and column.shape[:1] != (count,):
            rows = column.shape[0] if column.ndim else "no"
            raise TableError(f"{table.at(name)} has {rows} rows and the features have {count}.")
    if not count and table.lines is None:
        raise TableError(f"{table.place} has no rows.")
    return _unstack_targets(table, how.targets) if array else table


def _check_named_columns(table: Table, how: Reading) -> None:
    for name in how.targets:
        if name not in table.columns:
            table.get(name, "target", advise_target(table))
    if how.task not in ("task", NONE) and not table.name:
        table.get(how.task, "task")
    for role in ("group", "test", "row_weights", "exposure", "trials"):
        if getattr(how, role) not in ("", NONE):
            table.get(getattr(how, role), role)


def _unstack_targets(table: Table, names: Sequence[str]) -> Table:
    """Return a table in which each column of a matrix of targets is a target of its own."""
    columns = dict(table.columns)
    for name in names:
        matrix = columns[name]
        if isinstance(matrix, np.ndarray) and matrix.ndim == 2 and matrix.shape[1]:
            del columns[name]
            for index, column in enumerate(matrix.T):
                key = f"{name}[:, {index}]" if matrix.shape[1] > 1 else name
                columns[key] = Text.of(column) if column.dtype.kind in "SU" else column
    return table._replace(columns=columns)


def _check_sums(table: Table, x: Mat, y: Vec) -> None:
    """Raise ConfigError if the last row has no label and yet holds the total of every column."""
    if len(y) > 4 and y[-1] and np.isclose(y[-1], np.nansum(y[:-1])) and np.allclose(x[-1], np.nansum(x[:-1], axis=0)):
        raise TableError(f"{table.row(len(y) - 1)} is the sum of the rows above. Remove it; if it is data, move it up.")


def _target_names(table: Table, name: str) -> list[str]:
    return [name] if name in table.columns else [part for part in table.columns if part.startswith(f"{name}[:, ")]


def names_in(table: Table, name: str) -> Text:
    """Return a column of names; raise ConfigError where a row has none."""
    column = table.text(name)
    if "" in column.values:
        raise TableError(f"{table.at(name, int(column.where(bool).argmin()))} is empty. Fill it in or remove the row.")
    return column


def _tasks(table: Table, how: Reading) -> Text:
    if how.task in table.columns:
        column = names_in(table, how.task)
        given = table.columns[how.task]
        is_float = not isinstance(given, Text) and given.dtype.kind == "f"
        if is_float and how.revised and not how.is_exact(how.task) and are_beyond_floats(given):
            raise TableError(
                f"{table.at(how.task)} holds floats that have lost their last digits, so tasks may have merged. Read "
                "the identifiers as text or as whole numbers"
                + advise("data.text", (*how.text, how.task), ", or accept them with {}")
                + "."
            )
        if not how.is_exact(how.task) and (failed := column.of_kind(Kind.ERROR)):
            row = int(column.where(failed[0].__eq__).argmax())
            raise TableError(f"{table.at(how.task, row)} is {shown(failed[0])}, which names no task. Correct it.")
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


def _number_names(column: Text, key: Callable[[str], Any]) -> tuple[tuple[str, ...], NDArray[np.int64]]:
    """Return the different names in the order of ``key``, and the number of each row's among them."""
    names = sorted(sorted(column.values), key=key)
    number = {name: index for index, name in enumerate(names)}
    return tuple(names), np.array([number[value] for value in column.values], np.int64)[column.codes]


def _groups(tables: Sequence[Table], name: str, tasks: Text, by_type: bool) -> NDArray[np.int64]:
    """Return the group of each row; tables that are tasks have none in common."""
    if not name:
        return np.arange(len(tasks))
    column = Text.joined([names_in(table, name) for table in tables])
    own = _number_names(column, _order(tables, name, column, by_type))[1]
    if not tables[0].name:
        return own
    return _number_names(tasks, str if by_type else name_order)[1] * (int(own.max()) + 1) + own


def _test(table: Table, name: str) -> Mask:
    """Return which rows are for testing."""
    column = table.text(name)
    truths = {"0": False, "0.0": False, "0,0": False, "false": False, "1": True, "1.0": True, "1,0": True, "true": True}
    if (wrong := column.where(lambda cell: cell.lower() not in truths)).any():
        row = int(wrong.argmax())
        cell = column.cell(row)
        advice = "Allowed: 0, 1, true, false." + advise("data.test", "none", " If it is a feature, give {}.")
        raise TableError(
            f"{table.at(name, row)} is {cell if kind_of(cell) in NUMBERS else shown(cell)}. " + advice,
            f"{table.at(name, row)} has another value. " + advice,
        )
    return column.where(lambda cell: truths[cell.lower()])
