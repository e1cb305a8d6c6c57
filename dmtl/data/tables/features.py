"""Computing the features of a table under a schema. A row's features depend only on the schema and on that row.

The schema says which columns are features, and lists the categories of the categorical ones. A table holds either named
columns or arrays, of which one is the feature matrix.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import HUGE_VALUE_ADVICE, Mask, find_huge_values, group_by
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import get_stored_entries, is_sparse, replace_entries, to_csr
from dmtl.data.tables._formula.expressions import Column
from dmtl.data.tables._formula.terms import Cells
from dmtl.data.tables.columns import (
    as_names,
    as_numbers,
    blank_gap_codes,
    check_consistent_spelling,
    normalise_category,
)
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import ReadOptions, Table, Text
from dmtl.disclosure.gate import TableError
from dmtl.inputs.advice import advise
from dmtl.inputs.cells import NUMBERS, classify_cell
from dmtl.inputs.files import FEATURES
from dmtl.inputs.text import quote_cell

UNKNOWN_CATEGORY = -1
"""The code of a text that is not a known category."""
MISSING_CATEGORY = -2
"""The code of a missing category."""
MIN_SPARSE_WIDTH = 500
"""The least number of features at which rows may be stored as a sparse matrix."""
MAX_SPARSE_DENSITY = 0.1
"""The largest fraction of nonzero features at which rows are stored as a sparse matrix."""


def find_feature_array(table: Table, options: ReadOptions) -> str:
    """Return the name of the feature matrix; raise ConfigError if there is none, or it is not a matrix of numbers.

    The name is x or X. In a part of a file, such as an HDF5 group, the only matrix may have any name.
    """
    reserved_names = {*options.named_columns, "group", "test"}
    matrices = [name for name, array in table.columns.items() if array.ndim == 2 and name not in reserved_names]
    name = next((name for name in ("x", "X") if name in table.columns), matrices[0] if len(matrices) == 1 else "")
    if not name or (name not in ("x", "X") and not table.part):  # In a plain array file, that would be a guess.
        raise ConfigError(f"{table.location} has no array 'x' or 'X' of features. It has: {table.column_listing}.")
    values = table.columns[name]
    if values.ndim != 2:
        advice = " 'dmtl run' reads images, by --data images:FILE." if values.ndim > 2 else ""
        raise ConfigError(f"{table.locate(name)} has {values.ndim} axes; it needs two, rows and features.{advice}")
    if values.dtype.kind not in "biuf":
        raise ConfigError(f"{table.locate(name)} holds {values.dtype}, not numbers. Give numbers.")
    FEATURES.check(table.file, values.shape[1])
    return name


def list_feature_names(table: Table, schema: Schema, options: ReadOptions) -> tuple[str, ...]:
    """Return the names of the features, or an empty tuple for sparse arrays, which may have millions of features."""
    if table.unit == "array":
        name = find_feature_array(table, options)
        return () if schema.sparse else tuple(f"{name}[:, {column}]" for column in range(schema.width))
    if schema.formula:
        return schema.formula.features
    categories = schema.categories
    parts = (
        [f"{name}={category}" for category in categories[name]] if name in categories else [name]
        for name in schema.columns
    )
    return tuple(name for part in parts for name in part)


def compute_features(table: Table, schema: Schema, options: ReadOptions, notes: list[str]) -> Mat:
    """Return the features (m, p), with NaN for missing values. Add ``notes`` on values unknown to the schema.

    The result is a sparse matrix if the schema says so, or if one-hot encoding without a formula makes it wide and
    mostly 0.
    """
    if table.unit == "array":
        return _read_feature_array(table, schema, options, notes)
    if schema.formula:
        return schema.formula.compute_features(read_cells(table, schema, options, notes))
    if not schema.columns:
        return np.zeros((len(next(iter(table.columns.values()))), 0))
    blocks = [
        _encode_categories(table, name, schema.get_codes(name), options, notes)
        if name in schema.categories
        else _Block(_read_finite_numbers(table, name, options))
        for name in schema.columns
    ]
    width = sum(block.categories or 1 for block in blocks)
    if width < MIN_SPARSE_WIDTH or len(blocks) > MAX_SPARSE_DENSITY * width:
        return np.concatenate([block.to_array() for block in blocks], axis=1)
    from scipy import sparse

    rows: Mat = sparse.hstack([block.to_sparse() for block in blocks], format="csr")
    return rows


def read_cells(table: Table, schema: Schema, options: ReadOptions, notes: list[str]) -> Cells:
    """Return the accessor through which a formula reads a table's columns. Add ``notes`` on unknown categories."""

    @cache
    def read_indicators(name: str) -> Mat:
        return _encode_categories(table, name, schema.get_codes(name), options, notes).to_array()

    @cache
    def read_numbers(column: Column) -> Vec:
        """Return a column's numbers, or the indicator of ``column.level`` if it is set, with NaN for missing values."""
        if column.level is None:
            return _read_finite_numbers(table, column.name, options)
        book = schema.get_codebook(column.name)
        code = book.find_code(column.level)
        names = schema.categories.get(column.name, tuple(book.labels.values()))
        if column.name in schema.categories:
            is_known = code in schema.get_codes(column.name)
        else:
            is_known = not names or classify_cell(code) in NUMBERS
        if not is_known:
            levels = ", ".join(map(quote_cell, names[:10]))
            raise ConfigError(
                f"the formula compares {column.name!r} with {quote_cell(column.level)}. It has: {levels}."
            )
        texts = as_names(table, column.name, options)
        return np.where(texts.match_rows(bool), texts.match_rows(code.__eq__), np.nan)

    return Cells(len(next(iter(table.columns.values()))), read_numbers, read_indicators, table.locate_row)


