"""Hide a rare outcome: a site says only whether none, too few or enough of its rows have each class.

``stats.mixed.rare_outcomes`` makes a summary from these ranges.
"""

from __future__ import annotations

from math import ceil

import numpy as np
from numpy.typing import NDArray

from dmtl.disclosure.exposure import Groups, count_all_units, count_units_by_code

CountRanges = dict[int, tuple[int, int]]
"""The least and the largest number of rows of each class that occurs. Counts above 0 are the class 1."""


def find_count_ranges(labels: NDArray[np.int64], min_count: int, groups: Groups = None) -> CountRanges:
    """Return the range that a site may disclose for each class that occurs among its ``labels`` (m,).

    A class that too few groups have gets the range of rows that so many groups of the mean size could fill.
    """
    rows_per_unit = len(labels) / count_all_units(groups, len(labels))
    rare_range = (1, ceil((min_count - 1) * rows_per_unit))
    return {
        label: rare_range if size < min_count else (min_count, len(labels))
        for label, size in enumerate(count_units_by_code(labels, groups))
        if size
    }
