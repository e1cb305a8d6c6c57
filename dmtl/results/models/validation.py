"""Records the fit of one process's tasks: the errors on their held-out rows, and their conformity scores.

A ``FitRecord`` holds the notes of a fit and a ``TaskRecord`` for each task, with the digest of its model and these
scores.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray
from scipy.special import xlogy

from dmtl.algorithms._alone import complete_baselines
from dmtl.algorithms.auto.mixed_model.gossip import Gossip
from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.arrays import Mat, Vec
from dmtl.core.node import Node, NodeState
from dmtl.inputs.advice import StoredText
from dmtl.planner.common.saved_models import Model
from dmtl.planner.methods.row_subsets import unscale_test_targets
from dmtl.planner.plan import Plan
from dmtl.results.models.count_limits import describe_excessive_counts
from dmtl.results.models.fit_record import FitRecord, TaskRecord, digest_model, store_notes
from dmtl.results.models.intervals import compute_conformity_scores
from dmtl.results.models.model_file import extract_model
from dmtl.results.models.summary import Score
from dmtl.results.scores.class_scores import score_classes
from dmtl.tasks.rows import compute_weighted_sum

_MIN_LOG_ARGUMENT = 1e-12
"""The smallest probability or expected count whose logarithm is taken."""


class HeldOut(NamedTuple):
    """The t held-out rows of one task, with their predictions, which have the shape (t,) or (t, classes).

    ``model`` has the predictions of the fitted method. The baseline ``alone`` is fitted to the task's own rows, and
    ``pooled`` to the rows of all tasks. A baseline that was not fitted is None.
    """

    targets: Vec
    weights: Vec
    model: Mat
    alone: Mat | None
    pooled: Mat | None


class Described(NamedTuple):
    """The models of one process by the names of their tasks, and the record of their fit."""

    models: dict[str, Model]
    record: FitRecord


def collect_fit_results(
    plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState], first_notes: Sequence[StoredText] = ()
) -> Described:
    """Return the models and the record of a finished run, with cross-validated errors if it has fitted the folds.

    ``first_notes`` are the notes of the plan with which the fit began, and replace those of ``plan``.
    """
    models = {}
    tasks = {}
    states_by_task: dict[str, NodeState] = {}
    count_warnings: list[str] = []
    for node, state in zip(nodes, states, strict=True):
        if model := extract_model(plan, node, state):
            label = model.facts.label
            models[label] = model
            tasks[label] = TaskRecord(digest_model(model), calibration=_compute_calibration_scores(plan, node, state))
            states_by_task[label] = state
            count_warnings += describe_excessive_counts(model, node.task)
    held_out = _predict_folds(plan.algorithm, states_by_task) if isinstance(plan.algorithm, Gossip) else {}
    notes = store_notes([*dict.fromkeys(count_warnings), *plan.pool.notes])
    record = FitRecord(notes=(*notes, *(first_notes or store_notes(plan.notes))), tasks=tasks)
    folds = plan.config.algorithm.get("validation_folds", 0) if held_out else 0
    return Described(models, add_scores(record, held_out, folds, has_counts(plan)) if folds else record)


def _predict_folds(algorithm: Gossip, states: dict[str, NodeState]) -> dict[str, list[HeldOut]]:
    """Return each task's predictions for its held-out rows, from the folds that the mixed model has fitted."""
    session = algorithm.session
    held_out: dict[str, list[HeldOut]] = {label: [] for label in states}
    for fold_index, fold in enumerate(subset for subset in session.subsets if subset.kind == "fold"):
        baselines = complete_baselines([fold.own_tasks[state.view.rank] for state in states.values()])
        for (label, state), baseline in zip(states.items(), baselines, strict=True):
            rows = fold.test_rows[state.view.rank]()
            if len(rows.targets):
                model_predictions = rows.predict(state.model.fold_models[fold_index])
                alone_predictions = rows.predict(session.to_classes @ baseline)
                pooled = None if fold.pooled is None else fold.own_pooled.get(state.view.rank, fold.pooled)
                pooled_predictions = None if pooled is None else rows.predict(session.to_classes @ pooled)
                held_out[label].append(
                    HeldOut(rows.targets, rows.weights, model_predictions, alone_predictions, pooled_predictions)
                )
    return held_out


