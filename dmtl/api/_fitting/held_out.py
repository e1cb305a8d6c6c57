"""Held-out rows: their folds, the baselines that predict them, and their errors."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray
from scipy.special import xlogy

from dmtl.core.arrays import Mat, Vec
from dmtl.core.random import Purpose, stream
from dmtl.data._disclosure import Gate
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Data, Dataset, Pool, RowValues
from dmtl.data.sparse import stacked
from dmtl.data.split import TEST, spread_out
from dmtl.experiment._checked_run import datasets_of
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import make
from dmtl.results._model.class_scores import score_classes
from dmtl.results._model.fit_record import TaskRecord
from dmtl.results._model.summary import Score
from dmtl.results.baseline import LINEAR_LOSSES

__all__ = [
    "FoldRows",
    "HeldOut",
    "assign_folds",
    "list_test_weights",
    "list_training_folds",
    "predict_alone",
    "predict_pooled",
    "true_targets",
    "with_scores",
]

_SMALLEST = 1e-12
"""Least probability or expected count in a logarithm."""
_ALWAYS_LEARNT = -1
_CALIBRATION = -2
"""The folds of rows that are never held out, and of rows that enter no fit."""


class HeldOut(NamedTuple):
    """Held-out rows of one task, with what three ways to learn predict: (t,), or (t, classes)."""

    targets: Vec
    weights: Vec
    model: Mat
    alone: Mat | None
    pooled: Mat | None


class FoldRows(Data):
    """The rows that a plan has read already, with those of one fold as the test rows."""

    own: ClassVar[bool] = True

    def __init__(self, plan: Plan, folds: NDArray[np.int64], fold: int) -> None:
        """``folds`` (m,) is what ``assign_folds`` returns."""
        self._pool = replace(plan.pool, test=folds == fold).take_rows(np.flatnonzero(folds != _CALIBRATION))
        self._apart = plan.apart

    @property
    def splits(self) -> bool:
        return self._apart

    def load(self, ranks: int, seed: int) -> Pool:
        return self._pool

    def load_ranks(self, own: OwnRanks, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        return self._pool


def assign_folds(plan: Plan, count: int) -> NDArray[np.int64]:
    """Return (m,) the fold of each row of the pool; rows that no fold predicts have a negative number.

    Each task divides its own rows, so the folds do not depend on which process has it. Groups stay together, and
    classes are in proportion. Two summaries of a site differ by the summary of a fold, so a fold has at least the rows
    that the site requires of a summary, and a small site is in fewer folds or in none.
    """
    pool = plan.pool
    gate = Gate(pool.min_count)
    folds = np.full(len(pool.y), _CALIBRATION)
    for rank, every in enumerate(plan.rows):
        if not len(every):
            continue
        rows = every[datasets_of(plan).parts(rank) != TEST] if plan.config.test else every
        _, first, group = np.unique(pool.group[rows], return_index=True, return_inverse=True)
        parameters = plan.dataset(rank).x.shape[1] + 1 if gate.active else 0
        possible = range(min(count, len(first)), 1, -1)
        parts = next((number for number in possible if gate.allows(len(first) // number, parameters)), 0)
        if not parts:
            folds[rows] = _ALWAYS_LEARNT
            continue
        rng = stream(plan.config.seed, Purpose.PARTITION, zlib.crc32(plan.label(rank).encode()), round=1)
        order = spread_out(pool.y[rows[first]] if pool.classes else np.zeros(len(first)), rng)
        part = np.empty(len(first), np.int64)
        part[order] = np.arange(len(first)) * parts // len(first)
        folds[rows] = rng.permutation(count)[part[group]]
    return _align_folds(plan, folds, gate) if plan.config.shared_rows == "together" else folds


def _align_folds(plan: Plan, folds: NDArray[np.int64], gate: Gate) -> NDArray[np.int64]:
    """Return the folds in which a group that several tasks share has the fold that the smallest of them has drawn.

    Where that leaves a task a fold that is too small for its site, or one with all its rows, these are always learnt.
    """
    every = np.concatenate(sorted(plan.rows, key=len))
    _, first, groups = np.unique(plan.pool.group[every], return_index=True, return_inverse=True)
    fold_of_group = folds[every[first]]
    group_of_row = np.zeros(len(folds), np.int64)
    group_of_row[every] = groups
    least = gate.count_needed(plan.dataset(0).x.shape[1] + 1)
    before = fold_of_group[:0]
    while not np.array_equal(before, fold_of_group):
        before = fold_of_group.copy()
        for rows in plan.rows:
            own = np.unique(group_of_row[rows])
            own = own[fold_of_group[own] != _CALIBRATION]
            _, member, sizes = np.unique(fold_of_group[own], return_inverse=True, return_counts=True)
            fold_of_group[own[((sizes < least) | (sizes == len(own)))[member]]] = _ALWAYS_LEARNT
    folds[every] = fold_of_group[groups]
    return folds


def list_training_folds(plan: Plan, folds: NDArray[np.int64], rank: int) -> NDArray[np.int64]:
    """Return the fold of each training row of a rank, from the ``folds`` of all rows."""
    own = folds[plan.rows[rank]]
    return np.extract(own != _CALIBRATION, own)


def true_targets(data: Dataset) -> Vec:
    """Return the targets of the test rows in the units of the user."""
    return data.level + data.unit * data.test_y.astype(np.float64)


def list_test_weights(data: Dataset) -> Vec:
    """Return the weights of the test rows."""
    return data.weights.test.astype(np.float64) if data.weights else np.ones(len(data.test_y))


def predict_alone(plan: Plan, data: Dataset) -> Mat | None:
    """Return what a ridge model of these training rows predicts for their test rows; None for other than linear losses.

    The rows choose the ridge, by their evidence.
    """
    loss = plan.config.task or {}
    if loss.get("name") not in LINEAR_LOSSES:
        return None
    task = make("task", {**loss, "l2": "auto"}).build(data)
    predictions: Mat = task.predictions(task.solution)
    return predictions


def predict_pooled(plan: Plan, datasets: Mapping[int, Dataset]) -> dict[int, Mat]:
    """Return what one model of all training rows predicts for the test rows of each rank."""
    parts = list(datasets.values())
    first = parts[0]
    if any((part.level, part.unit) != (first.level, first.unit) for part in parts) or plan.config.standardise == "own":
        return {}
    arrays = [stacked([getattr(part, name) for part in parts]) for name in ("x", "y", "test_x", "test_y")]
    x, y, test_x, test_y = arrays
    together = Dataset(x, y, x[:0], y[:0], test_x, test_y, first.classes, level=first.level, unit=first.unit)
    weights = _join_values([part.weights for part in parts])
    exposure = _join_values([part.exposure for part in parts])
    predictions = predict_alone(plan, replace(together, weights=weights, exposure=exposure))
    if predictions is None:
        return {}
    ends = np.cumsum([len(part.test_y) for part in parts])
    return dict(zip(datasets, np.split(predictions, ends[:-1]), strict=True))


def _join_values(parts: Sequence[RowValues | None]) -> RowValues | None:
    values = [part for part in parts if part]
    if not values:
        return None
    train = np.concatenate([part.train for part in values])
    return RowValues(train, train[:0], np.concatenate([part.test for part in values]))


def with_scores(record: TaskRecord, folds: Sequence[HeldOut], counts: bool) -> TaskRecord:
    """Return the record of a task with its errors over all folds; ``counts``: the loss is Poisson's."""

    def join(name: str) -> Any:
        parts = [getattr(fold, name) for fold in folds]
        return None if any(part is None for part in parts) else np.concatenate(parts).astype(np.float64)

    rows = HeldOut(*map(join, HeldOut._fields))
    if not rows.weights.any():
        return record
    ways = rows.model, rows.alone, rows.pooled
    model, alone, pooled = ({} if way is None else _errors(rows.targets, way, rows.weights, counts) for way in ways)
    return msgspec.structs.replace(
        record,
        rows=len(rows.targets),
        weight=float(rows.weights.sum()),
        scores=tuple(Score(metric, error, alone.get(metric), pooled.get(metric)) for metric, error in model.items()),
        classes=score_classes(rows.model, rows.targets, rows.weights) if rows.model.ndim == 2 else None,
    )


def _errors(targets: Vec, predictions: Mat, weights: Vec, counts: bool) -> dict[str, float]:
    def mean(values: NDArray[Any]) -> float:
        return float(np.average(values, weights=weights))

    if predictions.ndim == 2:
        labels = targets.astype(np.int64)
        of_truth = np.maximum(predictions[np.arange(len(labels)), labels], _SMALLEST)
        return {"log loss": mean(-np.log(of_truth)), "error rate": mean(predictions.argmax(axis=1) != labels)}
    rmse = {"RMSE": mean((predictions - targets) ** 2) ** 0.5}
    if not counts:
        return rmse
    expected = np.maximum(predictions, _SMALLEST)
    return {"deviance": 2 * mean(xlogy(targets, targets / expected) - targets + expected), **rmse}
