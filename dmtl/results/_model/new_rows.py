"""New rows as the features of a trained model: they are read by the schema of its run, and decide nothing."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import compressed
from dmtl.data.tables._labels.cells import recode_for_model
from dmtl.data.tables._row_values import read_exposure
from dmtl.data.tables._stored import follow_schema
from dmtl.data.tables.columns import without_gaps
from dmtl.data.tables.features import features, read_cells
from dmtl.data.tables.former import FormerRules, with_guessed_types
from dmtl.data.tables.frames import frame_table, to_pandas
from dmtl.data.tables.pooling import names_in
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.survey import with_marks
from dmtl.data.tables.table import Reading, Rules, Table, Text, task_key
from dmtl.experiment.saved_models import Facts, get_image_format
from dmtl.experiment.specs import Spec, parse

__all__ = [
    "NewRows",
    "exposure_of",
    "file_spec",
    "frame_rows",
    "name_task",
    "read_given",
    "reading_for",
    "respell_tasks",
    "rows_by_task",
    "rows_of",
    "with_offset",
]


class NewRows(NamedTuple):
    """Rows that are ready for the models."""

    features: Mat
    """(m, p) In the units of the data."""
    tasks: Mapping[str, NDArray[np.int64]]
    """The numbers of the rows of each task; a row may be in none."""
    exposure: Vec | None
    """(m,) None where the run had no exposure."""
    describe_row: Callable[[int], str]
    notes: Sequence[str] = ()
    offset: Vec | float = 0.0
    """(m,) What a formula adds to each predicted number."""


def file_spec(data: str) -> Spec:
    """Return the spec of a file or folder, whose path settings may follow as in ``rows.csv,decimal=comma``."""
    if Path(data).expanduser().exists():
        return {"name": "file", "path": data}
    spec = parse(data if data.startswith("file:") else f"file:{data}", "--data")
    return {key or "path": value for key, value in spec.items()}


def read_given(facts: Facts, x: Any, task: str, known_tasks: Sequence[str]) -> NewRows:
    """Return the rows of a frame or an array; raise ConfigError where they do not fit the run.

    They are those of ``task``, or else of the tasks in the frame's column, unless there are no ``known_tasks``.
    """
    notes = list[str]()
    tasks = None
    table = None
    task = name_task(facts, task)
    how = reading_for(facts, Reading(site=task))
    is_frame = hasattr(x, "columns")
    if is_frame:
        frame = to_pandas(x)
        x, names, notes = frame_rows(facts, frame, task)
        if known_tasks and not task and names is not None:
            exact = how.is_exact(how.task)
            tasks = rows_by_task(names if exact else respell_tasks(known_tasks, names))
        elif known_tasks and not task and how.task in frame.columns:
            # This raises the error for the row that has no task.
            names_in(frame_table("the frame", frame[[how.task]], how), how.task)
        if how.exposure or (facts.schema and facts.schema.formula):
            table = recode_for_model(frame_table("the frame", frame, how), how)
    x = _flatten_images(facts, x, notes)
    try:
        rows: Any = compressed(x).astype(np.float64) if hasattr(x, "tocsr") else np.asarray(x, np.float64)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"the rows are no numbers: {error}. Give text as columns of a data frame.") from None
    if rows.ndim != 2 or rows.shape[1] != facts.columns:
        raise ConfigError(f"the rows have shape {rows.shape}. Give (m, {facts.columns}), a column a feature.")
    if not is_frame and isinstance(rows, np.ndarray) and facts.schema and facts.schema.by_codes:
        rows = _blank_gaps(rows, facts.schema, how)
    exposure = exposure_of(table, how, rows.shape[0], notes)
    tasks = {task: np.arange(rows.shape[0])} if tasks is None else tasks
    new_rows = NewRows(rows, tasks, exposure, lambda row: f"row {row + 1}", notes)
    return with_offset(facts, new_rows, [] if table is None else [table], how)


def _flatten_images(facts: Facts, x: Any, notes: list[str]) -> Any:
    """Return images as rows on the scale that the run has read them in, and any other features as they are."""
    image_format = get_image_format(facts)
    if image_format is None or hasattr(x, "tocsr"):
        return x
    try:
        images = np.asarray(x)
        images = images if images.dtype.kind in "iuf" else images.astype(np.float64)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"the images are no array of numbers: {error}. Give images of one size.") from None
    return image_format.convert(images, notes)


def _blank_gaps(rows: Mat, schema: Schema, how: Reading) -> Mat:
    """Return an array of features with NaN for the codes that were gaps in the run."""
    if schema.width or not (how.gaps or schema.codebooks):
        return without_gaps(rows, how)
    plain = {*schema.list_plain_numbers()}
    indices = {name: term.start for name, term in schema.locate_terms().items() if term and term.start in plain}
    table = Table("the array", "column", {name: rows[:, index] for name, index in indices.items()})
    blanked = rows.copy()
    for name, column in recode_for_model(table, how).columns.items():
        blanked[:, indices[name]] = without_gaps(column, how)
    return blanked


def with_offset(facts: Facts, rows: NewRows, tables: Sequence[Table], how: Reading) -> NewRows:
    """Return the rows with the offset of the run's formula, from their ``tables``; NaN where a cell is missing."""
    schema = facts.schema
    if not (schema and schema.formula and (offset := schema.formula.offset)):
        return rows
    if not tables or tables[0].unit == "array":
        raise ConfigError(f"the run's formula has the offset {offset!r}, which needs named columns. Give a table.")
    cells = [read_cells(with_marks(table, schema, how), schema, how, []) for table in tables]
    values = np.concatenate([one.evaluate(offset, schema.formula.learnt)[:, 0] for one in cells])
    if not schema.formula.offset_is_exposure:
        return rows._replace(offset=values)
    return rows._replace(exposure=np.exp(values) * (1.0 if rows.exposure is None else rows.exposure))


