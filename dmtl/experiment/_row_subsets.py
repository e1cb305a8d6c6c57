"""Divide the rows of each rank into the subsets of a mixed model: the complete rows, and the folds.

Theory of operation
-------------------
A filled value suits a prediction. For an effect it is a measurement error: where a confounder is filled in, its effect
passes to the treatment. So the effects come from the complete rows. They are unbiased if whether a row has a gap does
not depend on its target, given its features.

A fold keeps the agreed scale of the columns and the values that fill gaps. Everything else, from the model of learning
alone to the screen, sees only the fold's training rows.

The difference of two summaries of a site is the summary of the rows that only one of them has. So it must cover either
no rows, or as many as the site requires of any summary. A site with fewer incomplete rows than that keeps them out of
all its summaries, and only its own model learns from them.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed.own_task import make_own_tasks, make_tasks_from_sums
from dmtl._mixed.pooled import fit_pooled
from dmtl._mixed.summary import Design, summarise_numbers
from dmtl.algorithms._mixed_model.subsets import Subset, TestRows
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Mask, Vec
from dmtl.core.random import Purpose, stream
from dmtl.data._disclosure import Gate
from dmtl.data.pool import Dataset, RowValues
from dmtl.data.sparse import is_sparse
from dmtl.data.split import is_training
from dmtl.experiment._checked_run import Plan, datasets_of, tasks_of
from dmtl.experiment._folds import Labels, assign_folds

__all__ = ["add_subsets", "choose_left_out", "fit_pooled_models", "list_test_weights", "true_targets"]


class LeftOut(NamedTuple):
    """The training rows of a site that its summary of complete rows lacks."""

    rows: Mask
    is_private: bool = False
    """Whether they are so few that all its other summaries must lack them too."""


def add_subsets(plan: Plan, whole: Subset, has_complete: bool, folds: int, sharing: Collection[int]) -> list[Subset]:
    """Return the subset of all rows and the further ones. The ranks in ``sharing`` may disclose a summary."""
    subsets = [whole]
    private = dict[int, Mask]()
    if has_complete:
        complete, private = _make_complete(plan, whole, sharing)
        whole.substitutes = {rank: complete.own_tasks[rank] for rank in private}
        subsets.append(complete)
    if folds:
        subsets += _make_folds(plan, whole.design, folds, private)
    return subsets


def _make_complete(plan: Plan, whole: Subset, sharing: Collection[int]) -> tuple[Subset, dict[int, Mask]]:
    """Return the subset of the complete rows, and the training rows that some ranks keep out of every summary."""
    design = whole.design._replace(has_filled_gaps=False)
    subset = Subset("complete", design, dict(whole.own_tasks))
    gate = Gate(plan.pool.min_count)
    tasks = dict[int, Any]()
    private = dict[int, Mask]()
    for rank in whole.own_tasks:
        x: Any = datasets_of(plan).unscaled(rank).x
        gaps = np.isnan(x.toarray() if is_sparse(x) else x)
        if not gaps.any():
            continue
        data = plan.dataset(rank)
        counts = data.weights.train > 0 if data.weights else np.ones(len(data.y), np.bool_)
        groups = np.arange(len(counts)) if data.groups is None else _align(plan, rank, data.groups, len(counts))
        gaps = _align(plan, rank, gaps, len(counts))
        rng = stream(plan.config.seed, Purpose.PARTITION, zlib.crc32(plan.label(rank).encode()), round=2)
        left_out = choose_left_out(gaps, counts, groups, gate, design.features, rng)
        if left_out is None:
            subset.substitutes[rank] = None
            continue
        tasks[rank] = plan.task.build(_take_rows(data, ~left_out.rows, left_out.rows))
        if left_out.is_private and rank in sharing:
            private[rank] = left_out.rows
    if tasks:
        subset.own_tasks.update(zip(tasks, make_own_tasks([*tasks.values()], design), strict=True))
    return subset, private


def choose_left_out(
    gaps: Mask, counts: Mask, groups: Labels, gate: Gate, features: int, rng: np.random.Generator
) -> LeftOut | None:
    """Return the rows that a site leaves out of its effects; None if too few would remain for a summary.

    ``gaps`` is (m, p). A row of weight 0 is in no summary, and ``counts`` (m,) says which are. The rows of one patient
    have the same number in ``groups`` (m,).
    """

    def count_groups(rows: Mask) -> int:
        return len(np.unique(groups[rows & counts]))

    def may_summarise(rows: Mask) -> bool:
        size = int(np.count_nonzero(rows & counts))
        return size > 0 and gate.allows(size, features) and gate.allows(count_groups(rows))

    rows = np.array(gaps.any(axis=1))
    is_private = bool((rows & counts).any()) and not may_summarise(rows)
    # All sites know the mean and variance of each column, from which a summary leaves those of the private rows.
    known = (count_groups(rows & ~column) for column in [*gaps.T, ~rows]) if is_private else ()
    if any(0 < number < gate.min_count for number in known):
        complete = rng.permutation(np.flatnonzero(counts & ~rows))
        _, first_of_group = np.unique(groups[complete], return_index=True)
        rows[complete[np.sort(first_of_group)[: gate.min_count]]] = True
    return LeftOut(rows, is_private) if may_summarise(~rows) else None


def _make_folds(plan: Plan, design: Design, count: int, private: Mapping[int, Mask]) -> list[Subset]:
    """Return the subset of each fold. Private rows are predicted like any others, but no fold learns from them."""
    ranks = datasets_of(plan).ranks
    is_private = np.zeros(len(plan.pool.y), np.bool_)
    for rank, mask in private.items():
        training = _list_training_rows(plan, rank)
        is_private[training] = _align(plan, rank, mask, len(training))
    folds = assign_folds(plan, count, is_private)
    labels = [folds[_list_training_rows(plan, rank)] for rank in ranks]
    subsets = [Subset("fold", design) for _ in range(count)]
    if design.has_noise and not (plan.pool.classes or plan.pool.is_nested):
        sums = [_FoldSums(plan, rank, own, private.get(rank), count) for rank, own in zip(ranks, labels, strict=True)]
        for fold, subset in enumerate(subsets):
            own_tasks = make_tasks_from_sums([own.add_others(fold) for own in sums], design)
            subset.own_tasks = dict(zip(ranks, own_tasks, strict=True))
            subset.test_rows = {rank: partial(own.take_test_rows, fold) for rank, own in zip(ranks, sums, strict=True)}
        return subsets
    datasets = dict(zip(ranks, map(plan.dataset, ranks), strict=True))
    aligned = {rank: _align(plan, rank, own, len(datasets[rank].y)) for rank, own in zip(ranks, labels, strict=True)}

    def build(rank: int, fold: int) -> tuple[Dataset, Any]:
        is_test = aligned[rank] == fold
        data = _take_rows(datasets[rank], ~(is_test | private.get(rank, False)), is_test)
        return data, plan.task.build(data)

    def take_test_rows(rank: int, fold: int) -> TestRows:
        data, task = build(rank, fold)
        return TestRows(true_targets(data), list_test_weights(data), task.predictions)

    for fold, subset in enumerate(subsets):
        own_tasks = make_own_tasks([build(rank, fold)[1] for rank in ranks], design)
        subset.own_tasks = dict(zip(ranks, own_tasks, strict=True))
        subset.test_rows = {rank: partial(take_test_rows, rank, fold) for rank in ranks}
    return subsets


class _FoldSums:
    """The rows of a task of least squares. It sums each fold once, and the training rows of a fold are the others."""

    def __init__(self, plan: Plan, rank: int, labels: Labels, private: Mask | None, count: int) -> None:
        task: Any = tasks_of(plan).get(rank)
        rows: Observations = task._observations()
        given = plan.dataset(rank).weights if plan.pool.weights is not None else None
        counts = given.train > 0 if given else np.ones(len(rows.y), np.bool_)  # A task has dropped rows of weight 0.
        labels = _align(plan, rank, np.where(labels < 0, count, labels), len(counts))[counts]
        order = np.argsort(labels.astype(np.int8), kind="stable")
        ends = np.bincount(labels, minlength=count + 1).cumsum().tolist()
        parts = [order[start:end] for start, end in zip([0, *ends], ends, strict=False)]

        def take(at: Labels) -> Observations:
            return Observations(rows.family, rows.x[at], rows.y[at], rows.weights[at], rows.offsets[at])

        self._folds = [*map(take, parts)]
        """The last one has the rows that are never held out."""
        shared = self._folds if private is None else [take(part[~private[counts][part]]) for part in parts]
        self._summaries = [summarise_numbers(fold) for fold in shared]
        self._units = plan.units(rank)

    def add_others(self, fold: int) -> Summary:
        """Return the summary of the training rows. Subtracting would leave rounding where a column is all zeros."""
        others = self._summaries[:fold] + self._summaries[fold + 1 :]
        return Summary(*(sum(parts[1:], parts[0]) for parts in zip(*others, strict=True)))

    def take_test_rows(self, fold: int) -> TestRows:
        """Return the rows of a fold."""
        rows = self._folds[fold]
        level, unit = self._units
        return TestRows(level + unit * rows.y, rows.weights, lambda model: level + unit * (rows.x @ model))


def fit_pooled_models(plan: Plan, folds: Sequence[Subset], sharing: Collection[int]) -> None:
    """Give each fold the model of all tasks that may share a summary, unless they have different scales; collective."""
    if "own" in (plan.config.standardise, plan.config.targets):
        return
    steps = count()

    def add_up(sums: Vec) -> Vec:
        if not (own := plan.own):
            return sums
        topic = f"sums for the pooled model, step {next(steps)}"
        answers = own.ask(topic, lambda rank: sums.tobytes() if rank == own.ranks[0] else b"", bytes)
        vectors: list[Vec] = [np.frombuffer(answer) for answer in answers if len(answer) == sums.nbytes]
        total: Vec = np.sum([vector for vector in vectors if np.isfinite(vector).all()] or [0 * sums], axis=0)
        return total

    tables = [[task.rows for rank, task in fold.own_tasks.items() if rank in sharing] for fold in folds]
    # Another process may have sent anything.
    with suppress(np.linalg.LinAlgError, ArithmeticError), np.errstate(all="ignore"):
        for fold, model in zip(folds, fit_pooled(tables, folds[0].design, add_up), strict=True):
            fold.pooled = model if np.isfinite(model).all() else None


def true_targets(data: Dataset) -> Vec:
    """Return the targets of the test rows in the units of the user."""
    return data.level + data.unit * data.test_y.astype(np.float64)


def list_test_weights(data: Dataset) -> Vec:
    """Return the weights of the test rows."""
    return data.weights.test.astype(np.float64) if data.weights else np.ones(len(data.test_y))


def _list_training_rows(plan: Plan, rank: int) -> Labels:
    rows = plan.rows[rank]
    return rows[is_training(datasets_of(plan).parts(rank))] if plan.config.test or plan.config.held_out else rows


def _align(plan: Plan, rank: int, values: NDArray[Any], length: int) -> NDArray[Any]:
    """Return ``values`` of a rank's training rows for so many rows; only a poison may have changed their number."""
    if len(values) == length:
        return values
    assert rank in plan.byzantine, f"rank {rank} has {length} training rows, and {len(values)} are described"
    return values[np.arange(length) % len(values)]


def _take_rows(data: Dataset, is_learnt: Mask, is_test: Mask) -> Dataset:
    """Return some of the training rows of ``data``, with others of them as the test rows."""

    def divide(values: RowValues | None) -> RowValues | None:
        return values and RowValues(values.train[is_learnt], values.held, values.train[is_test])

    return replace(
        data,
        x=data.x[is_learnt],
        y=data.y[is_learnt],
        test_x=data.x[is_test],
        test_y=data.y[is_test],
        half=None,
        origin=None,
        weights=divide(data.weights),
        exposure=divide(data.exposure),
        # A poison that adds rows leaves the groups as they are.
        groups=None if data.groups is None else data.groups[np.flatnonzero(is_learnt) % len(data.groups)],
    )
