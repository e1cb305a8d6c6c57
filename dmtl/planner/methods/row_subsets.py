"""Divide the rows of each rank into the subsets of a mixed model: the complete rows, and the folds.

Theory of operation
-------------------
An imputed value is good enough for prediction, but it is a measurement error when effects are estimated: if a
confounder is imputed, its effect is attributed to the treatment. So the effects are estimated from the complete rows.
They are unbiased if missingness does not depend on a row's target, given its features.

A fold keeps the agreed scale of the columns and the imputed values. Everything else, from the local baseline model to
the screen, sees only the fold's training rows.

A summary holds the sufficient statistics of some rows. A site with a minimum count keeps its private rows out of all
its summaries; see ``disclosure.private_rows``. If a row would dominate one of its folds, it sends the summary of all
rows for each. That leaves its test rows held out, because the prior of a task is estimated from the other tasks.
The same holds for the mean of its private rows, which enters every fold.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, cast

import numpy as np

from dmtl.algorithms.auto.mixed_model.subsets import Subset, TestRows
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Mask, Vec
from dmtl.data.pool import Dataset, RowValues
from dmtl.data.sparse import is_sparse, to_dense
from dmtl.disclosure.count_ranges import find_count_ranges
from dmtl.disclosure.private_rows import Labels, SummedRows
from dmtl.disclosure.secret_weights import draw_secret_factors
from dmtl.planner.checked_run import Plan, get_datasets, get_tasks
from dmtl.planner.methods.folds import assign_folds
from dmtl.planner.methods.summed_rows import align_to_rows, choose_fold_rows, get_summed_data, list_training_rows
from dmtl.stats.mixed.own_task import OwnTask, make_own_tasks, make_tasks_from_sums
from dmtl.stats.mixed.pooled import fit_pooled
from dmtl.stats.mixed.summary import Design, summarise_least_squares


def make_subsets(
    plan: Plan, full_subset: Subset, needs_complete_rows: bool, fold_count: int, summed_rows: Mapping[int, SummedRows]
) -> list[Subset]:
    """Return ``full_subset``, followed by the subset of complete rows and the subsets of the folds, if requested.

    ``summed_rows`` has the ranks that send summaries under a minimum count.
    """
    design = full_subset.design
    folds = assign_folds(plan, fold_count) if fold_count else np.zeros(0, np.int64)
    fold_subsets = _make_folds(plan, design, fold_count, folds) if fold_count else []
    for rank, site in summed_rows.items():
        if site.has_rare_target:  # The ranges of folds would show which rows have the events.
            task = _hide_targets(plan, rank, site.is_shared, design)
            for subset in (full_subset, *fold_subsets):
                subset.substitutes[rank] = task
            continue
        if site.covered_rows is not None or not site.is_shared.all():
            full_subset.substitutes |= _make_tasks(plan, {rank: site.is_shared | site.is_averaged}, design, summed_rows)
        fold_rows = choose_fold_rows(plan, rank, site, folds, fold_count) if fold_count else []
        if fold_rows is None:
            for subset in fold_subsets:
                subset.substitutes[rank] = full_subset.get_disclosed_task(rank)
                subset.undivided_ranks.add(rank)
            continue
        has_secret_weights = design.has_noise and site.has_weights_by_size
        for fold, rows in enumerate(fold_rows):
            if not rows.any():
                fold_subsets[fold].substitutes[rank] = None
            elif site.has_private_mean:
                fold_subsets[fold].substitutes |= _make_tasks(
                    plan, {rank: rows | site.is_averaged}, design, summed_rows
                )
                fold_subsets[fold].undivided_ranks.add(rank)
            elif has_secret_weights:
                fold_subsets[fold].substitutes[rank] = _make_task_with_secret_weights(plan, rank, rows, design)
            elif not np.array_equal(
                rows, align_to_rows(plan, rank, folds[list_training_rows(plan, rank)], len(rows)) != fold
            ):
                fold_subsets[fold].substitutes |= _make_tasks(plan, {rank: rows}, design, summed_rows)
    complete_subsets = [_make_complete_subset(plan, full_subset, summed_rows)] if needs_complete_rows else []
    return [full_subset, *complete_subsets, *fold_subsets]


def _hide_targets(plan: Plan, rank: int, is_shared: Mask, design: Design) -> OwnTask:
    """Return a task of some rows that knows only whether none, too few or enough of them have each class."""
    data = _take_rows(plan.dataset(rank), is_shared, ~is_shared)
    labels = (data.y if data.classes else data.y > 0).astype(np.int64)
    placeholder = np.bincount(labels).argmax() if data.classes else 0
    task: Any = plan.task.build(replace(data, y=np.full_like(data.y, placeholder)))
    ranges = find_count_ranges(labels, plan.pool.min_count, data.stated_groups)
    return replace(make_own_tasks([task], design)[0], count_ranges=ranges)


def _make_tasks(
    plan: Plan, rows: Mapping[int, Mask], design: Design, summed_rows: Mapping[int, SummedRows]
) -> dict[int, OwnTask]:
    """Return the local task of some training ``rows`` of each of these ranks, as its summaries may see them."""
    tasks: list[Any] = [
        plan.task.build(_take_rows(get_summed_data(plan, rank, summed_rows.get(rank)), mask, ~mask))
        for rank, mask in rows.items()
    ]
    return dict(zip(rows, make_own_tasks(tasks, design), strict=True)) if tasks else {}


def _make_task_with_secret_weights(plan: Plan, rank: int, rows: Mask, design: Design) -> OwnTask:
    """Return the local task of some training ``rows`` of least squares, with secret changes of their weights.

    Each fold weighs the sizes of groups differently, so exact sums would single out a group of an unusual size.
    """
    data = _take_rows(plan.dataset(rank), rows, ~rows)
    weights = data.weights or RowValues(*(np.ones_like(y) for y in (data.y, data.held_y, data.test_y)))
    factors = draw_secret_factors(len(data.y), to_dense(data.x, "a summary"), data.y)
    task: Any = plan.task.build(replace(data, weights=weights._replace(train=weights.train * factors)))
    return make_own_tasks([task], design)[0]


def _make_complete_subset(plan: Plan, full_subset: Subset, summed_rows: Mapping[int, SummedRows]) -> Subset:
    """Return the subset of the complete rows."""
    design = full_subset.design._replace(has_filled_gaps=False)
    subset = Subset("complete", design, dict(full_subset.own_tasks), dict(full_subset.substitutes))
    complete_rows = dict[int, Mask]()
    for rank in full_subset.own_tasks:
        x: Any = get_datasets(plan).get_unscaled_data(rank).x
        is_complete = ~np.isnan(x.toarray() if is_sparse(x) else x).any(axis=1)
        if is_complete.all():
            continue
        data = plan.dataset(rank)
        is_complete = align_to_rows(plan, rank, is_complete, len(data.y))
        if site := summed_rows.get(rank):
            is_averaged = site.is_averaged & is_complete[site.is_averaged].all()
            is_complete &= (site.is_shared | is_averaged) & (site.is_incomplete is not None)
        if not (site and site.has_rare_target):  # Such a site summarises no incomplete rows.
            subset.substitutes.pop(rank, None)
        if (data.weights.train[is_complete] if data.weights else is_complete).any():
            complete_rows[rank] = is_complete
        else:
            subset.substitutes[rank] = None
    subset.own_tasks |= _make_tasks(plan, complete_rows, design, summed_rows)
    return subset


def _make_folds(plan: Plan, design: Design, fold_count: int, folds: Labels) -> list[Subset]:
    """Return the subset of each fold, given the ``folds`` (m,) of the rows of the pool."""
    ranks = get_datasets(plan).ranks
    fold_labels = [folds[list_training_rows(plan, rank)] for rank in ranks]
    subsets = [Subset("fold", design) for _ in range(fold_count)]
    if design.has_noise and not (plan.pool.classes or plan.pool.has_groups):
        sums = [_FoldSums(plan, rank, labels, fold_count) for rank, labels in zip(ranks, fold_labels, strict=True)]
        for fold, subset in enumerate(subsets):
            own_tasks = make_tasks_from_sums([rank_folds.sum_other_folds(fold) for rank_folds in sums], design)
            subset.own_tasks = dict(zip(ranks, own_tasks, strict=True))
            subset.test_rows = {
                rank: partial(rank_folds.take_test_rows, fold) for rank, rank_folds in zip(ranks, sums, strict=True)
            }
        return subsets
    settings = plan.task  # The plan keeps the subsets, so their functions must not keep the plan.
    datasets = dict(zip(ranks, map(plan.dataset, ranks), strict=True))
    aligned_labels = {
        rank: align_to_rows(plan, rank, rank_folds, len(datasets[rank].y))
        for rank, rank_folds in zip(ranks, fold_labels, strict=True)
    }

    def build_fold_task(rank: int, fold: int) -> tuple[Dataset, Any]:
        is_test = aligned_labels[rank] == fold
        data = _take_rows(datasets[rank], ~is_test, is_test)
        return data, settings.build(data)

    def take_test_rows(rank: int, fold: int) -> TestRows:
        data, task = build_fold_task(rank, fold)
        return TestRows(unscale_test_targets(data), list_test_weights(data), task.predictions)

    for fold, subset in enumerate(subsets):
        own_tasks = make_own_tasks([build_fold_task(rank, fold)[1] for rank in ranks], design)
        subset.own_tasks = dict(zip(ranks, own_tasks, strict=True))
        subset.test_rows = {rank: partial(take_test_rows, rank, fold) for rank in ranks}
    return subsets


class _FoldSums:
    """The sufficient statistics of each fold of a least-squares task.

    Each fold is summed once, and the training statistics of a fold are the sum over the other folds.
    """

    def __init__(self, plan: Plan, rank: int, fold_labels: Labels, fold_count: int) -> None:
        task: Any = get_tasks(plan).get(rank)
        rows: Observations = task._get_observations()
        row_weights = plan.dataset(rank).weights if plan.pool.weights is not None else None
        # A task has dropped rows of weight 0.
        has_weight = row_weights.train > 0 if row_weights else np.ones(len(rows.y), np.bool_)
        fold_labels = align_to_rows(plan, rank, np.where(fold_labels < 0, fold_count, fold_labels), len(has_weight))[
            has_weight
        ]
        order = np.argsort(fold_labels.astype(np.int8), kind="stable")
        ends = np.bincount(fold_labels, minlength=fold_count + 1).cumsum().tolist()
        parts = [order[start:end] for start, end in zip([0, *ends], ends, strict=False)]
        self._folds = [Observations(rows.family, rows.x[i], rows.y[i], rows.weights[i], rows.offsets[i]) for i in parts]
        """The rows of each fold, followed by the rows that are never held out."""
        self._summaries = [summarise_least_squares(fold) for fold in self._folds]
        self._units = plan.units(rank)

    def sum_other_folds(self, fold: int) -> Summary:
        """Return the sufficient statistics of a fold's training rows, by adding up the other folds.

        Subtracting the fold from the total would leave rounding errors where a column is all zeros.
        """
        summaries = self._summaries[:fold] + self._summaries[fold + 1 :]
        return Summary(*(sum(parts[1:], parts[0]) for parts in zip(*summaries, strict=True)))

    def take_test_rows(self, fold: int) -> TestRows:
        """Return the held-out rows of a fold, with targets and predictions in the user's units."""
        rows = self._folds[fold]
        level, unit = self._units
        return TestRows(level + unit * rows.y, rows.weights, lambda model: level + unit * (rows.x @ model))


