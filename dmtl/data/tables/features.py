"""Computing the features of a table under a schema. A row's features depend only on the schema and on that row."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import NUMBERS, kind_of
from dmtl._inputs.files import FEATURES
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data._disclosure import TableError
from dmtl.data.sparse import compressed, entries, is_sparse, with_entries
from dmtl.data.tables._formula.expressions import Column
from dmtl.data.tables._formula.terms import Cells
from dmtl.data.tables.columns import as_names, as_numbers, check_distinct, likeness, without_gaps
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import Reading, Table, Text, shown

__all__ = ["feature_array", "feature_names", "features", "read_cells"]

OTHER = -1
"""The code of a text that is not a known category."""
GAP = -2
"""The code of a missing category."""
WIDE = 500
"""The least number of features at which rows may be stored as a sparse matrix."""
THIN = 0.1
"""The largest fraction of nonzero features at which rows are stored as a sparse matrix."""


def feature_array(table: Table, options: Reading) -> str:
    """Return the name of the array of features: x, X, or the only matrix."""
    reserved_names = {*options.known, "group", "test"}
    matrices = [name for name, array in table.columns.items() if array.ndim == 2 and name not in reserved_names]
    name = next((name for name in ("x", "X") if name in table.columns), matrices[0] if len(matrices) == 1 else "")
    if not name or (name not in ("x", "X") and not table.part):  # In a plain array file, that would be a guess.
        raise ConfigError(f"{table.place} has no array 'x' or 'X' of features. It has: {table.held}.")
    values = table.columns[name]
    if values.ndim != 2:
        advice = " 'dmtl run' reads images, by --data images:FILE." if values.ndim > 2 else ""
        raise ConfigError(f"{table.at(name)} has {values.ndim} axes; it needs two, rows and features.{advice}")
    if values.dtype.kind not in "biuf":
        raise ConfigError(f"{table.at(name)} holds {values.dtype}, not numbers. Give numbers.")
    FEATURES.check(table.file, values.shape[1])
    return name


def feature_names(table: Table, schema: Schema, options: Reading) -> tuple[str, ...]:
    """Return the names of the features, or an empty tuple for sparse arrays, which may have millions of features."""
    if table.unit == "array":
        name = feature_array(table, options)
        return () if schema.sparse else tuple(f"{name}[:, {column}]" for column in range(schema.width))
    if schema.formula:
        return schema.formula.features
    categories = schema.categories
    parts = (
        [f"{name}={category}" for category in categories[name]] if name in categories else [name]
        for name in schema.columns
    )
    return tuple(name for part in parts for name in part)


def features(table: Table, schema: Schema, options: Reading, notes: list[str]) -> Mat:
    """Return the features (m, p), with NaN for missing values. Add ``notes`` on values unknown to the schema."""
    if table.unit == "array":
        return _array(table, schema, options, notes)
    if schema.formula:
        return schema.formula.compute_features(read_cells(table, schema, options, notes))
    if not schema.columns:
        return np.zeros((len(next(iter(table.columns.values()))), 0))
    blocks = [
        _encode_categories(table, name, schema.get_codes(name), options, notes)
        if name in schema.categories
        else _Block(_finite(table, name, options))
        for name in schema.columns
    ]
    width = sum(block.categories or 1 for block in blocks)
    if width < WIDE or len(blocks) > THIN * width:
        return np.concatenate([block.array() for block in blocks], axis=1)
    from scipy import sparse

    rows: Mat = sparse.hstack([block.compressed() for block in blocks], format="csr")
    return rows


def read_cells(table: Table, schema: Schema, options: Reading, notes: list[str]) -> Cells:
    """Return the accessor through which a formula reads a table's columns. Add ``notes`` on unknown categories."""

    @cache
    def read_indicators(name: str) -> Mat:
        return _encode_categories(table, name, schema.get_codes(name), options, notes).array()

    @cache
    def read_numbers(column: Column) -> Vec:
        if column.level is None:
            return _finite(table, column.name, options)
        book = schema.get_codebook(column.name)
        code = book.find_code(column.level)
        names = schema.categories.get(column.name, tuple(book.labels.values()))
        if column.name in schema.categories:
            is_known = code in schema.get_codes(column.name)
        else:
            is_known = not names or kind_of(code) in NUMBERS
        if not is_known:
            levels = ", ".join(map(shown, names[:10]))
            raise ConfigError(f"the formula compares {column.name!r} with {shown(column.level)}. It has: {levels}.")
        texts = as_names(table, column.name, options)
        return np.where(texts.where(bool), texts.where(code.__eq__), np.nan)

    return Cells(len(next(iter(table.columns.values()))), read_numbers, read_indicators, table.row)


