"""Thin the stream of a site whose stated groups have rows that are much alike, such as the visits of patients.

Theory of operation
-------------------
A stream judges its models by the next row. If that row resembles an earlier one of its group, the model that has
memorised the group wins, and it predicts new groups badly. So a site streams only as many rows of each group as are
nearly independent. With the correlation r, the mean of a group of any size is worth at most 1 / r rows. Here r is the
correlation of the rows' gradients, which is that of the errors times the mean of those of the columns. The first rows
of each group are taken, unless they differ from the later ones, as they do if a column counts the visits.

Rows are left out, and not weighted. So each row of a block still hides the others, and the method, its guarantee, its
baseline and the regret all concern the same rows. Like the scale of the features, r comes from all training rows.
"""

from __future__ import annotations

from dataclasses import replace
from math import ceil

import numpy as np
from numpy.typing import NDArray
from scipy.special import ndtr

from dmtl.core.types import Mask, Mat
from dmtl.data.pool import Dataset, RowValues
from dmtl.data.sparse import to_dense
from dmtl.disclosure.exposure import code_targets
from dmtl.tasks.grouped_rows import find_discount

_MIN_CORRELATION = 0.4
"""Errors with a smaller correlation leave a stream whole. In groups of ten rows, thinning gained nothing at 0.3."""
_MIN_CLASS_CORRELATION = 0.5
"""The same for classes. Theirs comes from a linear fit, whose misfit is alike in rows with like features."""
_WORTH_SHARE = 2 / 3
"""A group keeps this share of 1 / r rows, and at least one. At r = 0.5, one of ten rows predicted better than two."""
_MIN_COLUMN_CORRELATION = 1 / 3
"""Columns count as at least so correlated, since a model that forgets follows the level of the latest groups. With ten
rows in a group, columns drawn anew and errors of the correlation 0.9, two to four rows predicted best."""
_ROWS_PER_SLOPE = 20
"""A few large groups keep so many rows for each column that varies within them, which costs about 5 % of the MSE."""
_TREND_P_VALUE = 0.01
"""The probability of taking first rows for unlike the later ones by chance, over all columns."""
_GOLDEN_RATIO = (1 + 5**0.5) / 2

_ONLINE_CAVEAT = "Its online error includes groups that it has seen, so read the test error for new groups."
WHOLE_GROUPS_NOTE = f"streams all rows of its groups. {_ONLINE_CAVEAT}"


def limit_group_size(data: Dataset, has_counts: bool) -> int | None:
    """Return how many training rows of each group a stream takes, or None if they pass for independent."""
    if data.stated_groups is None or (discount := find_discount(data, has_counts)) is None:
        return None
    sizes = np.unique(data.stated_groups, return_counts=True)[1]
    if discount.correlation < (_MIN_CLASS_CORRELATION if data.classes else _MIN_CORRELATION):
        return int(sizes.max())
    correlations = discount.column_correlations
    column_correlation = max(float(correlations.mean()), _MIN_COLUMN_CORRELATION) if len(correlations) else 1.0
    independent_rows = max(int(_WORTH_SHARE / (discount.correlation * column_correlation)), 1)
    needed_rows = _ROWS_PER_SLOPE * (1 - discount.correlation) * float((1 - correlations).sum())
    return max(independent_rows, ceil(needed_rows / len(sizes)))


def thin_groups(data: Dataset, max_size: int) -> Dataset:
    """Return the data with at most ``max_size`` training rows of each stated group, in their former order."""
    assert data.stated_groups is not None
    table = np.hstack((to_dense(data.x, "group"), code_targets(data.y, data.classes)), dtype=np.float64)
    is_kept = _choose_rows(table, data.stated_groups, max_size)

    def thin(values: RowValues | None) -> RowValues | None:
        return values and values._replace(train=values.train[is_kept])

    return replace(
        data,
        x=data.x[is_kept],
        y=data.y[is_kept],
        half=None if data.half is None else data.half[is_kept],
        origin=data.origin and data.origin._replace(train=data.origin.train[is_kept]),
        weights=thin(data.weights),
        exposure=thin(data.exposure),
        groups=None if data.groups is None else data.groups[is_kept],
        split_groups=data.stated_groups[is_kept],
    )


def describe_thinning(kept_rows: int, all_rows: int, max_size: int) -> str:
    """Return what a site is told about its stream if the rows of its groups do not pass for independent."""
    if kept_rows == all_rows:
        return WHOLE_GROUPS_NOTE
    note = (
        f"streams {kept_rows:,} of its {all_rows:,} training rows, at most {max_size:,} of each group, since the rows "
        f"of a group are much alike."
    )
    if max_size > 1:
        note += f" {_ONLINE_CAVEAT}"
    return note


def _choose_rows(table: Mat, groups: NDArray[np.int64], max_size: int) -> Mask:
    """Return a mask of the first ``max_size`` rows of each group, or of evenly spaced ones if those are atypical."""
    _, first_rows, labels = np.unique(groups, return_index=True, return_inverse=True)
    labels = np.argsort(np.argsort(first_rows))[labels]  # The given labels can depend on what else a process has read.
    sizes = np.bincount(labels)
    positions = np.empty(len(labels), np.int64)
    positions[np.argsort(labels, kind="stable")] = np.arange(len(labels)) - np.repeat(sizes.cumsum() - sizes, sizes)
    is_early: Mask = positions < max_size
    if not _has_trend(table, labels, is_early):
        return is_early
    # The groups begin at different rows, so that even one row of each covers all times.
    offsets = (np.arange(len(sizes)) * _GOLDEN_RATIO % 1 * sizes).astype(np.int64)
    is_spaced: Mask = (positions * max_size + offsets[labels]) % sizes[labels] < max_size
    return is_spaced


def _has_trend(table: Mat, labels: NDArray[np.int64], is_early: Mask) -> bool:
    """Return whether the early rows of the groups have another mean than the rest in some column of the ``table``.

    The statistic is standard normal if the rows of each group come in a random order.
    """
    sizes = np.bincount(labels)[labels]
    shares = np.bincount(labels, is_early)[labels] / sizes
    means = np.column_stack([np.bincount(labels, column) for column in table.T])[labels] / sizes[:, None]
    deviations = table - means
    variances = (shares * (1 - shares) * sizes / np.maximum(sizes - 1, 1)) @ np.square(deviations)
    varies = variances > np.finfo(np.float32).eps ** 2 * np.square(table).sum(axis=0)  # The rest is rounding.
    statistics = np.abs(is_early @ deviations)[varies] / np.sqrt(variances[varies])
    return bool((2 * ndtr(-statistics) * len(statistics) < _TREND_P_VALUE).any())
