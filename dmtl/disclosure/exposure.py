"""Find the rows that sums would single out.

A column is *rare* in some rows if fewer than ``min_count`` of them have a value, or if some but fewer than
``min_count`` differ from its most common value. The sums of its products with the other columns are then those of these
few rows. If no column is rare in either of two disjoint sets of rows, none is rare in their union.

All thresholds count *units*. A unit is a group of rows, such as a patient, if ``groups`` (m,) is given, and otherwise a
row. Gaps are NaN.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mask, Mat, Vec

Groups = NDArray[np.int64] | None

_MAX_RESIDUAL = 1e-6
"""A combination of columns marks some rows if the others have less than this share of its sum of squares."""
MIN_COVER = 0.25
"""The other terms of a sum must have this share of the largest one's square. They then blur it by half its size."""


def name_units(has_groups: bool) -> str:
    """Return the plural by which a message names what the thresholds count."""
    return "groups" if has_groups else "rows"


def number_units(groups: Groups, row_count: int) -> NDArray[np.int64]:
    """Return the unit (m,) of each row. The units are numbered from 0."""
    return np.arange(row_count) if groups is None else np.unique(groups, return_inverse=True)[1]


def count_all_units(groups: Groups, row_count: int) -> int:
    """Return the number of units of so many rows."""
    return row_count if groups is None else len(np.unique(groups))


def count_units(cells: Mask, groups: Groups) -> Any:
    """Return the number of units that have a marked row, for ``cells`` (m,), or for each column of ``cells`` (m, p)."""
    if groups is None or not len(cells):
        return cells.sum(axis=0)
    order = np.argsort(groups, kind="stable")
    starts = np.unique(groups[order], return_index=True)[1]
    return np.logical_or.reduceat(cells[order], starts).sum(axis=0)


def count_units_by_code(codes: NDArray[np.int64], groups: Groups, code_count: int = 0) -> NDArray[np.int64]:
    """Return the number of units that have each code from 0 on, given the ``codes`` (m,) of the rows."""
    if groups is not None:
        codes = np.unique(np.column_stack((codes, groups)), axis=0)[:, 0]
    return np.bincount(codes, minlength=code_count)


def is_dominated(sizes: NDArray[Any], min_count: int) -> bool:
    """Return whether a sum of independent terms with these ``sizes``, one for each unit, is close to its largest term.

    The ``min_count`` - 1 largest terms do not count as cover, as in the p % rule for tables of magnitudes.
    """
    squares = np.sort(np.square(sizes))[::-1]
    return bool(len(squares)) and not squares[min_count - 1 :].sum() > MIN_COVER * squares[0]


def mark_whole_units(rows: Mask, groups: Groups) -> Mask:
    """Return all rows (m,) of the units to which some ``rows`` (m,) belong."""
    return rows if groups is None else np.isin(groups, groups[rows])


def code_targets(y: Vec, classes: int) -> Mat:
    """Return the targets (m,) as columns: an indicator of each of the ``classes``, or without any the target itself."""
    return (y[:, None] == np.arange(classes) if classes else y[:, None]).astype(np.float64)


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
    first_rows = x if groups is None else x[np.unique(groups, return_index=True)[1]]
    has_value = ~np.isnan(x)
    deviations = mark_deviations(x, first_rows)
    has_few_values = count_units(has_value, groups) < min_count
    return np.where(has_few_values, has_value, deviations & (count_units(deviations, groups) < min_count))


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


def find_rare_words(x: Any, groups: Groups, min_count: int) -> Mask:
    """Return whether each column of a sparse ``x`` (m, p) differs from 0 in some but fewer than ``min_count`` units."""
    rows, columns = x.nonzero()
    counts = count_units_by_code(columns.astype(np.int64), None if groups is None else groups[rows], x.shape[1])
    is_rare: Mask = (counts > 0) & (counts < min_count)
    return is_rare


def find_marked_rows(x: Mat, min_count: int, groups: Groups = None) -> Mask:
    """Return the rows (m,) of the units of which a linear combination of the columns and 1 marks one or two alone.

    An example is the only row in which two columns differ. Such rows have a singular block of I - H, for the hat
    matrix H. Pairs count only if ``min_count`` exceeds 2.
    """
    offsets = x - x[0]
    sizes = np.abs(offsets).max(axis=0)
    columns = np.column_stack((offsets[:, sizes > 0] / sizes[sizes > 0], np.ones(len(x))))
    basis, singular_values, _ = np.linalg.svd(columns, full_matrices=False)
    basis = basis[:, singular_values > 1e-11 * singular_values[0]]
    if groups is not None and len(np.unique(groups)) < len(x):
        return _find_marked_groups(basis, groups, min_count)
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


def _find_marked_groups(basis: Mat, groups: NDArray[np.int64], min_count: int) -> Mask:
    """Return the rows (m,) of one or two groups outside which a combination of the orthonormal columns vanishes.

    The *leverage* of some rows is the largest share that they have in the sum of squares of any combination.
    """
    units = number_units(groups, len(groups))
    blocks = np.split(basis[np.argsort(units, kind="stable")], np.bincount(units).cumsum()[:-1])
    limit = 1 - _MAX_RESIDUAL
    leverages = np.array([np.linalg.norm(block, 2) ** 2 for block in blocks])
    is_marked: Mask = leverages > limit
    if is_marked.any() or min_count < 3:
        return is_marked[units]
    for first in np.flatnonzero(leverages > limit / 2):  # The leverage of a pair is at most the sum of the two.
        for second in np.flatnonzero((leverages > limit - leverages[first]) & (leverages <= leverages[first])):
            if first != second and np.linalg.norm(np.vstack((blocks[first], blocks[second])), 2) ** 2 > limit:
                is_marked[[first, second]] = True
    return is_marked[units]