def _array(table: Table, schema: Schema, options: Reading, notes: list[str]) -> Mat:
    """Return the checked feature matrix of a table of arrays, with the width and the sparsity of the schema."""
    name = feature_array(table, options)
    x = table.columns[name]
    if is_sparse(x) or options.gaps or not options.keeps_type or x.itemsize >= np.dtype(np.float64).itemsize:
        x = x.astype(np.float64, copy=False)
    if is_sparse(x):
        if x.shape[1] > schema.width:
            notes.append(f"{table.at(name)} has features from number {schema.width} on, unknown to the run: left out")
        x = with_entries(x, without_gaps(x.data, options))
        x.resize(x.shape[0], schema.width)  # The last features may be 0 in all rows of a file.
    elif x.shape[1] != schema.width:
        raise ConfigError(f"{table.at(name)} has {x.shape[1]} features. Give {schema.width}, those of the run.")
    else:
        x = np.ascontiguousarray(without_gaps(x, options))
    numbers = entries(x) if x.dtype.kind == "f" else np.zeros(0)  # Whole numbers are finite.
    is_invalid = np.isinf(numbers) if options.fill else ~np.isfinite(numbers)
    if is_invalid.any():
        index = int(is_invalid.argmax())
        if is_sparse(x):
            row = int(np.searchsorted(x.indptr, index, side="right")) - 1
            column = int(x.indices[index])
        else:
            row, column = divmod(index, schema.width)
        raise _not_finite(
            table, f"{name}[:, {column}]", row, str(entries(x).flat[index]), np.isnan(entries(x).flat[index])
        )
    rows: Mat = compressed(x.astype(np.float64, copy=False)) if schema.sparse else x
    return rows


def _finite(table: Table, name: str, options: Reading) -> NDArray[Any]:
    """Return a column as finite numbers, with NaN for missing values if the options allow them."""
    numbers = as_numbers(table, name, options)
    column = table.columns[name]
    is_invalid = np.isinf(numbers) if options.fill else ~np.isfinite(numbers)
    if is_invalid.any():
        row = int(is_invalid.argmax())
        raise _not_finite(table, name, row, Text.of(column[row : row + 1]).cell(0), np.isnan(numbers[row]))
    return numbers


def _not_finite(table: Table, name: str, row: int, cell: str, is_missing: bool) -> ConfigError:
    advice = ". Correct it or remove the row."
    if is_missing:
        advice = ", no value. Fill it in" + advise("data.missing", "mean", ", or give {}") + "."
    location = table.at(name, row)
    return TableError(
        f"{location} is {cell[:60] or 'empty'}" + advice,
        f"{location} is {'a gap' if is_missing else 'infinite'}" + advice,
    )


class _Block(NamedTuple):
    """The features that one column becomes. ``categories`` is the number of categories, or 0 for a numeric column."""

    values: NDArray[Any]
    """The numbers (m,), or for a categorical column the index of each row's category, ``OTHER`` or ``GAP``."""
    categories: int = 0

    def array(self) -> Mat:
        """Return the features (m, k)."""
        if not self.categories:
            return self.values[:, None]
        indicators: Mat = (self.values[:, None] == np.arange(self.categories)).astype(np.float64)
        indicators[self.values == GAP] = np.nan
        return indicators

    def compressed(self) -> Any:
        """Return the features (m, k) as a CSR matrix."""
        from scipy import sparse

        if not self.categories:
            return sparse.csr_array(self.values[:, None])
        category_rows = np.flatnonzero(self.values >= 0)
        missing_rows = np.flatnonzero(self.values == GAP)
        width = self.categories
        rows = np.concatenate([category_rows, np.repeat(missing_rows, width)])
        columns = np.concatenate([self.values[category_rows], np.tile(np.arange(width), len(missing_rows))])
        numbers = np.concatenate([np.ones(len(category_rows)), np.full(width * len(missing_rows), np.nan)])
        return sparse.csr_array((numbers, (rows, columns)), shape=(len(self.values), width))


def _encode_categories(
    table: Table, name: str, categories: Sequence[str], options: Reading, notes: list[str]
) -> _Block:
    """Return the category index of each row of a column, and add ``notes`` on unknown categories in new rows."""
    table = options.rules.prepare_categories(table, name)
    column = as_names(table, name, options)
    index = {"": GAP} | {category: number for number, category in enumerate(categories)}
    unknown_values = [value for value in column.values if value not in index]
    if not (options.features or options.stored):
        check_distinct(table, name, column, [*categories, *unknown_values], options)
    elif unknown_values:
        matched_categories = _read_unseen(table, name, unknown_values, categories, options, notes)
        index |= {value: index[category] for value, category in matched_categories.items()}
    codes = np.array([index.get(value, OTHER) for value in column.values], np.int64)[column.codes]
    if not options.fill and (codes == GAP).any():
        row = int((codes == GAP).argmax())
        raise _not_finite(table, name, row, table.text(name).cell(row), True)
    return _Block(codes, len(categories))


def _read_unseen(
    table: Table, name: str, unseen_texts: Sequence[str], categories: Sequence[str], options: Reading, notes: list[str]
) -> dict[str, str]:
    """Return the category of each unseen text that is only spelt differently, and add ``notes`` on all unseen texts."""
    column = table.text(name)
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
    spellings: dict[Any, list[str]] = {}
    for category in categories:
        spellings.setdefault(likeness(category), []).append(category)
    matches = {text: spellings.get(likeness(text), []) for text in texts}
    return {text: candidates[0] for text, candidates in matches.items() if len(candidates) == 1}


def _describe_unseen(table: Table, name: str, column: Text, category_by_text: Mapping[str, str]) -> list[str]:
    """Return a note on the rows with unseen texts.

    ``category_by_text`` maps each text to a category or to an empty string.
    """
    rows = np.flatnonzero(column.where(category_by_text.__contains__))
    if not len(rows):
        return []
    cell = column.cell(rows[0])
    effect = f"read as {shown(category_by_text[cell])}" if category_by_text[cell] else "all its features are 0"
    return [
        f"{table.at(name, rows[0])} is {shown(cell)}, a category that the run has not seen: {effect}. "
        f"Rows of this kind: {len(rows)}."
    ]
