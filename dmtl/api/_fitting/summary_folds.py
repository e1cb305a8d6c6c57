"""The folds of the mixed model, which reuse the plan and the prepared rows of the fit.

A fold keeps the scale of the columns and the values that fill gaps, which the fit has agreed on. Everything else, from
the model of learning alone to the screen, sees only the fold's training rows. For least squares a task sums the rows
of each fold once, and the summary of a fold's training rows is the sum of the others.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import count
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed.own_task import OwnTask, make_own_tasks, make_tasks_from_sums, summarise_numbers
from dmtl._mixed.pooled import fit_pooled
from dmtl.algorithms._mixed.gossip import Gossip
from dmtl.api._fitting.held_out import HeldOut, list_test_weights, list_training_folds, true_targets
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.core.node import Node, NodeState
from dmtl.data.collective import Collective
from dmtl.data.pool import Dataset, RowValues
from dmtl.experiment._mixed_setup import may_share, plan_fold
from dmtl.experiment.plan import Plan

__all__ = ["SummaryFolds", "hold_out"]


class _TestRows(NamedTuple):
    """The rows of one task in one fold."""

    targets: Vec
    weights: Vec
    predict: Callable[[Vec], Mat]


class SummaryFolds:
    """The ranks of one process. All processes call ``plan`` and, after its run, ``predict`` for each fold."""

    def __init__(self, plan: Plan, nodes: Sequence[Node], folds: NDArray[np.int64], count: int) -> None:
        """``plan`` and ``nodes`` are those of the fit, and ``folds`` is what ``assign_folds`` returns."""
        assert isinstance(plan.algorithm, Gossip)
        self._plan = plan
        self._session = plan.algorithm.session
        self._ranks = [node.view.rank for node in nodes]
        labels = [list_training_folds(plan, folds, rank) for rank in self._ranks]
        self._sums: list[_FoldSums] = []
        self._datasets: list[tuple[Dataset, NDArray[np.int64]]] = []
        if self._session.design.has_noise and not (plan.pool.classes or plan.pool.is_nested):
            self._sums = [_FoldSums(plan, node, own, count) for node, own in zip(nodes, labels, strict=True)]
        else:
            self._datasets = list(zip(map(plan.dataset, self._ranks), labels, strict=True))

    def plan(self, fold: int, collective: Collective | None) -> Plan:
        """Return the plan of a fold, and fit the pooled model of its training rows."""
        design = self._session.design
        if self._sums:
            own_tasks = make_tasks_from_sums([sums.add_others(fold) for sums in self._sums], design)
            self._test_rows = [sums.take_test_rows(fold) for sums in self._sums]
        else:
            # A poison may have changed the number of rows.
            datasets = [hold_out(data, np.resize(labels, len(data.y)) == fold) for data, labels in self._datasets]
            tasks: list[Any] = [self._plan.task.build(data) for data in datasets]
            own_tasks = make_own_tasks(tasks, design)
            self._test_rows = [
                _TestRows(true_targets(data), list_test_weights(data), task.predictions)
                for data, task in zip(datasets, tasks, strict=True)
            ]
        self._own_tasks = dict(zip(self._ranks, own_tasks, strict=True))
        self._pooled = self._fit_pooled(self._own_tasks, collective)
        return plan_fold(self._plan, fold, self._own_tasks, collective)

    def predict(self, states: Sequence[NodeState]) -> dict[int, HeldOut]:
        """Return the predictions for the rows of the last fold, of each rank that has some."""
        to_classes = self._session.to_classes
        held_out = dict[int, HeldOut]()
        for (rank, own_task), state, rows in zip(self._own_tasks.items(), states, self._test_rows, strict=True):
            if len(rows.targets):
                alone = rows.predict(to_classes @ own_task.alone)
                pooled = None if self._pooled is None else rows.predict(to_classes @ self._pooled)
                held_out[rank] = HeldOut(rows.targets, rows.weights, rows.predict(state.x), alone, pooled)
        return held_out

    def _fit_pooled(self, own_tasks: Mapping[int, OwnTask], collective: Collective | None) -> Vec | None:
        """Return one model for all tasks that may share a summary; None if they have different scales."""
        if "own" in (self._plan.config.standardise, self._plan.config.targets):
            return None
        steps = count()

        def add_up(own: Vec) -> Vec:
            if collective is None:
                return own
            answers = collective.ask(f"sums for the pooled model, step {next(steps)}", own.tobytes, bytes)
            vectors: list[Vec] = [np.frombuffer(answer) for answer in answers if len(answer) == own.nbytes]
            total: Vec = np.sum([vector for vector in vectors if np.isfinite(vector).all()] or [0 * own], axis=0)
            return total

        sharing = [task for rank, task in own_tasks.items() if may_share(self._plan, rank, self._session.design)]
        try:
            with np.errstate(all="ignore"):
                model = fit_pooled(sharing, self._session.design, add_up)
        except (np.linalg.LinAlgError, ArithmeticError):  # Another process may have sent anything.
            return None
        return model if np.isfinite(model).all() else None


class _FoldSums:
    """The rows of a task of least squares, and the summary of each of their folds."""

    def __init__(self, plan: Plan, node: Node, labels: NDArray[np.int64], count: int) -> None:
        task: Any = node.task
        rows: Observations = task._observations()
        if plan.pool.weights is not None:  # A task has dropped its rows of weight 0.
            given = plan.dataset(node.view.rank).weights
            labels = np.resize(labels, len(given.train))[given.train > 0] if given else labels
        labels = np.resize(np.where(labels < 0, count, labels), len(rows.y))
        order = np.argsort(labels.astype(np.int8), kind="stable")
        ends = np.bincount(labels, minlength=count + 1).cumsum().tolist()
        x, y, weights, offsets = (column[order] for column in rows[1:5])
        self._folds = [
            Observations(rows.family, x[start:end], y[start:end], weights[start:end], offsets[start:end])
            for start, end in zip([0, *ends], ends, strict=False)
        ]
        """The last one has the rows that are never held out."""
        self._summaries = [summarise_numbers(fold) for fold in self._folds]
        self._level, self._unit = plan.units(node.view.rank)

    def add_others(self, fold: int) -> Summary:
        """Return the summary of the training rows. Subtracting would leave rounding where a column is all zeros."""
        others = self._summaries[:fold] + self._summaries[fold + 1 :]
        return Summary(*(sum(parts[1:], parts[0]) for parts in zip(*others, strict=True)))

    def take_test_rows(self, fold: int) -> _TestRows:
        """Return the rows of a fold."""
        rows = self._folds[fold]
        targets = self._level + self._unit * rows.y
        return _TestRows(targets, rows.weights, lambda model: self._level + self._unit * (rows.x @ model))


def hold_out(data: Dataset, is_test: Mask) -> Dataset:
    """Return the training rows of ``data``, with some of them as the test rows."""

    def divide(values: RowValues | None) -> RowValues | None:
        return values and RowValues(values.train[~is_test], values.held, values.train[is_test])

    return replace(
        data,
        x=data.x[~is_test],
        y=data.y[~is_test],
        test_x=data.x[is_test],
        test_y=data.y[is_test],
        half=None,
        origin=None,
        weights=divide(data.weights),
        exposure=divide(data.exposure),
        groups=None if data.groups is None else np.resize(data.groups, len(is_test))[~is_test],
    )