def _read_feature_array(table: Table, schema: Schema, options: ReadOptions, notes: list[str]) -> Mat:
    """Return the checked feature matrix of a table of arrays, with the width and the sparsity of the schema."""
    name = find_feature_array(table, options)
    x = table.columns[name]
    if is_sparse(x) or options.gaps or not options.keeps_type or x.itemsize >= np.dtype(np.float64).itemsize:
        x = x.astype(np.float64, copy=False)
    if is_sparse(x):
        if x.shape[1] > schema.width:
            notes.append(
                f"{table.locate(name)} has features from number {schema.width} on, unknown to the run: left out"
            )
        x = replace_entries(x, blank_gap_codes(x.data, options))
        x.resize(x.shape[0], schema.width)  # The last features may be 0 in all rows of a file.
    elif x.shape[1] != schema.width:
        raise ConfigError(f"{table.locate(name)} has {x.shape[1]} features. Give {schema.width}, those of the run.")
    else:
        x = np.ascontiguousarray(blank_gap_codes(x, options))
    numbers = get_stored_entries(x) if x.dtype.kind == "f" else np.zeros(0)  # Whole numbers are finite.
    is_invalid = _find_invalid_numbers(numbers, options)
    if is_invalid.any():
        index = int(is_invalid.argmax())
        if is_sparse(x):
            row = int(np.searchsorted(x.indptr, index, side="right")) - 1
            column = int(x.indices[index])
        else:
            row, column = divmod(index, schema.width)
        raise _make_non_finite_error(
            table,
            f"{name}[:, {column}]",
            row,
            str(get_stored_entries(x).flat[index]),
            np.isnan(get_stored_entries(x).flat[index]),
        )
    rows: Mat = to_csr(x.astype(np.float64, copy=False)) if schema.sparse else x
    return rows


def _read_finite_numbers(table: Table, name: str, options: ReadOptions) -> NDArray[Any]:
    """Return a column as finite numbers, with NaN for missing values if the options allow them."""
    numbers = as_numbers(table, name, options)
    column = table.columns[name]
    is_invalid = _find_invalid_numbers(numbers, options)
    if is_invalid.any():
        row = int(is_invalid.argmax())
        raise _make_non_finite_error(
            table, name, row, Text.from_column(column[row : row + 1]).get_cell(0), np.isnan(numbers[row])
        )
    return numbers


def _find_invalid_numbers(numbers: NDArray[Any], options: ReadOptions) -> Mask:
    """Return which numbers are too large to compute with, or are missing although the options fill no gaps."""
    is_huge = find_huge_values(numbers)
    return is_huge if options.fill else is_huge | np.isnan(numbers)


def _make_non_finite_error(table: Table, name: str, row: int, cell: str, is_missing: bool) -> ConfigError:
    advice = f". {HUGE_VALUE_ADVICE}"
    if is_missing:
        advice = ", no value. Fill it in" + advise("data.missing", "mean", ", or give {}") + "."
    location = table.locate(name, row)
    return TableError(
        f"{location} is {cell[:60] or 'empty'}" + advice,
        f"{location} is {'a gap' if is_missing else 'too large'}" + advice,
    )


