"""Find the rows that sums would single out.

A column is *rare* in some rows if fewer than ``min_count`` of them have a value, or if some but fewer than
``min_count`` differ from its most common value. The sums of its products with the other columns are then those of these
few rows. If no column is rare in either of two disjoint sets of rows, none is rare in their union.

``groups`` (m,) makes the rows of one group, such as a patient, count once. Gaps are NaN.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mask, Mat

Groups = NDArray[np.int64] | None

_MAX_RESIDUAL = 1e-6
"""A combination of columns marks some rows if the others have less than this share of its sum of squares."""


def mark_deviations(x: Mat, reference_rows: Mat) -> Mask:
    """Return which values of ``x`` (m, p) differ from their column's most common value in the ``reference_rows``."""
    ordered = np.sort(reference_rows, axis=0)
    positions = np.arange(len(ordered), dtype=np.int32)[:, None]
    run_starts = np.maximum.accumulate(np.where(ordered != np.roll(ordered, 1, axis=0), positions, 0))
    modes = ordered[(positions - run_starts).argmax(axis=0), np.arange(x.shape[1])]
    deviations: Mask = (x != modes) & ~np.isnan(x)
    return deviations


def find_rare_cells(x: Mat, groups: Groups, min_count: int) -> Mask:
    """Return the cells (m, p) that make a column of ``x`` rare."""
    if not len(x):
        return np.zeros(x.shape, np.bool_)
    order = np.arange(len(x)) if groups is None else np.argsort(groups, kind="stable")
    starts = order if groups is None else np.unique(groups[order], return_index=True)[1]

    def are_few(cells: Mask) -> Any:
        return (cells if groups is None else np.logical_or.reduceat(cells[order], starts)).sum(axis=0) < min_count

    has_value = ~np.isnan(x)
    deviations = mark_deviations(x, x[order[starts]])
    return np.where(are_few(has_value), has_value, deviations & are_few(deviations))


def find_rare_columns(x: Any, groups: Groups, min_count: int) -> Mask:
    """Return whether each column of a dense or sparse ``x`` (m, p) is rare."""
    if isinstance(x, np.ndarray):
        return np.asarray(find_rare_cells(x, groups, min_count).any(axis=0))
    columns = x.tocsc()
    units = np.arange(x.shape[0]) if groups is None else groups
    is_rare = np.full(x.shape[1], 0 < len(set(units)) < min_count)
    for column in np.flatnonzero(np.diff(columns.indptr)):
        stored = slice(columns.indptr[column], columns.indptr[column + 1])
        values = columns.data[stored]
        if 2 * len(values) < x.shape[0] - 2 * min_count:  # Zero is the most common value, and is common enough.
            is_rare[column] = 0 < len(set(units[columns.indices[stored][np.abs(values) > 0]])) < min_count
        else:
            is_rare[column] = find_rare_cells(columns[:, [column]].toarray(), groups, min_count).any()
    return is_rare


def find_marked_rows(x: Mat, min_count: int) -> Mask:
    """Return the rows (m,) of which a linear combination of the columns and a constant marks one or two alone.

    An example is the only row in which two columns differ. Such rows have a singular block of I - H, for the hat
    matrix H. Pairs count only if ``min_count`` exceeds 2.
    """
    offsets = x - x[0]
    sizes = np.abs(offsets).max(axis=0)
    columns = np.column_stack((offsets[:, sizes > 0] / sizes[sizes > 0], np.ones(len(x))))
    basis, singular_values, _ = np.linalg.svd(columns, full_matrices=False)
    basis = basis[:, singular_values > 1e-11 * singular_values[0]]
    residuals = 1 - np.square(basis).sum(axis=1)
    is_marked: Mask = residuals < _MAX_RESIDUAL
    if is_marked.any() or min_count < 3:
        return is_marked
    for row in np.flatnonzero(residuals < 0.5 + _MAX_RESIDUAL):  # One row of a marked pair has a leverage of a half.
        least_eigenvalues = (residuals + residuals[row]) / 2
        least_eigenvalues -= np.hypot((residuals - residuals[row]) / 2, basis @ basis[row])
        least_eigenvalues[row] = 1.0
        is_partner = least_eigenvalues < _MAX_RESIDUAL
        is_marked |= is_partner
        is_marked[row] |= is_partner.any()
    return is_marked