def fit_pooled_models(plan: Plan, folds: Sequence[Subset], disclosing_ranks: Collection[int]) -> None:
    """Fit one model to the pooled rows of the ``disclosing_ranks`` for each fold, and store it in the fold.

    The call is collective. Nothing is fitted if the ranks have different scales, or for classes and counts under a
    minimum count, since the sums of all steps would determine the rows.
    """
    design = folds[0].design
    if "own" in (plan.config.standardise, plan.config.targets) or (design.hides_rows and not design.has_noise):
        return
    steps = count()
    last_total: Vec = np.zeros(0)

    def sum_over_processes(sums: Vec) -> Vec:
        nonlocal last_total
        if not (own_ranks := plan.own):
            last_total = sums
            return sums
        topic = f"sums for the pooled model, step {next(steps)}"
        payloads = own_ranks.ask(topic, lambda rank: sums.tobytes() if rank == own_ranks.ranks[0] else b"", bytes)
        vectors: list[Vec] = [np.frombuffer(payload) for payload in payloads if len(payload) == sums.nbytes]
        total: Vec = np.sum([vector for vector in vectors if np.isfinite(vector).all()] or [0 * sums], axis=0)
        last_total = total
        return total

    tables = [[task.rows for task in map(fold.get_disclosed_task, sorted(disclosing_ranks)) if task] for fold in folds]
    # Another process may have sent anything.
    with suppress(np.linalg.LinAlgError, ArithmeticError), np.errstate(all="ignore"):
        for fold, model in zip(folds, fit_pooled(tables, design, sum_over_processes), strict=True):
            fold.pooled = model if np.isfinite(model).all() else None
        if not design.has_noise:  # Only least squares is fitted under a minimum count, and in a single step.
            return
        for fold, total in zip(folds, np.split(last_total, len(folds)), strict=True):
            fold.own_pooled = {rank: _fit_pooled_without_test_rows(fold, rank, total) for rank in fold.undivided_ranks}


