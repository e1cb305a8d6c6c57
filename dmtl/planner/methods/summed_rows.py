"""Apply ``disclosure.private_rows`` to the rows and folds of the ranks of a plan."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.arrays import Mask
from dmtl.core.random import Purpose, make_rng
from dmtl.data.pool import Dataset
from dmtl.data.sparse import to_dense
from dmtl.data.split import is_training
from dmtl.disclosure.exposure import code_targets
from dmtl.disclosure.extreme_targets import add_covering_noise, blend_extreme_counts
from dmtl.disclosure.gate import Gate
from dmtl.disclosure.private_mean import average_private_rows, can_average_private_rows
from dmtl.disclosure.private_rows import Labels, SummedRows
from dmtl.planner.checked_run import Plan, get_datasets


def choose_summed_rows(plan: Plan, rank: int, feature_count: int, needs_complete_rows: bool) -> SummedRows | None:
    """Return the rows that the summaries of a site with a minimum count cover, or None if it can send no summary."""
    datasets = get_datasets(plan)
    if (key := (rank, needs_complete_rows)) not in datasets.summed_rows:
        is_allowed = datasets.can_disclose(rank, feature_count)
        datasets.summed_rows[key] = _choose(plan, rank, feature_count, needs_complete_rows) if is_allowed else None
    rows: SummedRows | None = datasets.summed_rows[key]
    return rows


def _choose(plan: Plan, rank: int, feature_count: int, needs_complete_rows: bool) -> SummedRows | None:
    datasets = get_datasets(plan)
    pool = plan.pool
    data = plan.dataset(rank)
    raw_data = datasets.get_unscaled_data(rank)
    size = len(data.y)
    raw_x = align_to_rows(plan, rank, to_dense(raw_data.x, "a summary"), size)
    columns = [to_dense(data.x, "a summary"), *(values.train for values in (data.weights, data.exposure) if values)]
    for column, texts in pool.schema.categories.items() if pool.schema else ():
        # The sum shows the rows of a level that has no feature.
        columns.append(np.nansum(raw_x[:, np.isin(pool.features, [f"{column}={text}" for text in texts])], axis=1))
    rows = SummedRows(
        np.column_stack(columns).astype(np.float64),
        code_targets(data.y, pool.classes),
        None if data.stated_groups is None else align_to_rows(plan, rank, data.stated_groups, size),
        pool.min_count,
        data.weights.train > 0 if data.weights else np.ones(size, np.bool_),
        None,
        is_nested=data.groups is not None,
    )
    is_withheld = datasets.find_withheld_columns(rank)
    measured_target = rows.targets[:, :0] if pool.classes or is_withheld[-1] else rows.targets
    rng = make_rng(plan.config.seed, Purpose.PARTITION, round=2)
    min_size = Gate(pool.min_count).count_required_rows(feature_count)
    arguments = (raw_x[:, ~is_withheld[:-1]], measured_target, min_size, rng.permutation(size))
    is_incomplete = np.isnan(raw_x).any(axis=1) if needs_complete_rows else np.zeros(size, np.bool_)
    summed_rows = replace(rows, is_incomplete=is_incomplete).leave_out_exposed(*arguments)
    summed_rows = summed_rows or (rows.leave_out_exposed(*arguments) if is_incomplete.any() else None)
    if summed_rows is None or summed_rows.has_rare_target or pool.classes:
        return summed_rows
    has_counts = (plan.config.task or {}).get("name") in COUNT_LOSSES
    # The means of the columns show that of the private rows only if each row counts once, and no feature is mapped.
    has_plain_sums = not (has_counts or data.weights or plan.config.features) and rows.groups is None
    if has_plain_sums and _needs_private_mean(summed_rows):
        summed_rows = replace(summed_rows, has_private_mean=True)
    return _cover_extreme_targets(summed_rows, data, has_counts)


def _needs_private_mean(site: SummedRows) -> bool:
    """Return whether a site keeps rows with extreme numbers private, and may send the mean of its private rows."""
    if site.is_shared.all() or not can_average_private_rows(site.features, site.is_shared):
        return False
    return bool(site.find_dominant(np.ones_like(site.is_shared), with_targets=False).any())


def _cover_extreme_targets(site: SummedRows, data: Dataset, has_counts: bool) -> SummedRows:
    """Return the rows of a site, with the changes that hide those whose numbers or counts dominate a summary."""
    true_x = site.features[:, : data.x.shape[1]]
    true_y = site.targets[:, 0]
    x, y = true_x.copy(), true_y.copy()
    for cell in site.list_cells():
        groups = None if site.groups is None else site.groups[cell]
        if has_counts:
            exposure = data.exposure.train[cell] if data.exposure else 1.0
            x[cell] = blend_extreme_counts(x[cell], y[cell], exposure, groups, site.min_count)
        else:
            y[cell] = add_covering_noise(x[cell], y[cell], groups, site.min_count)
    return site if np.array_equal(x, true_x) and np.array_equal(y, true_y) else replace(site, covered_rows=(x, y))


def get_summed_data(plan: Plan, rank: int, site: SummedRows | None) -> Dataset:
    """Return a rank's data as they enter its summaries. Private rows that do not enter them are unchanged."""
    data = plan.dataset(rank)
    if site is None or not (site.covered_rows or site.has_private_mean):
        return data
    x, y = site.covered_rows or (site.features[:, : data.x.shape[1]], site.targets[:, 0])
    if site.has_private_mean:
        x, y = average_private_rows(x, y, site.is_shared)
    return replace(data, x=x.astype(data.x.dtype), y=y.astype(data.y.dtype))


def choose_fold_rows(plan: Plan, rank: int, site: SummedRows, folds: Labels, fold_count: int) -> list[Mask] | None:
    """Return the rows that a site summarises for each of the pool's ``folds``, or None if a row would dominate one."""
    if site.covered_rows is not None:  # Only all rows together cover the extreme target.
        return None
    rows = align_to_rows(plan, rank, list_training_rows(plan, rank), len(site.is_shared))
    _, first_rows, units = np.unique(plan.pool.group[rows], return_index=True, return_inverse=True)
    labels, parts = np.unique(folds[rows[first_rows]], return_inverse=True)
    min_size = Gate(site.min_count).count_required_rows(plan.dataset(rank).x.shape[1] + 1)
    rng = make_rng(plan.config.seed, Purpose.PARTITION, round=2)
    count = max(min(len(labels), len(np.unique(units[site.is_shared])) // min_size), 1)  # Other folds are merged.
    while count > 1 and (cells := site.repair_folds(parts % count, units, min_size, rng)) is None:
        count -= 1
    cell_of_row = cells[units] if count > 1 and cells is not None else 0
    if count > 1 and any(site.is_fold_dominated(np.asarray(cell_of_row == cell)) for cell in range(count)):
        return None
    return [site.is_shared & ~np.isin(cell_of_row, np.flatnonzero(labels == k) % count) for k in range(fold_count)]


def list_training_rows(plan: Plan, rank: int) -> Labels:
    """Return the indices in the pool of a rank's training rows."""
    rows = plan.rows[rank]
    return rows[is_training(get_datasets(plan).parts(rank))] if plan.config.test or plan.config.held_out else rows


def align_to_rows(plan: Plan, rank: int, values: NDArray[Any], length: int) -> NDArray[Any]:
    """Return a rank's per-row ``values``, repeated or cut to ``length`` if poisoning changed the number of rows."""
    if len(values) == length:
        return values
    assert rank in plan.byzantine, f"rank {rank} has {length} training rows, and {len(values)} are described"
    return values[np.arange(length) % len(values)]
