"""The features of a table under a schema. Those of a row depend on the schema and on that row alone."""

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
"""The code of a text that is no known category."""
GAP = -2
"""The code of a missing category."""
WIDE = 500
"""The least number of features at which rows may be stored as a sparse matrix."""
THIN = 0.1
"""The largest share of nonzero features at which they are."""


def feature_array(table: Table, how: Reading) -> str:
    """Return the name of the array of features: x, X, or the only matrix."""
    others = {*how.known, "group", "test"}
    matrices = [name for name, one in table.columns.items() if one.ndim == 2 and name not in others]
    name = next((name for name in ("x", "X") if name in table.columns), matrices[0] if len(matrices) == 1 else "")
    if not name or (name not in ("x", "X") and not table.part):  # in a file of arrays it would be a guess
        raise ConfigError(f"{table.place} has no array 'x' or 'X' of features. It has: {table.held}.")
    values = table.columns[name]
    if values.ndim != 2:
        advice = " 'dmtl run' reads images, by --data images:FILE." if values.ndim > 2 else ""
        raise ConfigError(f"{table.at(name)} has {values.ndim} axes; it needs two, rows and features.{advice}")
    if values.dtype.kind not in "biuf":
        raise ConfigError(f"{table.at(name)} holds {values.dtype}, not numbers. Give numbers.")
    FEATURES.check(table.file, values.shape[1])
    return name


def feature_names(table: Table, schema: Schema, how: Reading) -> tuple[str, ...]:
    """Return the names of the features; none for sparse rows, which may have millions."""
    if table.unit == "array":
        name = feature_array(table, how)
        return () if schema.sparse else tuple(f"{name}[:, {column}]" for column in range(schema.width))
    if schema.formula:
        return schema.formula.features
    kinds = schema.categories
    parts = ([f"{name}={kind}" for kind in kinds[name]] if name in kinds else [name] for name in schema.columns)
    return tuple(name for part in parts for name in part)


def features(table: Table, schema: Schema, how: Reading, notes: list[str]) -> Mat:
    """Return the features (m, p), NaN where one is missing; add to ``notes`` what the schema does not know."""
    if table.unit == "array":
        return _array(table, schema, how, notes)
    if schema.formula:
        return schema.formula.compute_features(read_cells(table, schema, how, notes))
    if not schema.columns:
        return np.zeros((len(next(iter(table.columns.values()))), 0))
    blocks = [
        _encode_categories(table, name, schema.get_codes(name), how, notes)
        if name in schema.categories
        else _Block(_finite(table, name, how))
        for name in schema.columns
    ]
    width = sum(block.categories or 1 for block in blocks)
    if width < WIDE or len(blocks) > THIN * width:
        return np.concatenate([block.array() for block in blocks], axis=1)
    from scipy import sparse

    rows: Mat = sparse.hstack([block.compressed() for block in blocks], format="csr")
    return rows


def read_cells(table: Table, schema: Schema, how: Reading, notes: list[str]) -> Cells:
    """Return the columns of a table for the expressions of a formula; add to ``notes`` as ``features`` does."""

    @cache
    def read_indicators(name: str) -> Mat:
        return _encode_categories(table, name, schema.get_codes(name), how, notes).array()

    @cache
    def read_numbers(column: Column) -> Vec:
        if column.level is None:
            return _finite(table, column.name, how)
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
        texts = as_names(table, column.name, how)
        return np.where(texts.where(bool), texts.where(code.__eq__), np.nan)

    return Cells(len(next(iter(table.columns.values()))), read_numbers, read_indicators, table.row)


def _array(table: Table, schema: Schema, how: Reading, notes: list[str]) -> Mat:
    name = feature_array(table, how)
    x = table.columns[name]
    if is_sparse(x) or how.gaps or not how.keeps_type or x.itemsize >= np.dtype(np.float64).itemsize:
        x = x.astype(np.float64, copy=False)
    if is_sparse(x):
        if x.shape[1] > schema.width:
            notes.append(f"{table.at(name)} has features from number {schema.width} on, unknown to the run: left out")
        x = with_entries(x, without_gaps(x.data, how))
        x.resize(x.shape[0], schema.width)  # the last ones may be 0 in all rows of a file
    elif x.shape[1] != schema.width:
        raise ConfigError(f"{table.at(name)} has {x.shape[1]} features. Give {schema.width}, those of the run.")
    else:
        x = np.ascontiguousarray(without_gaps(x, how))
    numbers = entries(x) if x.dtype.kind == "f" else np.zeros(0)  # Whole numbers are finite.
    bad = np.isinf(numbers) if how.fill else ~np.isfinite(numbers)
    if bad.any():
        at = int(bad.argmax())
        if is_sparse(x):
            row = int(np.searchsorted(x.indptr, at, side="right")) - 1
            column = int(x.indices[at])
        else:
            row, column = divmod(at, schema.width)
        raise _not_finite(table, f"{name}[:, {column}]", row, str(entries(x).flat[at]), np.isnan(entries(x).flat[at]))
    rows: Mat = compressed(x.astype(np.float64, copy=False)) if schema.sparse else x
    return rows


