"""The columns that give each row a weight or an exposure."""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mask, Vec
from dmtl.data._disclosure import TableError
from dmtl.data.tables.columns import as_numbers
from dmtl.data.tables.table import Reading, Table

__all__ = ["read_exposure", "read_weights"]


def read_weights(table: Table, name: str, how: Reading, needed: Mask | None = None) -> Vec:
    """Return the weights (m,) in a column; raise ConfigError if a ``needed`` row, by default any, has no valid one."""
    table.get(name, "row_weights")
    weights = as_numbers(table, name, how)
    _check(table, name, weights, weights >= 0, needed, "A weight is a finite number of at least 0")
    return weights


def read_exposure(table: Table, name: str, how: Reading, needed: Mask | None = None) -> Vec:
    """Return the exposure (m,) in a column; raise ConfigError if a ``needed`` row, by default any, has no valid one."""
    table.get(name, "exposure")
    exposure = as_numbers(table, name, how)
    _check(table, name, exposure, exposure > 0, needed, "An exposure is a finite number above 0")
    return exposure


def _check(table: Table, name: str, values: Vec, in_range: Mask, needed: Mask | None, rule: str) -> None:
    invalid = ~(in_range & np.isfinite(values))
    if needed is not None:
        invalid &= needed
    if invalid.any():
        row = int(invalid.argmax())
        fault = "has no value" if np.isnan(values[row]) else f"is {values[row]:g}"
        advice = f"{rule}: correct it or remove the row."
        raise TableError(f"{table.at(name, row)} {fault}. {advice}", f"{table.at(name, row)} is not allowed. {advice}")
