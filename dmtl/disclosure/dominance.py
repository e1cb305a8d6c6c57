"""Find the rows that make up most of a sum, because they have an extreme number.

Theory of operation
-------------------
The sums of products of one column with all others are the sum of the rows, weighted by that column. If one row has the
share s of the column's sum of squares, they give its other cells to within sqrt((1 - s) / s) standard deviations. The
same holds for any linear combination of columns, and the largest share of a row in any combination is its leverage.

A unit *dominates* if it has over half of such a sum, or if it fails ``exposure.is_dominated`` together with the next
largest units. In a small table some row has that by chance, but the sums of normal rows do not tell in which
combination. So the leverage that any row has by chance is not counted, and normal rows must seldom reach the share.

With groups, both a single row and the sum of a group's rows can dominate.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mask, Mat, Vec
from dmtl.disclosure.exposure import MIN_COVER, Groups, mark_whole_units, number_units

_MAX_SHARE = 0.5
"""The share of each of two equal rows, which are too few for any minimum count above 2."""
_CHANCE = 0.003
"""The probability that a test finds any dominant row among normal ones. At most four tests together stay near 1 %."""
_ROUNDING = 1e-5
"""A direction with less than this share of the norm of a column is put down to single precision."""


def list_levels(groups: Groups, row_count: int) -> list[NDArray[np.int64]]:
    """Return the ways (m,) to number the terms of a sum: by row, and by group if some group has several rows."""
    units = number_units(groups, row_count)
    return [np.arange(row_count), units] if units.max(initial=-1) + 1 < row_count else [np.arange(row_count)]


def find_dominant_rows(x: Mat, groups: Groups, min_count: int, with_combinations: bool = True) -> Mask:
    """Return the rows (m,) of the units that dominate a column of ``x`` (m, p), or else a combination of columns.

    Further units may dominate once these are taken out.
    """
    is_dominant = np.zeros(len(x), np.bool_)
    if not len(x):
        return is_dominant
    columns = x[:, np.ptp(x, axis=0) > 0].astype(np.float64)
    columns -= columns.mean(axis=0)
    columns /= np.abs(columns).max(axis=0)  # The squares could overflow or vanish.
    columns /= np.linalg.norm(columns, axis=0)
    for units in list_levels(groups, len(x)):
        terms = columns
        if units.max() + 1 < len(x):
            terms = np.zeros((units.max() + 1, columns.shape[1]))
            np.add.at(terms, units, columns)
        is_dominant |= _find_dominant_terms(terms, min_count, with_combinations)[units]
    return mark_whole_units(is_dominant, groups)


def clip_dominant_cells(x: Mat, groups: Groups, min_count: int) -> Mat:
    """Return ``x`` (m, p), with each value that dominates its column moved into the range of the other units' values.

    A column in which the others have only one value stays as it is, since it is rare.
    """
    clipped = x.copy()
    if not find_dominant_rows(x, groups, min_count, with_combinations=False).any():
        return clipped
    for column in clipped.T:
        is_rest = np.ones(len(x), np.bool_)
        while True:
            rest_groups = None if groups is None else groups[is_rest]
            is_dominant = find_dominant_rows(column[is_rest, None], rest_groups, min_count, with_combinations=False)
            if is_dominant.all() or not is_dominant.any():
                break
            is_rest[is_rest] = ~is_dominant
            if np.ptp(column[is_rest]) > 0:
                np.clip(column, column[is_rest].min(), column[is_rest].max(), out=column)
    return clipped


def _find_dominant_terms(terms: Mat, min_count: int, with_combinations: bool) -> Mask:
    """Return which rows of the centred ``terms`` (n, p) dominate a column, or else a combination of the columns."""
    count = len(terms)
    is_dominant = np.zeros(count, np.bool_)
    norms = np.linalg.norm(terms, axis=0)
    columns = terms[:, norms > _ROUNDING] / norms[norms > _ROUNDING]
    if count < 3 or not columns.size:
        return is_dominant

    def may_dominate(leverages: Vec, rank: int) -> Mask:
        return np.asarray(1 - leverages * count / (count - 1) < (1 - 1 / min_count) * (count - rank) / (count - 1))

    for row, column in np.argwhere(may_dominate(np.square(columns), 1)):
        is_dominant[row] |= _dominates(columns[:, [column]], row, min_count, columns.shape[1])
    if is_dominant.any() or not (with_combinations and 1 < columns.shape[1] < count):
        return is_dominant
    eigenvalues, eigenvectors = np.linalg.eigh(columns.T @ columns)
    is_real = eigenvalues > _ROUNDING**2
    basis = columns @ (eigenvectors[:, is_real] / np.sqrt(eigenvalues[is_real]))
    for row in np.flatnonzero(may_dominate(np.square(basis).sum(axis=1), basis.shape[1])):
        is_dominant[row] = _dominates(basis, int(row), min_count, 1)
    return is_dominant


def _dominates(basis: Mat, row: int, min_count: int, test_count: int) -> bool:
    """Return whether a row dominates a combination of the centred orthonormal columns of ``basis`` (n, r).

    The rows that cover it best are taken out one by one, by adding their indicators to the basis. For normal rows,
    one minus the leverage has a beta distribution. ``test_count`` is the number of such bases that are examined.
    """
    from scipy.special import betainc  # Ranks without a minimum count load no scipy.

    count, rank = basis.shape
    basis = np.column_stack((basis, np.full(count, count**-0.5)))
    trials = float(test_count)
    for rest_count in range(count, max(count - min_count + 1, rank + 1), -1):
        residuals = np.maximum(1 - np.square(basis).sum(axis=1), 0.0)
        cover = residuals[row] * rest_count / (rest_count - 1)
        min_cover = 1 - _MAX_SHARE if rest_count == count else MIN_COVER / (1 + MIN_COVER)
        trials *= rest_count / (count - rest_count + 1)
        is_large = cover < min_cover * (rest_count - rank) / (rest_count - 1)
        if is_large and trials * betainc((rest_count - rank - 1) / 2, rank / 2, cover) < _CHANCE:
            return True
        gains = np.where(residuals > _ROUNDING, np.square(basis @ basis[row]) / np.maximum(residuals, _ROUNDING), 0.0)
        gains[row] = 0.0
        if not gains.any():
            break
        partner = gains.argmax()
        indicator = (np.arange(count) == partner) - basis @ basis[partner]
        basis = np.column_stack((basis, indicator / np.sqrt(residuals[partner])))
    return False