def add_scores(record: FitRecord, held_out: dict[str, list[HeldOut]], folds: int, is_count_loss: bool) -> FitRecord:
    """Return the record with each task's errors over all its folds, or with a note if no task has held-out rows.

    ``is_count_loss`` adds the deviance.
    """
    scored_tasks = {
        name: _score_task(record.tasks[name], task_folds, is_count_loss)
        for name, task_folds in held_out.items()
        if task_folds
    }
    if not scored_tasks:
        record = add_note(record, "There is no cross-validated error: no task here has enough rows to hold some out.")
    return replace(record, folds=folds, tasks=record.tasks | scored_tasks)


def add_note(record: FitRecord, note: str) -> FitRecord:
    """Return the record with one more note."""
    return replace(record, notes=(*record.notes, note))


def has_counts(plan: Plan) -> bool:
    """Return whether the targets are counts."""
    return (plan.config.task or {}).get("name") in COUNT_LOSSES


def predict_test_rows(node: Node, state: NodeState) -> Mat:
    """Return the predictions of a rank's model for its test rows."""
    models, shares = node.algorithm.predictors(state.model)
    task: Any = node.task
    return compute_weighted_sum(shares, [task.predictions(model) for model in models])


def _compute_calibration_scores(plan: Plan, node: Node, state: NodeState) -> tuple[float, ...]:
    """Return the sorted conformity scores of a rank's test rows, or () for a classifier or without test rows."""
    if not plan.config.test or plan.pool.classes:
        return ()
    targets = unscale_test_targets(plan.dataset(node.view.rank))
    return tuple(np.sort(compute_conformity_scores(targets, predict_test_rows(node, state), has_counts(plan))).tolist())


def _score_task(record: TaskRecord, folds: Sequence[HeldOut], is_count_loss: bool) -> TaskRecord:
    """Return a task's record with the errors of the model and of both baselines, over the rows of all ``folds``.

    The record is unchanged if all these rows have the weight 0.
    """

    def join(name: str) -> Any:
        parts = [getattr(fold, name) for fold in folds]
        return None if any(part is None for part in parts) else np.concatenate(parts).astype(np.float64)

    rows = HeldOut(*map(join, HeldOut._fields))
    if not rows.weights.any():
        return record
    prediction_sets = rows.model, rows.alone, rows.pooled
    model_errors, alone_errors, pooled_errors = (
        {} if predictions is None else _compute_errors(rows.targets, predictions, rows.weights, is_count_loss)
        for predictions in prediction_sets
    )
    return replace(
        record,
        rows=len(rows.targets),
        weight=float(rows.weights.sum()),
        scores=tuple(
            Score(metric, error, alone_errors.get(metric), pooled_errors.get(metric))
            for metric, error in model_errors.items()
        ),
        classes=score_classes(rows.model, rows.targets, rows.weights) if rows.model.ndim == 2 else None,
    )


def _compute_errors(targets: Vec, predictions: Mat, weights: Vec, is_count_loss: bool) -> dict[str, float]:
    """Return the weighted errors by their names: log loss and error rate, deviance and RMSE, or only the RMSE."""

    def mean(values: NDArray[Any]) -> float:
        return float(np.average(values, weights=weights))

    if predictions.ndim == 2:
        labels = targets.astype(np.int64)
        true_class_probabilities = np.maximum(predictions[np.arange(len(labels)), labels], _MIN_LOG_ARGUMENT)
        return {
            "log loss": mean(-np.log(true_class_probabilities)),
            "error rate": mean(predictions.argmax(axis=1) != labels),
        }
    rmse = {"RMSE": mean((predictions - targets) ** 2) ** 0.5}
    if not is_count_loss:
        return rmse
    expected_counts = np.maximum(predictions, _MIN_LOG_ARGUMENT)
    return {"deviance": 2 * mean(xlogy(targets, targets / expected_counts) - targets + expected_counts), **rmse}
