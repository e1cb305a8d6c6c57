"""Hide wide sparse rows, such as texts, by giving the rounds only the means of several people.

Theory of operation
-------------------
The messages of a linear model show the span of a site's rows, and sparse rows are the sparsest vectors in it. So all
rows are divided into *cells* of ``min_count`` units or more, and each cell becomes one row. The result has no more
entries than the table. Four steps keep a unit's entries from standing out in the mean of its cell:

* The entries of a column are rounded to multiples of one step. Rows that were divided by their lengths would otherwise
  each have a factor of their own, by which a mean could be taken apart. For the same reason all rows count alike.
* No unit has more of a word than ``min_count`` units reach. This caps extreme counts, and drops rare words.
* Units with about as many words share a cell.
* A unit that still has far more words than the others in its cell loses its rarest ones.

A person with rows of several classes is in one cell for each of them.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy import sparse

from dmtl.core.types import Vec
from dmtl.disclosure.exposure import Groups, count_units_by_code, number_units

Labels = NDArray[np.int64]

_MAX_LENGTH_RATIO = 2
"""The most words of a unit, relative to the ``min_count``-th longest in its cell. Of three, none then has over half."""
_NUMBER_STRATA = 4


def average_sparse_rows(x: Any, strata: Labels, groups: Groups, min_count: int) -> tuple[Any, Labels]:
    """Return the mean rows (k, p) of the cells of a sparse ``x`` (m, p), and the cell (m,) of each row.

    The rows of a cell have the same one of the ``strata`` (m,). A stratum with too few units gives a row of zeros.
    """
    people = number_units(groups, x.shape[0])
    (unit_strata, unit_people), units = np.unique([strata, people], axis=1, return_inverse=True)
    unit_rows = _cap_entries(_add_rows(_round_entries(x), units), unit_people, min_count)
    unit_cells = _assign_cells(unit_strata, np.diff(unit_rows.indptr), min_count)
    means = _add_rows(_shorten_long_rows(unit_rows, unit_cells, min_count), unit_cells)
    cells = unit_cells[units]
    means.data /= np.bincount(cells).repeat(np.diff(means.indptr))
    return means, cells


def stratify_numbers(y: Vec, groups: Groups, min_count: int) -> Labels:
    """Return the quartile (m,) of each target, or a coarser quantile if a quartile would have too few units."""
    places = np.searchsorted(np.sort(y), y)
    for count in range(_NUMBER_STRATA, 1, -1):
        strata = np.unique(places * count // len(y), return_inverse=True)[1]
        if count_units_by_code(strata, groups).min() >= min_count:
            return strata
    return np.zeros(len(y), np.int64)


def _add_rows(x: Any, labels: Labels) -> Any:
    """Return the sum of the rows of ``x`` (m, p) for each of the ``labels`` (m,), which are numbered from 0."""
    sums = sparse.csr_array((np.ones(len(labels)), (labels, np.arange(len(labels))))) @ x
    sums.sort_indices()
    return sums


def _round_entries(x: Any) -> Any:
    """Return ``x`` (m, p) with entries that are multiples of the geometric mean of their sizes in the column.

    A column that most rows have marks none of them. It may be a measurement such as an age, and stays as it is.
    """
    rounded = x.astype(np.float64)
    rounded.eliminate_zeros()
    columns = rounded.indices
    sizes = np.abs(rounded.data)
    counts = np.bincount(columns)[columns]
    steps = np.exp(np.bincount(columns, np.log(sizes))[columns] / counts)
    multiples = np.maximum(np.round(sizes / steps), 1)
    rounded.data = np.where(2 * counts > x.shape[0], rounded.data, np.copysign(multiples * steps, rounded.data))
    return rounded


def _cap_entries(x: Any, people: Labels, min_count: int) -> Any:
    """Return ``x`` (n, p) without entries larger than ``min_count`` of the ``people`` (n,) have in that column."""
    sizes = np.abs(x.data)
    order = np.argsort(-sizes, kind="stable")
    pairs = x.indices.astype(np.int64) * len(people) + people.repeat(np.diff(x.indptr))
    largest = order[np.unique(pairs[order], return_index=True)[1]]
    limits = _find_nth_largest(sizes[largest], x.indices[largest], x.shape[1], min_count)[x.indices]
    capped = x.copy()
    capped.data = np.clip(x.data, -limits, limits)
    capped.eliminate_zeros()
    return capped


def _assign_cells(strata: Labels, lengths: Labels, min_count: int) -> Labels:
    """Return the cell (n,) of each unit. The shortest units of a stratum that fill no cell join the one before."""
    sizes = np.bincount(strata)
    cell_counts = np.where(sizes > 0, np.maximum(sizes // min_count, 1), 0)
    places = np.minimum(_rank_within(lengths, strata) // min_count, cell_counts[strata] - 1)
    cells: Labels = (cell_counts.cumsum() - cell_counts)[strata] + places
    return cells


def _shorten_long_rows(x: Any, cells: Labels, min_count: int) -> Any:
    """Return ``x`` (n, p) without the rarest words of the rows that are too long for their ``cells`` (n,)."""
    lengths = np.diff(x.indptr)
    limits = _MAX_LENGTH_RATIO * _find_nth_largest(lengths, cells, cells.max() + 1, min_count)[cells]
    rows = np.arange(len(cells)).repeat(lengths)
    shortened = x.copy()
    shortened.data[_rank_within(np.bincount(x.indices)[x.indices], rows) >= limits[rows]] = 0
    shortened.eliminate_zeros()
    return shortened


def _find_nth_largest(values: NDArray[Any], labels: Labels, label_count: int, n: int) -> Vec:
    """Return the ``n``-th largest of the ``values`` for each label, or 0 if the label has fewer."""
    is_nth = _rank_within(values, labels) == n - 1
    return np.bincount(labels[is_nth], values[is_nth], label_count).astype(np.float64)


def _rank_within(values: NDArray[Any], labels: Labels) -> Labels:
    """Return the place of each value among those with its label, from 0 for the largest. Ties keep their order."""
    order = np.lexsort((-values, labels))
    sizes = np.bincount(labels)
    places = np.empty(len(order), np.int64)
    places[order] = np.arange(len(order)) - (sizes.cumsum() - sizes).repeat(sizes)
    return places
