"""Converting new rows to the features of a trained model, by the schema of its run, which they never change.

The *schema* says how the run encoded its table's columns, and the *facts* are a model's metadata, which include it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import group_by
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import to_csr
from dmtl.data.tables._labels.cells import recode_for_model
from dmtl.data.tables._marks import add_decimal_marks
from dmtl.data.tables._row_values import read_exposure
from dmtl.data.tables._stored import follow_schema
from dmtl.data.tables.columns import blank_gap_codes
from dmtl.data.tables.features import compute_features, read_cells
from dmtl.data.tables.former import FormerRules, guess_column_types
from dmtl.data.tables.frames import frame_table, to_pandas
from dmtl.data.tables.pooling import read_name_column
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import ReadOptions, Rules, Table, Text, normalise_task_name
from dmtl.planner.common.saved_models import Facts, get_image_format
from dmtl.settings.specs import Spec, parse_spec


class NewRows(NamedTuple):
    """New rows that are encoded as features and assigned to tasks, ready for prediction."""

    features: Mat
    """The features (m, p), in the units of the data."""
    tasks: Mapping[str, NDArray[np.int64]]
    """The indices of the rows of each task. A row may belong to no task."""
    exposure: Vec | None
    """The exposure (m,) of each row, or None if the run had no exposure."""
    describe_row: Callable[[int], str]
    notes: Sequence[str] = ()
    offset: Vec | float = 0.0
    """The offset (m,) that the run's formula adds to each predicted number."""


def parse_file_spec(data: str) -> Spec:
    """Return the data spec of a file or folder. Settings may follow the path, as in ``rows.csv,decimal=comma``."""
    if Path(data).expanduser().exists():
        return {"name": "file", "path": data}
    spec = parse_spec(data if data.startswith("file:") else f"file:{data}", "--data")
    return {key or "path": value for key, value in spec.items()}


def read_frame_or_array(facts: Facts, x: Any, task: str, known_tasks: Sequence[str]) -> NewRows:
    """Return a frame or an array as new rows for the run's models. Raise ConfigError if they do not fit the run.

    All rows belong to ``task`` if it is given. Otherwise the frame's column of tasks assigns them, unless
    ``known_tasks`` is empty.
    """
    notes = list[str]()
    tasks = None
    table = None
    task = resolve_task_name(facts, task)
    options = build_read_options(facts, ReadOptions(site=task))
    is_frame = hasattr(x, "columns")
    if is_frame:
        frame = to_pandas(x)
        x, names, notes = encode_frame_rows(facts, frame, task)
        if known_tasks and not task and names is not None:
            is_exact = options.is_exact(options.task)
            tasks = group_rows_by_task(names if is_exact else match_task_spellings(known_tasks, names))
        elif known_tasks and not task and options.task in frame.columns:
            # This raises the error for the row that has no task.
            read_name_column(frame_table("the frame", frame[[options.task]], options), options.task)
        if options.exposure or (facts.schema and facts.schema.formula):
            table = recode_for_model(frame_table("the frame", frame, options), options)
    x = _flatten_images(facts, x, notes)
    try:
        rows: Any = to_csr(x).astype(np.float64) if hasattr(x, "tocsr") else np.asarray(x, np.float64)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"the rows are no numbers: {error}. Give text as columns of a data frame.") from None
    if rows.ndim != 2 or rows.shape[1] != facts.columns:
        raise ConfigError(f"the rows have shape {rows.shape}. Give (m, {facts.columns}), a column a feature.")
    if not is_frame and isinstance(rows, np.ndarray) and facts.schema and facts.schema.by_codes:
        rows = _replace_missing_codes(rows, facts.schema, options)
    exposure = read_exposure_or_ones(table, options, rows.shape[0], notes)
    tasks = {task: np.arange(rows.shape[0])} if tasks is None else tasks
    new_rows = NewRows(rows, tasks, exposure, lambda row: f"row {row + 1}", notes)
    return add_formula_offset(facts, new_rows, [] if table is None else [table], options)


def _flatten_images(facts: Facts, x: Any, notes: list[str]) -> Any:
    """Return images as rows, on the pixel scale of the training images. Other features are returned unchanged."""
    image_format = get_image_format(facts)
    if image_format is None or hasattr(x, "tocsr"):
        return x
    try:
        images = np.asarray(x)
        images = images if images.dtype.kind in "iuf" else images.astype(np.float64)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"the images are no array of numbers: {error}. Give images of one size.") from None
    return image_format.convert(images, notes)


