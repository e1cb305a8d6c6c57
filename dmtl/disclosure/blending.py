"""Average the rows that a site's models would single out."""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mat
from dmtl.disclosure.exposure import find_marked_rows, find_rare_cells


def blend_exposed_rows(x: Mat, targets: Mat, min_count: int, rng: np.random.Generator) -> Mat:
    """Return ``x`` (m, p), in which each row that sums would single out has the mean of ``min_count`` rows or more.

    ``targets`` (m, c) are the target or the indicators of the classes. The means of the columns stay as they are, and
    least squares stays unbiased. Where that would take most rows, combinations of columns are ignored, and then all
    features, so that only rows with a rare target are blended.
    """
    order = rng.permutation(len(x))
    table = np.hstack((x, targets))
    for columns, has_combinations in ((table, True), (table, False), (targets, False)):
        is_blended = np.zeros(len(x), np.bool_)
        while columns is targets or is_blended.sum() <= max(len(x) / 2, 2 * min_count):
            rest = columns[~is_blended]
            is_exposed = find_rare_cells(rest, None, min_count).any(axis=1)
            if has_combinations and not is_exposed.any():
                is_exposed = find_marked_rows(rest, min_count) if len(rest) > x.shape[1] else ~is_exposed
            if is_exposed.any():
                is_blended[~is_blended] = is_exposed
            elif 0 < is_blended.sum() < min(min_count, len(x)):
                is_blended[order[is_blended[order].argmin()]] = True
            else:
                rows, blended_x = order[is_blended[order]], x.copy()
                for cell in np.array_split(rows, len(rows) // min_count or 1) if len(rows) else ():
                    blended_x[cell] = x[cell[0]] + (x[cell] - x[cell[0]]).mean(axis=0)  # Equal values stay exact.
                return blended_x
    raise AssertionError("the last attempt has no limit")