def _fit_pooled_without_test_rows(fold: Subset, rank: int, total: Vec) -> Vec:
    """Return the pooled model of least squares for a rank whose share of the ``total`` sums includes its test rows."""
    sent_sums = cast(OwnTask, fold.substitutes[rank]).rows
    negated_sums = Summary(*(-part for part in cast(Any, sent_sums)))
    return fit_pooled([[negated_sums, fold.own_tasks[rank].rows]], fold.design, total.__add__)[0]


def unscale_test_targets(data: Dataset) -> Vec:
    """Return the targets of the test rows in the units of the user."""
    return data.level + data.unit * data.test_y.astype(np.float64)


def list_test_weights(data: Dataset) -> Vec:
    """Return the weights of the test rows."""
    return data.weights.test.astype(np.float64) if data.weights else np.ones(len(data.test_y))


def _take_rows(data: Dataset, is_train: Mask, is_test: Mask) -> Dataset:
    """Return a data set whose training rows and test rows are two subsets of the training rows of ``data``."""

    def split_values(values: RowValues | None) -> RowValues | None:
        return values and RowValues(values.train[is_train], values.held, values.train[is_test])

    def take_groups(groups: Labels | None) -> Labels | None:
        # A poison that adds rows leaves the groups as they are.
        return None if groups is None else groups[np.flatnonzero(is_train) % len(groups)]

    return replace(
        data,
        x=data.x[is_train],
        y=data.y[is_train],
        test_x=data.x[is_test],
        test_y=data.y[is_test],
        half=None,
        origin=None,
        weights=split_values(data.weights),
        exposure=split_values(data.exposure),
        groups=take_groups(data.groups),
        split_groups=take_groups(data.split_groups),
    )