def _finite(table: Table, name: str, how: Reading) -> NDArray[Any]:
    """Return a column of finite numbers, or with gaps if these are allowed."""
    numbers = as_numbers(table, name, how)
    column = table.columns[name]
    bad = np.isinf(numbers) if how.fill else ~np.isfinite(numbers)
    if bad.any():
        row = int(bad.argmax())
        raise _not_finite(table, name, row, Text.of(column[row : row + 1]).cell(0), np.isnan(numbers[row]))
    return numbers


def _not_finite(table: Table, name: str, row: int, cell: str, gap: bool) -> ConfigError:
    way = ". Correct it or remove the row."
    if gap:
        way = ", no value. Fill it in" + advise("data.missing", "mean", ", or give {}") + "."
    location = table.at(name, row)
    return TableError(
        f"{location} is {cell[:60] or 'empty'}" + way, f"{location} is {'a gap' if gap else 'infinite'}" + way
    )


class _Block(NamedTuple):
    """The features that one column becomes."""

    values: NDArray[Any]
    """(m,) numbers; with categories, which of the features is 1: 0, 1 .., ``OTHER`` or ``GAP``"""
    categories: int = 0

    def array(self) -> Mat:
        """Return the features (m, k)."""
        if not self.categories:
            return self.values[:, None]
        indicators: Mat = (self.values[:, None] == np.arange(self.categories)).astype(np.float64)
        indicators[self.values == GAP] = np.nan
        return indicators

    def compressed(self) -> Any:
        """Return the features (m, k) as compressed rows."""
        from scipy import sparse

        if not self.categories:
            return sparse.csr_array(self.values[:, None])
        known = np.flatnonzero(self.values >= 0)
        gaps = np.flatnonzero(self.values == GAP)
        width = self.categories
        rows = np.concatenate([known, np.repeat(gaps, width)])
        columns = np.concatenate([self.values[known], np.tile(np.arange(width), len(gaps))])
        numbers = np.concatenate([np.ones(len(known)), np.full(width * len(gaps), np.nan)])
        return sparse.csr_array((numbers, (rows, columns)), shape=(len(self.values), width))


def _encode_categories(table: Table, name: str, categories: Sequence[str], how: Reading, notes: list[str]) -> _Block:
    table = how.rules.prepare_categories(table, name)
    column = as_names(table, name, how)
    index = {"": GAP} | {category: number for number, category in enumerate(categories)}
    unknown = [value for value in column.values if value not in index]
    if not (how.features or how.stored):
        check_distinct(table, name, column, [*categories, *unknown], how)
    elif unknown:
        meant = _read_unseen(table, name, unknown, categories, how, notes)
        index |= {value: index[category] for value, category in meant.items()}
    codes = np.array([index.get(value, OTHER) for value in column.values], np.int64)[column.codes]
    if not how.fill and (codes == GAP).any():
        row = int((codes == GAP).argmax())
        raise _not_finite(table, name, row, table.text(name).cell(row), True)
    return _Block(codes, len(categories))


def _read_unseen(
    table: Table, name: str, unseen: Sequence[str], categories: Sequence[str], how: Reading, notes: list[str]
) -> dict[str, str]:
    """Return the categories that some ``unseen`` texts of new rows mean, and add to ``notes`` how all are read."""
    column = table.text(name)
    # A frame has the codes 01 and 02 as numbers, and nobody has misspelt them.
    typed = not isinstance(table.columns[name], Text)
    meant = _match_spellings(unseen, categories) if typed or not how.is_exact(name) else {}
    notes += _describe_unseen(table, name, column, {} if typed else meant)
    notes += _describe_unseen(table, name, column, {value: "" for value in unseen if value not in meant})
    return meant


def _match_spellings(texts: Sequence[str], categories: Sequence[str]) -> dict[str, str]:
    """Return the category of each text that differs from exactly one category only in its spelling."""
    spellings: dict[Any, list[str]] = {}
    for category in categories:
        spellings.setdefault(likeness(category), []).append(category)
    matches = {text: spellings.get(likeness(text), []) for text in texts}
    return {text: alike[0] for text, alike in matches.items() if len(alike) == 1}


def _describe_unseen(table: Table, name: str, column: Text, read_as: Mapping[str, str]) -> list[str]:
    """Return a note on the rows with these unseen texts, each of which is read as a category or as none."""
    rows = np.flatnonzero(column.where(read_as.__contains__))
    if not len(rows):
        return []
    cell = column.cell(rows[0])
    effect = f"read as {shown(read_as[cell])}" if read_as[cell] else "all its features are 0"
    return [
        f"{table.at(name, rows[0])} is {shown(cell)}, a category that the run has not seen: {effect}. "
        f"Rows of this kind: {len(rows)}."
    ]
