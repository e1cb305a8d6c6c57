"""Spreading a column of vectors, such as embeddings, over the columns ``name[0]``, ``name[1]`` and so on."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np

from dmtl._inputs.files import BYTES, COLUMNS
from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.data.tables.table import Table

__all__ = ["measure_first_vector", "spread_vectors"]


def measure_first_vector(cells: Iterable[Any]) -> int:
    """Return the length of the first cell that is not an empty vector, or 0 if that cell is no vector of numbers."""
    vectors = map(_convert_to_vector, cells)
    return next((0 if vector is None else len(vector) for vector in vectors if vector is None or len(vector)), 0)


def spread_vectors(table: Table, name: str, series: Any, length: int, origin: str) -> dict[str, Vec]:
    """Return a column for each position in the vectors of a pandas series. A missing vector is missing in all of them.

    Raise ConfigError for a cell that is no vector of this ``length``, which is that of ``origin``.
    """
    COLUMNS.check(table.file, length)
    BYTES.check(table.file, 8 * length * len(series))
    columns = np.full((length, len(series)), np.nan)
    for row, cell in zip(np.flatnonzero(series.notna()).tolist(), series.dropna(), strict=True):
        vector = _convert_to_vector(cell)
        if vector is None or len(vector) != length:
            content = "no vector of numbers" if vector is None else f"a vector of length {len(vector)}"
            raise ConfigError(
                f"{table.locate(name, row)} is {content}, and {origin} has length {length}. Give all that length."
            )
        columns[:, row] = vector
    return {f"{name}[{position}]": column for position, column in enumerate(columns)}


def _convert_to_vector(cell: Any) -> Vec | None:
    """Return a flat list, array or tensor of numbers as a vector, and any other cell as None."""
    cell = cell.tolist() if hasattr(cell, "detach") else cell  # NumPy refuses some tensors of PyTorch.
    try:
        vector = np.asarray(cell, np.float64) if isinstance(cell, list | np.ndarray) else None
    except (TypeError, ValueError, OverflowError):
        return None
    is_flat = vector is not None and vector.ndim == 1
    return vector if is_flat and np.asarray([*cell[:1]]).dtype.kind in "biufO" else None  # Texts and dates convert too.
