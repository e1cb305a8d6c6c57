"""Hide a rare outcome: a site says only whether none, too few or enough of its rows have each class.

``stats.mixed.rare_outcomes`` makes a summary from these ranges.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

CountRanges = dict[int, tuple[int, int]]
"""The least and the largest number of rows of each class that occurs. Counts above 0 are the class 1."""


def find_count_ranges(labels: NDArray[np.int64], min_count: int) -> CountRanges:
    """Return the range that a site may disclose for each class that occurs among its ``labels`` (m,)."""
    return {
        label: (1, min_count - 1) if size < min_count else (min_count, len(labels))
        for label, size in enumerate(np.bincount(labels))
        if size
    }
