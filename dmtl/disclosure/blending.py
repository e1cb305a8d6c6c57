"""Hide the rows that a site's models would single out, by averaging them or by leaving out columns.

Theory of operation
-------------------
The models of many rounds determine a site's sums of products, so these sums must single out no unit. The exposed units
are divided into *cells* of ``min_count`` units or more, and each row gets the mean features of its cell. The means of
the columns stay as they are, and least squares stays unbiased. Taking units out of the rest may expose further ones.
A cell is also large enough that no unit dominates its mean by having most of its rows. A unit that dominates a sum
by an extreme number is exposed too; see ``dominance``.

Rare values, extreme features and extreme targets get separate cells. Extreme rows often have large errors. The slope of
a rare column in their cell would absorb these, and the site would be certain of that false slope.

In a wide table with skewed columns, such as pixels, each unit that is taken out leaves others dominant, until none is
left. Such a table has its extreme features capped instead. Its combinations of columns mark every row in any case.

At a small site blending can take most units. It then leaves out the columns in which the fewest units stand out, by
making them constant, until the rest can be hidden. This always ends: without any column, no feature is sent.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mask, Mat
from dmtl.disclosure.dominance import clip_dominant_cells, find_dominant_rows
from dmtl.disclosure.exposure import (
    Groups,
    count_units,
    find_marked_rows,
    find_rare_cells,
    find_rare_columns,
    is_dominated,
    mark_deviations,
    number_units,
)
from dmtl.disclosure.gate import ROWS_PER_PARAMETER

_UNCHANGED = 0
_REASONS = _EXPOSED, _EXTREME_FEATURE, _EXTREME_TARGET = 1, 2, 3
"""The reasons for which a unit, or the one that it accompanies, is blended."""
_NO_COLUMNS = slice(0)


class BlendedRows(NamedTuple):
    """The features that a site's models may show."""

    x: Mat
    """(m, p) The features."""
    cells: NDArray[np.int64]
    """(m,) The cell of each blended row, and -1 for the other rows."""
    is_left_out: Mask
    """(p,) The columns that were made constant."""


