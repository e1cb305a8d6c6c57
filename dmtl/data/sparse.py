"""Rows of features that are mostly zeros, such as counts of words or categories, as compressed rows of scipy.

The losses of linear models take them as they are. All else gets an array from ``dense`` while it fits into memory.
scipy.sparse is imported only where there is such a table.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec

__all__ = [
    "arrays",
    "compressed",
    "dense",
    "entries",
    "filled_with",
    "gram",
    "is_sparse",
    "known_means",
    "moments",
    "row_norms",
    "scaled",
    "stacked",
    "with_entries",
    "with_ones",
]

MOST_NUMBERS = 2**28
"""largest number of entries of a table that is made dense: 2 GB"""


def is_sparse(x: object) -> bool:
    """Return whether rows of features are no array."""
    return not isinstance(x, np.ndarray)


def compressed(x: Any) -> Any:
    """Return a matrix of scipy (m, p) as compressed rows."""
    from scipy import sparse

    return sparse.csr_array(x)


def stacked(parts: Sequence[Any]) -> Any:
    """Return the rows of several tables, one after the other."""
    if not any(map(is_sparse, parts)):
        return np.concatenate(parts)
    from scipy import sparse

    return sparse.vstack(parts, format="csr")


def entries(x: Any) -> NDArray[Any]:
    """Return all numbers of ``x`` (m, p) that may differ from 0."""
    numbers: NDArray[Any] = x.data if is_sparse(x) else x
    return numbers


def arrays(x: Any) -> tuple[NDArray[Any], ...]:
    """Return the arrays that hold ``x`` (m, p), such that equal rows have equal ones."""
    return (x.data, x.indices.astype(np.int64), x.indptr.astype(np.int64)) if is_sparse(x) else (x,)


def dense(x: Any, reason: str) -> Mat:
    """Return ``x`` (m, p) as an array; raise ConfigError with the ``reason`` if that is too large."""
    if not is_sparse(x):
        return np.asarray(x)
    rows, columns = x.shape
    if rows * columns > MOST_NUMBERS:
        raise ConfigError(
            f"the data are a sparse table of {rows:,} rows and {columns:,} features, too many for an array, which "
            f"{reason} needs. Leave features out, or choose something else."
        )
    array: Mat = x.toarray()
    return array


def with_ones(x: Any, dtype: np.dtype[Any]) -> Mat:
    """Return ``x`` (m, p) with a last column of ones, in this number type."""
    ones = np.ones((x.shape[0], 1))
    if is_sparse(x):
        from scipy import sparse

        extended: Mat = sparse.hstack([x, sparse.csr_array(ones)], format="csr", dtype=dtype)
        return extended
    return np.concatenate([x, ones], axis=1, dtype=dtype)


def gram(x: Any, weights: Vec) -> Mat:
    """Return X'diag(weights)X (p, p), an array, in double precision whatever that of ``x``."""
    wide = x.astype(np.float64, copy=False)
    product: Any = (wide.T * weights) @ wide
    matrix: Mat = product.toarray() if is_sparse(product) else product
    return matrix


def row_norms(x: Any, order: int) -> Vec:
    """Return the 1- or 2-norm of each row, (m,)."""
    if is_sparse(x):
        from scipy.sparse.linalg import norm

        return np.asarray(norm(x, order, axis=1))
    norms: Vec = np.linalg.norm(x, order, axis=1)
    return norms


def known_means(x: Any) -> tuple[Vec, NDArray[np.int64]]:
    """Return the mean of the known numbers of each column, and how many of them there are; NaN is not known."""
    if not is_sparse(x):
        known = ~np.isnan(x)
        count = known.sum(axis=0)
        total = np.where(known, x, 0.0).sum(axis=0)
    else:
        gaps = np.isnan(x.data)
        count = x.shape[0] - np.bincount(x.indices[gaps], minlength=x.shape[1])
        total = np.bincount(x.indices[~gaps], x.data[~gaps], minlength=x.shape[1])
    mean: Vec = total / np.maximum(count, 1)
    return mean, count


def filled_with(x: Any, row: Vec) -> Mat:
    """Return ``x`` (m, p) with the numbers in ``row`` (p,) in place of NaN."""
    if not is_sparse(x):
        return np.where(np.isnan(x), row, x)
    return with_entries(x, np.where(np.isnan(x.data), row[x.indices], x.data))


def with_entries(x: Any, entries: Vec) -> Mat:
    """Return sparse rows with other numbers in the same places."""
    from scipy import sparse

    rows: Mat = sparse.csr_array((entries, x.indices, x.indptr), shape=x.shape)
    return rows


def moments(x: Any) -> tuple[Vec, Vec]:
    """Return mean and variance of each column; the variance of a constant one is 0."""
    if not is_sparse(x):
        # The computed variance of a constant feature is a rounding error and not always 0.
        return x.mean(axis=0), np.where(np.ptp(x, axis=0) > 0, x.var(axis=0), 0.0)
    mean = np.asarray(x.mean(axis=0))
    zeros = x.shape[0] - np.bincount(x.indices, minlength=x.shape[1])
    squares = np.bincount(x.indices, (x.data - mean[x.indices]) ** 2, minlength=x.shape[1])
    varies = (x.max(axis=0) - x.min(axis=0)).toarray().ravel() > 0
    return mean, np.where(varies, (squares + zeros * mean**2) / x.shape[0], 0.0)


def scaled(x: Any, mean: Vec, deviation: Vec) -> Mat:
    """Return (x - mean) / deviation; sparse rows stay so if the mean is 0."""
    if not is_sparse(x) or mean.any():
        standardised: Mat = ((dense(x, "another run's scale") if is_sparse(x) else x) - mean) / deviation
        return standardised
    return with_entries(x, x.data / deviation[x.indices])
