"""What a fit records about the tasks of one process: the errors on their held-out rows, and their calibration."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray
from scipy.special import xlogy

from dmtl._inputs.advice import store
from dmtl.algorithms._alone import complete_baselines
from dmtl.algorithms._mixed_model.gossip import Gossip
from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.arrays import Mat, Vec
from dmtl.core.node import Node, NodeState
from dmtl.experiment._row_subsets import true_targets
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import Model
from dmtl.results._model._wild_counts import describe_wild_counts
from dmtl.results._model.class_scores import score_classes
from dmtl.results._model.fit_record import FitRecord, TaskRecord, digest_model
from dmtl.results._model.intervals import conformity_scores
from dmtl.results._model.model_file import model_of
from dmtl.results._model.summary import Score
from dmtl.tasks.rows import weighted_sum

__all__ = ["Described", "HeldOut", "add_note", "add_scores", "describe_fit", "has_counts", "predict_test_rows"]

_SMALLEST = 1e-12
"""Least probability or expected count in a logarithm."""


class HeldOut(NamedTuple):
    """Held-out rows of one task, with what three ways to learn predict: (t,), or (t, classes)."""

    targets: Vec
    weights: Vec
    model: Mat
    alone: Mat | None
    pooled: Mat | None


class Described(NamedTuple):
    """The models of one process by their tasks, and its record."""

    models: dict[str, Model]
    record: FitRecord


def describe_fit(plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState]) -> Described:
    """Return the result of a finished run, with the cross-validated errors if its method has fitted the folds."""
    models = {}
    tasks = {}
    validated: dict[str, NodeState] = {}
    wild_counts: list[str] = []
    for node, state in zip(nodes, states, strict=True):
        if model := model_of(plan, node, state):
            label = model.facts.label
            models[label] = model
            tasks[label] = TaskRecord(digest_model(model), calibration=_calibrate(plan, node, state))
            validated[label] = state
            wild_counts += describe_wild_counts(model, node.task)
    held_out = _predict_folds(plan.algorithm, validated) if isinstance(plan.algorithm, Gossip) else {}
    # A method of str would return a plain text, without the advice that each entry point spells in its own way.
    sentences = (*dict.fromkeys(wild_counts), *plan.pool.notes, *plan.notes)
    notes = (store(note if note.endswith(".") else note + ".") for note in sentences)
    record = FitRecord(notes=tuple(notes), tasks=tasks)
    folds = plan.config.algorithm.get("validation_folds", 0) if held_out else 0
    return Described(models, add_scores(record, held_out, folds, has_counts(plan)) if folds else record)


def _predict_folds(algorithm: Gossip, states: dict[str, NodeState]) -> dict[str, list[HeldOut]]:
    session = algorithm.session
    held_out: dict[str, list[HeldOut]] = {label: [] for label in states}
    for number, fold in enumerate(subset for subset in session.subsets if subset.kind == "fold"):
        baselines = complete_baselines([fold.own_tasks[state.view.rank] for state in states.values()])
        for (label, state), baseline in zip(states.items(), baselines, strict=True):
            rows = fold.test_rows[state.view.rank]()
            if len(rows.targets):
                together = rows.predict(state.model.fold_models[number])
                alone = rows.predict(session.to_classes @ baseline)
                pooled = None if fold.pooled is None else rows.predict(session.to_classes @ fold.pooled)
                held_out[label].append(HeldOut(rows.targets, rows.weights, together, alone, pooled))
    return held_out


def add_scores(record: FitRecord, held_out: dict[str, list[HeldOut]], folds: int, counts: bool) -> FitRecord:
    """Return the record with each task's errors over all its folds; ``counts``: the loss is one of counts."""
    scored = {name: _score_task(record.tasks[name], own, counts) for name, own in held_out.items() if own}
    if not scored:
        record = add_note(record, "There is no cross-validated error: no task here has enough rows to hold some out.")
    return replace(record, folds=folds, tasks=record.tasks | scored)


def add_note(record: FitRecord, note: str) -> FitRecord:
    """Return the record with one more note."""
    return replace(record, notes=(*record.notes, note))


def has_counts(plan: Plan) -> bool:
    """Return whether the targets are counts."""
    return (plan.config.task or {}).get("name") in COUNT_LOSSES


def predict_test_rows(node: Node, state: NodeState) -> Mat:
    """Return what a rank's model predicts for its test rows."""
    models, shares = node.algorithm.predictors(state.model)
    task: Any = node.task
    return weighted_sum(shares, [task.predictions(model) for model in models])


def _calibrate(plan: Plan, node: Node, state: NodeState) -> tuple[float, ...]:
    """Return the conformity scores of a rank's test rows, ascending; none for classes."""
    if not plan.config.test or plan.pool.classes:
        return ()
    targets = true_targets(plan.dataset(node.view.rank))
    return tuple(np.sort(conformity_scores(targets, predict_test_rows(node, state), has_counts(plan))).tolist())


def _score_task(record: TaskRecord, folds: Sequence[HeldOut], counts: bool) -> TaskRecord:
    def join(name: str) -> Any:
        parts = [getattr(fold, name) for fold in folds]
        return None if any(part is None for part in parts) else np.concatenate(parts).astype(np.float64)

    rows = HeldOut(*map(join, HeldOut._fields))
    if not rows.weights.any():
        return record
    ways = rows.model, rows.alone, rows.pooled
    model, alone, pooled = ({} if way is None else _errors(rows.targets, way, rows.weights, counts) for way in ways)
    return replace(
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