def blend_exposed_rows(
    x: Mat,
    targets: Mat,
    min_count: int,
    rng: np.random.Generator,
    groups: Groups = None,
    extremes: Literal["none", "features", "targets", "all"] = "features",
) -> BlendedRows:
    """Return ``x`` (m, p), changed so that its sums of products single out no unit.

    ``targets`` (m, c) are the target or the indicators of the classes. ``extremes`` says in which columns the
    units with an extreme number are blended too.
    """
    units = number_units(groups, len(x))
    order = rng.permutation(units.max(initial=-1) + 1)
    is_left_out = np.zeros(x.shape[1], np.bool_)
    # Leaving out columns does not spare the units that have a rare target.
    target_reasons = _choose_units(targets, groups, order, min_count, len(order))
    assert target_reasons is not None
    max_units = max(len(order) // 2, 2 * min_count, int(np.count_nonzero(target_reasons)))
    while True:
        kept_x = x[:, ~is_left_out]
        table = np.hstack((kept_x, targets))
        features = slice(kept_x.shape[1] if extremes in ("features", "all") else 0)
        errors = {"all": slice(None), "targets": slice(kept_x.shape[1], None)}.get(extremes, _NO_COLUMNS)
        reasons = _choose_units(table, groups, order, min_count, max_units, features, errors)
        if reasons is not None:
            break
        counts = count_units(mark_deviations(kept_x, kept_x), groups)
        counts[counts == 0] = len(x) + 1  # A constant column shows nothing.
        is_left_out[~is_left_out] = find_rare_columns(kept_x, groups, min_count) | (counts == counts.min())
    is_wide = len(order) < ROWS_PER_PARAMETER * x.shape[1]
    if is_wide and extremes in ("features", "all") and np.count_nonzero(reasons) > max_units:
        capped_x = clip_dominant_cells(x, groups, min_count)
        return blend_exposed_rows(capped_x, targets, min_count, rng, groups, "targets" if extremes == "all" else "none")

    blended_x = x.copy()
    for column in np.flatnonzero(is_left_out):
        blended_x[:, column] = _choose_constant(x[:, [column]], groups, min_count)
    cells = np.full(len(x), -1)
    cell_members = [
        members
        for reason in _REASONS
        for members in _divide_into_cells(order[reasons[order] == reason], np.bincount(units), min_count)
    ]
    for cell, members in enumerate(cell_members):
        if len(members):
            rows = np.concatenate([np.flatnonzero(units == unit) for unit in members])
            first = blended_x[rows[0]]
            blended_x[rows] = first + (blended_x[rows] - first).mean(axis=0)  # Equal values stay exact.
            cells[rows] = cell
    return BlendedRows(blended_x, cells, is_left_out & (np.ptp(x, axis=0) > 0) if len(x) else is_left_out)


def _divide_into_cells(units: NDArray[np.int64], sizes: NDArray[np.int64], min_count: int) -> list[NDArray[np.int64]]:
    """Return as many cells of some ``units`` as leave none dominated, or one. ``sizes`` count each unit's rows."""
    units = units[np.argsort(-sizes[units], kind="stable")]  # Units of similar size cover each other best.
    for count in range(len(units) // min_count, 1, -1):
        cells = np.array_split(units, count)
        if not any(is_dominated(sizes[cell], min_count) for cell in cells):
            return cells
    return [units]


def _choose_constant(column: Mat, groups: Groups, min_count: int) -> float:
    """Return the value that replaces a ``column`` (m, 1): its mean, without the cells that make it rare."""
    is_usual = ~find_rare_cells(column, groups, min_count)
    return float(column[is_usual].mean()) if is_usual.any() else 0.0


def _choose_units(
    table: Mat,
    groups: Groups,
    order: NDArray[np.int64],
    min_count: int,
    max_units: int,
    features: slice = _NO_COLUMNS,
    errors: slice = _NO_COLUMNS,
) -> NDArray[np.int64] | None:
    """Return why each unit is blended, or None if over ``max_units`` would be. ``order`` chooses companions.

    Units that dominate the columns ``features`` are blended too, and so are those that dominate the columns ``errors``,
    which include the targets. They do not count against ``max_units``, since leaving out rare columns would not spare
    them.

    Where the columns are about as many as the rows, some combination marks each row, and none stands out. So the second
    attempt looks only at combinations of indicators, such as the sum that marks a level without a feature. With as
    many indicators as units, the rows are the few vectors of 0 and 1 in the span of the sums, so all are blended.
    """
    units = number_units(groups, len(table))
    is_indicator = ((table == table.min(axis=0, initial=np.inf)) | (table == table.max(axis=0, initial=-np.inf))).all(0)
    is_indicator &= (table != table[:1]).any(axis=0)
    sizes = np.bincount(units)
    if is_indicator.sum() >= len(order) and not find_rare_columns(table, groups, min_count).any():
        return np.full(len(order), _EXPOSED)

    for is_combined in (np.ones_like(is_indicator), is_indicator):
        reasons = np.full(len(order), _UNCHANGED)
        limit = max_units
        while np.count_nonzero(reasons) <= limit:
            is_rest = reasons[units] == _UNCHANGED
            rest = table[is_rest]
            rest_groups = None if groups is None else units[is_rest]
            if (is_exposed := _find_exposed(rest, is_combined, rest_groups, min_count)).any():
                reasons[units[is_rest][is_exposed]] = _EXPOSED
            elif (is_exposed := find_dominant_rows(rest[:, features], rest_groups, min_count)).any():
                reasons[units[is_rest][is_exposed]] = _EXTREME_FEATURE
                limit += min_count * len(np.unique(units[is_rest][is_exposed]))
            elif (is_exposed := find_dominant_rows(rest[:, errors], rest_groups, min_count)).any():
                reasons[units[is_rest][is_exposed]] = _EXTREME_TARGET
                limit += min_count * len(np.unique(units[is_rest][is_exposed]))
            elif not (reason := _find_uncovered_reason(reasons, sizes, min_count)):
                return reasons
            elif len(others := order[reasons[order] == _UNCHANGED]):
                reasons[others[np.abs(sizes[others] - sizes[reasons == reason].max()).argmin()]] = reason
            else:
                return np.full(len(order), _EXPOSED)
    return None


def _find_uncovered_reason(reasons: NDArray[np.int64], sizes: NDArray[np.int64], min_count: int) -> int:
    """Return a reason whose units are too few to hide each other, or ``_UNCHANGED`` if there is none."""
    for reason in _REASONS:
        if is_dominated(sizes[reasons == reason], min_count):
            return reason
    return _UNCHANGED


def _find_exposed(table: Mat, is_combined: Mask, groups: Groups, min_count: int) -> Mask:
    """Return the rows (m,) that a column marks, or else a combination of the columns ``is_combined``."""
    is_exposed = np.asarray(find_rare_cells(table, groups, min_count).any(axis=1))
    if is_exposed.any() or not (len(table) and is_combined.any()):
        return is_exposed
    if is_combined.all() and len(table) < table.shape[1]:  # This saves a decomposition.
        return ~is_exposed
    return find_marked_rows(table[:, is_combined], min_count, groups)
