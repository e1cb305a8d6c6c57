"""``dmtl predict``: what the models of a finished run say about new rows."""

from __future__ import annotations

import csv
import io
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, TextIO

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import csv_cell, name_list, tidy
from dmtl.cli._console import say
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat
from dmtl.data.file import File
from dmtl.data.sparse import stacked
from dmtl.data.tables.formats import read
from dmtl.data.tables.pooling import names_in
from dmtl.data.tables.streams import stem
from dmtl.data.tables.table import IDENTIFIER, Reading, Table, Text, shown
from dmtl.experiment.specs import make
from dmtl.results._model._extrapolation import describe_extrapolation
from dmtl.results._model.new_rows import (
    NewRows,
    exposure_of,
    file_spec,
    name_task,
    reading_for,
    respell_tasks,
    rows_by_task,
    rows_of,
    with_offset,
)
from dmtl.results._model.trained import Trained, bound_rows, check_interval, choice_of, get_file_notes, predict_rows
from dmtl.results.folder import writing

__all__ = ["print_predictions"]

BLOCK = 2**14
"""rows that are written at a time"""


def print_predictions(
    folder: str,
    data: str,
    task: str,
    out: str,
    encoding: str,
    keep: str = "",
    interval: float | None = None,
    conformal: bool = False,
) -> None:
    """Write a line for each row of ``data``, which is given as to ``dmtl run``; ``out`` empty: to standard output.

    ``task`` empty: the rows name their tasks as those of the run did, or there is a common model. ``keep`` are columns
    to copy, joined by +, besides those that identify rows. ``interval`` and ``conformal`` are those of
    ``Trained.predict``.
    Raises ResultsError for a folder without models, and ConfigError for data that do not fit to them.
    """
    run = Trained(Path(folder))
    for note in get_file_notes(run):
        say(note, warning=True)
    source = make("data", {"encoding": encoding} | file_spec(data))
    check_interval(run, interval, conformal)
    schema = run.facts.schema
    asked = [*map(tidy, name_list(keep))]
    own = [*schema.drop, schema.group] if schema else []
    how = reading_for(run.facts, source.reading._replace(names=(*asked, *own)))
    if schema and not schema.bare_gaps and "NA" in run.tasks:
        how = how._replace(bare_gaps=False)
    task = task if task in run.tasks else name_task(run.facts, tidy(task))
    how = how._replace(site=task, model_names={how.task: choice_of(run).names})
    tables = _read_tables(source, len(run.tasks), how)
    notes = list(dict.fromkeys(note for table in tables for note in table.notes))
    parts = [rows_of(run.facts, table, how, notes) for table in tables]
    counts = [part.shape[0] for part in parts]
    rows = parts.pop() if len(parts) == 1 else stacked(parts)
    starts = np.cumsum([0, *counts])
    exposures = [exposure_of(table, how, count, notes) for table, count in zip(tables, counts, strict=True)]
    exposure = np.concatenate([part for part in exposures if part is not None]) if how.exposure else None

    def describe_row(row: int) -> str:
        at = int(np.searchsorted(starts, row, side="right")) - 1
        return tables[at].row(row - starts[at])

    tasks = Text.joined(
        [_name_tasks(run, table, how, task, count) for table, count in zip(tables, counts, strict=True)]
    )
    if not (task or how.former or how.task in how.text):
        tasks = respell_tasks(choice_of(run).names or run.tasks, tasks)
    columns: dict[str, Any] = {"task": tasks} if not task and tasks.values != [""] else {}
    if schema and tasks.values == [""] and (first := _first_of_equals(run)):
        notes.append(f"the ranks shared one data set, and the model of {first!r} predicts; --task chooses another")
        tasks = Text.repeated(first, len(tasks))
    targets = schema.targets if schema and len(schema.targets) > 1 and task not in run.tasks else ()
    for target in targets or [""]:
        new_rows = NewRows(
            rows, _select_answerable(run, tasks.with_suffix(target), describe_row, notes), exposure, describe_row
        )
        new_rows = with_offset(run.facts, new_rows, tables, how)
        named = name_list(run.facts.target)
        one = run.model(task).facts.label if len(named) > 1 and task else "+".join(named)
        heading = target or one or "prediction"
        bounds = {} if interval is None else bound_rows(run, new_rows, interval, conformal, notes)
        if targets:
            bounds = {f"{end}({target})": values for end, values in bounds.items()}
        heading = f"{heading} (predicted)" if heading in bounds else heading
        columns |= _make_columns(run, heading, predict_rows(run, new_rows), bool(targets)) | bounds
        notes += describe_extrapolation(run.model, rows, new_rows.tasks, describe_row)
    if interval is not None and run.classes:
        which = f"p({run.classes[1]})" if len(run.classes) == 2 else "the probability of the predicted class"
        notes.append(f"low and high bound {which}")
    for name in _choose_copied(tables, how, asked, own):
        copies = [_copy(table, name, count, how) for table, count in zip(tables, counts, strict=True)]
        columns[f"{name} (given)" if name in columns else name] = Text.joined(copies)
    for note in dict.fromkeys(notes):
        say(note)
    if not out:
        if isinstance(sys.stdout, io.TextIOWrapper):  # The same bytes as in a file, whatever the locale.
            sys.stdout.reconfigure(encoding="utf-8")
        _write(sys.stdout, columns, rows.shape[0])
        return
    path = Path(out).expanduser()
    with writing(path), path.open("w", encoding="utf-8", newline="") as file:
        _write(file, columns, rows.shape[0])