def _replace_missing_codes(rows: Mat, schema: Schema, options: ReadOptions) -> Mat:
    """Return an array of features with NaN in place of the codes that meant a missing value in the run."""
    if schema.width or not (options.gaps or schema.codebooks):
        return blank_gap_codes(rows, options)
    numeric_features = {*schema.list_plain_numbers()}
    indices = {
        name: term.start for name, term in schema.locate_terms().items() if term and term.start in numeric_features
    }
    table = Table("the array", "column", {name: rows[:, index] for name, index in indices.items()})
    cleaned_rows = rows.copy()
    for name, column in recode_for_model(table, options).columns.items():
        cleaned_rows[:, indices[name]] = blank_gap_codes(column, options)
    return cleaned_rows


def add_formula_offset(facts: Facts, rows: NewRows, tables: Sequence[Table], options: ReadOptions) -> NewRows:
    """Return the rows with the offset of the run's formula, if it has one, evaluated on ``tables``.

    An offset that stands for an exposure multiplies the rows' exposure instead. A missing cell gives NaN.
    """
    schema = facts.schema
    if not (schema and schema.formula and (offset := schema.formula.offset)):
        return rows
    if not tables or tables[0].unit == "array":
        raise ConfigError(f"the run's formula has the offset {offset!r}, which needs named columns. Give a table.")
    cells = [read_cells(add_decimal_marks(table, schema, options), schema, options, []) for table in tables]
    values = np.concatenate([table_cells.evaluate(offset, schema.formula.learnt)[:, 0] for table_cells in cells])
    if not schema.formula.offset_is_exposure:
        return rows._replace(offset=values)
    return rows._replace(exposure=np.exp(values) * (1.0 if rows.exposure is None else rows.exposure))


def read_exposure_or_ones(table: Table | None, options: ReadOptions, row_count: int, notes: list[str]) -> Vec | None:
    """Return the exposure of ``row_count`` rows, or None if the run had no exposure.

    If the table lacks that column, the exposure is 1 and a note is added to ``notes``.
    """
    if not options.exposure:
        return None
    if table is not None and options.exposure in table.columns:
        return read_exposure(table, options.exposure, options)
    note = f"the rows have no column {options.exposure!r}, so the predictions are rates: counts for an exposure of 1"
    if note not in notes:
        notes.append(note)
    return np.ones(row_count)


def resolve_task_name(facts: Facts, task: str) -> str:
    """Return the name of a task that the user has given by its name, its code, or the number in "rank 3"."""
    if re.fullmatch(r"rank \d+", facts.label) and task in map(str, range(facts.ranks)):
        return f"rank {task}"
    labels = facts.schema.get_codebook(facts.by).labels if facts.schema else {}
    return task if task in labels.values() else labels.get(task, task)


def match_task_spellings(known_tasks: Sequence[str], tasks: Text) -> Text:
    """Return the task names of rows as the run spelt them, since a spreadsheet or a person may have changed them.

    A name is replaced only if exactly one known task has the same normalised name.
    """
    spellings = group_by(known_tasks, normalise_task_name)
    return tasks.map_values(
        lambda name: matches[0] if len(matches := spellings.get(normalise_task_name(name), [])) == 1 else name
    )


def build_read_options(facts: Facts, file_options: ReadOptions) -> ReadOptions:
    """Return the options for reading new rows, which combine the run's schema with the ``file_options``."""
    schema = facts.schema or Schema()
    # A run on files that has stored no schema is of format 1 or 2.
    rules = FormerRules() if facts.schema is None and facts.target else Rules()
    columns = schema.columns or tuple(dict.fromkeys(name.partition("=")[0] for name in facts.features))
    return follow_schema(file_options, schema)._replace(
        task=file_options.task if file_options.task != ReadOptions().task else rules.clean_text(facts.by),
        targets=schema.targets,
        group="",
        test="",
        row_weights="",
        exposure=schema.exposure,
        drop=(),
        text=schema.text,
        header="none" if schema.numbered and file_options.header == "auto" else file_options.header,
        onehot=True,
        fill=True,
        rules=rules,
        features=("x",) if schema.width or not columns else columns,
        bare_gaps=not schema.has_bare_category,
    )