class _Block(NamedTuple):
    """The features that one column becomes. ``categories`` is the number of categories, or 0 for a numeric column."""

    values: NDArray[Any]
    """The numbers (m,), or for a categorical column the index of each row's category, ``UNKNOWN_CATEGORY`` or
    ``MISSING_CATEGORY``.
    """
    categories: int = 0

    def to_array(self) -> Mat:
        """Return the features (m, k)."""
        if not self.categories:
            return self.values[:, None]
        indicators: Mat = (self.values[:, None] == np.arange(self.categories)).astype(np.float64)
        indicators[self.values == MISSING_CATEGORY] = np.nan
        return indicators

    def to_sparse(self) -> Any:
        """Return the features (m, k) as a CSR matrix."""
        from scipy import sparse

        if not self.categories:
            return sparse.csr_array(self.values[:, None])
        category_rows = np.flatnonzero(self.values >= 0)
        missing_rows = np.flatnonzero(self.values == MISSING_CATEGORY)
        width = self.categories
        rows = np.concatenate([category_rows, np.repeat(missing_rows, width)])
        columns = np.concatenate([self.values[category_rows], np.tile(np.arange(width), len(missing_rows))])
        numbers = np.concatenate([np.ones(len(category_rows)), np.full(width * len(missing_rows), np.nan)])
        return sparse.csr_array((numbers, (rows, columns)), shape=(len(self.values), width))


def _encode_categories(
    table: Table, name: str, categories: Sequence[str], options: ReadOptions, notes: list[str]
) -> _Block:
    """Return the category index of each row of a column, and add ``notes`` on unknown categories in new rows.

    Raise ConfigError if a value is missing and may not be filled in, or if training rows spell a category in several
    ways.
    """
    table = options.rules.prepare_categories(table, name)
    column = as_names(table, name, options)
    index = {"": MISSING_CATEGORY} | {category: number for number, category in enumerate(categories)}
    unknown_values = [value for value in column.values if value not in index]
    if not (options.features or options.stored):
        check_consistent_spelling(table, name, column, [*categories, *unknown_values], options, accepted=categories)
    elif unknown_values:
        matched_categories = _match_unseen_texts(table, name, unknown_values, categories, options, notes)
        index |= {value: index[category] for value, category in matched_categories.items()}
    codes = np.array([index.get(value, UNKNOWN_CATEGORY) for value in column.values], np.int64)[column.codes]
    if not options.fill and (codes == MISSING_CATEGORY).any():
        row = int((codes == MISSING_CATEGORY).argmax())
        raise _make_non_finite_error(table, name, row, table.get_text_column(name).get_cell(row), True)
    return _Block(codes, len(categories))


def _match_unseen_texts(
    table: Table,
    name: str,
    unseen_texts: Sequence[str],
    categories: Sequence[str],
    options: ReadOptions,
    notes: list[str],
) -> dict[str, str]:
    """Return the category of each unseen text that is only spelt differently, and add ``notes`` on all unseen texts."""
    column = table.get_text_column(name)
    # A data frame holds the codes 01 and 02 as numbers, which is no misspelling and needs no note.
    is_typed = not isinstance(table.columns[name], Text)
    matched_categories = _match_spellings(unseen_texts, categories) if is_typed or not options.is_exact(name) else {}
    notes += _describe_unseen(table, name, column, {} if is_typed else matched_categories)
    notes += _describe_unseen(
        table, name, column, {value: "" for value in unseen_texts if value not in matched_categories}
    )
    return matched_categories


def _match_spellings(texts: Sequence[str], categories: Sequence[str]) -> dict[str, str]:
    """Return the category of each text that differs from exactly one category only in its spelling."""
    spellings = group_by(categories, normalise_category)
    matches = {text: spellings.get(normalise_category(text), []) for text in texts}
    return {text: candidates[0] for text, candidates in matches.items() if len(candidates) == 1}


def _describe_unseen(table: Table, name: str, column: Text, category_by_text: Mapping[str, str]) -> list[str]:
    """Return a list with one note on the rows whose texts are in ``category_by_text``, or an empty list without any.

    ``category_by_text`` maps each unseen text to the category as which it is read, or to an empty string if there is
    none.
    """
    rows = np.flatnonzero(column.match_rows(category_by_text.__contains__))
    if not len(rows):
        return []
    cell = column.get_cell(rows[0])
    effect = f"read as {quote_cell(category_by_text[cell])}" if category_by_text[cell] else "all its features are 0"
    return [
        f"{table.locate(name, rows[0])} is {quote_cell(cell)}, a category that the run has not seen: {effect}. "
        f"Rows of this kind: {len(rows)}."
    ]
