"""Assign the rows of all tasks to the folds of a cross-validation.

A site, which is the owner of a task, may disclose a summary (sufficient statistics) only of enough rows. A ``Gate``
holds that minimum.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence

import numpy as np

from dmtl.core.random import Purpose, make_rng
from dmtl.data.sparse import is_costly_as_array
from dmtl.data.split import TEST, draw_stratified_order, hold_out_groups
from dmtl.disclosure.gate import Gate
from dmtl.disclosure.private_rows import Labels
from dmtl.planner.checked_run import Plan, get_datasets

_NEVER_HELD_OUT = -1
CALIBRATION = -2
"""The fold numbers of rows that are never held out, and of rows that enter no fit."""


def assign_folds(plan: Plan, fold_count: int) -> Labels:
    """Return the fold (m,) of each row of the pool. Rows that are held out in no fold have a negative number.

    Each task divides its own rows, so the folds do not depend on which process has the task. Groups stay together, and
    the folds are stratified by class. A fold has at least as many rows as the site requires for a disclosed summary, so
    a small site takes part in fewer folds or in none. Nor has a site any folds if its rounds see only means of rows.
    """
    pool = plan.pool
    gate = Gate(pool.min_count)
    folds = np.full(len(pool.y), CALIBRATION)
    undivided_ranks = find_undivided_ranks(plan)
    for rank, rank_rows in enumerate(plan.rows):
        if not len(rank_rows):
            continue
        rows = rank_rows[get_datasets(plan).parts(rank) != TEST] if plan.config.test else rank_rows
        folds[rows] = _NEVER_HELD_OUT
        if rank in undivided_ranks:
            continue
        _, first_rows, group_of_row = np.unique(pool.group[rows], return_index=True, return_inverse=True)
        min_size = gate.count_required_rows(plan.dataset(rank).x.shape[1] + 1) if gate.is_active else 0
        rng = make_rng(plan.config.seed, Purpose.PARTITION, zlib.crc32(plan.label(rank).encode()), round=1)
        classes = pool.y[rows[first_rows]] if pool.classes else np.zeros(len(first_rows))
        position = np.argsort(draw_stratified_order(classes, rng))
        for part_count in range(min(fold_count, len(first_rows)), 1, -1):
            part_of_group = position * part_count // len(first_rows)
            if plan.pool.classes:
                part_of_group = hold_out_groups(
                    part_of_group[group_of_row], group_of_row, pool.y[rows].astype(np.int64)
                )[first_rows]
            if np.bincount(part_of_group, minlength=part_count).min() >= min_size:
                folds[rows] = rng.permutation(fold_count)[part_of_group[group_of_row]]
                break
    return _align_folds(plan, folds, gate, undivided_ranks) if plan.config.shared_rows == "together" else folds


def find_undivided_ranks(plan: Plan) -> list[int]:
    """Return the ranks that have no folds because their sparse rows are too many to blend, and are averaged.

    A run without a fold would average other people together, and the means of several such runs determine single rows.
    Wide rows are averaged too, but are always too few for a fold.
    """
    if not get_datasets(plan).guards_sparse_rows:
        return []
    return [rank for rank, rows in enumerate(plan.rows) if is_costly_as_array(plan.pool.x[rows])]


def _align_folds(plan: Plan, folds: Labels, gate: Gate, undivided_ranks: Sequence[int]) -> Labels:
    """Return the folds, changed so that a group which several tasks share has the fold drawn by the smallest task.

    If a task is then left with a fold that is too small to disclose, or that has all its rows, the rows of that fold
    are never held out. Neither are the groups of the ``undivided_ranks``.
    """
    all_rows = np.concatenate(sorted(plan.rows, key=len))
    _, first_rows, groups = np.unique(plan.pool.group[all_rows], return_index=True, return_inverse=True)
    fold_of_group = folds[all_rows[first_rows]]
    if plan.pool.classes:
        task_of_row = np.arange(len(plan.rows)).repeat(sorted(map(len, plan.rows)))
        labels = task_of_row * plan.pool.classes + plan.pool.y[all_rows].astype(np.int64)
        is_predicted = fold_of_group[groups] >= 0
        predicted_groups = groups[is_predicted]
        fold_of_group[predicted_groups] = hold_out_groups(
            fold_of_group[predicted_groups], predicted_groups, labels[is_predicted]
        )
    group_of_row = np.zeros(len(folds), np.int64)
    group_of_row[all_rows] = groups
    for rank in undivided_ranks:
        rank_groups = group_of_row[plan.rows[rank]]
        fold_of_group[rank_groups[fold_of_group[rank_groups] >= 0]] = _NEVER_HELD_OUT
    min_fold_size = gate.count_required_rows(plan.dataset(0).x.shape[1] + 1)
    previous_folds = fold_of_group[:0]
    while not np.array_equal(previous_folds, fold_of_group):
        previous_folds = fold_of_group.copy()
        for rows in plan.rows:
            rank_groups = np.unique(group_of_row[rows])
            rank_groups = rank_groups[fold_of_group[rank_groups] != CALIBRATION]
            _, fold_index, sizes = np.unique(fold_of_group[rank_groups], return_inverse=True, return_counts=True)
            is_unusable = (sizes < min_fold_size) | (sizes == len(rank_groups))
            fold_of_group[rank_groups[is_unusable[fold_index]]] = _NEVER_HELD_OUT
    folds[all_rows] = fold_of_group[groups]
    return folds