def encode_table_rows(facts: Facts, table: Table, options: ReadOptions, notes: list[str]) -> Mat:
    """Return the features (m, p) of a table, and add to ``notes``. Raise ConfigError if it does not fit the run."""
    schema = facts.schema or _infer_schema(facts, table)
    if table.unit == "array":
        images = {
            name: _flatten_images(facts, table.columns[name], notes) for name in ("x", "X") if name in table.columns
        }
        table = table._replace(columns={**table.columns, **images})
        return compute_features(table, Schema(width=facts.columns), options, notes)
    if not (facts.columns or schema.columns):
        return np.zeros((max(map(len, table.columns.values()), default=0), 0))
    if not schema.columns:
        raise ConfigError(
            f"{table.location} needs an array x (m, {facts.columns}) of numbers, the features of the run."
        )
    for name in schema.columns:
        table.get(name, "")
    if schema.numbered and table.numbered:
        _check_headerless_columns(table, schema)
    if options.has_former_rules:
        return compute_features(
            guess_column_types([table], options._replace(names=(*schema.categories,)))[0], schema, options, notes
        )
    return compute_features(add_decimal_marks(table, schema, options), schema, options, notes)


def _check_headerless_columns(table: Table, schema: Schema) -> None:
    """Raise ConfigError if the columns of a table without a header may be at other positions than in the run.

    Only columns after the features may be missing.
    """
    count = table.numbered
    if count != schema.numbered and any(name.isdecimal() and int(name) <= count for name in schema.targets):
        raise ConfigError(
            f"{table.location} has {count} columns and no header, and the data of the run had {schema.numbered}. "
            f"Give the same columns; that of the target may be empty."
        )


def _infer_schema(facts: Facts, table: Table) -> Schema:
    """Return the schema that the feature names imply. For example, ``ward=inner`` is a level of the column ``ward``."""
    categories = dict[str, list[str]]()
    for name in facts.features if table.unit == "column" else ():
        prefixes = (name[:index] for index, letter in enumerate(name) if letter == "=")
        column = (
            name if name in table.columns else next((prefix for prefix in prefixes if prefix in table.columns), name)
        )
        levels = categories.setdefault(column, [])
        if column != name:
            levels.append(name[len(column) + 1 :])
    return Schema(tuple(categories), {column: tuple(kinds) for column, kinds in categories.items() if kinds})


def encode_frame_rows(facts: Facts, frame: Any, task: str = "") -> tuple[Any, Text | None, list[str]]:
    """Return the features of a data frame, the task of each row (None unless a column names all), and notes.

    If the run's features have no names that apply, the frame itself is returned as the features.
    """
    frame = to_pandas(frame) if hasattr(frame, "to_pandas") else frame
    options = build_read_options(facts, ReadOptions(site=task))
    notes = list[str]()
    has_formula = facts.schema and facts.schema.formula
    has_all_features = bool(facts.features) and {*facts.features} <= {*frame.columns} and not has_formula
    # The bundled data sets name their features, but also accept rows without these names.
    is_unnamed = not (facts.schema or facts.target) and {*facts.features}.isdisjoint(frame.columns)
    if facts.columns and (
        not facts.features or is_unnamed or (not has_all_features and facts.schema and facts.schema.width)
    ):
        return frame, None, notes  # The features have no names, so their order counts.
    table = recode_for_model(frame_table("the frame", frame, options)._replace(notes=()), options)
    notes += table.notes
    if has_all_features and (not facts.schema or facts.schema.categories or facts.schema.width):
        rows = frame[list(facts.features)]
    else:
        rows = encode_table_rows(facts, table, options, notes)
    has_task_names = options.task in table.columns and "" not in table.get_text_column(options.task).values
    return rows, read_name_column(table, options.task) if has_task_names else None, notes


def group_rows_by_task(tasks: Text) -> dict[str, NDArray[np.int64]]:
    """Return the indices of the rows of each task, which are found in one pass."""
    ends = np.cumsum(np.bincount(tasks.codes, minlength=len(tasks.values)))
    return dict(zip(tasks.values, np.split(np.argsort(tasks.codes, kind="stable"), ends)[:-1], strict=True))
