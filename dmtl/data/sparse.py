"""Operations on feature matrices that may be dense arrays or sparse CSR matrices, such as counts of words.

The losses of linear models take sparse matrices directly. All other code gets an array from ``to_dense``, provided that
it fits into memory. scipy.sparse is imported only if there is a sparse matrix.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import split_rows
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec

MAX_DENSE_ENTRIES = 2**28
"""The largest number of entries in a matrix that is made dense. They take 2 GB."""
_MAX_CHEAP_ENTRIES = 2**24
"""The most entries of a matrix that is made dense for a step that a run can do without. They take 128 MB."""


def is_sparse(x: object) -> bool:
    """Return whether a feature matrix is sparse, which is assumed of anything but a NumPy array."""
    return not isinstance(x, np.ndarray)


def is_costly_as_array(x: Any) -> bool:
    """Return whether ``x`` (m, p) is sparse, and too large to be made dense for a step that a run can do without."""
    return is_sparse(x) and x.shape[0] * x.shape[1] > _MAX_CHEAP_ENTRIES


def to_csr(x: Any) -> Any:
    """Convert a scipy matrix (m, p) to compressed sparse row format."""
    from scipy import sparse

    return sparse.csr_array(x)


def stack_matrices(parts: Sequence[Any]) -> Any:
    """Stack feature matrices vertically. The result is sparse if any of them is."""
    if not any(map(is_sparse, parts)):
        return np.concatenate(parts)
    from scipy import sparse

    return sparse.vstack(parts, format="csr")


def get_stored_entries(x: Any) -> NDArray[Any]:
    """Return the stored entries of a sparse matrix, or a dense matrix itself."""
    numbers: NDArray[Any] = x.data if is_sparse(x) else x
    return numbers


def get_storage_arrays(x: Any) -> tuple[NDArray[Any], ...]:
    """Return the values, column indices and row pointers of a sparse matrix, or a tuple of only a dense matrix.

    The indices have a fixed type, so that equal matrices give equal bytes.
    """
    return (x.data, x.indices.astype(np.int64), x.indptr.astype(np.int64)) if is_sparse(x) else (x,)


def to_dense(x: Any, reason: str) -> Mat:
    """Return ``x`` (m, p) as an array. If that is too large, raise a ConfigError that says ``reason`` needs it."""
    if not is_sparse(x):
        return np.asarray(x)
    rows, columns = x.shape
    if rows * columns > MAX_DENSE_ENTRIES:
        raise ConfigError(
            f"the data are a sparse table of {rows:,} rows and {columns:,} features, too many for an array, which "
            f"{reason} needs. Leave features out, or choose something else."
        )
    array: Mat = x.toarray()
    return array


def append_ones_column(x: Any, dtype: np.dtype[Any]) -> Mat:
    """Return ``x`` (m, p) with a last column of ones, converted to ``dtype``."""
    ones = np.ones((x.shape[0], 1))
    if is_sparse(x):
        from scipy import sparse

        matrix: Mat = sparse.hstack([x, sparse.csr_array(ones)], format="csr", dtype=dtype)
        return matrix
    return np.concatenate([x, ones], axis=1, dtype=dtype)


def compute_weighted_gram(x: Any, weights: Vec) -> Mat:
    """Return X'diag(weights)X as a dense array (p, p), in double precision whatever the precision of ``x``."""
    if not is_sparse(x) and len(blocks := split_rows(x)) > 1:
        return np.asarray(sum(compute_weighted_gram(x[rows], weights[rows]) for rows in blocks))
    x_double = x.astype(np.float64, copy=False)
    product: Any = (x_double.T * weights) @ x_double
    matrix: Mat = product.toarray() if is_sparse(product) else product
    return matrix


def compute_row_norms(x: Any, order: int) -> Vec:
    """Return the 1- or 2-norm of each row, (m,)."""
    if is_sparse(x):
        from scipy.sparse.linalg import norm

        return np.asarray(norm(x, order, axis=1))
    norms: Vec = np.linalg.norm(x, order, axis=1)
    return norms


def compute_observed_means(x: Any) -> tuple[Vec, NDArray[np.int64]]:
    """Return the mean and the number of the values that are not NaN in each column. The mean of no values is 0."""
    if not is_sparse(x):
        is_observed = ~np.isnan(x)
        count = is_observed.sum(axis=0)
        total = np.where(is_observed, x, 0.0).sum(axis=0)
    else:
        is_missing = np.isnan(x.data)
        count = x.shape[0] - np.bincount(x.indices[is_missing], minlength=x.shape[1])
        total = np.bincount(x.indices[~is_missing], x.data[~is_missing], minlength=x.shape[1])
    mean: Vec = total / np.maximum(count, 1)
    return mean, count


def fill_nans(x: Any, fill_values: Vec) -> Mat:
    """Return ``x`` (m, p) with each NaN replaced by its column's entry in ``fill_values`` (p,)."""
    if not is_sparse(x):
        return np.where(np.isnan(x), fill_values, x)
    return replace_entries(x, np.where(np.isnan(x.data), fill_values[x.indices], x.data))


def replace_entries(x: Any, entries: Vec) -> Mat:
    """Return a sparse matrix with the sparsity pattern of ``x`` and these ``entries``."""
    from scipy import sparse

    rows: Mat = sparse.csr_array((entries, x.indices, x.indptr), shape=x.shape)
    return rows


def compute_moments(x: Any) -> tuple[Vec, Vec]:
    """Return mean and variance of each column; the variance of a constant one is 0."""
    if not is_sparse(x):
        # The computed variance of a constant feature is a rounding error and not always 0.
        return x.mean(axis=0), np.where(np.ptp(x, axis=0) > 0, x.var(axis=0), 0.0)
    mean = np.asarray(x.mean(axis=0))
    zero_counts = x.shape[0] - np.bincount(x.indices, minlength=x.shape[1])
    squares = np.bincount(x.indices, (x.data - mean[x.indices]) ** 2, minlength=x.shape[1])
    is_varying = (x.max(axis=0) - x.min(axis=0)).toarray().ravel() > 0
    return mean, np.where(is_varying, (squares + zero_counts * mean**2) / x.shape[0], 0.0)


def standardise_matrix(x: Any, mean: Vec, deviation: Vec) -> Mat:
    """Return (x - mean) / deviation. A sparse matrix stays sparse if the mean is 0."""
    if not is_sparse(x) or mean.any():
        matrix: Mat = ((to_dense(x, "another run's scale") if is_sparse(x) else x) - mean) / deviation
        return matrix
    return replace_entries(x, x.data / deviation[x.indices])