def exposure_of(table: Table | None, how: Reading, count: int, notes: list[str]) -> Vec | None:
    """Return the exposure of ``count`` rows; 1, with a note, where they lack that column. None if the run had none."""
    if not how.exposure:
        return None
    if table is not None and how.exposure in table.columns:
        return read_exposure(table, how.exposure, how)
    note = f"the rows have no column {how.exposure!r}, so the predictions are rates: counts for an exposure of 1"
    if note not in notes:
        notes.append(note)
    return np.ones(count)


def name_task(facts: Facts, task: str) -> str:
    """Return the name of a task that the user has given by its name or by its code."""
    labels = facts.schema.get_codebook(facts.by).labels if facts.schema else {}
    return task if task in labels.values() else labels.get(task, task)


def respell_tasks(known: Sequence[str], tasks: Text) -> Text:
    """Return the tasks of rows in the spelling of the run, which a spreadsheet or a hand may have changed."""
    spellings = dict[str, list[str]]()
    for name in known:
        spellings.setdefault(task_key(name), []).append(name)
    return tasks.mapped(lambda name: same[0] if len(same := spellings.get(task_key(name), [])) == 1 else name)


def reading_for(facts: Facts, given: Reading) -> Reading:
    """Return how new rows are read: as the run read its own, with the ``given`` settings of their file."""
    schema = facts.schema or Schema()
    # A run on files that has stored no schema is of format 1 or 2.
    rules = FormerRules() if facts.schema is None and facts.target else Rules()
    columns = schema.columns or tuple(dict.fromkeys(name.partition("=")[0] for name in facts.features))
    return follow_schema(given, schema)._replace(
        task=given.task if given.task != Reading().task else rules.clean(facts.by),
        targets=schema.targets,
        group="",
        test="",
        row_weights="",
        exposure=schema.exposure,
        drop=(),
        text=schema.text,
        header="none" if schema.numbered and given.header == "auto" else given.header,
        onehot=True,
        fill=True,
        rules=rules,
        features=("x",) if schema.width or not columns else columns,
        bare_gaps=not schema.has_bare_category,
    )


def rows_of(facts: Facts, table: Table, how: Reading, notes: list[str]) -> Mat:
    """Return the features (m, p) of a table; raise ConfigError where it does not fit, and add to ``notes``."""
    schema = facts.schema or _infer_schema(facts, table)
    if table.unit == "array":
        images = {
            name: _flatten_images(facts, table.columns[name], notes) for name in ("x", "X") if name in table.columns
        }
        table = table._replace(columns={**table.columns, **images})
        return features(table, Schema(width=facts.columns), how, notes)
    if not (facts.columns or schema.columns):
        return np.zeros((max(map(len, table.columns.values()), default=0), 0))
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


def _infer_schema(facts: Facts, table: Table) -> Schema:
    """Return the schema that the names of the features imply: ward=inner is a category of the column ward."""
    categories = dict[str, list[str]]()
    for name in facts.features if table.unit == "column" else ():
        starts = (name[:index] for index, letter in enumerate(name) if letter == "=")
        column = name if name in table.columns else next((one for one in starts if one in table.columns), name)
        levels = categories.setdefault(column, [])
        if column != name:
            levels.append(name[len(column) + 1 :])
    return Schema(tuple(categories), {column: tuple(kinds) for column, kinds in categories.items() if kinds})


def frame_rows(facts: Facts, frame: Any, task: str = "") -> tuple[Any, Text | None, list[str]]:
    """Return the features of a data frame, the task of each row if a column names it, and notes."""
    frame = to_pandas(frame) if hasattr(frame, "to_pandas") else frame
    how = reading_for(facts, Reading(site=task))
    notes = list[str]()
    has_formula = facts.schema and facts.schema.formula
    whole = bool(facts.features) and {*facts.features} <= {*frame.columns} and not has_formula
    # The bundled data sets name their features, and take rows without these names too.
    unnamed = not (facts.schema or facts.target) and {*facts.features}.isdisjoint(frame.columns)
    if facts.columns and (not facts.features or unnamed or (not whole and facts.schema and facts.schema.width)):
        return frame, None, notes  # The features have no names, so their order counts.
    table = recode_for_model(frame_table("the frame", frame, how)._replace(notes=()), how)
    notes += table.notes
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