def _read_tables(source: File, ranks: int, how: Reading) -> list[Table]:
    """Return the tables; each file of a folder is named as its task."""
    files, notes = source.files(ranks)
    named = [
        table._replace(name=table.name or name)
        for name, file in files.items()
        for table in read(file, how._replace(site=name))
    ]
    path = source.place(0)
    first, *others = named or read(path, how._replace(site=how.site or tidy(stem(path))))
    return [first._replace(notes=(*notes, *first.notes)), *others]


def _name_tasks(run: Trained, table: Table, how: Reading, task: str, count: int) -> Text:
    """Return the task of each row: as given, as in its column, or that of its file or sheet."""
    if not task and how.task in table.columns:
        column = names_in(table, how.task)
        if len(column) != count:
            raise ConfigError(f"{table.at(how.task)} has {len(column)} rows and the features have {count}.")
        return column
    name = task or table.name
    if not name and run.facts.schema and (file := tidy(stem(Path(table.file)))) in run.tasks:
        name = file
    return Text.repeated(name, count)


def _first_of_equals(run: Trained) -> str:
    """Return the first honest rank, where ranks had parts of one data set and have ended with different models."""
    if all(name == f"rank {rank}" for rank, name in enumerate(run.tasks)):
        try:
            run.model()
        except ConfigError:
            return next((name for name in run.tasks if not run.model(name).facts.byzantine), "")
    return ""


def _select_answerable(
    run: Trained, tasks: Text, describe_row: Callable[[int], str], notes: list[str]
) -> dict[str, NDArray[np.int64]]:
    """Return the rows of each task that a model answers for, and add to ``notes``.

    Raises ConfigError for a task without a model, unless the run or this folder is known to have only some tasks.
    """
    rows = rows_by_task(tasks)
    partial = run.facts.chosen or len(run.tasks) < run.facts.ranks
    refused = dict[str, ConfigError]()
    for name in rows:
        try:
            run.model(name)
        except ConfigError as error:
            refused[name] = error
            if not partial:
                break
    if refused:
        name, reason = next(iter(refused.items()))
        if len(refused) == len(rows) or not partial:
            where = f"{describe_row(int(rows[name][0]))}: " if len(rows) > 1 else ""
            raise ConfigError(f"{where}{reason}")
        count = sum(len(rows.pop(name)) for name in refused)
        here = "" if run.facts.chosen else " in this folder"
        notes.append(f"rows without a prediction, of tasks such as {shown(name)} that have no model{here}: {count}")
    notes += choice_of(run).describe_new(rows)
    return rows


def _make_columns(run: Trained, target: str, outputs: Mat, several: bool) -> dict[str, Any]:
    """Return the prediction, and the probability of each class."""
    if not run.classes:
        return {target: outputs}
    if run.facts.schema and run.facts.schema.has_totals:
        return {f"p({run.classes[1]})": outputs[:, 1]}
    chosen = np.where(np.isnan(outputs[:, 0]), len(run.classes), outputs.argmax(axis=1))
    prefix = f"{target}=" if several else ""
    shares = {f"p({prefix}{kind})": outputs[:, index] for index, kind in enumerate(run.classes)}
    return {target: Text([*run.classes, ""], chosen)} | shares


def _choose_copied(tables: Sequence[Table], how: Reading, asked: Sequence[str], own: Sequence[str]) -> list[str]:
    """Return the columns to copy: those asked for, those that the run dropped or grouped by, and identifiers."""
    having = dict.fromkeys(name for table in tables for name, one in table.columns.items() if one.ndim == 1)
    for name in asked:
        if name not in having:
            tables[0].get(name, "")
    used = {how.task, how.exposure, *how.features, *how.targets}
    return [
        name
        for name in having
        if name in asked or (name not in used and not how.former and (name in own or IDENTIFIER.fullmatch(name)))
    ]


def _copy(table: Table, name: str, count: int, how: Reading) -> Text:
    column = table.columns.get(name)
    if column is None or column.shape != (count,):
        return Text.repeated("", count)
    cells = Text.of(column if isinstance(column, Text) or column.dtype.kind in "biuf" else column.astype(str))
    return cells if name == how.task else cells.mapped(table.get_codebook(name).name_codes(cells.values).__getitem__)


def _write(file: TextIO, columns: dict[str, Any], count: int) -> None:
    """Write a table with a header."""
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(map(csv_cell, columns))
    texts = {name: [*map(csv_cell, one.values)] for name, one in columns.items() if isinstance(one, Text)}

    def cells(name: str, rows: slice) -> Iterable[str]:
        if name in texts:
            return map(texts[name].__getitem__, columns[name].codes[rows].tolist())
        form = ".6g" if name.startswith("p(") else ""
        return ("" if value != value else format(value, form) for value in columns[name][rows].tolist())

    for start in range(0, count, BLOCK):
        writer.writerows(zip(*(cells(name, slice(start, start + BLOCK)) for name in columns), strict=True))
