"""Choose the rows that a site's summaries cover, so that no sum and no difference of sums singles out a few of them.

Theory of operation
-------------------
A site divides its training rows into disjoint cells, and each sum that it sends covers whole cells. No column is rare
in any cell, as ``exposure`` defines it, and so none is rare in a sum or a difference. The cells are the complete
and the incomplete rows of each fold, and the *private* rows. These are in no summary, but the site's own model learns
from them. The means and variances cover them, so further rows join them until no column with a sent mean is rare there,
and no group has so many of the private rows that it dominates their mean. A unit that dominates the sums of the
features by an extreme number is private too; see ``dominance`` and ``private_mean``.

Rows become private for their features alone, which leaves a regression unbiased. To leave out a site's only two deaths
would report a site without deaths, so a site with a rare target or class hides all its targets; see ``count_ranges``.
For the same reason an extreme target stays in the summary; see ``extreme_targets``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.disclosure.dominance import find_dominant_rows
from dmtl.disclosure.exposure import (
    Groups,
    count_units,
    find_marked_rows,
    find_rare_cells,
    find_rare_columns,
    is_dominated,
    mark_deviations,
    mark_whole_units,
    number_units,
)
from dmtl.disclosure.secret_weights import WEIGHT_BLUR

Labels = NDArray[np.int64]

_MAX_SWEEPS = 8
"""The number of times that each fold may pass rows on, before other folds are tried."""


@dataclass(frozen=True)
class SummedRows:
    """The m training rows of a site as its summaries see them, and the cells to which they belong."""

    features: Mat
    """The features, with any weights and exposures, and for each categorical column the sum of its features."""
    targets: Mat
    """The target, or an indicator of each class."""
    groups: Groups
    min_count: int
    is_shared: Mask
    """The rows that the summary of all rows covers."""
    is_incomplete: Mask | None
    """The rows that the summary of the complete rows lacks, or None if the site sends no such summary."""
    has_rare_target: bool = False
    is_nested: bool = True
    """Whether the model gives each of the ``groups`` an intercept."""
    covered_rows: tuple[Mat, Vec] | None = None
    """The model's features and targets as they are summed, if they were changed to hide an extreme target."""
    has_private_mean: bool = False
    """Whether the summaries cover the mean of the private rows."""

    @property
    def is_averaged(self) -> Mask:
        """The rows that enter the summaries through their mean."""
        return ~self.is_shared & self.has_private_mean

    @property
    def has_weights_by_size(self) -> bool:
        """Whether the model weighs the shared rows by the sizes of their groups, and these sizes differ."""
        if self.groups is None or self.is_nested:
            return False
        return bool(np.ptp(np.unique(self.groups[self.is_shared], return_counts=True)[1]))

    def list_cells(self) -> list[Mask]:
        """Return the shared rows that are complete, and any others, as far as separate summaries tell them apart."""
        if self.is_incomplete is None:
            return [self.is_shared]
        return [
            cell for cell in (self.is_shared & ~self.is_incomplete, self.is_shared & self.is_incomplete) if cell.any()
        ]

    def find_exposed(self, rows: Mask, with_targets: bool = True, is_whole_sum: bool = True) -> Mask:
        """Return those of some ``rows`` (m,) that their sums would single out, by a column or a combination of them.

        Combinations count only if these rows are a whole sum that others can compute.
        """
        columns = np.hstack((self.features[rows], self.targets[rows])) if with_targets else self.features[rows]
        is_exposed = np.zeros_like(rows)
        is_exposed[rows] = find_rare_cells(columns, self._get_groups(rows), self.min_count).any(axis=1)
        if is_whole_sum and rows.any() and not is_exposed.any():
            is_exposed[rows] = find_marked_rows(columns, self.min_count, self._get_groups(rows))
        if not is_exposed.any() and (is_single := self._find_single_rows(rows)).any():
            return self.find_exposed(is_single, is_whole_sum=is_whole_sum)
        return is_exposed

    def find_dominant(self, rows: Mask, with_targets: bool) -> Mask:
        """Return those of some ``rows`` (m,) that dominate their sums by an extreme number. Classes have none."""
        has_numbers = with_targets and self.targets.shape[1] == 1
        columns = np.hstack((self.features[rows], self.targets[rows])) if has_numbers else self.features[rows]
        is_dominant = np.zeros_like(rows)
        is_dominant[rows] = find_dominant_rows(columns, self._get_groups(rows), self.min_count)
        if not is_dominant.any() and (is_single := self._find_single_rows(rows)).any():
            return self.find_dominant(is_single, with_targets)
        return is_dominant

    def is_fold_dominated(self, is_in_fold: Mask) -> bool:
        """Return whether a unit dominates a fold, alone or together with the summary of the complete rows."""
        rows = is_in_fold & self.is_shared
        sums = [rows, *(rows ^ cell for cell in self.list_cells()[1:])]
        return any(self.find_dominant(summed, with_targets=True).any() for summed in sums)

    def find_exposed_by_fold(self, is_in_fold: Mask) -> Mask:
        """Return the rows that a fold would single out, alone or together with the summary of the complete rows."""
        rows = is_in_fold & self.is_shared
        is_exposed = self.find_exposed(rows)
        if self.is_incomplete is not None and (is_incomplete := self.is_incomplete & self.is_shared).any():
            for cell in (rows & is_incomplete, rows & ~is_incomplete):
                is_exposed |= self.find_exposed(cell, is_whole_sum=False)
            if not is_exposed.any():
                return self.find_exposed(rows ^ is_incomplete)
        return is_exposed

    def repair_folds(self, folds: Labels, units: Labels, min_size: int, rng: np.random.Generator) -> Labels | None:
        """Return the ``folds`` of some units of rows, changed so that none singles out a row, or None if that fails.

        ``units`` (m,) has the unit of each row. A fold passes the rows that it would single out to the next, until they
        meet enough of their kind. Other rows keep each fold at ``min_size`` units, so there must be that many.
        """
        folds = folds.copy()
        fold_count = int(folds.max()) + 1
        is_counted = np.isin(np.arange(len(folds)), units[self.is_shared])
        sound_count = 0
        for step in range(_MAX_SWEEPS * fold_count):
            fold = step % fold_count
            exposed_units = np.unique(units[self.find_exposed_by_fold(folds[units] == fold)])
            sound_count = 0 if len(exposed_units) else sound_count + 1
            if sound_count == fold_count:
                return folds
            folds[exposed_units] = (folds[exposed_units] + 1) % fold_count
            is_movable = is_counted.copy()
            is_movable[exposed_units] = False
            while (sizes := np.bincount(folds[is_counted], minlength=fold_count)).min() < min_size:
                if not len(donors := np.flatnonzero(is_movable & (folds == sizes.argmax()))):
                    return None
                folds[rng.choice(donors)] = sizes.argmin()
                sound_count = 0
        return None

    def leave_out_exposed(self, measured: Mat, measured_target: Mat, min_size: int, order: Labels) -> SummedRows | None:
        """Return these rows without those that a summary would single out, or None if the rest allow no summary.

        ``measured`` and ``measured_target`` are the columns whose means are sent. ``order`` (m,) breaks ties.
        """
        is_shared = self.is_shared.copy()
        all_measured = np.hstack((measured, measured_target))
        is_incomplete = np.zeros_like(is_shared) if self.is_incomplete is None else self.is_incomplete

        units = number_units(self.groups, len(order))
        unit_sizes = np.bincount(units)[units]

        def exposes_private_rows() -> bool:
            if is_dominated(np.unique(units[~is_shared], return_counts=True)[1], self.min_count):
                return True
            return bool(find_rare_columns(all_measured[~is_shared], self._get_groups(~is_shared), self.min_count).any())

        while count_units(is_shared & ~is_incomplete, self.groups) >= min_size:
            cells = replace(self, is_shared=is_shared).list_cells()
            # Dropping incomplete rows only if they had one or two events would select them on their outcome.
            is_event = mark_deviations(self.targets[cells[0]], self.targets[cells[0]])
            events = count_units(is_event, self._get_groups(cells[0])).min()
            sizes = [count_units(cell, self.groups) for cell in cells]
            has_few_events = len(cells) > 1 and events * min(sizes[1] / sizes[0], 1) < 3 * self.min_count
            if has_few_events or min(sizes) < min_size:
                is_shared &= ~is_incomplete
            elif (is_exposed := np.any([self.find_exposed(cell, with_targets=False) for cell in cells], axis=0)).any():
                is_shared &= ~mark_whole_units(is_exposed, self.groups)
            elif (is_exposed := np.any([self.find_dominant(cell, with_targets=False) for cell in cells], axis=0)).any():
                is_shared &= ~is_exposed
            elif (is_unusual := self._find_unusual_size(is_shared)).any():
                is_shared &= ~is_unusual
            elif exposes_private_rows():
                while is_shared.any() and exposes_private_rows():
                    # The next private row differs from the others where too few do, and nowhere else.
                    deviations = mark_deviations(measured, measured[~is_shared])
                    counts = count_units(deviations[~is_shared], self._get_groups(~is_shared))
                    gains = deviations[:, (counts > 0) & (counts < self.min_count)].sum(axis=1)
                    costs = (self.min_count - 1) * deviations[:, counts == 0].sum(axis=1) - gains
                    size_gaps = np.abs(unit_sizes - unit_sizes[~is_shared].max())
                    row = np.lexsort((order, size_gaps, costs, gains == 0, ~is_shared))[0]
                    is_shared &= ~mark_whole_units(np.arange(len(order)) == row, self.groups)
            elif find_rare_columns(self.targets[cells[0]], self._get_groups(cells[0]), self.min_count).any():
                return replace(self, is_shared=is_shared, has_rare_target=True)
            elif self.find_exposed(cells[0]).any():
                return None
            elif self.find_exposed(is_shared & is_incomplete).any():
                is_shared &= ~is_incomplete
            else:
                return replace(self, is_shared=is_shared)
        return None

    def _find_single_rows(self, rows: Mask) -> Mask:
        """Return those of some ``rows`` (m,) that are alone in their group, if their sum differs from that of all.

        The passes of a nested fit show the sums over the groups of each size, and so over those of one row.
        """
        if self.groups is None or not self.is_nested:
            return np.zeros_like(rows)
        labels, sizes = np.unique(self.groups[rows], return_counts=True)
        return np.asarray(rows & np.isin(self.groups, labels[sizes == 1]) & (sizes > 1).any())

    def _find_unusual_size(self, rows: Mask) -> Mask:
        """Return those of some ``rows`` (m,) whose group a nested summary would single out by its number of rows.

        The means count each row once, and the summary each group about once. In their difference, a group counts as
        far as its size differs from the usual one, or as its secret weight differs from 1.
        """
        if self.groups is None or not self.is_nested:
            return np.zeros_like(rows)
        labels, sizes = np.unique(self.groups[rows], return_counts=True)
        gaps = np.abs(sizes - np.median(sizes))
        if not (gaps.any() and is_dominated(np.hypot(gaps, sizes * WEIGHT_BLUR / np.sqrt(3)), self.min_count)):
            return np.zeros_like(rows)
        return np.asarray(rows & (self.groups == labels[gaps.argmax()]))

    def _get_groups(self, rows: Mask) -> Groups:
        return None if self.groups is None else self.groups[rows]
